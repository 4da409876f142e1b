# A three-node cluster. Set the image and create the Secrets as docs/operations/kubernetes.md says.
# Generated from deploy/helm/plait by `python -m tests.kubernetes.chart`.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: plait
  labels: {app.kubernetes.io/name: plait}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: plait}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {protocol: TCP, port: amqp}
        - {protocol: TCP, port: kafka}
        - {protocol: TCP, port: native}
        - {protocol: TCP, port: rabbitmq-api}
        - {protocol: TCP, port: redis}
        - {protocol: TCP, port: sqs}
        - {protocol: TCP, port: http}
        # The shards' own native and Kafka ports
        - {protocol: TCP, port: 5150}
        - {protocol: TCP, port: 5151, endPort: 5213}
        - {protocol: TCP, port: 10092}
        - {protocol: TCP, port: 10093, endPort: 10155}
    # Only nodes reach the other ports, which are for peers.
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: plait}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: plait
  labels: {app.kubernetes.io/name: plait}
spec:
  # A partition has three replicas, however many pods there are.
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: plait}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: plait
  labels: {app.kubernetes.io/name: plait}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: plait-installed
  labels: {app.kubernetes.io/name: plait}
data:
  HAS_LOGINS: "false"
  HAS_CLUSTER_SECRET: "true"
  INITIAL_REPLICAS: "3"
  IS_RUNNING: "true"
---
apiVersion: v1
kind: Service
metadata:
  name: plait-nodes
  labels: {app.kubernetes.io/name: plait}
spec:
  # Pods need DNS names before they are ready, in order to find each other.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: plait}
  ports:
    - {name: native, port: 4150, targetPort: native}
    - {name: peer, port: 4151, targetPort: peer}
    # A service mesh would take the name for plaintext HTTP, but the port also serves TLS.
    - {name: http, port: 4152, targetPort: http, appProtocol: tcp}
---
apiVersion: v1
kind: Service
metadata:
  name: plait
  labels: {app.kubernetes.io/name: plait}
spec:
  type: ClusterIP
  selector: {app.kubernetes.io/name: plait}
  ports:
    - {name: amqp, port: 5672, targetPort: amqp, appProtocol: tcp}
    - {name: kafka, port: 9092, targetPort: kafka, appProtocol: tcp}
    - {name: native, port: 4150, targetPort: native, appProtocol: tcp}
    - {name: rabbitmq-api, port: 15672, targetPort: rabbitmq-api, appProtocol: tcp}
    - {name: redis, port: 6379, targetPort: redis, appProtocol: tcp}
    - {name: sqs, port: 9324, targetPort: sqs, appProtocol: tcp}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: plait
  labels: {app.kubernetes.io/name: plait}
spec:
  serviceName: plait-nodes
  replicas: 3
  # Bootstrap needs all pods running, and a restart needs a majority.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: plait}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: plait
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: pod
        kubectl.kubernetes.io/default-container: plait
        prometheus.io/port: "4152"
        prometheus.io/scheme: http
        prometheus.io/scrape: "true"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: plait
      terminationGracePeriodSeconds: 180
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: plait}
      initContainers:
        - name: prepare
          image: plait
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          command: [python3, -Pm, plait.kubernetes.prepare, /data, /run/plait/pod/plait.toml]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          resources: {"limits":{"memory":"2Gi"},"requests":{"cpu":"500m","memory":"512Mi"}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: pod, mountPath: /run/plait/pod}
      containers:
        - name: plait
          image: plait
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args:
            - --insecure
            - --cluster-secret-file=/etc/plait/secret
            - --amqp=0.0.0.0:5672
            - --native=0.0.0.0:4150
            - --rabbitmq-api=0.0.0.0:15672
            - --redis=0.0.0.0:6379
            - --sqs=0.0.0.0:9324
            - --kafka=0.0.0.0:9092
            - --advertise-kafka=$(POD_NAME).plait-nodes.$(POD_NAMESPACE).svc:9092
            - --advertise-native=$(POD_NAME).plait-nodes.$(POD_NAMESPACE).svc:4150
            - --peer=0.0.0.0:4151
            - --advertise-peer=$(POD_NAME).plait-nodes.$(POD_NAMESPACE).svc:4151
            - --http=0.0.0.0:4152
            - --http-hosts=plait,plait.$(POD_NAMESPACE),plait.$(POD_NAMESPACE).svc,plait.$(POD_NAMESPACE).svc.cluster.local
            # Further pods and replacements join these.
            - --initial=plait-0.plait-nodes.$(POD_NAMESPACE).svc:4151,plait-1.plait-nodes.$(POD_NAMESPACE).svc:4151,plait-2.plait-nodes.$(POD_NAMESPACE).svc:4151
            - --name=$(POD_NAME)
            - --data=/data
            - --config=/run/plait/pod/plait.toml
            - --shards=1
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: PLAIT_SERVER, value: "plait://$(POD_NAME).plait-nodes.$(POD_NAMESPACE).svc:4150"}
          ports:
            - {name: amqp, containerPort: 5672}
            - {name: kafka, containerPort: 9092}
            - {name: native, containerPort: 4150}
            - {name: rabbitmq-api, containerPort: 15672}
            - {name: redis, containerPort: 6379}
            - {name: sqs, containerPort: 9324}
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
                  - exec python3 -Pm plait.kubernetes.hooks before_stop plait-nodes.$POD_NAMESPACE.svc 150
          resources: {"limits":{"memory":"2Gi"},"requests":{"cpu":"500m","memory":"512Mi"}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /etc/plait, readOnly: true}
            - {name: pod, mountPath: /run/plait/pod, readOnly: true}
      volumes:
        - {name: pod, emptyDir: {medium: Memory}}
        - {name: secret, secret: {secretName: "plait-cluster", defaultMode: 0440}}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
