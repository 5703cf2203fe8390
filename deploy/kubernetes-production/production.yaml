# Replaces the certificates and the users file of ../kubernetes/secure.yaml with the ring's secret, and turns on backups.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvnode
spec:
  template:
    spec:
      containers:
        - name: kvnode
          envFrom:
            - secretRef: { name: kvnode-backup-env }
          env:
            # Commands under `kubectl exec` see this variable too, and so act as root.
            - { name: KVNODE_SECRET_FILE, value: /secrets/ring.secret }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            # The names of both Services, for clients that verify the host name. gRPC stubs use the headless one.
            - name: KVNODE_TLS_NAMES
              value: "kvnode,kvnode.$(NAMESPACE),kvnode.$(NAMESPACE).svc,kvnode.$(NAMESPACE).svc.cluster.local,\
                kvnode-ring,kvnode-ring.$(NAMESPACE),kvnode-ring.$(NAMESPACE).svc,kvnode-ring.$(NAMESPACE).svc.cluster.local"
            - { name: KVNODE_CA_FILE, $patch: delete }
            - { name: KVNODE_CERT_FILE, $patch: delete }
            - { name: KVNODE_KEY_FILE, $patch: delete }
            - { name: KVNODE_USERS, $patch: delete }
            - { name: KVNODE_TOKEN_FILE, $patch: delete }
