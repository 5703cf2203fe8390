//! One ring across several machines, deployed with the files in `deploy/three-hosts`.

use crate::deployment::{SETTLES_WITHIN, Target};
use harness::cli::by_command_line;
use harness::grpc::by_grpc;
use harness::load::Load;
use harness::machines::Machine;
use harness::poll::{ensure, until};
use harness::{Res, binary, cli, docker};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

const WRITERS: usize = 4;
const KEYS: u64 = 50;
const GAP_MAX: Duration = Duration::from_secs(3);

/// The last numbers in the addresses of the three machines.
const HOSTS: [u8; 3] = [11, 12, 13];
const VOLUME: &str = "kvnode_data";

fn let_load_run() {
    sleep(Duration::from_secs(2));
}

/// Machines, and the folder that all of them see.
pub(crate) struct Site {
    pub(crate) machines: Vec<Machine>,
    pub(crate) folder: PathBuf,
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
    pub(crate) fn start() -> Res<Site> {
        Site::of(&HOSTS, &docker::arguments_to_build("kvnode")?)
    }

    /// Like [`Site::start`], with the image of another source tree and program.
    pub(crate) fn start_from(tree: &Path, program: &Path) -> Res<Site> {
        Site::of(&HOSTS, &docker::arguments_to_build_from(tree, program, "kvnode")?)
    }

    /// The machines with these last numbers in their addresses. The first runs `docker` with `build`.
    fn of(numbers: &[u8], build: &[String]) -> Res<Site> {
        let folder = binary::scratch(&format!("hosts-{}", std::process::id()))?;
        let site = Site { machines: power_on(numbers)?, folder };
        docker_on(&site.machines[0], build)?;
        Ok(site)
    }

    /// Cuts the power of all three machines, and starts them again.
    pub(crate) fn power_cycle(&mut self) -> Res<()> {
        self.machines.clear();
        self.machines = power_on(&HOSTS)?;
        Ok(())
    }

    /// `deploy/three-hosts/host` on a machine.
    fn host(&self, machine: &Machine, steps: &[&str]) -> Res<()> {
        self.host_with(machine, &[], steps)
    }

    /// Like [`Site::host`], with these further variables.
    pub(crate) fn host_with(&self, machine: &Machine, variables: &[&str], steps: &[&str]) -> Res<()> {
        let addresses: Vec<String> = self.machines.iter().map(Machine::address).collect();
        let hosts = format!("HOSTS={}", addresses.join(","));
        let (script, address, folder) = (file("host"), machine.address(), self.folder.to_string_lossy());
        machine.run(&[&["env", &hosts], variables, &[&script, &address, &folder], steps].concat()).map(drop)
    }

    /// Deploys the stack from these files, with the names of all nodes and these further variables.
    pub(crate) fn deploy(&self, files: &[&str], variables: &[&str]) -> Res<()> {
        let first = &self.machines[0];
        let names = first.run(&["docker", "node", "ls", "--format", "kvnode-{{.ID}}"])?;
        let nodes = format!("NODES={}", names.replace('\n', ","));
        let files: Vec<&str> = files.iter().flat_map(|file| ["-c", file]).collect();
        let deploy = ["docker", "stack", "deploy", "--resolve-image", "never"];
        first.run(&[&["env", &nodes], variables, &deploy, &files, &["kvnode"]].concat()).map(drop)
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.machines.iter().map(Machine::endpoint).collect()
    }

    fn node(&self, index: usize) -> Target {
        Target::at(&self.machines[index].endpoint())
    }

    /// Waits for a new ring, and writes the greeting.
    pub(crate) fn greet(&self) -> Res<()> {
        self.node(0).wait_fully_replicated()?;
        self.node(0).succeeds(&["put", "greeting", "hello"])?;
        self.wait_durable()
    }

    fn wait_durable(&self) -> Res<()> {
        (0..self.machines.len()).try_for_each(|index| self.node(index).wait_durable_with_greeting())
    }

    /// Waits until the first node of each machine reports that a ring of this size can lose a machine.
    fn wait_zones(&self, nodes: u32) -> Res<()> {
        until("the ring can lose a zone", SETTLES_WITHIN, || {
            (0..self.machines.len()).try_for_each(|index| {
                let status = self.node(index).status()?;
                let is_spread =
                    status["members_alive"] == nodes && status["zones"]["tolerated_failures"] == 1;
                ensure(is_spread && status["fully_replicated"] == true, || format!("its status is {status}"))
            })
        })
    }

