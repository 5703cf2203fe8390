//! Containers of the image on 10.2.1.0/24, started as the article on Scalaris over Weave does.

use crate::deployment::Target;
use crate::processes::{endpoints, let_load_run};
use harness::binary::{scratch, workspace};
use harness::docker::{Composed, Container, Image};
use harness::grpc::by_grpc;
use harness::load::Load;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::{Res, Ring, cli};
use std::time::{Duration, Instant};

/// The client addresses of the nodes in `deploy/docker-compose.yml`.
pub(crate) const COMPOSED: [&str; 3] = ["10.2.1.3:8000", "10.2.1.4:8000", "10.2.1.5:8000"];

const WRITERS: usize = 4;
const KEYS: u64 = 50;
const GAP_MAX: Duration = Duration::from_secs(2);
const SETTLES_WITHIN: Duration = Duration::from_secs(20);
const STOPS_WITHIN: Duration = Duration::from_secs(10);

fn wait_members(nodes: &[Node]) -> Res<()> {
    nodes.iter().try_for_each(|node| node.wait_members(3, SETTLES_WITHIN))
}

/// Three containers that start at once form one ring, serve a write at each node and become healthy.
/// The time until the first write is printed, but not asserted, because it depends on the machine's load.
pub(crate) fn three() -> Res<()> {
    let ring = &Ring::containers(3)?;
    // An engine takes most of a second for each container: it starts them at once, as compose does.
    let started = Instant::now();
    let nodes: Vec<Res<Node>> = std::thread::scope(|s| {
        let all: Vec<_> = (0..3).map(|index| s.spawn(move || ring.spawn_node(index))).collect();
        all.into_iter().map(|t| t.join().map_err(|_| "a start panicked".to_owned())?).collect()
    });
    let mut nodes: Vec<Node> = nodes.into_iter().collect::<Res<_>>()?;
    let running = started.elapsed();
    until("the first write", SETTLES_WITHIN, || cli::put(&nodes[2].endpoint(), "first", "write"))?;
    let written = started.elapsed();
    println!("three containers: run returned after {running:?}, first write after {written:?}");
    wait_members(&nodes)?;
    for endpoint in endpoints(&nodes) {
        let read = until("a read", SETTLES_WITHIN, || cli::get(&endpoint, "first"))?;
        ensure(read == "write", || format!("{endpoint} gives {read:?}"))?;
    }
    for node in &mut nodes {
        node.container().wait_healthy(SETTLES_WITHIN)?;
    }
    Ok(())
}

/// Kills each container in turn under load. The others keep serving, and a fourth restores replication.
pub(crate) fn kill_one() -> Res<()> {
    for victim in 0..3usize {
        let connect = by_grpc();
        let ring = Ring::containers(4)?;
        let mut nodes: Vec<Node> = (0..3).map(|index| ring.spawn_node(index)).collect::<Res<_>>()?;
        nodes.iter().try_for_each(Node::wait_fully_replicated)?;
        let mut gone = nodes.remove(victim);
        let load = Load::start("kill", &connect, &endpoints(&nodes), WRITERS, KEYS);
        let_load_run();
        let killed_at = Instant::now();
        gone.container().kill()?;
        let_load_run();
        let through = Instant::now();
        // The new node joins through a survivor, since 10.2.1.3 may be the one that was killed.
        nodes.push(ring.spawn_joining(3, &[nodes[0].ip()])?);
        wait_members(&nodes)?;
        nodes.iter().try_for_each(Node::wait_fully_replicated)?;
        let mut report = load.finish()?;
        let gap = report.longest_gap(killed_at, through);
        println!("container {victim} killed: {} writes, longest gap {gap:?}", report.writes());
        ensure(gap <= GAP_MAX, || format!("no write for {gap:?} after container {victim} was killed"))?;
        report.verify(&connect, &endpoints(&nodes))?;
    }
    Ok(())
}

/// `docker stop`: exit 0 in time, and no call at the others fails.
pub(crate) fn stop_one() -> Res<()> {
    let connect = by_grpc();
    let mut nodes = Ring::containers(3)?.spawn_nodes()?;
    nodes.iter().try_for_each(Node::wait_fully_replicated)?;
    let mut gone = nodes.remove(1);
    let load = Load::start("stop", &connect, &endpoints(&nodes), WRITERS, KEYS);
    let_load_run();
    let requested_at = Instant::now();
    let code = gone.container().stop()?;
    let took = requested_at.elapsed();
    let_load_run();
    let mut report = load.finish()?;
    println!("stopped in {took:?}; {} writes at the others", report.writes());
    ensure(code == 0, || format!("it ended with {code}; its output:\n{}", gone.log()))?;
    ensure(took < STOPS_WITHIN, || format!("it took {took:?}"))?;
    ensure(report.failures.is_empty(), || {
        format!("{} calls failed, the first: {:?}", report.failures.len(), report.failures.first())
    })?;
    report.verify(&connect, &endpoints(&nodes))
}

/// The first node's only seed is itself. After a crash it rejoins instead of bootstrapping a second ring.
pub(crate) fn first_rejoins() -> Res<()> {
    let mut nodes = Ring::containers(3)?.spawn_nodes()?;
    nodes.iter().try_for_each(Node::wait_fully_replicated)?;
    cli::put(&nodes[0].endpoint(), "before", "crash")?;
    nodes[0].container().kill()?;
    nodes[0].container().restart()?;
    wait_members(&nodes)?;
    nodes.iter().try_for_each(Node::wait_fully_replicated)?;
    let endpoint = nodes[0].endpoint();
    let read = until("a read at the first", SETTLES_WITHIN, || cli::get(&endpoint, "before"))?;
    ensure(read == "crash", || format!("the first gives {read:?}"))
}

