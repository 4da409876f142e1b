{{- /* Takes the context, the name of a method in plait/kubernetes/hooks.py, and further arguments. */}}
{{- define "plait.hookPod" -}}
{{- $root := first . }}
{{- $v := $root.Values }}
{{- $hook := index . 1 }}
{{- $name := include "plait.name" $root }}
{{- $secrets := pick (include "plait.secrets" $root | fromYaml) "admin" "tls" }}
{{- if and (eq $hook "apply") $v.apply.passwordsSecret }}
{{- $_ := set $secrets "passwords" $v.apply.passwordsSecret }}
{{- end }}
{{- include "plait.pod" $root }}
restartPolicy: Never
terminationGracePeriodSeconds: 1
containers:
  - name: hook
    {{- include "plait.container" $root | nindent 4 }}
    command: [python3, -Pm, plait.kubernetes.hooks, {{ $hook }}, {{ $name }}-nodes.{{ $root.Release.Namespace }}.svc, "{{ $v.replicas }}"]
    args: {{ rest (rest .) | toJson }}
    env:
      {{- include "plait.login" (list $root (print $name "." $root.Release.Namespace ".svc")) | nindent 6 }}
      {{- with $v.extraEnv }}{{ toYaml . | nindent 6 }}{{ end }}
    resources:
      requests: {cpu: 50m, memory: 64Mi}
      limits: {cpu: "1", memory: 512Mi}
    volumeMounts:
      {{- range keys $secrets | sortAlpha }}
      - {name: {{ . }}, mountPath: /run/plait/{{ . }}, readOnly: true}
      {{- end }}
      {{- if eq $hook "apply" }}
      - {name: definitions, mountPath: /run/plait/{{ index . 2 | base }}, subPath: {{ index . 2 | base }}, readOnly: true}
      {{- end }}
      {{- with $v.extraVolumeMounts }}{{ toYaml . | nindent 6 }}{{ end }}
volumes:
  {{- /* Argo CD also runs the pre-upgrade hook at the first install, before cert-manager has written a Secret. */}}
  {{- range $kind, $secret := $secrets }}
  - {name: {{ $kind }}, secret: {secretName: {{ quote $secret }}, defaultMode: 0440, optional: {{ eq $hook "before_upgrade" }}}}
  {{- end }}
  {{- if eq $hook "apply" }}
  - {name: definitions, configMap: {name: {{ $name }}-definitions}}
  {{- end }}
  {{- with $v.extraVolumes }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{- $v := .Values }}
{{- $name := include "plait.name" . }}
{{- $jobs := dict "before-upgrade" (list . "before_upgrade") }}
{{- $before := "pre-upgrade,pre-rollback" }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $before = print "pre-install," $before }}
{{- end }}
{{- $force := eq (int $v.apply.forceAtRevision) .Release.Revision }}
{{- /* A rollback must not repeat a --force that was meant for another change. */}}
{{- $after := $force | ternary "post-install,post-upgrade" "post-install,post-upgrade,post-rollback" }}
{{- $files := dict }}
{{- if kindIs "map" $v.issuers }}
{{- $_ := set $files "issuers" (dict "issuers" $v.issuers | toYaml) }}
{{- end }}
{{- with $v.apply.definitions }}
{{- $_ := set $files "definitions" (kindIs "string" . | ternary . (toYaml .)) }}
{{- end }}
{{- if $files }}
---
apiVersion: v1
kind: ConfigMap
{{ include "plait.metadata" (list . "-definitions") }}
data:
  {{- range $file, $text := $files }}
  {{- if gt (len $text) 1000000 }}
  {{- fail "apply.definitions exceeds the 1 MB that Kubernetes stores; run `plait apply` with that file yourself" }}
  {{- end }}
  {{ $file }}.yaml: {{ toJson $text }}
  {{- $flags := list ($v.apply.prune | ternary "--prune" "") ($force | ternary "--force" "") | compact }}
  {{- $_ := set $jobs $file (concat (list $ "apply" (printf "/run/plait/%s.yaml" $file)) $flags) }}
  {{- end }}
{{- end }}
{{- if $v.replicas }}
{{- range $job, $arguments := $jobs }}
---
apiVersion: batch/v1
kind: Job
{{ include "plait.metadata" (list $ (print "-" $job)) }}
  annotations:
    helm.sh/hook: {{ eq $job "before-upgrade" | ternary $before $after }}
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{ $name }}-hook}
    spec:
      {{- include "plait.hookPod" $arguments | nindent 6 }}
{{- end }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  labels: {app.kubernetes.io/name: {{ $name }}-hook}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "plait.hookPod" (list . "test") | nindent 2 }}
{{- end }}
