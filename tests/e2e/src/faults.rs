//! A ring on which a test injects faults: kill, pause, partition, rolling restart and whole-ring kill.
//!
//! It runs inside the private network of `tests/machines` (`Need::Network`). Each node has its own network
//! namespace on that network's bridge. The test, and the clients that it starts, use the bridge's address, [`HOST`].
//!
//! Invariants:
//! 1. A partition drops packets between nodes only. Clients still reach every port of every node.
//! 2. A method that ends a fault returns once the ring is healthy again, so faults never overlap.

use crate::binary::kvnode;
use crate::daemon::output;
use crate::poll::{ensure, until};
use crate::process::{CLIENT_PORT, Node, OVERLAY_PORT};
use crate::release::{FEATURE_LEVEL, Release};
use crate::{Res, cli};
use client::{Builder, Client};
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The number of nodes, unless the ring is resized. Methods take a node's index, from 0.
pub const NODES: usize = 3;
/// The number of zones for which `{zone}` stands in a node's flags.
const ZONES: usize = 3;
/// The address of the test and its clients.
pub const HOST: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
/// The CA certificate of a secured ring. `/run` is private to the test's network.
pub const CA_FILE: &str = "/run/ring/ca.pem";

const DIR: &str = "/run/ring";
const USERS_FILE: &str = "/run/ring/users.toml";
/// Generous, because a node may have to copy much data on a loaded machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// One kind of fault that a single node suffers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL. The node is restarted at the same address, empty unless it is durable.
    Kill,
    /// SIGSTOP. Its connections stay open and nothing is answered.
    Pause,
    /// It loses its peers, but keeps its clients.
    Partition,
}

/// The PEM files of a certificate.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The certificate.
    pub cert_file: String,
    /// Its private key.
    pub key_file: String,
}

impl Certificate {
    /// The files of the certificate that was issued under this name.
    pub fn named(name: &str) -> Certificate {
        Certificate { cert_file: format!("{DIR}/{name}.pem"), key_file: format!("{DIR}/{name}-key.pem") }
    }
}

/// The ring. Its nodes are killed when it is dropped. A test's network holds at most one.
#[derive(Debug)]
pub struct Ring {
    /// One entry for each network namespace.
    nodes: Vec<Option<Node>>,
    /// The number of nodes that the ring is meant to have. They have the lowest indexes.
    size: usize,
    flags: Vec<String>,
    /// Set if the ring has TLS and users.
    admin_token: Option<String>,
    /// The program that nodes run from their next start on.
    program: PathBuf,
    /// Whether nodes get a data directory from their next start on.
    is_durable: bool,
}

impl Ring {
    /// Starts three nodes and waits until the ring is healthy. In `flags`, `{ip}` stands for each node's address,
    /// and `{zone}` for one of three zones, in turn.
    pub fn start(flags: &[&str]) -> Res<Ring> {
        let mut ring = Ring::prepare(flags)?;
        ring.start_missing()?;
        Ok(ring)
    }

    /// Builds the network, but starts no node yet.
    pub fn prepare(flags: &[&str]) -> Res<Ring> {
        Ring::prepare_for(NODES, flags)
    }

    /// The same for a ring of `size` nodes.
    pub fn prepare_for(size: usize, flags: &[&str]) -> Res<Ring> {
        (0..size).try_for_each(|index| add_namespace(&namespace(index), address(index)))?;
        let nodes = (0..size).map(|_| None).collect();
        let flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        let program = kvnode()?.to_owned();
        Ok(Ring { nodes, size, flags, admin_token: None, program, is_durable: false })
    }

    /// Changes the number of nodes that the ring is meant to have, to at most the prepared one. No node starts or stops.
    pub fn resize(&mut self, size: usize) {
        assert!(size <= self.nodes.len(), "the network has room for {} nodes", self.nodes.len());
        self.size = size;
    }

    /// The number of nodes that the ring is meant to have.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Makes each node run this program from its next start on. Only a ring that an earlier release has created admits
    /// nodes of that release.
    pub fn use_program(&mut self, program: &Path) {
        program.clone_into(&mut self.program);
    }

    /// Gives each node a data directory from its next start on.
    pub fn use_data_dirs(&mut self) {
        self.is_durable = true;
    }