/// Neither variable, the default network, a mapped port.
pub(crate) fn lone() -> Res<()> {
    let image = Image::build()?;
    let node = Container::run(&image, &[])?;
    until("a write", SETTLES_WITHIN, || cli::put(&node.endpoint(), "greeting", "hello"))?;
    let read = cli::get(&node.endpoint(), "greeting")?;
    ensure(read == "hello", || format!("it gives {read:?}"))?;
    let status = Target::at(&node.endpoint()).status()?;
    ensure(status["durability"]["kind"] == "memory", || {
        format!("the image alone made it durable: {status}")
    })?;
    node.wait_healthy(SETTLES_WITHIN)?;
    let code = node.stop()?;
    ensure(code == 0, || format!("it ended with {code}; its output:\n{}", node.log()))
}

/// As on a machine whose kernel was started without IPv6: no socket of that family can be made.
pub(crate) fn without_ipv6() -> Res<()> {
    let path = scratch("seccomp")?.join("without-ipv6.json");
    let rule = r#"{"names":["socket"],"action":"SCMP_ACT_ERRNO","errnoRet":97,"args":[{"index":0,"value":10,"op":"SCMP_CMP_EQ"}]}"#;
    let profile = format!("{{\"defaultAction\":\"SCMP_ACT_ALLOW\",\"syscalls\":[{rule}]}}");
    std::fs::write(&path, profile).map_err(|e| format!("cannot write {}: {e}", path.display()))?;
    let image = Image::build()?;
    let node = Container::run(&image, &["--security-opt", &format!("seccomp={}", path.display())])?;
    until("a write", SETTLES_WITHIN, || cli::put(&node.endpoint(), "greeting", "hello"))?;
    node.wait_healthy(SETTLES_WITHIN)
}

/// The files of `deploy/` for a ring with TLS and users, by the commands of the page beside them. The data
/// outlasts `down`, and the loss of the first node's volume.
pub(crate) fn composed_with_tls() -> Res<()> {
    const FILES: [&str; 3] =
        ["docker-compose.yml", "docker-compose.tls.yml", "docker-compose.root-token.yml"];
    const USERS_FILE: &str = "docker-compose.users.yml";
    const USER: u32 = 65532;
    let folder = scratch("compose")?.join("deploy");
    let certs = folder.join("certs");
    let fail = |e: std::io::Error| format!("{}: {e}", folder.display());
    std::fs::create_dir_all(&certs).map_err(fail)?;
    for file in FILES.into_iter().chain([USERS_FILE]) {
        std::fs::copy(workspace().join("deploy").join(file), folder.join(file)).map_err(fail)?;
    }
    let dir = certs.to_string_lossy();
    for args in [&["authority"][..], &["node", "10.2.1.3", "10.2.1.4", "10.2.1.5"]] {
        let out = cli::run(&[&["certs"], args, &["--dir", &dir, "--force"]].concat())?;
        ensure(out.code == Some(0), || out.stderr)?;
    }
    std::os::unix::fs::chown(certs.join("node-key.pem"), Some(USER), Some(USER)).map_err(fail)?;
    let token_file = scratch("compose/deploy/users")?.join("root.token");
    let token = crate::users_file::create_login(&token_file)?;
    std::os::unix::fs::chown(&token_file, Some(USER), Some(USER)).map_err(fail)?;

    let image = Image::build()?;
    let ring = Composed::start(&image, &folder, &FILES)?;
    let ca = format!("{dir}/ca.pem");
    let nodes = COMPOSED.map(|endpoint| Target::with(endpoint, &["--ca-file", &ca, "--token", &token]));
    nodes[2].wait_fully_replicated()?;
    nodes[0].succeeds(&["put", "greeting", "hello"])?;
    nodes.iter().try_for_each(Target::wait_durable_with_greeting)?;

    let (lost, survivor) = (nodes[0].id()?, nodes[1].id()?);
    ring.run(&["down"])?;
    ring.remove_volume("data1")?;
    ring.run(&["up", "--detach", "--no-build", "node1"])?;
    nodes[0].creates_no_ring()?;
    ring.run(&["up", "--detach", "--no-build"])?;
    nodes[1].remove(&lost)?;
    nodes.iter().try_for_each(Target::wait_durable_with_greeting)?;
    ensure(nodes[1].id()? == survivor, || "the second node has another id".to_owned())?;

    let out = cli::run(&["--endpoint", "http://10.2.1.3:8000", "get", "greeting"])?;
    ensure(out.code == Some(7) && out.stderr.contains("KV-TLS-007"), || format!("plain text: {out:?}"))?;
    std::fs::write(&token_file, format!("another-{token}")).map_err(fail)?;
    until("the containers see the changed root token", SETTLES_WITHIN, || {
        let out = nodes[1].run(&["get", "greeting"])?;
        ensure(out.code == Some(7), || format!("{out:?}"))
    })?;

    drop(ring);
    std::fs::remove_file(&token_file).map_err(fail)?;
    let users = token_file.with_file_name("users.toml");
    let token = crate::users_file::create_login(&users)?;
    std::os::unix::fs::chown(&users, Some(USER), Some(USER)).map_err(fail)?;
    let _ring = Composed::start(&image, &folder, &[FILES[0], USERS_FILE])?;
    Target::with(COMPOSED[0], &["--token", &token]).wait_fully_replicated()?;
    let out = Target::at(COMPOSED[0]).run(&["get", "greeting"])?;
    ensure(out.code == Some(7), || format!("with a users file, and no token: {out:?}"))
}
