{{- if .Values.replicas }}
{{- $name := include "plait.name" . }}
{{- $events := "pre-upgrade,pre-rollback" }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $events = print "pre-install," $events }}
{{- end }}
---
{{ include "plait.job" (dict "root" . "name" "before-upgrade" "events" $events "weight" 0) }}
    spec:
      {{- include "plait.clientPod" (dict "root" . "hook" "before_upgrade") | nindent 6 }}
---
{{- $metadata := include "plait.hookMetadata" . | fromYaml }}
{{- $test := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  labels: {{ toJson $metadata.labels }}
  annotations: {{ merge $test $metadata.annotations | toJson }}
spec:
  {{- include "plait.clientPod" (dict "root" . "hook" "test") | nindent 2 }}
{{- end }}
