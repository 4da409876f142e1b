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
{{- $firstPorts := list 5150 10092 }}
{{- if .Values.kafkaExternal.addresses }}
{{- $firstPorts = append $firstPorts 10192 }}
{{- end }}
{{- /* Some network plugins ignore endPort. So the ranges only serve old pods, while a rollout lowers `shards`. */}}
{{- $shardsMax := 64 }}
{{- $listedShards := int .Values.shards }}
{{- if not (dig "endPort" true .Values.networkPolicy) }}
{{- $listedShards = $shardsMax }}
{{- end }}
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
        {{- if .Values.kafkaExternal.addresses }}
        - {protocol: TCP, port: 9192}
        {{- end }}
        # The shards' own native and Kafka ports
        {{- range $first := $firstPorts }}
        {{- range $shard := until $listedShards }}
        - {protocol: TCP, port: {{ add $first $shard }}}
        {{- end }}
        {{- if lt $listedShards $shardsMax }}
        - {protocol: TCP, port: {{ add $first $listedShards }}, endPort: {{ add $first $shardsMax -1 }}}
        {{- end }}
        {{- end }}
      {{- with .Values.networkPolicy.from }}
      from:
        - podSelector:
            matchExpressions:
              - {key: app.kubernetes.io/name, operator: In, values: [{{ include "plait.name" $ }}, {{ include "plait.name" $ }}-hook]}
        {{- toYaml . | nindent 8 }}
      {{- end }}
    # Only nodes reach the other ports, which are for peers.
    - from:
        - podSelector:
            matchLabels: {{ include "plait.labels" . }}
{{- end }}
