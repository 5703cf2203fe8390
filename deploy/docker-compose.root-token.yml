# What docker-compose.yml needs besides for users in the ring; README.md beside this file has the commands.
x-node: &node
  environment:
    KVNODE_ROOT_TOKEN_FILE: /users/root.token
  # The directory, because a mount of a file that is replaced would keep showing the old one.
  volumes:
    - ./users:/users:ro

services:
  node1: *node
  node2: *node
  node3: *node
