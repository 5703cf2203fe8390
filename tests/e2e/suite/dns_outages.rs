//! DNS and Consul's stale reads on a node that has lost its quorum.

use crate::dns::{PORT, TIMEOUT, expect, query, register};
use harness::daemon::Daemon;
use harness::network::{HOST, cut_off, reconnect};
use harness::poll::{ensure, until};
use harness::process::{CLIENT_PORT, Node, bare_command};
use harness::ring::NODES;
use harness::ring::faults::Fault;
use harness::{Res, Ring, http};
use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

const WEB: &str = "web.service.kvnode A";

fn get(node: Ipv4Addr, path: &str) -> Res<(u16, String)> {
    let response = http::open((node, CLIENT_PORT).into(), path, None, TIMEOUT)?;
    Ok((response.status, response.text()?))
}

fn lookups(node: Ipv4Addr, outcome: &str) -> Res<u64> {
    let (name, metrics) =
        (format!("kvnode_dns_lookups_total{{outcome=\"{outcome}\"}} "), get(node, "/metrics")?.1);
    metrics
        .lines()
        .find_map(|line| line.strip_prefix(&name)?.parse().ok())
        .ok_or(format!("there is no {name}"))
}

/// Runs `action` while it asks `node` for `web` every 10 ms. Every query must get its one address, without
/// waiting for a quorum.
fn always_resolves(node: Ipv4Addr, what: &str, action: impl FnOnce() -> Res<()> + Send) -> Res<()> {
    let failed = |e: std::io::Error| format!("{what}: a query failed: {e}");
    let socket = UdpSocket::bind((HOST, 0)).map_err(failed)?;
    socket.set_read_timeout(Some(Duration::from_millis(1900))).map_err(failed)?;
    std::thread::scope(|scope| {
        let (action, mut times, mut response) = (scope.spawn(action), Vec::new(), [0; 512]);
        while !action.is_finished() {
            let sent = Instant::now();
            socket.send_to(&query(1, "web.service.kvnode"), (node, PORT)).map_err(failed)?;
            let length = loop {
                match socket.recv(&mut response) {
                    // A child process has changed its state.
                    Err(e) if e.kind() == std::io::ErrorKind::Interrupted => {}
                    received => break received.map_err(failed)?,
                }
            };
            times.push(sent.elapsed());
            ensure(response[..length].ends_with(&[10, 2, 1, 7]), || {
                format!("{what}: query {} got the code {}", times.len(), response[3] & 0x0f)
            })?;
            std::thread::sleep(Duration::from_millis(10));
        }
        println!("{what}: the slowest of {} answers took {:?}", times.len(), times.iter().max());
        action.join().map_err(|_| "the fault injection panicked")?
    })
}

/// Waits until the node counts its answers as stale. It must not deny a service then.
fn wait_stale(node: Ipv4Addr) -> Res<()> {
    let before = lookups(node, "stale")?;
    until("the answers are stale", TIMEOUT, || ensure(lookups(node, "stale")? > before, String::new))?;
    expect((node, PORT).into(), "gone.service.kvnode A", "SERVFAIL", &[])
}

fn wait_current(node: Ipv4Addr) -> Res<()> {
    until("the answers are current", TIMEOUT, || {
        expect((node, PORT).into(), "gone.service.kvnode A", "NXDOMAIN", &[])
    })
}

/// The survivor leads the services, so it expires their leases as soon as it has a quorum again.
pub(crate) fn two_of_three() -> Res<()> {
    let mut ring = Ring::namespaces(3)?.flags(&["--dns-listen", &format!("{{ip}}:{PORT}")]).start()?;
    let index = ring.replicas("services")?[0];
    let (node, [second, third]) = (ring.ip(index), [1, 2].map(|offset| (index + offset) % NODES));
    let args = ["register", "web", "10.2.1.7:80", "--ttl", "4s", "--endpoint", &ring.endpoint(index)];
    let service = Daemon::start("register", bare_command()?.args(args))?;
    until("web resolves", TIMEOUT, || expect((node, PORT).into(), WEB, "NOERROR", &["10.2.1.7"]))?;

    always_resolves(node, "two nodes paused and resumed", || {
        ring.inject(Fault::Pause, second)?;
        ring.inject(Fault::Pause, third)?;
        wait_stale(node)?;
        let (status, body) = get(node, "/v1/health/service/web?stale")?;
        ensure(status == 200 && body.contains("10.2.1.7"), || format!("a stale read got {status}: {body}"))?;
        // This takes longer than the TTL.
        let (status, body) = get(node, "/v1/health/service/web")?;
        ensure(status == 500 && body.starts_with("No cluster leader"), || {
            format!("a read got {status}: {body}")
        })?;
        ring.node(second)?.signal("CONT")?;
        ring.recover(Fault::Pause, third)?;
        until("the service is registered again", TIMEOUT, || {
            ensure(service.log().matches("registered web").count() > 1, || service.log())
        })?;
        wait_current(node)
    })?;
    always_resolves(node, "two nodes killed", || {
        ring.inject(Fault::Kill, second)?;
        ring.inject(Fault::Kill, third)?;
        wait_stale(node)
    })
}

/// A node without a replica of the services is cut off for longer than `--dns-stale-max`.
pub(crate) fn one_of_seven() -> Res<()> {
    let ring = Ring::namespaces(7)?.seeds(1).flags(&["--dns-listen", &format!("{{ip}}:{PORT}")]);
    let mut nodes = ring.env(&[("KVNODE_DNS_STALE_MAX", "8s")]).spawn_nodes()?;
    for node in &mut nodes {
        until("the ring forms", TIMEOUT, || node.wait_ready())?;
        node.wait_members(7, TIMEOUT)?;
    }
    let peers = get(nodes[0].ip(), "/v1/status/peers")?.1;
    let (replicas, others): (Vec<&Node>, Vec<&Node>) =
        nodes.iter().partition(|n| peers.contains(&format!("{}:", n.ip())));
    ensure(replicas.len() == 3, || format!("the replicas are {peers}"))?;
    let (endpoint, node) = (replicas[0].endpoint(), others[0].ip());
    let server = (node, PORT).into();
    register(&endpoint, "unasked/10.2.1.8:80")?;
    register(&endpoint, "web/10.2.1.7:80")?;
    until("web resolves", TIMEOUT, || expect(server, WEB, "NOERROR", &["10.2.1.7"]))?;

    always_resolves(node, "one node of seven cut off", || {
        cut_off(node)?;
        expect(server, "unasked.service.kvnode A", "NOERROR", &["10.2.1.8"])?;
        wait_stale(node)
    })?;
    register(&endpoint, "web/10.2.1.9:80")?;
    until("the last known instances expire", TIMEOUT, || expect(server, WEB, "SERVFAIL", &[]))?;
    reconnect()?;
    until("the node catches up", TIMEOUT, || expect(server, WEB, "NOERROR", &["10.2.1.7", "10.2.1.9"]))
}
