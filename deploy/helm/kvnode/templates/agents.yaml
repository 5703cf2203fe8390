{{- if .Values.agents.enabled }}
{{- $name := include "kvnode.name" . }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "kvnode.metadata" (list . "-agent") | nindent 2 }}
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }}-agent }
  template:
    metadata:
      # Not the ring's label, or its Services and its budget would select these pods.
      labels: { app.kubernetes.io/name: {{ $name }}-agent }
    spec:
      {{- include "kvnode.pod" . | nindent 6 }}
      {{- range $field, $value := pick .Values.agents "nodeSelector" "tolerations" }}
      {{- if $value }}
      {{ $field }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      volumes:
        - name: secrets
          secret:
            secretName: {{ required "Agents need agents.credentialSecret, a Secret with the key agent.credential." .Values.agents.credentialSecret | quote }}
            defaultMode: 288
        - { name: state, emptyDir: {} }
      containers:
        - name: agent
          image: {{ include "kvnode.image" (list . .Values.agents.imageTag) | quote }}
          args:
            - agent
            - --endpoint={{ $name }}
            - --token-file=/secrets/agent.credential
            - --name=$(MACHINE)
            - --advertise=$(HOST_IP)
            - --http-listen=$(HOST_IP)
            # A subdirectory, which the agent creates with mode 0700.
            - --state-dir=/state/agent
            {{- range .Values.agents.args }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: MACHINE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            - name: HOST_IP
              valueFrom: { fieldRef: { fieldPath: status.hostIP } }
          volumeMounts:
            - { name: secrets, mountPath: /secrets, readOnly: true }
            - { name: state, mountPath: /state }
          ports:
            - { name: consul, containerPort: 8500 }
          readinessProbe:
            tcpSocket: { port: consul }
            periodSeconds: 2
          resources: {{ toJson .Values.agents.resources }}
          securityContext: {{ include "kvnode.containerSecurity" . }}
{{- end }}
