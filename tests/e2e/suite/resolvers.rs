//! Real Unbound, dnsmasq and HAProxy in front of a ring, with the configurations of `docs/reference/dns.md`.
//!
//! They run in a private network without a default route, so no root or upstream server is reachable.

use crate::dns::{PORT, TIMEOUT, dig, expect, expect_count, pipeline, register};
use harness::binary::workspace;
use harness::daemon::Daemon;
use harness::poll::{ensure, until};
use harness::ring::NODES;
use harness::ring::faults::Fault;
use harness::{Res, Ring, cli, http};
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;

const RESOLVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 5353);
const WEB: &str = "web.service.kvnode A";
/// More instances than fit a UDP response.
const MANY: usize = 40;

/// The trust anchor matches no key. It makes every zone bogus that the configuration does not declare
/// insecure.
const UNBOUND: &str = r#"
server:
    interface: 127.0.0.1@5353
    username: ""
    chroot: ""
    pidfile: ""
    directory: "/run"
    use-syslog: no
    do-ip6: no
    module-config: "validator iterator"
    trust-anchor: ". DS 1 8 2 0000000000000000000000000000000000000000000000000000000000000000"
    trust-anchor-signaling: no
    qname-minimisation-strict: yes
    use-caps-for-id: yes
    local-zone: "." refuse
    local-zone: "kvnode." transparent
"#;

const DNSMASQ: &str = "
listen-address=127.0.0.1
port=5353
bind-interfaces
no-resolv
no-hosts
stop-dns-rebind
";

const HAPROXY: &str = "
global
    maxconn 100
    stats socket 127.0.0.1:9999
defaults
    mode http
    timeout connect 30s
    timeout client 30s
    timeout server 30s
frontend web
    bind 127.0.0.1:8080
    default_backend web
";

fn start_ring() -> Res<Ring> {
    Ring::namespaces(3)?.flags(&["--dns-listen", &format!("{{ip}}:{PORT}")]).start()
}

/// Writes `base` and the manual's configuration for `program` to a file, and returns its path.
fn configure(program: &str, base: &str) -> Res<String> {
    let manual =
        std::fs::read_to_string(workspace().join("docs/reference/dns.md")).map_err(|e| e.to_string())?;
    let block = manual.split_once(&format!("```{program}\n")).and_then(|(_, rest)| rest.split_once("```"));
    let (snippet, _) =
        block.ok_or_else(|| format!("docs/reference/dns.md has no configuration for {program}"))?;
    let path = format!("/run/{program}.conf");
    let text = format!("{base}{}", snippet.replace("10.2.1.", "10.77.0."));
    std::fs::write(&path, text).map_err(|e| format!("cannot write {path}: {e}"))?;
    Ok(path)
}

/// The resolver's first answer other than SERVFAIL.
fn answer_despite_failures(query: &str) -> Res<(String, Vec<String>)> {
    until(&format!("the resolver answers {query}"), TIMEOUT, || {
        let answer = dig(RESOLVER, query)?;
        ensure(answer.0 != "SERVFAIL", || "SERVFAIL".to_owned()).map(|()| answer)
    })
}

