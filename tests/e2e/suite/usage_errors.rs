//! Usage errors: each gives a clear message and the right exit code, and changes nothing.

use harness::address::loopback;
use harness::grpc::{self, Grpc};
use harness::load::Client;
use harness::poll::{ensure, until};
use harness::process::{CLIENT_PORT, Node, OVERLAY_PORT};
use harness::{Res, Ring, cli, http};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;
use tonic::Code;

/// A node that cannot start reports it within this time.
const REPORTS_WITHIN: Duration = Duration::from_secs(20);

fn fails_with(mut node: Node, code: i32, words: &[&str]) -> Res<()> {
    let (status, _) = node.wait_exit(REPORTS_WITHIN)?;
    let output = node.log();
    ensure(status.code() == Some(code), || {
        format!("it ended with {status}, not {code}; its output:\n{output}")
    })?;
    mentions(&output, words)
}

fn mentions(output: &str, words: &[&str]) -> Res<()> {
    for word in words {
        ensure(output.contains(word), || format!("{word:?} is not in its output:\n{output}"))?;
    }
    Ok(())
}

/// The node may keep retrying or exit with 6 or 11, but it must log the cause and not become ready.
fn cannot_join(mut node: Node, words: &[&str]) -> Res<()> {
    until("it says why it cannot join", REPORTS_WITHIN, || mentions(&node.log(), words))?;
    match node.ended() {
        None => {
            let answer = http::get(node.client_addr(), "/readyz");
            ensure(!matches!(answer, Ok((200, _))), || "it says that it is ready".to_owned())
        }
        Some(status) => ensure(matches!(status.code(), Some(6 | 11)), || {
            format!("it ended with {status}: {}", node.log())
        }),
    }
}

pub(crate) fn port_taken() -> Res<()> {
    for port in [OVERLAY_PORT, CLIENT_PORT] {
        let _holder =
            TcpListener::bind((loopback(2), port)).map_err(|e| format!("cannot take {port}: {e}"))?;
        let ip = loopback(2);
        let node = Ring::at(&[ip]).spawn_node(0)?;
        fails_with(node, 10, &[&format!("{ip}:{port}")])?;
    }
    Ok(())
}

pub(crate) fn foreign_address() -> Res<()> {
    // Reserved for documentation: never an address of a machine.
    let ip = Ipv4Addr::new(192, 0, 2, 1);
    fails_with(Ring::single(ip).join(&[ip])?, 10, &["192.0.2.1"])
}

pub(crate) fn unresolvable_host() -> Res<()> {
    let node = Ring::single(loopback(2)).flags(&["--join", "no-such-host.invalid"]).spawn_node(0)?;
    cannot_join(node, &["no-such-host.invalid"])
}

pub(crate) fn host_of_another_kind() -> Res<()> {
    let listener =
        TcpListener::bind((loopback(7), OVERLAY_PORT)).map_err(|e| format!("cannot listen: {e}"))?;
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut stream = stream;
            let mut request = [0u8; 64];
            // The client may have disconnected already.
            let _ = stream.read(&mut request);
            let _ = stream.write_all(b"SSH-2.0-OpenSSH_9.2\r\n");
        }
    });
    cannot_join(Ring::single(loopback(2)).join(&[loopback(7)])?, &[&loopback(7).to_string()])
}

pub(crate) fn other_replication_factor() -> Res<()> {
    let nodes = Ring::processes(1).start_nodes()?;
    let mut node = Ring::single(loopback(3)).flags(&["--replication-factor", "5"]).join(&[loopback(2)])?;
    let (status, _) = node.wait_exit(REPORTS_WITHIN)?;
    let output = node.log();
    ensure(matches!(status.code(), Some(11 | 12)), || format!("it ended with {status}:\n{output}"))?;
    mentions(&output, &["3", "5", "replication"])?;
    nodes[0].wait_members(1, REPORTS_WITHIN)
}

pub(crate) fn key_too_long() -> Res<()> {
    let nodes = Ring::processes(1).start_nodes()?;
    let key = "k".repeat((64 << 10) + 1);
    let out = cli::run(&["put", "--endpoint", &nodes[0].endpoint(), &key, "v"])?;
    ensure(!matches!(out.code, Some(0 | 1) | None), || format!("put ended with {:?}", out.code))?;
    mentions(&out.stderr, &["65537", "64KiB"])
}

pub(crate) fn value_too_long() -> Res<()> {
    let nodes = Ring::processes(1).start_nodes()?;
    let mut client = Grpc::new(&nodes[0].endpoint())?;
    client.put_value("key", grpc::text("kept")).map_err(|s| s.to_string())?;
    let long = "v".repeat((16 << 20) + 1);
    match client.put_value("key", grpc::text(&long)) {
        Ok(version) => return Err(format!("it was written as version {version}")),
        Err(status) => {
            let code = status.code();
            ensure(matches!(code, Code::ResourceExhausted | Code::InvalidArgument), || status.to_string())?;
            mentions(status.message(), &["16777218", "16MiB"])?;
        }
    }
    let read = client.get("key")?;
    ensure(read.as_deref() == Some("kept"), || format!("the key holds {read:?}"))
}

