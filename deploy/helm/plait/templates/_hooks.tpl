{{/* The labels and annotations of a hook's pod. */}}
{{- define "plait.hookMetadata" -}}
{{- $overrides := .Values.hooks | default dict }}
{{- $own := dict "app.kubernetes.io/name" (print (include "plait.name" .) "-hook") -}}
labels: {{ mergeOverwrite dict (.Values.podLabels | default dict) ($overrides.podLabels | default dict) $own | toJson }}
annotations: {{ mergeOverwrite dict (.Values.podAnnotations | default dict) ($overrides.podAnnotations | default dict) | toJson }}
{{- end }}

{{/* A Job up to its pod's spec. Takes `root`, `name`, `events` and `weight`. Argo CD runs equal weights in parallel. */}}
{{- define "plait.job" -}}
apiVersion: batch/v1
kind: Job
{{ include "plait.metadata" (list .root (print "-" .name)) }}
  annotations:
    helm.sh/hook: {{ .events }}
    helm.sh/hook-weight: {{ quote .weight }}
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      {{- include "plait.hookMetadata" .root | nindent 6 }}
{{- end }}

{{- define "plait.hookPod" -}}
{{ include "plait.pod" . }}
restartPolicy: Never
terminationGracePeriodSeconds: 1
{{- end }}

{{- define "plait.hookContainer" -}}
{{ include "plait.container" . }}
resources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {cpu: "1", memory: 512Mi}
{{- end }}

{{/*
The spec of a pod that logs in to the cluster. Takes `root`, and as `hook` a method of plait/kubernetes/hooks.py.
The hook `apply` also takes `file`, `flags` and `env`.
*/}}
{{- define "plait.clientPod" -}}
{{- $v := .root.Values }}
{{- $name := include "plait.name" .root }}
{{- $svc := print .root.Release.Namespace ".svc" }}
{{- $secrets := pick (include "plait.secrets" .root | fromYaml) "admin" "tls" }}
{{- if and .file $v.apply.passwordsSecret }}
{{- $_ := set $secrets "passwords" $v.apply.passwordsSecret }}
{{- end }}
{{- include "plait.hookPod" .root }}
containers:
  - name: hook
    {{- include "plait.hookContainer" .root | nindent 4 }}
    command: [python3, -Pm, plait.kubernetes.hooks, {{ .hook }}, {{ $name }}-nodes.{{ $svc }}, "{{ $v.replicas }}"]
    {{- if .file }}
    args: {{ prepend .flags (print "/run/plait/" .file) | toJson }}
    {{- end }}
    env:
      {{- include "plait.login" (list .root (print $name "." $svc)) | nindent 6 }}
      {{- with .env }}{{ toYaml . | nindent 6 }}{{ end }}
      {{- with $v.extraEnv }}{{ toYaml . | nindent 6 }}{{ end }}
    volumeMounts:
      {{- range keys $secrets | sortAlpha }}
      - {name: {{ . }}, mountPath: /run/plait/{{ . }}, readOnly: true}
      {{- end }}
      {{- with .file }}
      - {name: definitions, mountPath: /run/plait/{{ . }}, subPath: {{ . }}, readOnly: true}
      {{- end }}
      {{- with $v.extraVolumeMounts }}{{ toYaml . | nindent 6 }}{{ end }}
volumes:
  {{- /* Argo CD also runs the pre-upgrade hook at the first install, before cert-manager has written a Secret. */}}
  {{- range $kind, $secret := $secrets }}
  - {name: {{ $kind }}, secret: {secretName: {{ quote $secret }}, defaultMode: 0440, optional: {{ eq $.hook "before_upgrade" }}}}
  {{- end }}
  {{- if .file }}
  - {name: definitions, configMap: {name: {{ $name }}-definitions}}
  {{- end }}
  {{- with $v.extraVolumes }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}
