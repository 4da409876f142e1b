# Scales the Deployment "worker" to one pod per 100 messages in the queue "jobs". Needs KEDA and Prometheus.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: worker
spec:
  scaleTargetRef:
    name: worker
  minReplicaCount: 0
  maxReplicaCount: 20
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus:9090
        query: max(plait_queue_backlog_records{job="plait", queue="jobs"})
        threshold: "100"
        # A missing series means that the backlog is unknown. By default KEDA would read it as 0.
        ignoreNullValues: "false"