    /// Stops all nodes, deletes the first one's volume, and starts that one alone. It must wait for the
    /// others.
    fn wipe_first(&self, stop: &dyn Fn(&Machine) -> Res<()>, start: &dyn Fn(&Machine) -> Res<()>) -> Res<()> {
        let (first, lost, survivor) = (&self.machines[0], self.node(0).id()?, self.node(1).id()?);
        self.machines.iter().try_for_each(stop)?;
        until("all nodes have stopped", SETTLES_WITHIN, || {
            self.machines.iter().try_for_each(|machine| {
                let running = machine.run(&["docker", "ps", "--quiet"])?;
                ensure(running.is_empty(), || format!("{running} runs"))
            })
        })?;
        until("the volume is deleted", SETTLES_WITHIN, || {
            first.run(&["docker", "container", "prune", "--force"])?;
            first.run(&["docker", "volume", "rm", VOLUME])
        })?;
        start(first)?;
        self.node(0).creates_no_ring()?;
        self.machines[1..].iter().try_for_each(start)?;
        self.node(1).remove(&lost)?;
        self.wait_durable()?;
        ensure(self.node(1).id()? == survivor, || "the second node has another id".to_owned())
    }
}

fn power_on(numbers: &[u8]) -> Res<Vec<Machine>> {
    let machines: Vec<Machine> = numbers.iter().copied().map(Machine::with_engine).collect::<Res<_>>()?;
    machines.iter().try_for_each(Machine::wait_engine)?;
    Ok(machines)
}

pub(crate) fn docker_on(machine: &Machine, arguments: &[String]) -> Res<()> {
    let words: Vec<&str> = ["docker"].into_iter().chain(arguments.iter().map(String::as_str)).collect();
    machine.run(&words).map(drop)
}

/// A file of `deploy/three-hosts`.
pub(crate) fn file(name: &str) -> String {
    binary::workspace().join("deploy/three-hosts").join(name).to_string_lossy().into_owned()
}

/// Checks that a container's node is where others reach it, in this network, and that its log says why.
fn is_in(machine: &Machine, container: &str, network: &str) -> Res<()> {
    let format = format!("{{{{(index .NetworkSettings.Networks \"{network}\").IPAddress}}}}");
    let address = machine.run(&["docker", "inspect", "--format", &format, container])?;
    let log_fields = format!("\"address\":\"{address}\",\"why\":\"");
    until("the node says at which address it is", SETTLES_WITHIN, || {
        let log = machine.run(&["sh", "-c", "docker logs \"$0\" 2>&1", container])?;
        ensure(log.contains(&log_fields), || {
            format!("it is not at {address} ({network}); its output:\n{log}")
        })
    })
}

/// `docker run` on each. The first node loses its volume, a machine fails and returns, and a node moves to a
/// new machine.
pub(crate) fn by_run() -> Res<()> {
    let mut site = Site::start()?;
    for machine in &site.machines {
        site.host(machine, &[])?;
    }
    site.greet()?;
    site.wait_zones(3)?;
    is_in(&site.machines[1], "kvnode", "ring")?;
    also_in_a_bridge(&site.machines[2])?;
    site.wait_durable()?;
    let stop = |machine: &Machine| machine.run(&["docker", "stop", "kvnode"]).map(drop);
    site.wipe_first(&stop, &|machine| site.host(machine, &["node"]))?;

    let connect = by_grpc();
    let lost = site.machines.remove(1);
    let load = Load::start("lost", &connect, &site.endpoints(), WRITERS, KEYS);
    let_load_run();
    let lost_at = Instant::now();
    drop(lost);
    let_load_run();
    let through = Instant::now();
    // Its engine starts the node again.
    site.machines.push(Machine::with_engine(12)?);
    site.wait_durable()?;
    let mut report = load.finish()?;
    let gap = report.longest_gap(lost_at, through);
    println!("a machine was lost: {} writes at the others, longest gap {gap:?}", report.writes());
    ensure(gap <= GAP_MAX, || format!("no write for {gap:?} after a machine was lost"))?;
    report.verify(&connect, &site.endpoints())?;

    // The first machine, which created the swarm, is replaced by a new one that gets its volume.
    let (id, archive) = (site.node(0).id()?, site.folder.join("volume.tar").to_string_lossy().into_owned());
    let tar = format!("tar --numeric-owner -C \"$(docker volume inspect -f {{{{.Mountpoint}}}} {VOLUME})\"");
    let old = site.machines.remove(0);
    old.run(&["sh", "-ec", &format!("docker stop kvnode; {tar} -cf \"$0\" ."), &archive])?;
    drop(old);
    site.machines.extend(power_on(&[30])?);
    let new = &site.machines[2];
    new.run(&["sh", "-ec", &format!("docker volume create {VOLUME}; {tar} -xf \"$0\""), &archive])?;
    site.host(new, &[])?;
    site.wait_durable()?;
    ensure(site.node(2).id()? == id, || "the node that moved has another id".to_owned())?;
    report.verify(&connect, &site.endpoints())?;
    let other = &site.machines[0];
    other.run(&["docker", "node", "demote", "machine-11"])?;
    until("the lost machine is forgotten", SETTLES_WITHIN, || {
        other.run(&["docker", "node", "rm", "machine-11"]).map(|_| ())
    })
}

