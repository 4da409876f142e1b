{{- $name := include "plait.name" . -}}
apiVersion: v1
kind: ServiceAccount
{{ include "plait.metadata" (list . "") }}
  {{- with .Values.serviceAccountAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
{{- if .Values.zones.enabled }}
{{- $suffix := print "." .Release.Namespace ".zones" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
{{ include "plait.metadata" (list . $suffix) }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
{{ include "plait.metadata" (list . $suffix) }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}{{ $suffix }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
