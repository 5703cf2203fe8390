//! `kvnode register --docker` with real engines, as the files in `deploy/` run it. The labelled containers
//! and their clients use kvnode's image, because the engines have no other.

use crate::deployment::{SETTLES_WITHIN, Target};
use crate::multi_host::Site;
use harness::binary::{scratch, workspace};
use harness::docker::{Composed, Container, Image, docker};
use harness::machines::Machine;
use harness::poll::{ensure, until};
use harness::{Res, cli};
use std::time::{Duration, Instant};

/// A lone node as the service `web`.
const WEB: [&str; 6] = [
    "--label=kvnode.service=web",
    "--label=kvnode.port=8000",
    "--health-interval=200ms",
    "--health-timeout=1s",
    "--health-retries=1",
    "--health-start-period=1ms",
];
/// A client that finds it by name.
const CALL: [&str; 6] = ["/kvnode", "status", "--endpoint", "web.service.kvnode", "--timeout", "1s"];
const FOLLOWS_WITHIN: Duration = Duration::from_secs(2);
/// The default of `--ttl`.
const TTL: Duration = Duration::from_secs(10);
/// If the lost host's node led the services, the next leader starts the TTL again.
const FAILOVER: Duration = Duration::from_secs(5);

/// Waits until the ring lists this many instances.
fn await_instances(endpoint: &str, count: usize) -> Res<()> {
    until(&format!("{count} instances are registered"), SETTLES_WITHIN, || {
        let listed = cli::json(&["services", "--endpoint", endpoint])?;
        ensure(listed.as_array().is_some_and(|all| all.len() == count), || listed.to_string())
    })
}

pub(crate) fn composed() -> Res<()> {
    const FILES: [&str; 2] = ["docker-compose.yml", "docker-compose.discovery.yml"];
    const NODE: &str = "10.2.1.3:8000";
    let folder = scratch("compose-discovery/deploy")?;
    for file in FILES {
        std::fs::copy(workspace().join("deploy").join(file), folder.join(file)).map_err(|e| e.to_string())?;
    }
    let image = Image::build()?;
    let ring = Composed::start(&image, &folder, &FILES)?;
    Target::at(NODE).wait_fully_replicated()?;
    let network = ring.network("ring");
    let client = Container::run(&image, &["--network", &network, "--dns", "10.2.1.3", "--dns", "10.2.1.4"])?;
    let web = Container::run(&image, &[&WEB[..], &["--network", &network]].concat())?;
    until("the client reaches it by name", SETTLES_WITHIN, || {
        docker(&[&["exec", client.id()], &CALL[..]].concat())
    })?;

    docker(&["pause", web.id()])?;
    await_instances(NODE, 0)?;
    docker(&["unpause", web.id()])?;
    await_instances(NODE, 1)?;
    // Its check fails, although it runs.
    docker(&["kill", "--signal", "STOP", web.id()])?;
    await_instances(NODE, 0)?;
    docker(&["kill", "--signal", "CONT", web.id()])?;
    await_instances(NODE, 1)?;
    web.stop()?;
    await_instances(NODE, 0)
}

/// Waits until the resolver of the container `client` does or does not know the service.
fn await_resolved(machine: &Machine, is_expected: bool) -> Res<()> {
    let pid = machine.run(&["docker", "inspect", "--format", "{{.State.Pid}}", "client"])?;
    let dig = [
        "nsenter",
        "--net",
        "--target",
        &pid,
        "dig",
        "+tries=1",
        "+time=1",
        "@127.0.0.11",
        "web.service.kvnode",
    ];
    until(&format!("the name resolves: {is_expected}"), SETTLES_WITHIN, || {
        let response = machine.run(&dig)?;
        ensure(response.contains(if is_expected { "NOERROR" } else { "NXDOMAIN" }), || response.clone())
    })
}

/// Checks that the client learns within `limit` of an event that has just happened.
fn expect_resolved(machine: &Machine, is_expected: bool, event: &str, limit: Duration) -> Res<()> {
    let began = Instant::now();
    await_resolved(machine, is_expected)?;
    let time = began.elapsed();
    println!("{} {time:.2?} after {event}", if is_expected { "resolved" } else { "gone" });
    ensure(time <= limit, || format!("the limit is {limit:?}"))
}

fn await_healthy(machine: &Machine) -> Res<()> {
    until("the container is healthy", SETTLES_WITHIN, || {
        let health = machine.run(&["docker", "inspect", "--format", "{{.State.Health.Status}}", "web"])?;
        ensure(health == "healthy", || health.clone())
    })
}

/// A container on one host is found from another, and disappears when it stops or its host is lost.
pub(crate) fn on_three_hosts() -> Res<()> {
    let mut site = Site::start()?;
    for machine in &site.machines {
        site.host_with(machine, &["DISCOVERY=1"], &[])?;
    }
    site.greet()?;
    let [first, second, third] = &site.machines[..] else {
        return Err("there must be three machines".to_owned());
    };
    let run = ["docker", "run", "--detach", "--network", "ring", "--name"];
    first.run(
        &[&run[..], &["client", "--dns", &first.address(), "--dns", &second.address(), "kvnode"]].concat(),
    )?;
    until("the third host follows its engine", SETTLES_WITHIN, || {
        let state = third.run(&["docker", "inspect", "--format", "{{.State.Status}}", "kvnode-register"])?;
        ensure(state == "running", || state.clone())
    })?;
    third.run(&[&run[..], &["web"], &WEB, &["kvnode"]].concat())?;
    await_healthy(third)?;
    expect_resolved(first, true, "it became healthy", FOLLOWS_WITHIN)?;
    until("the client reaches it by name", SETTLES_WITHIN, || {
        first.run(&[&["docker", "exec", "client"], &CALL[..]].concat())
    })?;

    third.run(&["docker", "stop", "web"])?;
    expect_resolved(first, false, "it stopped", FOLLOWS_WITHIN)?;

    third.run(&["docker", "start", "web"])?;
    await_resolved(first, true)?;
    site.machines.pop();
    expect_resolved(&site.machines[0], false, "its host was lost", TTL + FAILOVER)
}
