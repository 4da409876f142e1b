# The Kubernetes cluster with TLS and authentication:   kubectl apply -k deploy
# First create the secrets; see docs/operations/deployment.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [kubernetes/plait.yaml]
images:
  - {name: plait, newName: plait, newTag: latest}
patches:
  - path: kubernetes/secure/patch.yaml
    target: {kind: StatefulSet, name: plait}
