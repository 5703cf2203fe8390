# What docker-compose.yml needs besides to discover containers by their labels; README.md beside this file has the commands.
x-node: &node
  environment:
    KVNODE_DNS_LISTEN: 0.0.0.0:53

services:
  node1: *node
  node2: *node
  node3: *node
  register:
    image: ${KVNODE_IMAGE:-kvnode}
    command: [register, --docker, --network, ring]
    environment:
      KVNODE_ENDPOINT: 10.2.1.3,10.2.1.4,10.2.1.5
      KVNODE_TOKEN: ${REGISTER_TOKEN:-}
      KVNODE_CA_FILE: ${REGISTER_CA_FILE:-}
    depends_on: [node1, node2, node3]
    networks: { ring: { ipv4_address: 10.2.1.2 } }
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - ${REGISTER_CA_FILE:-/dev/null}:${REGISTER_CA_FILE:-/unused}:ro
    # The socket belongs to root.
    user: "0"
    # The image's check is for a node.
    healthcheck: { disable: true }
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    restart: unless-stopped

networks:
  ring:
    # Other containers must not take the address of a node that is down.
    ipam: { config: [{ subnet: 10.2.1.0/24, ip_range: 10.2.1.128/25, gateway: 10.2.1.1 }] }
