# The ring of ../kubernetes with TLS and a root token: kubectl apply --server-side -k deploy/kubernetes-root-token
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../kubernetes]
patches:
  - path: root-token.yaml
