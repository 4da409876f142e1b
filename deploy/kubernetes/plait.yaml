# A three-node cluster on Kubernetes:   kubectl apply -f deploy/kubernetes/
#
# First set the image name below, and create the cluster secret once. The pods wait for it.
#   kubectl create secret generic plait-cluster --from-literal=secret="$(openssl rand -base64 32)"
# Clients connect to plait:4150 and discover the nodes as plait-N.plait-nodes.NAMESPACE.svc:4150.
# RabbitMQ clients connect to plait:5672, Kafka clients to plait:9092, SQS clients to http://plait:9324,
# and Redis clients to plait:6379.
# Any pod can connect without authentication (--insecure). Only Plait's own pods can reach the peer port.
---
apiVersion: v1
kind: Service
metadata:
  name: plait-nodes
  labels: {app.kubernetes.io/name: plait}
spec:
  # Headless service. Pods need DNS names before they are ready, in order to find each other.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: plait}
  ports:
    - {name: native, port: 4150, targetPort: native}
    - {name: peer, port: 4151, targetPort: peer}
    - {name: http, port: 4152, targetPort: http}
---
apiVersion: v1
kind: Service
metadata:
  name: plait
  labels: {app.kubernetes.io/name: plait}
spec:
  # Routes clients to any ready node
  selector: {app.kubernetes.io/name: plait}
  ports:
    - {name: native, port: 4150, targetPort: native}
    - {name: amqp, port: 5672, targetPort: amqp}
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: sqs, port: 9324, targetPort: sqs}
    - {name: redis, port: 6379, targetPort: redis}
    - {name: rabbitmq-api, port: 15672, targetPort: rabbitmq-api}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: plait
  labels: {app.kubernetes.io/name: plait}
spec:
  # Keeps a majority available
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: plait}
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
        - {protocol: TCP, port: native}
        - {protocol: TCP, port: amqp}
        - {protocol: TCP, port: kafka}
        - {protocol: TCP, port: sqs}
        - {protocol: TCP, port: redis}
        - {protocol: TCP, port: rabbitmq-api}
        - {protocol: TCP, port: http}
        # The shards' own native and Kafka ports
        - {protocol: TCP, port: 5150, endPort: 5213}
        - {protocol: TCP, port: 10092, endPort: 10155}
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: plait}
      ports:
        - {protocol: TCP, port: peer}
        - {protocol: TCP, port: 6152, endPort: 6214}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: plait
  labels: {app.kubernetes.io/name: plait}
spec:
  serviceName: plait-nodes
  replicas: 3
  # Bootstrap needs all pods running, and a restart needs a majority
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: plait}
  template:
    metadata:
      labels: {app.kubernetes.io/name: plait}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "4152"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: plait}
      containers:
        - name: plait
          image: plait
          imagePullPolicy: IfNotPresent
          args:
            - --insecure
            - --native=0.0.0.0:4150
            - --advertise-native=$(POD_NAME).plait-nodes.$(POD_NAMESPACE).svc:4150
            - --peer=0.0.0.0:4151
            - --advertise-peer=$(POD_NAME).plait-nodes.$(POD_NAMESPACE).svc:4151
            - --amqp=0.0.0.0:5672
            - --kafka=0.0.0.0:9092
            - --advertise-kafka=$(POD_NAME).plait-nodes.$(POD_NAMESPACE).svc:9092
            - --sqs=0.0.0.0:9324
            - --redis=0.0.0.0:6379
            - --rabbitmq-api=0.0.0.0:15672
            - --http-hosts=plait,plait.$(POD_NAMESPACE),plait.$(POD_NAMESPACE).svc,plait.$(POD_NAMESPACE).svc.cluster.local
            - --http=0.0.0.0:4152
            # These three bootstrap the cluster; additional replicas and replacements join it
            - --initial=plait-0.plait-nodes.$(POD_NAMESPACE).svc:4151,plait-1.plait-nodes.$(POD_NAMESPACE).svc:4151,plait-2.plait-nodes.$(POD_NAMESPACE).svc:4151
            - --name=$(POD_NAME)
            - --data=/data
            # One per core that the pod may use; raise its resources with it (docs/operations/shards.md)
            - --shards=1
            - --cluster-secret-file=/etc/plait/secret
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
          ports:
            - {name: native, containerPort: 4150}
            - {name: amqp, containerPort: 5672}
            - {name: kafka, containerPort: 9092}
            - {name: sqs, containerPort: 9324}
            - {name: redis, containerPort: 6379}
            - {name: rabbitmq-api, containerPort: 15672}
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
          # Passes once the pod's replicas have caught up, so a rolling update or an eviction waits for that
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 2
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /etc/plait, readOnly: true}
      volumes:
        - name: secret
          secret:
            secretName: plait-cluster
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
