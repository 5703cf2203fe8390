# A patch for kvnode.yaml that turns on TLS and users. README.md has the commands that create the secret `kvnode`.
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
            # For a users file instead: KVNODE_USERS.
            - { name: KVNODE_ROOT_TOKEN_FILE, value: /secrets/root.token }
            # `mutual` also requires client certificates.
            - { name: KVNODE_TLS, value: required }
            # For `kubectl exec`: commands run as root.
            - { name: KVNODE_TOKEN_FILE, value: /secrets/root.token }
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
