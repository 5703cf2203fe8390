# What docker-compose.yml needs besides for TLS on both ports; README.md beside this file has the commands.
x-node: &node
  environment:
    KVNODE_CA_FILE: /certs/ca.pem
    KVNODE_CERT_FILE: /certs/node.pem
    KVNODE_KEY_FILE: /certs/node-key.pem
  # The directory, because a renewal replaces the files: mounts of the files would keep showing the old ones.
  volumes:
    - ./certs:/certs:ro

services:
  node1: *node
  node2: *node
  node3: *node
