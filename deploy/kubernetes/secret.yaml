# The cluster secret. Fill it in, or omit this file and run:
#   kubectl create secret generic plait-cluster --from-literal=secret="$(openssl rand -base64 32)"
# Nodes refuse to start with an empty secret.
---
apiVersion: v1
kind: Secret
metadata:
  name: plait-cluster
  labels: {app.kubernetes.io/name: plait}
type: Opaque
stringData:
  secret: ""
