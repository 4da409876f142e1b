{{- $name := include "plait.name" . }}
{{- $metadata := dict "name" $name "labels" (merge (include "plait.labels" . | fromYaml) .Values.prometheus.labels) }}
{{- if .Values.prometheus.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{ toJson $metadata }}
spec:
  selector:
    matchLabels: {{ include "plait.labels" . }}
  podMetricsEndpoints:
    - port: http
      # Some of Plait's metrics have their own label `namespace`.
      honorLabels: true
      # The rules and the dashboard expect one job per cluster, with a name that starts with "plait".
      relabelings:
        - {targetLabel: job, replacement: plait/{{ .Release.Namespace }}/{{ $name }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- with .Values.prometheus.loginSecret }}
      basicAuth:
        username: {name: {{ quote . }}, key: username}
        password: {name: {{ quote . }}, key: password}
      {{- end }}
      {{- if not .Values.insecure }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ (include "plait.secrets" . | fromYaml).tls | quote }}, key: ca.crt}
      {{- end }}
{{- end }}
{{- if .Values.prometheus.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ toJson $metadata }}
spec:
  {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
