#!/usr/bin/env bash
# Runs the tests that the Rust crate `etcd-client` brings along, as crates.io has them, against a ring of three on loopback.
# Ends with 0 if all passed.
#
#   tests/etcd-client.sh [PROGRAM]      PROGRAM is target/release/kvnode if not given
#
# Needs cargo and protoc (Debian's protobuf-compiler), and that nothing else has port 2379 of localhost, which the tests ask.
# Building them takes a minute or two the first time. Left out are those that make users and roles, add members, or set alarms and
# move the leader by hand: none of that is here (docs/reference/etcd.md).
set -euo pipefail
version=0.16.1
root=$(readlink -f "$(dirname "$0")/..")
program=$(readlink -f "${1:-$root/target/release/kvnode}")
work=$root/target/etcd-client nodes=()
stop() {
  [ ${#nodes[@]} = 0 ] || kill "${nodes[@]}" 2>/dev/null || true
  wait
}
trap stop EXIT
command -v protoc >/dev/null || { echo "skipped: there is no protoc"; exit 2; }

# A package that needs the crate makes cargo fetch it, and say where it lies.
mkdir -p "$work/src"
touch "$work/src/lib.rs"
printf '%s\n' '[package]' 'name = "fetches"' 'version = "0.0.0"' 'edition = "2024"' '[workspace]' \
  '[dependencies]' "etcd-client = \"=$version\"" >"$work/Cargo.toml"
manifest=$(cd "$work" && cargo metadata --format-version 1 |
  grep -o "\"manifest_path\":\"[^\"]*/etcd-client-$version/Cargo.toml\"" | head -n 1 | cut -d '"' -f 4)
rm -rf "$work/source"
cp -rp "$(dirname "$manifest")" "$work/source"
chmod -R u+w "$work/source"
cd "$work/source"
echo '[workspace]' >>Cargo.toml
export CARGO_TARGET_DIR=$work/target CARGO_PROFILE_DEV_DEBUG=0
cargo test --locked --tests --no-run

node() { # node NUMBER FLAGS...: it joins the first, or is the first
  local address=127.61.0.$1
  shift
  "$program" --listen "$address" --join 127.61.0.1 "$@" >"$work/$address.log" 2>&1 &
  nodes+=($!)
  for _ in $(seq 300); do
    "$program" healthcheck --endpoint "$address:8000" >/dev/null 2>&1 && return
    sleep 0.1
  done
  echo "the node at $address is not ready:"
  tail -n 5 "$work/$address.log"
  exit 1
}
node 1
node 2 --etcd-listen 127.0.0.1
node 3
cargo test --locked --tests -- --skip test_role --skip test_user --skip test_alarm --skip test_cluster \
  --skip test_move_leader