/// Every kind of name resolves, and negative answers expire.
fn check_zone(ring: &Ring) -> Res<()> {
    let endpoint = ring.endpoint(0);
    register(&endpoint, "web/10.2.1.7:80")?;
    register(&endpoint, "six/[fd00::7]:80")?;
    (0..MANY).try_for_each(|n| register(&endpoint, &format!("many/10.2.2.{n}:80")))?;
    let tagged = ["blue/10.2.1.4:80", "--json", r#"{"tags": ["v1.2"]}"#];
    ring.administer(&[&["put", "--collection", "services"], &tagged[..]].concat())?;
    for index in 0..NODES {
        until("every node knows the last service", TIMEOUT, || {
            expect((ring.ip(index), PORT).into(), "blue.service.kvnode A", "NOERROR", &["10.2.1.4"])
        })?;
    }
    let cases: [(&str, &str, &[&str]); 14] = [
        ("v1.2.blue.service.dc1.kvnode A", "NOERROR", &["10.2.1.4"]),
        ("_blue._v1.service.kvnode SRV", "NXDOMAIN", &[]),
        ("kvnode NS", "NOERROR", &["ns.kvnode."]),
        ("kvnode SOA", "NOERROR", &["ns.kvnode. nobody.invalid. 1 60 60 60 1"]),
        ("web.service.kvnode AAAA", "NOERROR", &[]),
        ("WeB.sErViCe.kvnode A +dnssec", "NOERROR", &["10.2.1.7"]),
        ("web.service.kvnode HTTPS", "NOERROR", &[]),
        ("web.service.kvnode SRV", "NOERROR", &["0 0 80 0a020107.addr.kvnode."]),
        ("_tcp.service.kvnode A", "NOERROR", &[]),
        ("_web._tcp.service.kvnode SRV", "NOERROR", &["0 1 80 0a020107.addr.kvnode."]),
        ("0a020107.addr.kvnode A", "NOERROR", &["10.2.1.7"]),
        ("six.service.kvnode A", "NOERROR", &[]),
        ("six.service.kvnode AAAA", "NOERROR", &["fd00::7"]),
        ("new.service.kvnode A", "NXDOMAIN", &[]),
    ];
    for (query, status, records) in cases {
        // A node that has stalled denies no service until it has confirmed its catalog again.
        let answer = answer_despite_failures(query)?;
        ensure(answer.0 == status && answer.1 == records, || format!("{query} got {answer:?}"))?;
    }
    expect_count(RESOLVER, "_many._tcp.service.kvnode SRV", MANY)?;
    register(&endpoint, "new/10.2.1.8:80")?;
    until("the negative answer expires", TIMEOUT, || {
        expect(RESOLVER, "new.service.kvnode A", "NOERROR", &["10.2.1.8"])
    })
}

/// Registers a new service, which cannot be cached, and waits until it resolves.
fn check_new_service(endpoint: &str, name: &str) -> Res<()> {
    register(endpoint, &format!("{name}/10.2.1.9:80"))?;
    until(&format!("{name} resolves"), TIMEOUT, || {
        expect(RESOLVER, &format!("{name}.service.kvnode A"), "NOERROR", &["10.2.1.9"])
    })
}

/// A node without a quorum answers with the instances that it knows, and denies no service.
fn check_no_quorum(ring: &Ring, index: usize) -> Res<()> {
    let node = SocketAddr::from((ring.ip(index), PORT));
    until("the node notices that it has no quorum", TIMEOUT, || {
        let mut responses = pipeline(node, &["web.service.kvnode", "gone.service.kvnode", "ns.kvnode"])?;
        responses.sort_unstable();
        ensure(responses == [(0, 0), (1, 2), (2, 0)], || format!("the ids and codes are {responses:?}"))
    })
}

/// The resolver gets a service from the other nodes that a cut-off one does not know, and never denies it.
fn check_partition(ring: &Ring, index: usize) -> Res<()> {
    check_no_quorum(ring, index)?;
    let others = [1, 2].map(|offset| (index + offset) % NODES);
    register(&ring.endpoint(others[0]), "majority/10.2.1.9:80")?;
    let resolves = |server| expect(server, "majority.service.kvnode A", "NOERROR", &["10.2.1.9"]);
    for other in others {
        until("the majority knows the service", TIMEOUT, || resolves((ring.ip(other), PORT).into()))?;
    }
    let answer = answer_despite_failures("majority.service.kvnode A")?;
    ensure(answer.1 == ["10.2.1.9"], || format!("the resolver answers {answer:?}"))
}

/// With two nodes paused, the resolver gets a service that has not been queried before.
fn check_outage(ring: &mut Ring) -> Res<()> {
    register(&ring.endpoint(0), "unasked/10.2.1.5:80")?;
    // The catalog is updated in order, so it has both services then.
    register(&ring.endpoint(0), "marker/10.2.1.6:80")?;
    until("the node knows the services", TIMEOUT, || {
        expect((ring.ip(0), PORT).into(), "marker.service.kvnode A", "NOERROR", &["10.2.1.6"])
    })?;
    ring.inject(Fault::Pause, 1)?;
    ring.inject(Fault::Pause, 2)?;
    check_no_quorum(ring, 0)?;
    until("the resolver answers without a quorum", TIMEOUT, || {
        expect(RESOLVER, "unasked.service.kvnode A", "NOERROR", &["10.2.1.5"])
    })?;
    ring.node(1)?.signal("CONT")?;
    ring.recover(Fault::Pause, 2)?;
    check_new_service(&ring.endpoint(0), "outage")
}

/// Runs `action` while querying the resolver. A query may fail, but must never get a wrong answer.
fn without_wrong_answers(action: impl FnOnce() -> Res<()> + Send) -> Res<()> {
    std::thread::scope(|scope| {
        let action = scope.spawn(action);
        let mut answers = 0;
        while !action.is_finished() {
            if let Ok((status, records)) = dig(RESOLVER, WEB)
                && status != "SERVFAIL"
            {
                ensure(records == ["10.2.1.7"], || format!("{WEB} got {status} {records:?}"))?;
                answers += 1;
            }
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
        action.join().map_err(|_| "the fault injection panicked")??;
        ensure(answers > 0, || "no query was answered during the faults".to_owned())
    })
}

fn run_faults(ring: &mut Ring) -> Res<()> {
    for (index, fault) in [Fault::Kill, Fault::Pause, Fault::Partition].into_iter().enumerate() {
        ring.inject(fault, index)?;
        check_new_service(&ring.endpoint((index + 1) % NODES), &format!("{fault:?}").to_lowercase())?;
        if fault == Fault::Partition {
            check_partition(ring, index)?;
        }
        ring.recover(fault, index)?;
    }
    ring.rolling_restart()?;
    check_new_service(&ring.endpoint(0), "restart")?;
    check_outage(ring)
}

pub(crate) fn unbound() -> Res<()> {
    let mut ring = start_ring()?;
    let config = configure("unbound", UNBOUND)?;
    let unbound = Daemon::start("unbound", Command::new("unbound").args(["-d", "-c", &config]))?;
    check_zone(&ring)
        .and_then(|()| without_wrong_answers(|| run_faults(&mut ring)))
        .map_err(|e| unbound.explain(&e))
}

pub(crate) fn dnsmasq() -> Res<()> {
    let mut ring = start_ring()?;
    let config = configure("dnsmasq", DNSMASQ)?;
    let dnsmasq = Daemon::start("dnsmasq", Command::new("dnsmasq").args(["--no-daemon", "-C", &config]))?;
    check_zone(&ring)
        .and_then(|()| ring.inject(Fault::Partition, 0))
        .and_then(|()| check_partition(&ring, 0))
        .and_then(|()| ring.recover(Fault::Partition, 0))
        .and_then(|()| check_outage(&mut ring))
        .map_err(|e| dnsmasq.explain(&e))
}

/// Waits until HAProxy has this many servers in rotation.
fn wait_for_servers(count: usize) -> Res<()> {
    until(&format!("HAProxy has {count} servers"), TIMEOUT, || {
        let mut stats = String::new();
        let mut socket = TcpStream::connect("127.0.0.1:9999").map_err(|e| e.to_string())?;
        socket.write_all(b"show stat -1 2 -1\n").map_err(|e| e.to_string())?;
        socket.read_to_string(&mut stats).map_err(|e| e.to_string())?;
        let mut rows = stats.lines().map(|line| line.split(','));
        let (names, values) = rows.next().zip(rows.next()).ok_or("no statistics")?;
        let active = names.zip(values).find_map(|(name, value)| (name == "act").then_some(value));
        ensure(active == Some(&count.to_string()), || format!("it has {active:?}"))
    })
}

/// The instance that gets traffic is the client port of a node.
pub(crate) fn haproxy() -> Res<()> {
    let mut ring = start_ring()?;
    let endpoint = ring.endpoint(1);
    let instance = format!("web/{endpoint}");
    register(&endpoint, &instance)?;
    let config = configure("haproxy", HAPROXY)?;
    let haproxy = Daemon::start("haproxy", Command::new("haproxy").args(["-db", "-f", &config]))?;
    let mut check = || {
        wait_for_servers(1)?;
        let (status, body) = http::get((Ipv4Addr::LOCALHOST, 8080).into(), "/readyz")?;
        ensure(status == 200, || format!("a request through HAProxy got {status}: {body}"))?;

        ring.inject(Fault::Kill, 0)?;
        (0..MANY).try_for_each(|n| register(&endpoint, &format!("web/127.0.2.{n}:80")))?;
        wait_for_servers(1 + MANY)?;
        let out = cli::run(&["del", "--endpoint", &endpoint, "--collection", "services", &instance])?;
        ensure(out.code == Some(0), || out.stderr)?;
        wait_for_servers(MANY)
    };
    check().map_err(|e| haproxy.explain(&e))
}
