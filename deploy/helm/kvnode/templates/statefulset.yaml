{{- /* A test compares this with deploy/kubernetes-production. deploy/kubernetes/kvnode.yaml has the reasons for what both share. */}}
{{- $name := include "kvnode.name" . }}
{{- if gt (len $name) 52 }}
  {{- fail (printf "Kubernetes creates no pods for a StatefulSet with a name as long as %s. Choose a shorter release name." $name) }}
{{- end }}
{{- $tlsNames := list }}
{{- range list $name (printf "%s-ring" $name) }}
  {{- $tlsNames = concat $tlsNames (list . (printf "%s.$(NAMESPACE)" .) (printf "%s.$(NAMESPACE).svc" .) (printf "%s.$(NAMESPACE).svc.%s" . $.Values.clusterDomain)) }}
{{- end }}
{{- range $variable, $_ := .Values.env }}
  {{- if regexMatch "^(LISTEN_ADDRESS|JOIN_IP|NAMESPACE|AWS_REGION|KVNODE_(LISTEN|JOIN|JOIN_TIMEOUT|CREATE|DATA_DIR|ZONE|SECRET|SECRET_FILE|TLS_NAMES|BACKUP_TO|BACKUP_CONTINUOUS|AWAIT_RESTORE|STANDBY_OF))$" $variable }}
    {{- fail (printf "Remove env.%s, because the chart decides that setting. 'helm show values' lists what you can choose." $variable) }}
  {{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "kvnode.metadata" (list . "") | nindent 2 }}
  # guards.yaml reads these.
  annotations:
    kvnode/values-hash: {{ include "kvnode.valuesHash" . | quote }}
    {{- /* Without the cluster, `auto` is a guess, which must not change a running ring. */}}
    kvnode/zone-source: {{ if include "kvnode.seesCluster" . }}{{ include "kvnode.zoneSource" . }}{{ else }}{{ .Values.zones.source }}{{ end }}
    {{- with .Values.shrinkFrom }}
    kvnode/shrink-from: {{ int . | quote }}
    {{- end }}
spec:
  serviceName: {{ $name }}-ring
  replicas: {{ int .Values.replicas }}
  podManagementPolicy: Parallel
  # A rolling update would stop a second pod while one is down. deploy/kubernetes/update-pods replaces the pods instead.
  updateStrategy: { type: OnDelete }
  minReadySeconds: 5
  selector:
    matchLabels: {{ include "kvnode.selector" . }}
  template:
    metadata:
      labels: {{ include "kvnode.selector" . }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "kvnode.pod" . | nindent 6 }}
      {{- range $field, $value := pick .Values "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" }}
      {{- if $value }}
      {{ $field }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      terminationGracePeriodSeconds: 123
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "kvnode.selector" . }}
        {{- if .Values.zones.required }}
        - maxSkew: 1
          minDomains: 3
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{ include "kvnode.selector" . }}
        {{- end }}
      # As a second constraint with ScheduleAnyway, this would turn off the first one on machines that have no zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {{ include "kvnode.selector" . }}
      volumes:
        - name: secrets
          # 288 is 0440.
          secret: { secretName: {{ include "kvnode.secretName" . | quote }}, defaultMode: 288 }
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
      containers:
        - name: kvnode
          image: {{ include "kvnode.image" (list . "") | quote }}
          {{- with .Values.backup.envSecret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          env:
            - name: LISTEN_ADDRESS
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: KVNODE_ZONE
              {{- if eq (include "kvnode.zoneSource" .) "label" }}
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
              {{- else }}
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
              {{- end }}
            # Three names at any size, so that scaling outdates no pod.
            - name: JOIN_IP
              value: {{ $name }}-ring{{ range until 3 }},{{ $name }}-{{ . }}.{{ $name }}-ring{{ end }}
            - { name: KVNODE_JOIN_TIMEOUT, value: "0" }
            - { name: KVNODE_DATA_DIR, value: /data/kvnode }
            - { name: KVNODE_SECRET_FILE, value: /secrets/ring.secret }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: KVNODE_TLS_NAMES
              value: {{ concat $tlsNames (.Values.tlsNames | default list) | join "," | quote }}
            {{- with .Values.backup }}
            {{- if .destination }}
            - { name: KVNODE_BACKUP_TO, value: {{ quote .destination }} }
            - { name: KVNODE_BACKUP_CONTINUOUS, value: {{ quote .continuous }} }
            {{- end }}
            {{- if .region }}
            - { name: AWS_REGION, value: {{ quote .region }} }
            {{- else if .envSecret }}
            # For a pod with a role, EKS sets its own region unless this list has the variable. That would override envFrom.
            - name: AWS_REGION
              valueFrom: { secretKeyRef: { name: {{ quote .envSecret }}, key: AWS_REGION, optional: true } }
            {{- end }}
            {{- if .standbyOf }}
            - { name: KVNODE_STANDBY_OF, value: {{ quote .standbyOf }} }
            {{- end }}
            {{- if .awaitRestore }}
            - { name: KVNODE_AWAIT_RESTORE, value: "true" }
            {{- end }}
            {{- end }}
            {{- range $variable, $value := .Values.env }}
            {{- /* Helm reads a number in a file as a float, and would print a large one with an exponent. */}}
            - { name: {{ quote $variable }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }} }
            {{- end }}
          volumeMounts:
            - { name: secrets, mountPath: /secrets, readOnly: true }
            - { name: data, mountPath: /data }
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - { name: clients, containerPort: 8000 }
            - { name: nodes, containerPort: 14195 }
          readinessProbe:
            exec: { command: [/kvnode, healthcheck] }
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            exec: { command: [/kvnode, healthcheck, --live] }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            preStop:
              sleep: { seconds: 3 }
          resources: {{ merge (deepCopy .Values.resources) (dict "requests" (pick .Values.resources.limits "memory")) | toJson }}
          securityContext: {{ include "kvnode.containerSecurity" . }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: { requests: { storage: {{ quote .Values.storage.size }} } }
