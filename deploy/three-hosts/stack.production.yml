# Adds the ring's secret and continuous backups to stack.yml. README.md beside this file has the commands.
#
# Docker's secrets cannot be changed. After changing ring.secret, deploy again with a new SECRETS_VERSION.
version: "3.8"

services:
  node:
    env_file: ["${SECRETS:?the directory with ring.secret and backup.env}/backup.env"]
    environment:
      KVNODE_SECRET_FILE: /run/secrets/ring.secret
      # A container does not know the address at which its host publishes it, or the names of its service in the stack `kvnode`.
      KVNODE_TLS_NAMES: "node,tasks.node,kvnode_node,tasks.kvnode_node,${HOSTS:?the addresses or names of all hosts, separated by commas}"
    # Port 8000 of each host leads to the node there.
    ports: [{ target: 8000, published: 8000, mode: host }]
    secrets:
      - { source: ring, target: ring.secret, uid: "65532", mode: 0400 }

secrets:
  ring: { name: "kvnode-ring-${SECRETS_VERSION:-1}", file: "${SECRETS}/ring.secret" }
