apiVersion: v1
kind: Service
{{ include "plait.metadata" (list . "-nodes") }}
spec:
  # Pods need DNS names before they are ready, in order to find each other.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "plait.labels" . }}
  ports:
    - {name: native, port: 4150, targetPort: native}
    - {name: peer, port: 4151, targetPort: peer}
    # A service mesh would take the name for plaintext HTTP, but the port also serves TLS.
    - {name: http, port: 4152, targetPort: http, appProtocol: tcp}
---
apiVersion: v1
kind: Service
{{ include "plait.metadata" (list . "") }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{ include "plait.labels" . }}
  ports:
    {{- range $name, $port := include "plait.ports" . | fromYaml }}
    - {name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }}, appProtocol: tcp}
    {{- end }}
{{- $external := .Values.kafkaExternal }}
{{- range $pod, $address := $external.addresses }}
{{- $port := splitList ":" $address | last | int }}
{{- $isNodePort := eq $external.type "NodePort" }}
---
apiVersion: v1
kind: Service
{{ include "plait.metadata" (list $ (printf "-%d-kafka" $pod)) }}
  annotations: {{ toJson $external.annotations | replace "{host}" (include "plait.host" $address) }}
spec:
  type: {{ $external.type }}
  # A node can lead partitions before it is ready.
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ include "plait.name" $ }}-{{ $pod }}}
  ports:
    - {name: kafka, port: {{ $port }}, targetPort: 9192{{ if $isNodePort }}, nodePort: {{ $port }}{{ end }}}
    {{- range $shard := until (gt (int $.Values.shards) 1 | ternary (int $.Values.shards) 0) }}
    {{- $own := add $port 1000 $shard }}
    - {name: shard-{{ $shard }}, port: {{ $own }}, targetPort: {{ add 10192 $shard }}{{ if $isNodePort }}, nodePort: {{ $own }}{{ end }}}
    {{- end }}
{{- end }}
