# Replaces the users file of ../kubernetes/secure.yaml with a root token.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvnode
spec:
  template:
    spec:
      containers:
        - name: kvnode
          env:
            - { name: KVNODE_USERS, $patch: delete }
            - { name: KVNODE_ROOT_TOKEN_FILE, value: /secrets/root.token }
            # For `kubectl exec`: commands run as root.
            - { name: KVNODE_TOKEN_FILE, value: /secrets/root.token }
