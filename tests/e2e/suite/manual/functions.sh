#!/usr/bin/env bash
# Functions for the `test:` comments of the guides. They run in the private network of one page.

# start_node [ADDRESS [FLAG]...]: starts a memory-only node, and waits until it is ready.
start_node() {
  local address=${1:-127.0.0.1}
  ip address replace "$address/32" dev lo
  kvnode --listen "$address" "${@:2}" &
  until kvnode healthcheck --endpoint "$address"; do
    kill -0 $!
    sleep 0.2
  done
}

# start_ring ADDRESS...: starts a node at each address, and waits until the ring is fully replicated.
start_ring() {
  local address
  for address; do start_node "$address" --join "$1"; done
  until kvnode status --endpoint "$1"; do sleep 0.2; done
}

# Starts MinIO with the bucket "backups", and exports the variables with which kvnode uses it.
start_bucket() {
  export AWS_ENDPOINT_URL=http://127.0.0.1:9000 AWS_ACCESS_KEY_ID=test-root AWS_SECRET_ACCESS_KEY=test-secret-key
  MINIO_ROOT_USER=$AWS_ACCESS_KEY_ID MINIO_ROOT_PASSWORD=$AWS_SECRET_ACCESS_KEY MINIO_BROWSER=off MINIO_UPDATE=off \
    minio server --quiet --address 127.0.0.1:9000 minio &
  until MC_HOST_test=http://$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY@127.0.0.1:9000 MC_UPDATE=off mc mb test/backups; do
    kill -0 $!
    sleep 0.2
  done
}

# Kills everything that the page runs in the background.
kill_jobs() {
  jobs -p | xargs kill -KILL
  wait
}