    /// Makes the nodes require TLS and a user. Call it before the first node starts.
    pub fn secure(&mut self) -> Res<()> {
        std::fs::create_dir_all(DIR).map_err(|e| format!("cannot create {DIR}: {e}"))?;
        command(&["certs", "authority", "--dir", DIR])?;
        let addresses: Vec<String> = (0..self.nodes.len()).map(|index| address(index).to_string()).collect();
        let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
        command(&[&["certs", "node", "--dir", DIR], addresses.as_slice()].concat())?;
        self.admin_token = Some(self.add_user("admin", &["--write", "", "--administer"])?);
        let Certificate { cert_file, key_file } = Certificate::named("node");
        let flags =
            ["--ca-file", CA_FILE, "--cert-file", &cert_file, "--key-file", &key_file, "--users", USERS_FILE];
        self.flags.extend(flags.map(str::to_owned));
        Ok(())
    }

    /// Adds a user to a secured ring, with these flags of `kvnode user add`, and returns its token.
    pub fn add_user(&self, name: &str, permissions: &[&str]) -> Res<String> {
        command(&[&["user", "--users", USERS_FILE, "add", name], permissions].concat())
    }

    /// Gives a user further permissions, with these flags of `kvnode user grant`.
    pub fn grant(&self, name: &str, permissions: &[&str]) -> Res<()> {
        command(&[&["user", "--users", USERS_FILE, "grant", name], permissions].concat()).map(drop)
    }

    /// Issues a client certificate from the CA of a secured ring.
    pub fn issue_client_certificate(&self, name: &str) -> Res<()> {
        command(&["certs", "client", "--dir", DIR, name]).map(drop)
    }

    /// Issues a certificate for a server at [`HOST`] from the CA of a secured ring.
    pub fn issue_host_certificate(&self, name: &str) -> Res<()> {
        command(&["certs", "node", "--dir", DIR, "--out", name, &HOST.to_string()]).map(drop)
    }

    /// A node's address, whether or not it runs.
    pub fn ip(&self, index: usize) -> Ipv4Addr {
        address(index)
    }

    /// A node's client endpoint, as `address:port`.
    pub fn endpoint(&self, index: usize) -> String {
        SocketAddr::from((self.ip(index), CLIENT_PORT)).to_string()
    }

    /// The client endpoints of all nodes.
    pub fn endpoints(&self) -> Vec<String> {
        (0..self.size).map(|index| self.endpoint(index)).collect()
    }

    /// Configures a client of these nodes, as the administrator.
    pub fn client(&self, indexes: impl IntoIterator<Item = usize>) -> Builder {
        let builder = Client::builder(indexes.into_iter().map(|index| self.endpoint(index)));
        match &self.admin_token {
            Some(token) => builder.ca_file(CA_FILE).token(token),
            None => builder,
        }
    }

    /// The flags that a node gets beside its addresses and its data directory.
    pub fn flags(&self, index: usize) -> Vec<String> {
        let (address, zone) = (self.ip(index).to_string(), format!("zone-{}", index % ZONES));
        self.flags.iter().map(|flag| flag.replace("{ip}", &address).replace("{zone}", &zone)).collect()
    }

    /// The nodes that should hold a key or a collection. The first is the preferred leader.
    pub fn replicas(&self, name: &str) -> Res<Vec<usize>> {
        let location = self.query(0, &["locate", name])?;
        let mut replicas: Vec<&Value> = location["replicas"].as_array().into_iter().flatten().collect();
        replicas.sort_by_key(|replica| replica["home"] != true);
        let index = |replica: &Value| {
            let is_at =
                |index: &usize| replica["overlay_address"] == format!("{}:{OVERLAY_PORT}", self.ip(*index));
            (0..self.size).find(is_at).ok_or_else(|| format!("{name} is on an unknown node: {location}"))
        };
        replicas.into_iter().map(index).collect()
    }

    /// A running node.
    pub fn node(&self, index: usize) -> Res<&Node> {
        self.nodes[index].as_ref().ok_or_else(|| format!("node {index} does not run"))
    }

    /// Starts a node and waits until the ring is healthy. The first node to start bootstraps the ring.
    pub fn start_node(&mut self, index: usize) -> Res<()> {
        self.spawn(index)?;
        self.wait_healthy()
    }

    /// Starts every node that does not run, and waits until the ring is healthy.
    pub fn start_missing(&mut self) -> Res<()> {
        for index in 0..self.size {
            if self.nodes[index].is_none() {
                self.spawn(index)?;
            }
        }
        self.wait_healthy()
    }

    /// Stops a node with SIGTERM, and checks that it exits with 0.
    pub fn stop(&mut self, index: usize) -> Res<()> {
        let mut node = self.take(index)?;
        node.signal("TERM")?;
        let (status, _) = node.wait_exit(RECOVERY_TIMEOUT)?;
        ensure(status.success(), || format!("node {index} ended with {status}; its log:\n{}", node.log()))
    }

