//! One ring across several machines, deployed with the files in `deploy/three-hosts`.

use harness::grpc::{self, by_grpc};
use harness::load::{Load, by_command_line};
use harness::machines::Machine;
use harness::poll::{ensure, until};
use harness::{Res, binary, cli, docker};
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

const WRITERS: usize = 4;
const KEYS: u64 = 50;
/// From a machine's start to its node as a member: its engine has to find the swarm again.
const SETTLES_WITHIN: Duration = Duration::from_secs(60);
const GAP_MAX: Duration = Duration::from_secs(3);

fn steady() {
    sleep(Duration::from_secs(2));
}

/// Machines, and the folder that all of them see.
struct Site {
    machines: Vec<Machine>,
    folder: PathBuf,
}

impl Drop for Site {
    fn drop(&mut self) {
        if let Err(e) = std::fs::remove_dir_all(&self.folder) {
            eprintln!("left behind: {}: {e}", self.folder.display());
        }
    }
}

impl Site {
    /// Three machines; the first has the image, as if it had compiled it.
    fn start() -> Res<Site> {
        Site::of(&[11, 12, 13])
    }

    /// The machines with these last numbers in their addresses.
    fn of(numbers: &[u8]) -> Res<Site> {
        let folder = binary::scratch(&format!("hosts-{}", std::process::id()))?;
        let site =
            Site { machines: numbers.iter().copied().map(Machine::with_engine).collect::<Res<_>>()?, folder };
        site.machines.iter().try_for_each(Machine::wait_engine)?;
        let build = docker::arguments_to_build("kvnode")?;
        let words: Vec<&str> = ["docker"].into_iter().chain(build.iter().map(String::as_str)).collect();
        site.machines[0].run(&words)?;
        Ok(site)
    }

    /// `deploy/three-hosts/host` on a machine.
    fn host(&self, machine: &Machine, steps: &[&str]) -> Res<()> {
        let (script, address, folder) = (file("host"), machine.address(), self.folder.to_string_lossy());
        let words: [&str; 3] = [&script, &address, &folder];
        machine.run(&[&words[..], steps].concat()).map(|_| ())
    }

    fn endpoints(&self) -> Vec<String> {
        self.machines.iter().map(Machine::endpoint).collect()
    }

    fn wait_whole(&self) -> Res<()> {
        for endpoint in self.endpoints() {
            until(&format!("{endpoint} sees a whole ring"), SETTLES_WITHIN, || {
                grpc::sees_members(&endpoint, self.machines.len())?;
                grpc::sees_fully_replicated(&endpoint)
            })?;
        }
        Ok(())
    }
}

/// A file of `deploy/three-hosts`.
fn file(name: &str) -> String {
    binary::workspace().join("deploy/three-hosts").join(name).to_string_lossy().into_owned()
}

/// Checks that a container's node is where others reach it, in this network, and that its log says why.
fn is_in(machine: &Machine, container: &str, network: &str) -> Res<()> {
    let format = format!("{{{{(index .NetworkSettings.Networks \"{network}\").IPAddress}}}}");
    let address = machine.run(&["docker", "inspect", "--format", &format, container])?;
    let said = format!("\"address\":\"{address}\",\"why\":\"");
    until("the node says at which address it is", SETTLES_WITHIN, || {
        let log = machine.run(&["sh", "-c", "docker logs \"$0\" 2>&1", container])?;
        ensure(log.contains(&said), || format!("it is not at {address} ({network}); its output:\n{log}"))
    })
}

/// `docker run` on each: written at one and read at another; a machine is lost and comes back, another is replaced.
pub(crate) fn by_run() -> Res<()> {
    let mut site = Site::start()?;
    for machine in &site.machines {
        site.host(machine, &[])?;
    }
    site.wait_whole()?;
    cli::put(&site.machines[0].endpoint(), "greeting", "hello")?;
    let read = cli::get(&site.machines[2].endpoint(), "greeting")?;
    ensure(read == "hello", || format!("the third gives {read:?}"))?;
    is_in(&site.machines[1], "kvnode", "ring")?;
    also_in_a_bridge(&site.machines[2])?;
    site.wait_whole()?;

    let connect = by_grpc();
    let lost = site.machines.remove(1);
    let load = Load::start("lost", &connect, &site.endpoints(), WRITERS, KEYS);
    steady();
    let lost_at = Instant::now();
    drop(lost);
    steady();
    let through = Instant::now();
    // Its engine starts the node again.
    site.machines.push(Machine::with_engine(12)?);
    site.wait_whole()?;
    let mut report = load.finish()?;
    let gap = report.longest_gap(lost_at, through);
    println!("a machine was lost: {} writes at the others, longest gap {gap:?}", report.writes());
    ensure(gap <= GAP_MAX, || format!("no write for {gap:?} after a machine was lost"))?;
    report.verify(&connect, &site.endpoints())?;

    // The first machine, which created the swarm, is replaced by a new one at another address.
    drop(site.machines.remove(0));
    let new = Machine::with_engine(30)?;
    new.wait_engine()?;
    site.host(&new, &[])?;
    site.machines.push(new);
    site.wait_whole()?;
    report.verify(&connect, &site.endpoints())?;
    let other = &site.machines[0];
    other.run(&["docker", "node", "demote", "machine-11"])?;
    until("the lost machine is forgotten", SETTLES_WITHIN, || {
        other.run(&["docker", "node", "rm", "machine-11"]).map(|_| ())
    })
}

