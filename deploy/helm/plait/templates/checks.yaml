{{- $v := .Values }}
{{- $name := include "plait.name" . }}
{{- if not (and (regexMatch "^[a-z]([-a-z0-9]{0,43}[a-z0-9])?$" $name) (kindIs "string" (print "name: " $name | fromYaml).name)) }}
{{- fail (printf "the name %q must begin with a letter, have up to 45 lower-case letters, digits and hyphens, and not be a YAML keyword; set fullnameOverride" $name) }}
{{- end }}
{{- if and $v.replicas (lt (int $v.replicas) (int $v.initialReplicas)) }}
{{- fail (printf "replicas (%v) is below initialReplicas (%v); for a new, smaller cluster, set both" $v.replicas $v.initialReplicas) }}
{{- end }}
{{- if and $v.replicas (le (int $v.replicas) (int $v.recoveredFrom)) }}
{{- fail "replicas must include the pod that recoveredFrom names" }}
{{- end }}
{{- with $v.kafkaExternal.addresses }}
{{- if or (lt (len .) (int $v.replicas)) (not $v.protocols.kafka) }}
{{- fail "kafkaExternal.addresses needs protocols.kafka, and an address for each of the replicas" }}
{{- end }}
{{- $used := dict }}
{{- range $address := . }}
{{- $parts := splitList ":" $address }}
{{- range prepend (untilStep 1000 (gt (int $v.shards) 1 | ternary (add 1000 $v.shards) 1000 | int) 1) 0 }}
{{- $port := add (last $parts) . }}
{{- $key := printf "%s:%d" (eq $v.kafkaExternal.type "NodePort" | ternary "" (include "plait.host" $address)) $port }}
{{- if or (hasKey $used $key) (gt $port 65535) }}
{{- fail (printf "kafkaExternal.addresses: %s needs port %d, which is taken or too high; keep the ports at least `shards` apart" $address $port) }}
{{- end }}
{{- $_ := set $used $key true }}
{{- end }}
{{- end }}
{{- end }}
{{- $issuers := list }}
{{- range values $v.certManager | compact }}
{{- $issuers = append $issuers (list (required "an issuer of certManager needs a name" .name) (.kind | default "Issuer")) }}
{{- end }}
{{- if lt (uniq $issuers | len) (len $issuers) }}
{{- fail "certManager.peerIssuer must be an issuer that signs only nodes, and not certManager.issuer" }}
{{- end }}
{{- if and $v.insecure (or $v.issuers $v.certManager.issuer $v.certManager.peerIssuer) }}
{{- fail "issuers and certManager have no effect on an open cluster; remove them, or insecure" }}
{{- end }}
{{- if and (hasPrefix "file:" $v.archive.url) (not $v.extraVolumeMounts) }}
{{- fail "an archive in a directory needs a volume that all pods share; set extraVolumes and extraVolumeMounts" }}
{{- end }}
{{- if or (gt (int $v.apply.forceAtRevision) .Release.Revision) (eq (int $v.apply.forceAtRevision) 1) }}
{{- fail (printf "apply.forceAtRevision could force a later upgrade or install; this is revision %d, so correct it, or use apply.forceVersion instead" .Release.Revision) }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $facts := include "plait.installedFacts" . | fromYaml }}
{{- range include "plait.guards" $ | fromYamlArray }}
{{- $installed := get $facts .fact }}
{{- $applies := or (not .onlyWhileRunning) (eq $facts.IS_RUNNING "true") }}
{{- if and $applies $installed (ne $installed .required) }}
{{- fail (replace "{installed}" $installed .refusal) }}
{{- end }}
{{- end }}
{{- end }}