    /// Runs `kvnode leave` on a node. Its process keeps running outside the ring until [`Ring::stop`].
    pub fn leave(&self, index: usize) -> Res<()> {
        let endpoint = self.endpoint(index);
        command(&[&["leave", "--timeout", "2m"], self.target(&endpoint).as_slice()].concat()).map(drop)
    }

    /// Stops and restarts each node in turn, waiting for a healthy ring in between.
    pub fn rolling_restart(&mut self) -> Res<()> {
        (0..self.size).try_for_each(|index| self.stop(index).and_then(|()| self.start_node(index)))
    }

    /// Runs `kvnode upgrade finish`, and checks the feature level before and after it.
    pub fn finish_upgrade(&self) -> Res<()> {
        let have_level = |level: u32| {
            (0..self.size).try_for_each(|index| {
                let found = &self.query(index, &["status"])?["durability"]["feature_level"];
                ensure(*found == level, || format!("node {index} is at feature level {found}, not {level}"))
            })
        };
        have_level(Release::previous()?.feature_level)?;
        self.administer(&["upgrade", "finish"])?;
        until("the upgrade is finished", RECOVERY_TIMEOUT, || have_level(FEATURE_LEVEL))
    }

    /// The JSON output of a `kvnode` command at a node, as the administrator.
    pub fn query(&self, index: usize, args: &[&str]) -> Res<Value> {
        cli::json(&[args, self.target(&self.endpoint(index)).as_slice()].concat())
    }

    /// Runs a `kvnode` command as the administrator, at the first node.
    pub fn administer(&self, args: &[&str]) -> Res<String> {
        command(&[args, self.target(&self.endpoint(0)).as_slice()].concat())
    }

    /// Kills all nodes at once with SIGKILL. [`Ring::start_missing`] restarts them.
    pub fn kill_all(&mut self) -> Res<()> {
        let pids = self.nodes.iter().flatten().map(|node| node.pid().to_string());
        output(Command::new("kill").args(["-s", "KILL"]).args(pids))?;
        self.nodes.fill_with(|| None);
        Ok(())
    }

    /// Kills all nodes and deletes their data directories.
    pub fn destroy(&mut self) -> Res<()> {
        self.kill_all()?;
        output(Command::new("rm").arg("-rf").args((0..self.nodes.len()).map(data_dir))).map(drop)
    }

    /// Starts a fault on a node. It lasts until [`Ring::recover`].
    pub fn inject(&mut self, fault: Fault, index: usize) -> Res<()> {
        match fault {
            Fault::Kill => self.take(index)?.kill(),
            Fault::Pause => self.node(index)?.signal("STOP"),
            Fault::Partition => cut_off(self.ip(index)),
        }
    }

    /// Ends a fault, and waits until the ring is healthy.
    pub fn recover(&mut self, fault: Fault, index: usize) -> Res<()> {
        match fault {
            Fault::Kill => self.spawn(index)?,
            Fault::Pause => self.node(index)?.signal("CONT")?,
            Fault::Partition => reconnect()?,
        }
        self.wait_healthy()
    }

    /// Waits until every running node is ready and sees all others, and three or more are fully replicated.
    pub fn wait_healthy(&self) -> Res<()> {
        let running: Vec<&Node> = self.nodes.iter().flatten().collect();
        running.iter().try_for_each(|node| {
            until(&format!("{} is healthy", node.ip()), RECOVERY_TIMEOUT, || self.check(node, running.len()))
                .map_err(|e| format!("{e}; its log:\n{}", node.log()))
        })
    }

    /// The flags with which a `kvnode` command reaches a node.
    fn target<'a>(&'a self, endpoint: &'a str) -> Vec<&'a str> {
        let mut flags = vec!["--endpoint", endpoint];
        if let Some(token) = &self.admin_token {
            flags.extend(["--ca-file", CA_FILE, "--token", token]);
        }
        flags
    }

    fn check(&self, node: &Node, members: usize) -> Res<()> {
        let endpoint = node.endpoint();
        let target = self.target(&endpoint);
        command(&[&["healthcheck"], target.as_slice()].concat())?;
        let status = cli::json(&[&["status"], target.as_slice()].concat())?;
        let is_replicated = status["fully_replicated"] == true && status["tolerated_failures"] == 1;
        let is_healthy = status["members_alive"] == members && (members < NODES || is_replicated);
        ensure(is_healthy, || format!("its status is {status}"))
    }

