apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "kvnode.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "kvnode.selector" . }}
