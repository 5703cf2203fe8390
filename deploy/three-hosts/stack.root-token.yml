# What stack.yml needs besides for TLS and users in the ring; README.md beside this file has the commands.
#
# Docker's secrets cannot be changed. After changing a file, deploy again with a new SECRETS_VERSION.
version: "3.8"

services:
  node:
    environment:
      KVNODE_CA_FILE: /run/secrets/ca.pem
      KVNODE_CERT_FILE: /run/secrets/node.pem
      KVNODE_KEY_FILE: /run/secrets/node-key.pem
      KVNODE_ROOT_TOKEN_FILE: /run/secrets/root.token
    # Port 8000 of each host leads to the node there.
    ports: [{ target: 8000, published: 8000, mode: host }]
    secrets:
      - { source: ca, target: ca.pem }
      - { source: cert, target: node.pem }
      - { source: key, target: node-key.pem, uid: "65532", mode: 0400 }
      - { source: root, target: root.token, uid: "65532", mode: 0400 }

secrets:
  ca: { name: "kvnode-ca-${SECRETS_VERSION:-1}", file: "${SECRETS:?the directory with the files}/ca.pem" }
  cert: { name: "kvnode-cert-${SECRETS_VERSION:-1}", file: "${SECRETS}/node.pem" }
  key: { name: "kvnode-key-${SECRETS_VERSION:-1}", file: "${SECRETS}/node-key.pem" }
  root: { name: "kvnode-root-${SECRETS_VERSION:-1}", file: "${SECRETS}/root.token" }