/// Starts one more node, in a container that is also attached to a machine-local bridge network.
fn also_in_a_bridge(machine: &Machine) -> Res<()> {
    let settings = ["--name", "second", "--network", "near", "--env", "JOIN_IP=kvnode", "kvnode"];
    machine.run(&["docker", "network", "create", "near"])?;
    machine.run(&[&["docker", "create"], &settings[..]].concat())?;
    machine.run(&["docker", "network", "connect", "ring", "second"])?;
    machine.run(&["docker", "start", "second"])?;
    is_in(machine, "second", "ring")?;
    machine.run(&["docker", "stop", "second"]).map(|_| ())
}

/// `docker stack deploy` with one node per machine. A client of all three sees no error during an update.
pub(crate) fn as_stack() -> Res<()> {
    let site = Site::start()?;
    for machine in &site.machines {
        site.host(machine, &["network", "image"])?;
    }
    // A port that all machines share puts the containers into one more network.
    let shared = site.folder.join("shared-port.yml");
    let text = "version: \"3.8\"\nservices: { node: { ports: [\"8001:8000\"] } }\n";
    std::fs::write(&shared, text).map_err(|e| format!("cannot write {}: {e}", shared.display()))?;
    let (stack, shared) = (file("stack.yml"), shared.to_string_lossy().into_owned());
    let first = &site.machines[0];
    first.run(&["docker", "stack", "deploy", "-c", &stack, "-c", &shared, "kvnode"])?;
    site.wait_whole()?;
    for machine in &site.machines {
        let container = machine.run(&["docker", "ps", "--quiet"])?;
        is_in(machine, &container, "kvnode_ring")?;
    }

    // Each call is a new process with a new connection. One writer is enough load beside three engines.
    let all = site.endpoints().join(",");
    let load = Load::start("update", &by_command_line(), &[all], 1, KEYS);
    steady();
    let began = Instant::now();
    first.run(&["docker", "service", "update", "--detach=false", "--force", "kvnode_node"])?;
    println!("an update of three nodes took {:?}", began.elapsed());
    steady();
    let mut report = load.finish()?;
    ensure(report.failures.is_empty(), || {
        format!("{} calls failed, the first: {:?}", report.failures.len(), report.failures.first())
    })?;
    site.wait_whole()?;
    report.verify(&by_grpc(), &site.endpoints())
}

/// Both ways with TLS and users, on one machine: the container becomes healthy and serves only known users.
pub(crate) fn secured() -> Res<()> {
    let site = Site::of(&[11])?;
    let (machine, secrets) = (&site.machines[0], site.folder.join("secrets"));
    let dir = secrets.to_string_lossy();
    cli::json(&["certs", "authority", "--dir", &dir])?;
    cli::json(&["certs", "node", &machine.address(), "--dir", &dir])?;
    let token = crate::users_file::user(&secrets.join("users.toml"), &["add", "app", "--write", ""])?;
    machine.run(&["chown", "65532", &format!("{dir}/node-key.pem"), &format!("{dir}/users.toml")])?;
    let (variable, ca) = (format!("SECRETS={dir}"), format!("{dir}/ca.pem"));
    let serves = || {
        until("a healthy container serves its user", SETTLES_WITHIN, || {
            let healthy = machine.run(&["docker", "ps", "--quiet", "--filter", "health=healthy"])?;
            ensure(!healthy.is_empty(), || "none is healthy".to_owned())?;
            let put = ["put", "k", "v", "--endpoint", &machine.endpoint(), "--ca-file", &ca];
            let (known, unknown) = (cli::run(&[&put[..], &["--token", &token]].concat())?, cli::run(&put)?);
            ensure(known.code == Some(0) && unknown.stderr.contains("KV-ACC-002"), || {
                format!("{known:?} {unknown:?}")
            })
        })
    };
    machine.run(&["env", &variable, &file("host"), &machine.address(), &site.folder.to_string_lossy()])?;
    serves()?;
    machine.run(&["docker", "rm", "--force", "kvnode"])?;
    let (stack, secure) = (file("stack.yml"), file("stack.secure.yml"));
    machine.run(&["env", &variable, "docker", "stack", "deploy", "-c", &stack, "-c", &secure, "kvnode"])?;
    serves()
}
