# The Kubernetes cluster with TLS and authentication:   kubectl apply -k deploy
# First create the secrets; see docs/operations/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [kubernetes/secure/plait.yaml]
images:
  - {name: plait, newName: plait, newTag: latest}
