# The ring of ../kubernetes with one secret and continuous backups: kubectl apply --server-side -k deploy/kubernetes-production
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../kubernetes]
patches:
  - path: production.yaml
