{{- $secrets := include "plait.secrets" . | fromYaml }}
{{- with .Values.certManager.issuer }}
{{- $names := dict "dnsNames" list "ipAddresses" list }}
{{- range include "plait.hosts" $ | fromYamlArray }}
{{- $kind := regexMatch "^[0-9.]+$|:" . | ternary "ipAddresses" "dnsNames" }}
{{- $_ := set $names $kind (append (get $names $kind) .) }}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "plait.metadata" (list $ "") }}
spec:
  secretName: {{ quote $secrets.tls }}
  issuerRef: {{ toJson . }}
  privateKey: {algorithm: ECDSA}
  usages: [digital signature, server auth]
  {{- toYaml $names | nindent 2 }}
{{- end }}
{{- with .Values.certManager.peerIssuer }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "plait.metadata" (list $ "-peer") }}
spec:
  secretName: {{ get $secrets "peer-tls" | quote }}
  issuerRef: {{ toJson . }}
  privateKey: {algorithm: ECDSA}
  usages: [digital signature, server auth, client auth]
  dnsNames: ["*.{{ include "plait.name" $ }}-nodes.{{ $.Release.Namespace }}.svc"]
{{- end }}
