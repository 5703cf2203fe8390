# A patch for kvnode.yaml that turns on TLS and a users file. README.md describes the secret `kvnode`.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvnode
spec:
  template:
    spec:
      volumes:
        - name: secrets
          # 288 is 0440.
          secret: { secretName: kvnode, defaultMode: 288 }
      containers:
        - name: kvnode
          env:
            - { name: KVNODE_CA_FILE, value: /secrets/ca.pem }
            - { name: KVNODE_CERT_FILE, value: /secrets/node.pem }
            - { name: KVNODE_KEY_FILE, value: /secrets/node-key.pem }
            - { name: KVNODE_USERS, value: /secrets/users.toml }
            # `mutual` also requires client certificates.
            - { name: KVNODE_TLS, value: required }
            # For `kubectl exec`: `leave`, `remove` and `upgrade finish` need the permission --administer.
            - { name: KVNODE_TOKEN_FILE, value: /secrets/token }
          # The whole secret, without subPath, so that the node sees updates.
          volumeMounts:
            - { name: secrets, mountPath: /secrets, readOnly: true }
          # An httpGet probe cannot present a certificate.
          readinessProbe:
            httpGet: null
            exec: { command: [/kvnode, healthcheck] }
          livenessProbe:
            httpGet: null
            exec: { command: [/kvnode, healthcheck, --live] }
