{{- $v := .Values }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,43}[a-z0-9])?$" (include "plait.name" .)) }}
{{- fail "the name must begin with a letter, and have up to 45 lower-case letters, digits and hyphens; set fullnameOverride" }}
{{- end }}
{{- if and $v.replicas (lt (int $v.replicas) (int $v.initialReplicas)) }}
{{- fail "replicas is below initialReplicas; for a new, smaller cluster, set both" }}
{{- end }}
{{- if and $v.replicas (le (int $v.replicas) (int $v.recoveredFrom)) }}
{{- fail "replicas must include the pod that recoveredFrom names" }}
{{- end }}
{{- with $v.kafkaExternal.addresses }}
{{- if or (lt (len .) (int $v.replicas)) (not $v.protocols.kafka) }}
{{- fail "kafkaExternal.addresses needs protocols.kafka, and an address for each of the replicas" }}
{{- end }}
{{- end }}
{{- if and $v.certManager.issuer (deepEqual $v.certManager.issuer $v.certManager.peerIssuer) }}
{{- fail "certManager.peerIssuer must be an issuer that signs only nodes, and not certManager.issuer" }}
{{- end }}
{{- if and $v.insecure (or $v.issuers $v.certManager.issuer $v.certManager.peerIssuer) }}
{{- fail "issuers and certManager have no effect on an open cluster; remove them, or insecure" }}
{{- end }}
{{- if and (hasPrefix "file:" $v.archive.url) (not $v.extraVolumeMounts) }}
{{- fail "an archive in a directory needs a volume that all pods share; set extraVolumes and extraVolumeMounts" }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "plait.name" .) }}
{{- range (first .spec.template.spec.containers).args }}
{{- if and (hasPrefix "--initial=" .) (ne (splitList "," . | len) (int $v.initialReplicas)) }}
{{- fail (printf "initialReplicas cannot change; set it to %d" (splitList "," . | len)) }}
{{- end }}
{{- end }}
{{- end }}
