{{- if .Values.disruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "plait.metadata" (list . "") }}
spec:
  # A partition has three replicas, however many pods there are.
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "plait.labels" . }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "plait.metadata" (list . "") }}
spec:
  podSelector:
    matchLabels: {{ include "plait.labels" . }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        {{- range $name, $_ := include "plait.ports" . | fromYaml }}
        - {protocol: TCP, port: {{ $name }}}
        {{- end }}
        - {protocol: TCP, port: http}
        # The shards' own native and Kafka ports
        - {protocol: TCP, port: 5150, endPort: 5213}
        - {protocol: TCP, port: 10092, endPort: 10155}
        {{- if .Values.kafkaExternal.addresses }}
        - {protocol: TCP, port: 9192}
        - {protocol: TCP, port: 10192, endPort: 10255}
        {{- end }}
      {{- with .Values.networkPolicy.from }}
      from:
        - podSelector:
            matchExpressions:
              - {key: app.kubernetes.io/name, operator: In, values: [{{ include "plait.name" $ }}, {{ include "plait.name" $ }}-hook]}
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - from:
        - podSelector:
            matchLabels: {{ include "plait.labels" . }}
      ports:
        - {protocol: TCP, port: peer}
        - {protocol: TCP, port: 6152, endPort: 6214}
{{- end }}
