# The ring of kvnode.yaml with TLS and a users file: kubectl apply --server-side -k deploy/kubernetes
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [kvnode.yaml]
patches:
  - path: secure.yaml
