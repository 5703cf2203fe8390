//! The guide's recipe for service discovery, on three machines with Docker engines. Each also runs a node.

use crate::deployment::SETTLES_WITHIN;
use harness::binary::{kvnode, scratch, workspace};
use harness::machines::{self, Machine};
use harness::place::Place;
use harness::poll::{ensure, until};
use harness::{Res, Ring, network};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const GONE_WITHIN: Duration = Duration::from_secs(15);
/// The engines reach no registry, so the image is made from this machine's static BusyBox.
pub(crate) const IMPORT_BUSYBOX: &str = "mkdir -p /run/image/bin; cd /run/image; cp $(command -v busybox) bin; \
                              bin/busybox --install bin; tar -c . | docker import - busybox";
/// So many lookups miss one of three addresses once in a billion times.
const BY_NAME: &str = "docker exec client sh -c 'for i in $(seq 54); do timeout 2 wget -qO- web.service.kvnode:8080/hostname || exit; done'";
const BY_TRAEFIK: &str =
    "for i in 1 2 3 4 5 6; do curl -fsS --max-time 0.5 -H Host:web 127.0.0.1/hostname; done";

pub(crate) fn missing() -> Option<String> {
    let programs = "command -v traefik && haproxy -v && curl --version && dig -v && busybox true && ! ldd $(command -v busybox)";
    crate::dns::missing(&["sh", "-c", programs]).or_else(machines::engine_missing)
}

/// Runs a script with the program under test. What it starts in the background ends with the machine.
pub(crate) fn shell(machine: &Machine, script: &str) -> Res<String> {
    let programs = kvnode()?.parent().ok_or("the program has no folder")?.display();
    let path = format!("PATH={programs}:{}", std::env::var("PATH").unwrap_or_default());
    machine.run(&["env", "-i", &path, "sh", "-ec", script])
}

/// The lines of the recipe, for a ring with a node at `endpoint`.
pub(crate) fn recipe(endpoint: &str) -> Res<[String; 4]> {
    let page =
        std::fs::read_to_string(workspace().join("docs/guide/discovery.md")).map_err(|e| e.to_string())?;
    let lines = page
        .lines()
        .skip_while(|line| !line.starts_with("kvnode agent --endpoint 10.2.1.3"))
        .take_while(|line| *line != "```");
    let adapted = lines.map(|line| {
        line.replace("10.2.1.3", endpoint).replace("traefik ", "traefik --global.checknewversion=false ")
    });
    Vec::from_iter(adapted).try_into().map_err(|lines| format!("the recipe has other lines: {lines:?}"))
}

/// Checks that the script succeeds, and that its lines are exactly these.
pub(crate) fn prints(machine: &Machine, script: &str, expected: &[String]) -> Res<()> {
    let printed = shell(machine, script)?;
    ensure(BTreeSet::from_iter(printed.lines()) == expected.iter().map(String::as_str).collect(), || {
        printed.clone()
    })
}

/// The host that is cut off has the only endpoint of all agents, and the leader of the services.
pub(crate) fn on_three_hosts() -> Res<()> {
    let machines: Vec<Machine> = (11..=13).map(Machine::with_engine).collect::<Res<_>>()?;
    machines.iter().try_for_each(Machine::wait_engine)?;
    let ring = Ring::in_places(machines.iter().map(Place::of).collect()).start()?;
    let hosts: Vec<&Machine> = ring.replicas("services")?.into_iter().map(|index| &machines[index]).collect();
    let (lost, observer, logs) = (hosts[0], hosts[1], scratch("logs")?);
    let [agent, server, client, traefik] = recipe(&lost.address())?;
    let in_background = |machine: &Machine, line: &str| {
        shell(machine, &format!("exec >>{}/{}.log 2>&1; {line}", logs.display(), machine.address()))
    };
    let mut names = Vec::new();
    for host in &hosts {
        shell(host, IMPORT_BUSYBOX)?;
        in_background(host, &agent)?;
        // A container's host name is the start of its id.
        names.push(shell(host, &server)?.chars().take(12).collect::<String>());
    }
    let name = until("the recipe's client gets an answer", SETTLES_WITHIN, || shell(observer, &client))?;
    ensure(names.contains(&name), || format!("{name} has answered"))?;
    in_background(observer, &traefik)?;
    shell(observer, "docker run -d --name client --dns 172.17.0.1 busybox sleep 1h")?;
    for script in [BY_NAME, BY_TRAEFIK] {
        until(script, SETTLES_WITHIN, || prints(observer, script, &names))?;
    }

    network::cut_off(lost.ip())?;
    let (cut, others) = (Instant::now(), [hosts[1].address(), hosts[2].address()]);
    until("DNS has only the others", GONE_WITHIN, || {
        prints(observer, "dig +short @172.17.0.1 web.service.kvnode", &others)
    })?;
    println!("gone from DNS after {:.1?}", cut.elapsed());
    std::thread::sleep(GONE_WITHIN.checked_sub(cut.elapsed()).ok_or("that is too late")?);
    [BY_TRAEFIK, BY_NAME].into_iter().try_for_each(|script| prints(observer, script, &names[1..]))?;

    network::reconnect()?;
    until("the host is back", SETTLES_WITHIN, || prints(observer, BY_TRAEFIK, &names))
}
