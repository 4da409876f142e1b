{{- /* See _guards.tpl. */}}
{{- $name := include "plait.name" . -}}
apiVersion: v1
kind: ConfigMap
{{ include "plait.metadata" (list . "-installed") }}
data:
  {{- include "plait.facts" . | nindent 2 }}
{{- if not (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
---
{{- /* Argo CD also runs this at the first sync, so it needs no other object. It is a script, so any version of the image runs it. */}}
{{ include "plait.job" (dict "root" . "name" "guard" "events" "pre-upgrade" "weight" -1) }}
    spec:
      {{- include "plait.hookPod" . | nindent 6 }}
      containers:
        - name: hook
          {{- include "plait.hookContainer" . | nindent 10 }}
          envFrom:
            - configMapRef: {name: {{ $name }}-installed, optional: true}
          command: [sh, -c]
          args:
            - |
              # require INSTALLED REQUIRED REFUSAL
              require() {
                if [ -n "$1" ] && [ "$1" != "$2" ]; then
                  echo "$3" | sed "s/{installed}/$1/" >&2
                  exit 1
                fi
              }
              # Pods that are still stopping have a DNS name.
              is_stopped() {
                [ "$IS_RUNNING" != true ] && ! getent hosts {{ $name }}-nodes.{{ .Release.Namespace }}.svc >/dev/null
              }
              {{- range include "plait.guards" . | fromYamlArray }}
              {{ if .onlyWhileRunning }}is_stopped || {{ end }}require "${{ .fact }}" {{ .required }} {{ squote .refusal }}
              {{- end }}
{{- end }}
