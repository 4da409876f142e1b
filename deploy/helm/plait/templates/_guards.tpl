{{/*
The guards refuse values that would break the installed cluster. Each requires one fact about that cluster.

Helm reads the facts from the StatefulSet while it renders (checks.yaml). `helm template` cannot, so each release
also records them in a ConfigMap, and a hook checks that record before the next release replaces it (guard.yaml).
An empty fact is unknown, and passes.
*/}}

{{/* The facts of the cluster that the values describe. */}}
{{- define "plait.facts" -}}
HAS_LOGINS: {{ not .Values.insecure | quote }}
HAS_CLUSTER_SECRET: {{ hasKey (include "plait.secrets" . | fromYaml) "secret" | quote }}
{{- if kindIs "invalid" .Values.recoveredFrom }}
INITIAL_REPLICAS: {{ quote .Values.initialReplicas }}
{{- end }}
IS_RUNNING: {{ gt (int .Values.replicas) 0 | quote }}
{{- end }}

{{/* The same facts. Takes a StatefulSet. */}}
{{- define "plait.installedFacts" -}}
{{- $args := (first .spec.template.spec.containers).args -}}
HAS_LOGINS: {{ join " " $args | contains "--admin-password-file" | quote }}
HAS_CLUSTER_SECRET: {{ join " " $args | contains "--cluster-secret-file" | quote }}
{{- range $args }}
{{- if hasPrefix "--initial=" . }}
INITIAL_REPLICAS: {{ splitList "," . | len | quote }}
{{- end }}
{{- end }}
IS_RUNNING: {{ gt (int .status.replicas) 0 | quote }}
{{- end }}

{{/* In a refusal, {installed} stands for the fact's value. */}}
{{- define "plait.guards" -}}
{{- $v := .Values }}
{{- $wanted := include "plait.facts" . | fromYaml }}
{{- $cutOff := "this change of insecure or secrets.cluster would cut restarted pods off from the others; nothing was changed. Set replicas to 0 first; see \"Secure an open cluster\" in docs/operations/kubernetes.md" }}
{{- if $v.insecure }}
- fact: HAS_LOGINS
  required: "false"
  refusal: this cluster has logins, which cannot be turned off; remove insecure
{{- end }}
{{- if $v.replicas }}
- fact: HAS_CLUSTER_SECRET
  required: {{ quote $wanted.HAS_CLUSTER_SECRET }}
  onlyWhileRunning: true
  refusal: {{ quote $cutOff }}
{{- end }}
{{- if and $v.replicas (not $v.insecure) (ne $v.peerTlsMode "accept") }}
- fact: HAS_LOGINS
  required: "true"
  onlyWhileRunning: true
  refusal: {{ quote $cutOff }}
{{- end }}
- fact: INITIAL_REPLICAS
  required: {{ quote $v.initialReplicas }}
  refusal: initialReplicas cannot change; set it to {installed}
{{- end }}
