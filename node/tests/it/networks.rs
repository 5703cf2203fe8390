//! Slow links, idle connections, names with several addresses, and addresses that appear late.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod callers;

use crate::common::folder::{Folder, run};
use crate::common::launch;
use client::{Client, Value};
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Forwards one connection, and holds back each 16 KiB from the server for `pause`.
async fn slow_link(server: SocketAddr, pause: Duration) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = listener.accept().await.unwrap().0.into_split();
        let (mut from_server, mut to_server) = TcpStream::connect(server).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
        let (mut buffer, mut due) = (vec![0; 16 << 10], tokio::time::Instant::now());
        while let Ok(length @ 1..) = from_server.read(&mut buffer).await {
            due += pause * u32::try_from(length).unwrap() / (16 << 10);
            tokio::time::sleep_until(due).await;
            let _ = to_client.write_all(&buffer[..length]).await;
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_slow_read_at_the_only_endpoint_gets_the_whole_deadline_and_more_if_it_waits_for_transfers() {
    let node = launch::node();
    let value = Value::string(&"x".repeat(60 << 14));
    Client::connect([node.endpoint()]).await.unwrap().put("k", value).await.unwrap();
    // The value takes six seconds.
    let read = async |deadline_s, waits| {
        let builder = Client::builder([slow_link(node.client_addr(), Duration::from_millis(100)).await]);
        let builder = builder.deadline(Duration::from_secs(deadline_s)).wait_for_transfers(waits);
        builder.route_to_leader(false).connect().await.unwrap().get("k").await.is_ok()
    };
    assert_eq!(tokio::join!(read(10, false), read(3, false), read(3, true)), (true, false, true));
}

/// Runs a script with its own network, mounts and processes, which end with it.
pub(crate) fn isolated(script: &str) {
    const PRELUDE: &str = r#"
        kvnode() { "$0" "$@"; }
        retry() { until "$@"; do sleep 0.2; done; }
        has_members() { [ "$(kvnode members --endpoint "$1" | grep -c "$2")" = "$3" ]; }
        ip link set lo up
    "#;
    let folder = Folder::new("networks");
    let mut shell = Command::new("timeout");
    shell
        .args(["-sKILL", "90", "unshare", "-rnmp", "--kill-child", "sh", "-exc"])
        .current_dir(folder.path(""));
    let (exit, output) = run(shell.args([&format!("{PRELUDE}{script}"), env!("CARGO_BIN_EXE_kvnode")]));
    assert_eq!(exit, Some(0), "{output}");
}

#[test]
#[ignore = "needs namespaces"]
fn nodes_come_up_at_configured_and_automatic_addresses_that_appear_late() {
    isolated(
        r"
        ip link add eth0 type veth peer name bridge0
        ip address add 172.17.0.2/16 dev eth0
        ip link set eth0 up
        ip link set bridge0 up
        ip route add default via 172.17.0.1
        kvnode --listen auto --join 10.2.1.3 --data-dir a 2>a.log &
        kvnode --listen 10.2.1.4 --join 10.2.1.3 2>b.log &
        retry grep -q 172.17.0.2:14195 a.log
        retry grep -q 'waiting for the address' b.log
        ip address add 10.2.1.3/32 dev lo
        ip address add 10.2.1.4/32 dev lo
        retry has_members 10.2.1.4 '10\.2\.1\.[34]:14195' 2
        status=0
        kvnode --listen 10.2.1.5 --join-timeout 300ms || status=$?
        [ $status = 10 ]
        ",
    );
}

#[test]
#[ignore = "needs namespaces"]
fn a_write_passes_over_the_address_of_a_name_whose_node_is_in_no_ring() {
    isolated(
        r"
        printf '127.0.0.2 ring\n127.0.0.3 ring\n' >hosts
        mount --bind hosts /etc/hosts
        kvnode --listen 127.0.0.2 --join 127.0.0.9 &
        kvnode --listen 127.0.0.3 &
        retry kvnode healthcheck --live --endpoint 127.0.0.2
        retry kvnode healthcheck --endpoint 127.0.0.3
        export RESOLV_MULTI=on
        kvnode put k v --endpoint ring
        ",
    );
}

#[test]
#[ignore = "needs namespaces"]
fn both_ends_of_an_idle_connection_send_keep_alives() {
    isolated(
        r"
        has_timer() { ss -tno state established $1 = :8000 | grep -q keepalive; }
        kvnode &
        retry kvnode healthcheck
        kvnode watch --collection c &
        retry has_timer sport
        retry has_timer dport
        ",
    );
}

/// Connects a second network namespace, `outside`, to the script's. Each has a private and a public address.
const OUTSIDE: &str = r#"
    mount -t tmpfs none /run
    ip netns add outside
    outside() { ip netns exec outside "$0" "$@"; }
    ip link add near type veth peer name far netns outside
    for network in 100.64.0 203.0.113; do
        ip address add $network.3/24 dev near
        ip -n outside address add $network.9/24 dev far
    done
    ip link set near up
    ip -n outside link set far up
    ip -n outside link set lo up
"#;

#[test]
#[ignore = "needs namespaces"]
fn a_ring_on_public_addresses_needs_a_login_or_trusted_networks() {
    let script = r#"
        kvnode --listen 203.0.113.3 2>first.log &
        retry kvnode healthcheck --endpoint 203.0.113.3
        status=0
        outside --listen 203.0.113.9 --join 203.0.113.3 --trusted-networks 203.0.113.0/24 --join-timeout 2s 2>second.log || status=$?
        [ $status = 11 ]
        grep "refuses this node's public address" second.log
        grep '203.0.113.9 is a public address' first.log
        port=9000
        export KVNODE_TOKEN=the-root-token-of-the-tests
        for flags in '--trusted-networks 203.0.113.0/24' "--root-token $KVNODE_TOKEN"; do
            port=$((port + 2))
            flags="$flags --join 203.0.113.3:$port"
            kvnode --listen 203.0.113.3:$port --http-listen 203.0.113.3:$((port + 1)) $flags &
            outside --listen 203.0.113.9:$port --http-listen 203.0.113.9:$((port + 1)) $flags &
            retry has_members 203.0.113.9:$((port + 1)) "203\.0\.113\.[39]:$port" 2
        done
    "#;
    isolated(&format!("{OUTSIDE}{script}"));
}
