# The ring of ../kubernetes with one secret and scheduled backups: kubectl apply --server-side -k deploy/kubernetes-production
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../kubernetes]
patches:
  - path: production.yaml