    /// Starts a node without waiting for it.
    pub fn spawn(&mut self, index: usize) -> Res<()> {
        ensure(self.nodes[index].is_none(), || format!("node {index} runs already"))?;
        let (name, address) = (namespace(index), self.ip(index).to_string());
        let seeds = (0..self.size).filter(|other| self.is_durable || self.nodes[*other].is_some());
        let seeds: Vec<String> = seeds.map(|other| self.ip(other).to_string()).collect();
        let join = if seeds.is_empty() { address.clone() } else { seeds.join(",") };
        let (program, data_dir, flags) = (self.program.to_string_lossy(), data_dir(index), self.flags(index));
        // `ip netns exec` replaces itself with the program, so signals reach the node.
        let mut args = vec!["netns", "exec", &name, &program, "--listen", &address, "--join", &join];
        args.extend(flags.iter().map(String::as_str));
        if self.is_durable {
            args.extend(["--data-dir", &data_dir]);
        }
        self.nodes[index] = Some(Node::start_program(Path::new("ip"), self.ip(index), &args, &[])?);
        Ok(())
    }

    fn take(&mut self, index: usize) -> Res<Node> {
        self.nodes[index].take().ok_or_else(|| format!("node {index} does not run"))
    }
}

/// Why faults cannot be injected on this machine, if so.
pub fn missing() -> Option<String> {
    crate::machines::network_missing().or_else(|| output(Command::new("nft").arg("--version")).err())
}

/// Adds a network namespace with this address on the bridge, for `ip netns exec`.
pub fn add_namespace(name: &str, address: Ipv4Addr) -> Res<()> {
    ip(&format!("netns add {name}"))?;
    ip(&format!("link add {name} type veth peer name eth0 netns {name}"))?;
    ip(&format!("link set {name} master machines up"))?;
    ip(&format!("-n {name} address add {address}/24 dev eth0"))?;
    ip(&format!("-n {name} link set eth0 up"))?;
    ip(&format!("-n {name} link set lo up"))
}

/// Drops the packets between this address and all other namespaces, until [`reconnect`].
pub fn cut_off(address: Ipv4Addr) -> Res<()> {
    drop_packets(&[format!("ip saddr {address}"), format!("ip daddr {address}")])
}

/// Drops the packets between two namespaces, until [`reconnect`].
pub fn cut_link(a: Ipv4Addr, b: Ipv4Addr) -> Res<()> {
    drop_packets(&[format!("ip saddr {a} ip daddr {b}"), format!("ip saddr {b} ip daddr {a}")])
}

/// Drops what other namespaces send to the peer port at this address, until [`reconnect`].
pub fn block_inbound(address: Ipv4Addr) -> Res<()> {
    drop_packets(&[format!("ip daddr {address} tcp dport {OVERLAY_PORT}")])
}

/// Drops what this address sends to the peer ports of other namespaces, until [`reconnect`].
pub fn block_outbound(address: Ipv4Addr) -> Res<()> {
    drop_packets(&[format!("ip saddr {address} tcp dport {OVERLAY_PORT}")])
}

fn drop_packets(matches: &[String]) -> Res<()> {
    let rules = matches.iter().map(|packets| format!("; add rule bridge faults cut {packets} counter drop"));
    // Packets to and from the bridge's own address do not pass the forward hook.
    nft(&format!(
        "add table bridge faults; add chain bridge faults cut {{ type filter hook forward priority 0; }}{}",
        rules.collect::<String>()
    ))
}

/// Whether the current filters have dropped a packet.
pub fn has_dropped_packets() -> Res<bool> {
    let rules = output(Command::new("nft").arg("list table bridge faults"))?;
    Ok(rules.split("counter packets ").skip(1).any(|count| !count.starts_with('0')))
}

/// Removes all packet filters.
pub fn reconnect() -> Res<()> {
    nft("delete table bridge faults")
}

/// The name of a node's network namespace, and of its port on the bridge.
pub fn namespace(index: usize) -> String {
    format!("node{index}")
}

fn address(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, u8::try_from(index + 2).expect("a ring fits into the network"))
}

fn data_dir(index: usize) -> String {
    format!("{DIR}/{}", namespace(index))
}

fn ip(args: &str) -> Res<()> {
    output(Command::new("ip").args(args.split(' '))).map(drop)
}

/// Applies all commands in one transaction.
fn nft(commands: &str) -> Res<()> {
    output(Command::new("nft").arg(commands)).map(drop)
}

/// Runs a `kvnode` command that must succeed, and returns its output.
fn command(args: &[&str]) -> Res<String> {
    let out = cli::run(args)?;
    ensure(out.code == Some(0), || format!("kvnode {}: {out:?}", args.join(" ")))?;
    Ok(out.stdout)
}