/// Split brain: when two rings with data meet, both report it and both keep their data.
pub(crate) fn two_rings_with_data() -> Res<()> {
    let put =
        |node: &Node, value| until("a write", REPORTS_WITHIN, || cli::put(&node.endpoint(), "whose", value));
    let other = Ring::single(loopback(4)).join(&[loopback(4)])?;
    put(&other, "other")?;
    // An empty ring would join the other one, so both get data before they discover each other.
    other.signal("STOP")?;
    let one = Ring::single(loopback(2)).flags(&["--create"]).join(&[loopback(2), loopback(4)])?;
    put(&one, "one")?;
    other.signal("CONT")?;
    for (node, value) in [(&other, "other"), (&one, "one")] {
        until("it reports the other ring", REPORTS_WITHIN, || {
            let status = grpc::status(&node.endpoint())?;
            ensure(!status.foreign_ring.is_empty(), || format!("{}: {status:?}", node.ip()))
        })?;
        let read = until("a read", REPORTS_WITHIN, || cli::get(&node.endpoint(), "whose"))?;
        ensure(read == value, || format!("{} gives {read:?}", node.ip()))?;
    }
    dissolves(&one, &other)
}

/// The operator dissolves the second ring. Its process keeps running and joins the first ring.
fn dissolves(survivor: &Node, discarded: &Node) -> Res<()> {
    let dry_run = cli::run(&["dissolve", "--endpoint", &discarded.endpoint()])?;
    ensure(dry_run.code == Some(8), || {
        format!("dissolve ended with {:?}: {}", dry_run.code, dry_run.stderr)
    })?;
    mentions(&dry_run.stdout, &["about 1 key on", "this was a dry run"])?;
    let value = cli::get(&discarded.endpoint(), "whose")?;
    ensure(value == "other", || format!("a dry dissolve left {value:?}"))?;
    let unnamed = cli::run(&["dissolve", "--endpoint", &discarded.endpoint(), "--yes"])?;
    ensure(unnamed.code == Some(2), || {
        format!("dissolve ended with {:?}: {}", unnamed.code, unnamed.stderr)
    })?;
    let (ring, surviving_ring) =
        (grpc::status(&discarded.endpoint())?.ring, grpc::status(&survivor.endpoint())?.ring);
    let refused = cli::run(&["dissolve", &surviving_ring, "--endpoint", &discarded.endpoint(), "--yes"])?;
    ensure(refused.code == Some(12), || {
        format!("dissolve ended with {:?}: {}", refused.code, refused.stderr)
    })?;
    mentions(&refused.stderr, &["KV-NODE-006", &ring, &surviving_ring])?;
    let done = cli::run(&["dissolve", &ring, "--endpoint", &discarded.endpoint(), "--yes"])?;
    ensure(done.code == Some(0), || format!("dissolve ended with {:?}: {}", done.code, done.stderr))?;
    until("its node is a member of the other ring", REPORTS_WITHIN, || {
        let read = cli::get(&discarded.endpoint(), "whose")?;
        ensure(read == "one", || format!("it gives {read:?}"))
    })?;
    let (a, b) = (grpc::status(&survivor.endpoint())?, grpc::status(&discarded.endpoint())?);
    ensure(a.ring == b.ring, || format!("two rings: {a:?} and {b:?}"))?;
    let again = cli::run(&["dissolve", &ring, "--endpoint", &discarded.endpoint(), "--yes"])?;
    ensure(again.code == Some(12), || format!("dissolve ended with {:?}: {}", again.code, again.stderr))?;
    mentions(&again.stderr, &["KV-NODE-006", &surviving_ring])
}

pub(crate) fn unknown_setting() -> Res<()> {
    let out = cli::run(&["--lisen", "127.0.0.1"])?;
    ensure(out.code == Some(2), || format!("it ended with {:?}: {}", out.code, out.stderr))?;
    mentions(&out.stderr, &["--lisen", "--listen"])?;
    let out = cli::run_with(&[], &[("KVNODE_LISEN", "127.0.0.1")])?;
    ensure(out.code == Some(2), || format!("it ended with {:?}: {}", out.code, out.stderr))?;
    mentions(&out.stderr, &["KVNODE_LISEN", "KVNODE_LISTEN"])
}

pub(crate) fn missing_key() -> Res<()> {
    let nodes = Ring::processes(1).start_nodes()?;
    for format in ["plain", "json"] {
        let out = cli::run(&["get", "--endpoint", &nodes[0].endpoint(), "nobody-wrote-this", "-o", format])?;
        ensure(out.code == Some(3), || format!("get ended with {:?}: {}", out.code, out.stderr))?;
        mentions(&format!("{}{}", out.stdout, out.stderr), &["nobody-wrote-this"])?;
    }
    Ok(())
}