/// Three memory-only nodes on each machine. Each machine in turn loses its power, and returns with empty
/// nodes.
pub(crate) fn nine_nodes() -> Res<()> {
    let mut site = Site::start()?;
    let join: Vec<String> = site.machines.iter().map(Machine::address).collect();
    let start = |machine: &Machine| {
        let script = "for i in 0 1 2; do docker rm --force node$i; docker run --detach --name node$i --network host \
            --env KVNODE_ZONE=$(hostname) --env JOIN_IP=$1 --env LISTEN_ADDRESS=$0:1419$((5 + i)) \
            --env KVNODE_HTTP_LISTEN=$0:800$i kvnode; done";
        machine.run(&["sh", "-c", script, &machine.address(), &join.join(",")]).map(drop)
    };
    site.machines.iter().try_for_each(|machine| site.host(machine, &["image"]))?;
    site.machines.iter().try_for_each(start)?;
    let connect = by_grpc();
    let mut reports = Vec::new();
    for number in HOSTS {
        site.wait_zones(9)?;
        let lost = site.machines.remove(0);
        let load = Load::start(&format!("lost-{number}"), &connect, &site.endpoints(), WRITERS, KEYS * 4);
        let_load_run();
        let lost_at = Instant::now();
        drop(lost);
        sleep(GAP_MAX);
        let through = Instant::now();
        let report = load.finish()?;
        println!(
            "machine {number} was lost: {} writes, longest gap {:?}",
            report.writes(),
            report.longest_gap(lost_at, through)
        );
        reports.push(report);
        until("every partition has a quorum", SETTLES_WITHIN, || {
            let status = site.node(0).status()?;
            ensure(status["members_alive"] == 6 && status["fully_replicated"] == true, || format!("{status}"))
        })?;
        reports.iter_mut().try_for_each(|report| report.verify(&connect, &site.endpoints()))?;
        if number != HOSTS[2] {
            site.machines.extend(power_on(&[number])?);
            start(&site.machines[2])?;
        }
    }
    Ok(())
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
/// Then the first node loses its volume.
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
    site.deploy(&[&stack, &file("stack.open.yml"), &shared], &[])?;
    site.greet()?;
    site.wait_zones(3)?;
    for machine in &site.machines {
        let container = machine.run(&["docker", "ps", "--quiet"])?;
        is_in(machine, &container, "kvnode_ring")?;
    }

    // Each call is a new process with a new connection. One writer is enough load beside three engines.
    let all = site.endpoints().join(",");
    let load = Load::start("update", &by_command_line(), &[all], 1, KEYS);
    let_load_run();
    let began = Instant::now();
    first.run(&["docker", "service", "update", "--detach=false", "--force", "kvnode_node"])?;
    println!("an update of three nodes took {:?}", began.elapsed());
    let_load_run();
    let mut report = load.finish()?;
    ensure(report.failures.is_empty(), || {
        format!("{} calls failed, the first: {:?}", report.failures.len(), report.failures.first())
    })?;
    site.wait_durable()?;

    let set_availability = |machine: &Machine, value: &str| {
        let name = machine.run(&["hostname"])?;
        first.run(&["docker", "node", "update", "--availability", value, &name]).map(drop)
    };
    site.wipe_first(&|m| set_availability(m, "drain"), &|m| set_availability(m, "active"))?;
    report.verify(&by_grpc(), &site.endpoints())
}

/// Both ways with TLS and users, on one machine: the container becomes healthy and serves only known users.
pub(crate) fn secured() -> Res<()> {
    secured_by(11, "root.token", "stack.root-token.yml")?;
    secured_by(12, "users.toml", "stack.secure.yml")
}

fn secured_by(number: u8, login_file: &str, stack: &str) -> Res<()> {
    let site = Site::of(&[number], &docker::arguments_to_build("kvnode")?)?;
    let (machine, secrets) = (&site.machines[0], site.folder.join("secrets"));
    let dir = secrets.to_string_lossy();
    cli::json(&["certs", "authority", "--dir", &dir])?;
    cli::json(&["certs", "node", &machine.address(), "--dir", &dir])?;
    let token = crate::users_file::create_login(&secrets.join(login_file))?;
    machine.run(&["chown", "65532", &format!("{dir}/node-key.pem"), &format!("{dir}/{login_file}")])?;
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
    site.host_with(machine, &[&variable], &[])?;
    serves()?;
    machine.run(&["docker", "rm", "--force", "kvnode"])?;
    site.deploy(&[&file("stack.yml"), &file(stack)], &[&variable])?;
    serves()
}
