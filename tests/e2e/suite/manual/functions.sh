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

# Kills everything that the page runs in the background.
kill_jobs() {
  jobs -p | xargs kill -KILL
  wait
}

# Makes the current directory look like a checkout in which `cargo xtask packages` has run.
build_packages() {
  ln -s "$REPOSITORY/deploy" deploy
  DPKG_DEB_COMPRESSOR_TYPE=none deploy/debian/build "$(command -v kvnode)" target/packages
}

# The process of each machine, by its address.
declare -A machines

# start_machines ADDRESS...: boots a machine with systemd at each address of 10.2.1.0/24.
start_machines() {
  local address
  ip address add 10.2.1.1/24 dev machines
  for address; do
    "$REPOSITORY/tests/machines" systemd "10.77.0.${address##*.}" "$HOME" &
    machines[$address]=$!
  done
  for address; do
    until ssh "root@$address" systemctl is-active multi-user.target; do
      kill -0 "${machines[$address]}"
      sleep 0.2
    done
    # shellcheck disable=SC2029 # The address is meant to expand here.
    ssh "root@$address" "hostname host-${address##*.} && ip address add $address/24 dev eth0"
  done
}

# ssh root@ADDRESS COMMAND...: stands in for ssh on those machines.
ssh() {
  env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root \
    "$REPOSITORY/tests/machines" on "${machines[${1#root@}]:?there is no machine $1}" sh -c "cd && ${*:2}"
}

# scp FILE... root@ADDRESS:[DIRECTORY]: stands in for scp to those machines.
scp() {
  local destination=${*: -1}
  local directory=${destination#*:}
  tar --create "${@:1:$#-1}" | ssh "${destination%%:*}" tar --extract --no-same-owner --directory "${directory:-.}"
}
