{{/* The text of apply.definitions. */}}
{{- define "plait.definitions" -}}
{{- with .Values.apply.definitions }}
{{- kindIs "string" . | ternary . (toYaml .) }}
{{- end }}
{{- end }}

{{/*
Takes the text of a file, and returns its sections as JSON. Use that only to inspect the file: Helm changes names
such as 007 and no. Helm also rejects some valid files, and then only their issuers are returned.
*/}}
{{- define "plait.sections" -}}
{{- $sections := fromJson . }}
{{- if $sections.Error }}
{{- $sections = fromYaml . }}
{{- end }}
{{- if $sections.Error }}
{{- $sections = regexFind `(?m)^"?issuers"?:.*(\n([ #\r].*)?)*` . | fromYaml }}
{{- end }}
{{- $sections | default dict | toJson }}
{{- end }}

{{/*
The texts to apply, by the name of their job, as JSON. Neither job may undo the other's work, because a deleted or
changed issuer closes its connections.
*/}}
{{- define "plait.files" -}}
{{- $files := dict }}
{{- $text := include "plait.definitions" . }}
{{- $issuers := .Values.issuers }}
{{- if kindIs "map" $issuers }}
  {{- $sections := include "plait.sections" $text | fromJson }}
  {{- range $name, $issuer := $sections.issuers }}
    {{- if and (hasKey $issuers $name) (ne (toJson $issuer) (get $issuers $name | toJson)) }}
      {{- fail (printf "the issuer %s differs between issuers and apply.definitions; list it in only one of them" $name) }}
    {{- end }}
  {{- end }}
  {{- if and .Values.apply.prune (hasKey $sections "issuers") }}
    {{- $text = include "plait.withIssuers" (dict "text" $text "issuers" $issuers) }}
  {{- else }}
    {{- $_ := set $files "issuers" (dict "issuers" $issuers | toYaml) }}
  {{- end }}
{{- end }}
{{- if $text }}
  {{- $_ := set $files "definitions" $text }}
{{- end }}
{{- toJson $files }}
{{- end }}

{{/* Takes `text` and `issuers`. Fills the empty section that `plait export` writes, and changes nothing else. */}}
{{- define "plait.withIssuers" -}}
{{- $sections := include "plait.sections" .text | fromJson }}
{{- $text := .text }}
{{- if not $sections.issuers }}
  {{- $empty := `(?m)^issuers: *(\{\}|null)?|"issuers": *\{\}` }}
  {{- $text = regexReplaceAllLiteral $empty $text (printf `"issuers": %s ` (toJson .issuers)) }}
{{- end }}
{{- $expected := set $sections "issuers" .issuers | toJson }}
{{- if ne (include "plait.sections" $text) $expected }}
  {{- fail "with apply.prune, issuers and the section `issuers` of apply.definitions would delete each other's entries; list all in one of them, and remove the other" }}
{{- end }}
{{- $text }}
{{- end }}

{{/* "true" if the nodes fetch an issuer's keys with their service account, or else empty. */}}
{{- define "plait.needsAccount" -}}
{{- $sections := include "plait.sections" (include "plait.definitions" .) | fromJson }}
{{- $isNeeded := false }}
{{- range $issuers := list .Values.issuers $sections.issuers }}
  {{- range $issuer := $issuers }}
    {{- if and (kindIs "map" $issuer) $issuer.kubernetes }}
      {{- $isNeeded = true }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if $isNeeded }}true{{ end }}
{{- end }}
