apiVersion: v1
kind: Service
metadata:
  {{- include "kvnode.metadata" (list . "") | nindent 2 }}
spec:
  selector: {{ include "kvnode.selector" . }}
  ports:
    - { name: clients, port: 8000, targetPort: clients }
---
# Nodes find each other by this name. It includes those that are not ready, because a node is ready only after it has found others.
apiVersion: v1
kind: Service
metadata:
  {{- include "kvnode.metadata" (list . "-ring") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "kvnode.selector" . }}
  ports:
    - { name: nodes, port: 14195, targetPort: nodes }
