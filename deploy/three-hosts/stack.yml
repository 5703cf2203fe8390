# A durable ring on all hosts of a swarm, with one node and one volume on each:
#
#   export NODES=$(docker node ls --format 'kvnode-{{.ID}}' | paste -s -d ,)
#   docker stack deploy --compose-file stack.yml kvnode
#
# An update replaces one node at a time, and continues when that node has caught up. With DATA_DIR set to the empty string and
# NODES=tasks.node, the nodes are memory-only.
#
# This ring has no login, so it publishes no port. The files that add a login do, and so does stack.open.yml.
version: "3.8"

services:
  node:
    image: ${IMAGE:-kvnode}
    hostname: "kvnode-{{.Node.ID}}"
    environment:
      # `tasks.node` has the nodes that run. The names make a node with an empty volume wait for those that do not.
      JOIN_IP: "tasks.node,${NODES:?the names of all nodes, see the top of stack.yml}"
      KVNODE_JOIN_TIMEOUT: "0"
      KVNODE_ZONE: "{{.Node.Hostname}}"
      KVNODE_DATA_DIR: ${DATA_DIR-/data}
    volumes: ["data:/data"]
    networks: [ring]
    read_only: true
    cap_drop: [ALL]
    # Ten seconds more than --stop-timeout.
    stop_grace_period: 120s
    # An engine that shuts down signals a task twice. A second SIGTERM would end the handover, but a second SIGPWR is ignored.
    stop_signal: SIGPWR
    healthcheck:
      test: ["CMD", "/kvnode", "healthcheck", "--or-awaiting-names"]
      interval: 2s
      # While the names of its peers do not resolve, the check waits 2.4 s for DNS. A busy host needs time beyond that.
      timeout: 10s
      retries: 5
      # Swarm kills unhealthy containers, and loading or receiving gigabytes takes minutes.
      start_period: 1h
    deploy:
      mode: global
      update_config:
        parallelism: 1
        order: stop-first
        failure_action: pause
      restart_policy:
        condition: any
        delay: 1s

volumes:
  data:

networks:
  ring:
    driver: overlay
