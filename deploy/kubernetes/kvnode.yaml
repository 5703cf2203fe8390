# A ring of three nodes; README.md beside this file goes through it.
#
# Each pod stores its data in a volume of its own, and stays a member of the ring while it is down. The disruption budget
# keeps a quorum running, and the spread constraint limits a machine's failure to one pod.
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
  # After `kubectl scale`, set this to the ring's size. A plain `kubectl apply` would scale the ring back; with --server-side it refuses.
  replicas: 3
  # A restarted pod is ready only with a quorum, so under OrderedReady the second pod would never be created.
  podManagementPolicy: Parallel
  # A rolling update would stop a second pod while one is down. The script update-pods beside this file replaces the pods instead.
  # The null removes what Kubernetes has added to a StatefulSet that had no strategy.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  minReadySeconds: 5
  selector:
    matchLabels: { app.kubernetes.io/name: kvnode }
  template:
    metadata:
      labels: { app.kubernetes.io/name: kvnode }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Ten seconds more than --stop-timeout, after the three of preStop.
      terminationGracePeriodSeconds: 123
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
        fsGroup: 65532
        # Otherwise every start would make the node's files accessible to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: kvnode
          image: kvnode:0.10.0
          env:
            - name: LISTEN_ADDRESS
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            # A key's replicas go to pods on different machines.
            - name: KVNODE_ZONE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            # `kvnode-ring` has the pods that exist. The names make a pod with an empty volume wait for those that do not.
            - name: JOIN_IP
              value: kvnode-ring,kvnode-0.kvnode-ring,kvnode-1.kvnode-ring,kvnode-2.kvnode-ring
            # Waiting for other pods is no failure, and must not cause a restart back-off.
            - { name: KVNODE_JOIN_TIMEOUT, value: "0" }
            # A subdirectory, which the node creates with mode 0700.
            - { name: KVNODE_DATA_DIR, value: /data/kvnode }
          volumeMounts:
            - { name: data, mountPath: /data }
          ports:
            - { name: clients, containerPort: 8000 }
            - { name: nodes, containerPort: 14195 }
          # A pod is ready when it has caught up, so that the next one may go. With TLS, use the probes of secure.yaml.
          readinessProbe:
            httpGet: { path: /readyz, port: clients }
            periodSeconds: 2
            timeoutSeconds: 2
          # This also passes while the node loads its data or waits for other pods.
          livenessProbe:
            httpGet: { path: /livez, port: clients }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            # Serves until the Service has stopped sending clients here. No `kvnode leave`: the pod returns with its volume.
            preStop:
              sleep: { seconds: 3 }
          resources:
            # The node sizes its data by the limit. A smaller request would get a full pod evicted.
            requests: { cpu: 250m, memory: 1Gi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        # About four times the memory limit.
        resources: { requests: { storage: 4Gi } }
