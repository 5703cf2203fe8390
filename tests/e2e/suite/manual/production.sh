#!/usr/bin/env bash
# Functions for the `test:` comments of the pages that set up several machines. Those pages also have an S3 server.
# shellcheck disable=SC2029 # The arguments of ssh are meant to expand here.

PATH=$REPOSITORY/tests/e2e/suite/manual/bin:$PATH
ip address add 10.2.1.1/24 dev machines

# eventually COMMAND...: repeats a command for up to a minute, until it succeeds.
eventually() {
  local deadline=$((SECONDS + 60))
  until "$@"; do
    ((SECONDS < deadline)) || { echo "timed out: $*"; return 1; }
    sleep 0.5
  done
}

# prints PATTERN COMMAND...: succeeds if the command's output matches, whatever its exit code.
prints() {
  local output
  output=$("${@:2}" 2>&1) || true
  echo "$output"
  grep -q -E "$1" <<<"$output"
}

# scp FILE... root@ADDRESS:[DIRECTORY]: stands in for scp to the machines.
scp() {
  local destination=${*: -1}
  local directory=${destination#*:}
  tar --create "${@:1:$#-1}" | ssh "${destination%%:*}" tar --extract --no-same-owner --directory "${directory:-.}"
}

# boot KIND PROBE ADDRESS...: starts a machine at each address of 10.2.1.0/24, and waits until PROBE succeeds there.
boot() {
  local address
  for address in "${@:3}"; do
    env -i PATH="$PATH" MACHINES="$MACHINES" "$REPOSITORY/tests/machines" "$1" "10.77.0.${address##*.}" "$HOME" >>"$HOME/../$address.log" 2>&1 &
    echo $! >"/run/$address.pid"
  done
  for address in "${@:3}"; do
    eventually ssh "root@$address" "$2"
    ssh "root@$address" "hostname host-${address##*.} && ip address add $address/24 dev eth0"
  done
}

# start_machines ADDRESS...: boots machines with systemd.
start_machines() { boot systemd 'systemctl is-active multi-user.target' "$@"; }

# start_engines ADDRESS...: boots machines that have an engine, the image, and no volume.
start_engines() {
  local address
  boot engine 'docker version' "$@"
  if [ ! -e /run/image.tar ]; then
    ssh "root@$1" "docker ${IMAGE_BUILD:?}"
    ssh "root@$1" docker save kvnode >/run/image.tar
  fi
  for address; do
    docker --host "ssh://root@$address" load </run/image.tar
    test -z "$(ssh "root@$address" docker volume ls --quiet)"
  done
}

# destroy_engines ADDRESS...: deletes the machines and their disks. Their links go first, so no connection is closed.
destroy_engines() {
  local address
  for address; do ssh "root@$address" docker logs kvnode >"$HOME/../$address-node.log" 2>&1; done
  for address; do ip link delete "m$(cat "/run/$address.pid")"; done
  for address; do
    kill -KILL "$(cat "/run/$address.pid")"
    eventually rm -r "/run/10.77.0.${address##*.}"
  done
  ip neighbour flush dev machines
}

# Makes the current directory look like a checkout in which `cargo xtask packages` has run.
build_packages() {
  ln -s "$REPOSITORY/deploy" deploy
  DPKG_DEB_COMPRESSOR_TYPE=none deploy/debian/build "$(command -v kvnode)" target/packages
}

# Creates the two files of deploy/README.md.
create_production_files() {
  kvnode secret new ring.secret
  { echo KVNODE_BACKUP_TO=s3://backups/ring; echo KVNODE_BACKUP_CONTINUOUS=true; env | grep ^AWS_; } | install -m 600 /dev/stdin backup.env
}

# Continues as an operator who has nothing but the secret and the key of the bucket.
keep_only_the_secret() {
  install -D -m 600 ring.secret replacement/ring.secret
  cd replacement || return
  unset KVNODE_ENDPOINT KVNODE_SECRET_FILE
}

# check_production_ring ADDRESS...: every node is healthy and requires TLS and a login, and this ring has an encrypted backup.
check_production_ring() {
  local address ring
  kvnode secret ca >ca.pem
  for address; do
    eventually prints '^healthy' ssh "root@$address" "docker inspect --format '{{.State.Health.Status}}' kvnode"
    prints KV-TLS-007 kvnode get greeting --endpoint "http://$address"
    prints '^401$' curl -s --cacert ca.pem -o /dev/null -w '%{http_code}' "https://$address:8000/events"
  done
  eventually kvnode status
  prints '^3 durable nodes' kvnode status
  ring=$(kvnode status -o table | awk '$1 == "ring" { print $2 }')
  eventually prints "${ring:?}.*\.backup\.age" kvnode backup list s3://backups/ring
}

# register NAME: registers a service at the page's agent.
register() {
  curl -sS --fail-with-body -X PUT -H "X-Consul-Token: $(cat ~/agent.credential)" 127.0.0.1:8500/v1/agent/service/register \
    -d "{\"Name\": \"$1\", \"Port\": 80}"
}

resolves() { prints '^10\.2\.1\.1$' dig @127.0.0.1 -p 8600 +short "$1.service.kvnode"; }

application_reports() { prints "$1" tail -n 1 ~/../application.log; }

# Starts the application and registers a service.
start_clients() {
  eventually register before
  eventually resolves before
  PYTHONPATH=$REPOSITORY/client/python/src python3 -B -u "$REPOSITORY/tests/e2e/suite/manual/application.py" \
    "$KVNODE_ENDPOINT" ~/app.credential >~/../application.log 2>&1 &
  eventually application_reports '^counted .* hello$'
}

# The application reaches the new ring, which asks it to wait. The agent accepts a service that is in no backup.
check_clients_wait() {
  eventually prints '^3 nodes' kvnode status
  eventually application_reports '^waiting KV-NODE-001'
  register meanwhile
}

check_clients_carry_on() {
  local service
  prints KV-ACC-003 kvnode put greeting forbidden --token-file ~/agent.credential
  kvnode put greeting again
  eventually application_reports '^counted .* again$'
  eventually register after
  for service in before meanwhile after; do
    eventually prints "^$service 10.2.1.1:80" kvnode services "$service"
    eventually resolves "$service"
  done
  eventually prints ' alive 3 0$' kvnode hosts
}
