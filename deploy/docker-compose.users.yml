# What docker-compose.yml needs besides for a users file; README.md beside this file has the commands.
x-node: &node
  environment:
    KVNODE_USERS: /users/users.toml
  # The directory, because `kvnode user` replaces the file: a mount of the file would keep showing the old one.
  volumes:
    - ./users:/users:ro

services:
  node1: *node
  node2: *node
  node3: *node
