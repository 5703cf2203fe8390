# Adds the ring's secret and continuous backups to docker-compose.yml. README.md beside this file has the commands.
x-node: &node
  env_file: [./backup.env]
  environment:
    KVNODE_SECRET_FILE: /secrets/ring.secret
    # The names by which other containers reach the nodes.
    KVNODE_TLS_NAMES: kvnode,node1,node2,node3
  # This name has the addresses of all nodes.
  networks: { ring: { aliases: [kvnode] } }
  # A rotation replaces the file, and a mount of only the file would keep showing the old one.
  volumes:
    - ./secrets:/secrets:ro

services:
  node1: *node
  node2: *node
  node3: *node
