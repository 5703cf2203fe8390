{{- /*
Helm counts a StatefulSet with OnDelete as ready at once, so --wait waits for this pod instead.
A hook would also block an installation without that flag.
*/}}
{{- if .Values.waitPod }}
{{- $name := include "kvnode.name" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "kvnode.metadata" (list . "-wait") | nindent 2 }}
spec:
  replicas: 1
  strategy: { type: Recreate }
  # Only Helm's --timeout should end the wait.
  progressDeadlineSeconds: 86400
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }}-wait }
  template:
    metadata:
      # Not the ring's label, or its Services and its budget would select this pod.
      labels: { app.kubernetes.io/name: {{ $name }}-wait }
    spec:
      {{- include "kvnode.pod" . | nindent 6 }}
      {{- range $field, $value := pick .Values "nodeSelector" "tolerations" }}
      {{- if $value }}
      {{ $field }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      terminationGracePeriodSeconds: 1
      containers:
        - name: wait
          image: {{ include "kvnode.image" (list . "") | quote }}
          args:
            - healthcheck
            - --await-all=$(POD_IP)
            {{- /* Another size replaces the pod, so an upgrade waits for the new nodes. */}}
            {{- range until (int .Values.replicas) }}
            - --endpoint={{ $name }}-{{ . }}.{{ $name }}-ring:8000
            {{- end }}
          env:
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
          ports:
            - { name: ready, containerPort: 8000 }
          readinessProbe:
            tcpSocket: { port: ready }
            periodSeconds: 2
          resources: { requests: { cpu: 1m, memory: 16Mi }, limits: { memory: 64Mi } }
          securityContext: {{ include "kvnode.containerSecurity" . }}
{{- end }}
