# Three nodes of one ring, at the addresses and ports of the article on Scalaris over Weave.
#
#   docker compose -f deploy/docker-compose.yml up -d
#
# Each node stores its data in a named volume, which `down` keeps and `down --volumes` deletes. With DATA_DIR set to the empty
# string, the nodes are memory-only. The ports are published only on the loopback address, unless PUBLISH_ADDRESS names another.
x-settings: &settings
  # Every node is named, so that one with an empty volume asks the others before it creates a ring.
  JOIN_IP: 10.2.1.3,10.2.1.4,10.2.1.5
  KVNODE_DATA_DIR: ${DATA_DIR-/data}
  # All three fail with this machine.
  KVNODE_ZONE: ${KVNODE_ZONE:-docker-host}

x-node: &node
  image: ${KVNODE_IMAGE:-kvnode}
  build:
    context: ..
    target: kvnode
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  # Ten seconds more than --stop-timeout.
  stop_grace_period: 120s

services:
  node1:
    <<: *node
    environment: { <<: *settings, LISTEN_ADDRESS: 10.2.1.3 }
    networks: { ring: { ipv4_address: 10.2.1.3 } }
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:8000:8000"]
    volumes: ["data1:/data"]
  node2:
    <<: *node
    environment: { <<: *settings, LISTEN_ADDRESS: 10.2.1.4 }
    networks: { ring: { ipv4_address: 10.2.1.4 } }
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:8001:8000"]
    volumes: ["data2:/data"]
  node3:
    <<: *node
    environment: { <<: *settings, LISTEN_ADDRESS: 10.2.1.5 }
    networks: { ring: { ipv4_address: 10.2.1.5 } }
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:8002:8000"]
    volumes: ["data3:/data"]

volumes:
  data1:
  data2:
  data3:

networks:
  ring:
    driver: bridge
    ipam: { config: [{ subnet: 10.2.1.0/24 }] }
