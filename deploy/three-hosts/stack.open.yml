# Publishes the ring of stack.yml without a login, on all interfaces of each host, because Swarm cannot choose one.
#
# Docker's proxy gives IPv6 clients a private address, so use this only on hosts that the Internet cannot reach.
version: "3.8"

services:
  node:
    # Port 8000 of each host leads to the node there.
    ports: [{ target: 8000, published: 8000, mode: host }]
