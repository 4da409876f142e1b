{{- define "plait.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* The selector of a StatefulSet cannot change, and that of release 0.2 has only this label. */}}
{{- define "plait.labels" -}}
{app.kubernetes.io/name: {{ include "plait.name" . }}}
{{- end }}

{{/* Takes the context and a suffix for the name. */}}
{{- define "plait.metadata" -}}
metadata:
  name: {{ include "plait.name" (first .) }}{{ last . }}
  labels: {{ include "plait.labels" (first .) }}
{{- end }}

{{/* The ports of the enabled client protocols, by the name of their flag. */}}
{{- define "plait.ports" -}}
native: 4150
{{- range $key, $port := dict "amqp" 5672 "kafka" 9092 "sqs" 9324 "redis" 6379 "rabbitmqApi" 15672 }}
{{- if get $.Values.protocols $key }}
{{ kebabcase $key }}: {{ $port }}
{{- end }}
{{- end }}
{{- end }}

{{/* The Secrets that a node mounts, by volume name. */}}
{{- define "plait.secrets" -}}
{{- $name := include "plait.name" . }}
{{- $given := .Values.secrets }}
{{- if not .Values.insecure }}
admin: {{ $given.admin | default (print $name "-admin") | quote }}
tls: {{ $given.tls | default (print $name "-tls") | quote }}
peer-tls: {{ $given.peerTls | default (print $name "-peer-tls") | quote }}
{{- end }}
{{- if or $given.cluster (not .Values.insecure) }}
secret: {{ $given.cluster | default (print $name "-cluster") | quote }}
{{- end }}
{{- with $given.previousCluster }}
previous-secret: {{ quote . }}
{{- end }}
{{- with .Values.archive.keySecret }}
archive-key: {{ quote . }}
{{- end }}
{{- end }}

{{/* Takes HOST:PORT, and returns the host without the brackets of IPv6. */}}
{{- define "plait.host" -}}
{{ regexReplaceAll ":[0-9]+$" . "" | trimAll "[]" }}
{{- end }}

{{/* The names that the certificate for clients needs. */}}
{{- define "plait.hosts" -}}
{{- $name := include "plait.name" . }}
{{- $svc := printf "%s.svc" .Release.Namespace }}
{{- $hosts := list $name (print $name "." .Release.Namespace) (print $name "." $svc) (print $name "." $svc "." .Values.clusterDomain) (print "*." $name "-nodes." $svc) "localhost" }}
{{- range .Values.kafkaExternal.addresses }}
{{- $hosts = append $hosts (include "plait.host" .) }}
{{- end }}
{{- concat $hosts .Values.hosts | uniq | toYaml }}
{{- end }}

{{- define "plait.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  {{- $fixed := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
  {{- $given := .Values.podSecurityContext | default dict }}
  {{- if .Values.openShift }}
  {{- $given = omit $given "runAsUser" "runAsGroup" "fsGroup" }}
  {{- end }}
  {{- mergeOverwrite $fixed $given | toYaml | nindent 2 }}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ dict $key $value | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{- define "plait.container" -}}
image: {{ .Values.image | default (print "plait:" .Chart.AppVersion) }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The variables with which the CLI and the hooks log in. Takes the context and a host. */}}
{{- define "plait.login" -}}
- {name: PLAIT_SERVER, value: "{{ (first .).Values.insecure | ternary "plait" "plaits" }}://{{ last . }}:4150"}
{{- if not (first .).Values.insecure }}
- {name: PLAIT_TLS_CA, value: /run/plait/tls/ca.crt}
- {name: PLAIT_USER, value: admin}
- {name: PLAIT_PASSWORD_FILE, value: /run/plait/admin/password}
{{- end }}
{{- end }}
