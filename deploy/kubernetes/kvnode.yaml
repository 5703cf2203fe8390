# A ring of three nodes; README.md beside this file goes through it.
#
# Data lives in the pods' memory. A pod that is told to end hands over what it has; the budget sees to it that they are
# told so one after the other, and the spread that one machine's failure takes one of them.
apiVersion: v1
kind: Service
metadata:
  name: kvnode
  labels: { app.kubernetes.io/name: kvnode }
spec:
  selector: { app.kubernetes.io/name: kvnode }
  ports:
    - { name: clients, port: 8000, targetPort: clients }
---
# By this name nodes find each other. Those that are not ready belong to it too: to be ready they must have found another.
apiVersion: v1
kind: Service
metadata:
  name: kvnode-ring
  labels: { app.kubernetes.io/name: kvnode }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: kvnode }
  ports:
    - { name: nodes, port: 14195, targetPort: nodes }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvnode
  labels: { app.kubernetes.io/name: kvnode }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: kvnode }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvnode
  labels: { app.kubernetes.io/name: kvnode }
spec:
  serviceName: kvnode-ring
  replicas: 3
  # The first founds the ring, and the others join it one by one.
  podManagementPolicy: OrderedReady
  minReadySeconds: 5
  selector:
    matchLabels: { app.kubernetes.io/name: kvnode }
  template:
    metadata:
      labels: { app.kubernetes.io/name: kvnode }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Most pods need a few seconds. This is for one that has gigabytes to hand over.
      terminationGracePeriodSeconds: 660
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          # With DoNotSchedule a pod rather waits for a machine of its own.
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: kvnode }
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: kvnode
          image: kvnode:0.1.0
          env:
            - name: LISTEN_ADDRESS
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - { name: JOIN_IP, value: kvnode-ring }
          ports:
            - { name: clients, containerPort: 8000 }
            - { name: nodes, containerPort: 14195 }
          # A pod is ready when it has its part of the data, so that the next one may go. With TLS, use the probes of secure.yaml.
          readinessProbe:
            httpGet: { path: /readyz, port: clients }
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet: { path: /livez, port: clients }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            # When clients have been sent elsewhere, everything is handed over, however long that takes: after SIGTERM a node
            # has only ten seconds for it. The last node of a ring refuses, and simply ends.
            preStop:
              exec: { command: [/kvnode, leave, --local, --after, 3s, --timeout, 10m] }
          resources:
            # The node sizes its data by the limit. A smaller request would get a full pod evicted, with its replicas.
            requests: { cpu: 250m, memory: 1Gi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
