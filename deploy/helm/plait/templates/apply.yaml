{{- $apply := .Values.apply }}
{{- $name := include "plait.name" . }}
{{- $files := include "plait.files" . | fromJson }}
{{- $flags := list }}
{{- if $apply.prune }}
  {{- $flags = append $flags "--prune" }}
{{- end }}

{{- /* The letter keeps YAML from reading a version as a number. */}}
{{- $version := list $files $flags | toJson | sha256sum | trunc 12 | print "v" }}
{{- $forcesVersion := eq ($apply.forceVersion | default "") $version }}
{{- $forcesRevision := eq (int $apply.forceAtRevision) .Release.Revision }}
{{- $events := "post-install,post-upgrade,post-rollback" }}
{{- if or $forcesVersion $forcesRevision }}
  {{- $flags = append $flags "--force" }}
  {{- /* A rollback must not repeat a --force that was meant for another change. */}}
  {{- $events = "post-install,post-upgrade" }}
{{- end }}
{{- $env := list (dict "name" "DEFINITIONS_VERSION" "value" $version) }}
{{- if not $forcesRevision }}
  {{- $record := dict "name" (print $name "-forced") "key" "version" "optional" true }}
  {{- $env = append $env (dict "name" "LAST_FORCED_VERSION" "valueFrom" (dict "configMapKeyRef" $record)) }}
{{- end }}

{{- if $files }}
---
apiVersion: v1
kind: ConfigMap
{{ include "plait.metadata" (list . "-definitions") }}
  {{- /* Argo CD starts no sync if only a hook differs, so the jobs' settings also stand here. */}}
  annotations:
    plait/version: {{ $version }}
    plait/flags: {{ join " " $flags | quote }}
    plait/passwords-secret: {{ $apply.passwordsSecret | default "" | quote }}
data:
  {{- range $job, $text := $files }}
  {{- if gt (len $text) 1000000 }}
  {{- fail "apply.definitions exceeds the 1 MB that Kubernetes stores; run `plait apply` with that file yourself" }}
  {{- end }}
  {{ $job }}.yaml: {{ toJson $text }}
  {{- end }}
{{- end }}

{{- if .Values.replicas }}
{{- /* The definitions come first, because they create the users to which issuers map. */}}
{{- range $weight, $job := list "definitions" "issuers" }}
{{- if hasKey $files $job }}
---
{{ include "plait.job" (dict "root" $ "name" $job "events" $events "weight" $weight) }}
    spec:
      {{- include "plait.clientPod" (dict "root" $ "hook" "apply" "file" (print $job ".yaml") "flags" $flags "env" $env) | nindent 6 }}
{{- end }}
{{- end }}
{{- if $forcesVersion }}
---
{{- /* As the last hook, this is written only after the jobs succeeded. Later jobs then ignore the same forceVersion. */}}
apiVersion: v1
kind: ConfigMap
{{ include "plait.metadata" (list . "-forced") }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation
data:
  version: {{ $version }}
{{- end }}
{{- end }}
