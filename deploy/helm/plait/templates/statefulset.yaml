{{- $v := .Values }}
{{- $name := include "plait.name" . }}
{{- $nodes := print $name "-nodes.$(POD_NAMESPACE).svc" }}
{{- $own := print "$(POD_NAME)." $nodes }}
{{- $ports := include "plait.ports" . | fromYaml }}
{{- $secrets := include "plait.secrets" . | fromYaml }}
{{- $isRecovered := not (kindIs "invalid" $v.recoveredFrom) }}
{{- $needsAccount := include "plait.needsAccount" . }}
{{- $any := eq ($v.ipFamily | default "IPv4") "IPv6" | ternary "[::]" "0.0.0.0" }}
{{- $peers := list }}
{{- range append (until (int $v.initialReplicas)) (int $v.recoveredFrom) | uniq }}
{{- $peers = append $peers (printf "%s-%d.%s:4151" $name . $nodes) }}
{{- end }}
{{- $svc := print $name ".$(POD_NAMESPACE)" }}
{{- $httpHosts := list $name $svc (print $svc ".svc") (print $svc ".svc." $v.clusterDomain) }}
{{- range $v.hosts }}
{{- /* An IPv6 address is always accepted. */}}
{{- if not (contains ":" .) }}
{{- $httpHosts = append $httpHosts . }}
{{- end }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
{{ include "plait.metadata" (list . "") }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ $v.replicas }}
  # Bootstrap needs all pods running, and a restart needs a majority.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ include "plait.labels" . }}
  template:
    metadata:
      labels:
        {{- merge (include "plait.labels" . | fromYaml) $v.podLabels | toYaml | nindent 8 }}
      annotations:
        {{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "4152" "prometheus.io/scheme" ($v.insecure | ternary "http" "https") }}
        {{- merge (dict "kubectl.kubernetes.io/default-container" "plait" "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "pod") $v.podAnnotations $scrape | toYaml | nindent 8 }}
    spec:
      {{- include "plait.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: {{ $v.terminationGracePeriodSeconds }}
      {{- with $v.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "plait.labels" . }}
        {{- if $v.zones.enabled }}
        - maxSkew: 1
          topologyKey: {{ quote $v.zones.label }}
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{ include "plait.labels" . }}
        {{- end }}
      initContainers:
        - name: prepare
          {{- include "plait.container" . | nindent 10 }}
          command: [python3, -Pm, plait.kubernetes.prepare, /data, /run/plait/pod/plait.toml]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- with $v.kafkaExternal.addresses }}
            - {name: KAFKA_ADDRESSES, value: {{ join " " . | quote }}}
            {{- end }}
            {{- if $v.zones.enabled }}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: ZONE_LABEL, value: {{ quote $v.zones.label }}}
            {{- end }}
          resources: {{ toJson $v.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: pod, mountPath: /run/plait/pod}
            {{- if $v.zones.enabled }}
            - {name: account, mountPath: /run/plait/account, readOnly: true}
            {{- end }}
      containers:
        - name: plait
          {{- include "plait.container" . | nindent 10 }}
          args:
            {{- if $v.insecure }}
            - --insecure
            {{- else }}
            - --admin-password-file=/run/plait/admin/password
            - --tls-cert=/run/plait/tls/tls.crt
            - --tls-key=/run/plait/tls/tls.key
            - --peer-tls-cert=/run/plait/peer-tls/tls.crt
            - --peer-tls-key=/run/plait/peer-tls/tls.key
            - --peer-tls-ca=/run/plait/peer-tls/ca.crt
            - --peer-tls-mode={{ $v.peerTlsMode }}
            {{- end }}
            {{- if $secrets.secret }}
            - --cluster-secret-file=/etc/plait/secret
            {{- end }}
            {{- if $v.secrets.previousCluster }}
            - --previous-cluster-secret-file=/run/plait/previous-secret/secret
            {{- end }}
            {{- range $flag, $port := omit $ports "kafka" }}
            - --{{ $flag }}={{ $any }}:{{ $port }}
            {{- end }}
            {{- if $v.kafkaExternal.addresses }}
            - --kafka={{ $any }}:9192
            - --kafka-internal={{ $any }}:9092
            {{- else if $v.protocols.kafka }}
            - --kafka={{ $any }}:9092
            - --advertise-kafka={{ $own }}:9092
            {{- end }}
            - --advertise-native={{ $own }}:4150
            - --peer={{ $any }}:4151
            - --advertise-peer={{ $own }}:4151
            - --http={{ $any }}:4152
            - --http-hosts={{ join "," $httpHosts }}
            # Further pods and replacements join these.
            - --{{ $isRecovered | ternary "join" "initial" }}={{ join "," $peers }}
            - --name=$(POD_NAME)
            - --data=/data
            - --config=/run/plait/pod/plait.toml
            - --shards={{ $v.shards }}
            {{- with $v.coordinators }}
            - --coordinators={{ . }}
            {{- end }}
            {{- with $v.archive.url }}
            - {{ print "--archive=" . | quote }}
            - --archive-interval={{ $v.archive.interval }}
            - --archive-keep={{ $v.archive.keep }}
            {{- end }}
            {{- with $v.extraArgs }}{{ toYaml . | nindent 12 }}{{ end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            {{- include "plait.login" (list . $own) | nindent 12 }}
            {{- if $v.archive.keySecret }}
            - {name: PLAIT_ARCHIVE_KEY_FILE, value: /run/plait/archive-key/key}
            {{- end }}
            {{- with $v.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with $v.archive.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            {{- range $flag, $port := $ports }}
            - {name: {{ $flag }}, containerPort: {{ $port }}}
            {{- end }}
            - {name: peer, containerPort: 4151}
            - {name: http, containerPort: 4152}
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Passes once the pod's replicas have caught up, so a rolling update or an eviction waits for that.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 2
          lifecycle:
            # Kubernetes starts a rolling update even if another pod is down.
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - exec python3 -Pm plait.kubernetes.hooks before_stop {{ $name }}-nodes.$POD_NAMESPACE.svc {{ sub $v.terminationGracePeriodSeconds 30 }}
          resources: {{ toJson $v.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- range append (keys $secrets | sortAlpha) "pod" }}
            - {name: {{ . }}, mountPath: {{ eq . "secret" | ternary "/etc/plait" (print "/run/plait/" .) }}, readOnly: true}
            {{- end }}
            {{- if $needsAccount }}
            - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            {{- end }}
            {{- with $v.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: pod, emptyDir: {medium: Memory}}
        {{- range $kind, $secret := $secrets }}
        - {name: {{ $kind }}, secret: {secretName: {{ quote $secret }}, defaultMode: 0440}}
        {{- end }}
        {{- if or $v.zones.enabled $needsAccount }}
        - name: account
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
        {{- end }}
        {{- with $v.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    {{- /* Kubernetes would add the first two fields, and Argo CD can report that as a difference. */}}
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $v.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $v.storage.size }}}
