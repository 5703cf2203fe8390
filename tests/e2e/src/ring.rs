//! A ring for a test or a benchmark, whose nodes are threads, processes or containers.
//!
//! A constructor chooses the back end and returns a [`Builder`], as in
//! `Ring::processes(3).flags(&["--zone", "{zone}"]).start()`. All methods block, and can be called inside a
//! runtime. They take a node's index, from 0.

pub mod builder;
pub mod faults;
pub mod secured;

use crate::daemon::output;
use crate::place::Place;
use crate::poll::{ensure, until};
use crate::process::{CLIENT_PORT, Node, OVERLAY_PORT};
use crate::release::{FEATURE_LEVEL, Release};
use crate::{Res, cli, grpc, http};
use builder::Builder;
use client::Client;
use secured::CA_FILE;
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// The size of the smallest ring that tolerates a failure.
pub const NODES: usize = 3;
/// The time in which the partitions of a healthy ring join their shared logs.
const JOINS_WITHIN: Duration = Duration::from_secs(5);
/// The files of a ring in the fault network, to which `/run` is private.
const DIR: &str = "/run/ring";

/// A ring. Its nodes are killed when it is dropped.
pub struct Ring {
    /// One entry for each address.
    nodes: Vec<Option<Node>>,
    /// The number of nodes that the ring is meant to have. They have the lowest indexes.
    size: usize,
    /// How nodes run from their next start on.
    plan: Builder,
    /// Set if the ring has TLS and users.
    admin_token: Option<String>,
    /// The data that is deleted after the nodes have been killed, including those that were handed over.
    temporary: Option<Arc<TempDir>>,
}

impl Ring {
    /// Changes the number of nodes that the ring is meant to have, to at most the prepared one. No node
    /// starts or stops.
    pub fn resize(&mut self, size: usize) {
        assert!(size <= self.nodes.len(), "the network has room for {} nodes", self.nodes.len());
        self.size = size;
    }

    /// The number of nodes that the ring is meant to have.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Makes each node run this program from its next start on. Only a ring that an earlier release has
    /// created admits nodes of that release.
    pub fn use_program(&mut self, program: &Path) {
        self.plan.program = Some(program.to_owned());
    }

    /// Gives each node in the fault network a data directory from its next start on.
    pub fn use_data_dirs(&mut self) {
        self.plan.data = Some(DIR.into());
    }

    /// A node's directory, after [`Ring::use_data_dirs`] or [`Builder::start_durable`].
    pub fn data_dir(&self, index: usize) -> Option<PathBuf> {
        self.plan.data_dir(index)
    }

    /// How its nodes are started.
    pub fn builder(&self) -> &Builder {
        &self.plan
    }

    /// Where its nodes run.
    pub fn places(&self) -> &[Place] {
        &self.plan.places[..self.size]
    }

    /// A node's address, whether or not it runs.
    pub fn ip(&self, index: usize) -> Ipv4Addr {
        self.plan.places[index].ip()
    }

    /// A node's client endpoint, as `address:port`.
    pub fn endpoint(&self, index: usize) -> String {
        self.node(index)
            .map_or(SocketAddr::from((self.ip(index), CLIENT_PORT)), Node::client_addr)
            .to_string()
    }

    /// The client endpoints of all nodes.
    pub fn endpoints(&self) -> Vec<String> {
        (0..self.size).map(|index| self.endpoint(index)).collect()
    }

    /// Configures a client of these nodes, as the administrator.
    pub fn client(&self, indexes: impl IntoIterator<Item = usize>) -> client::Builder {
        let builder = Client::builder(indexes.into_iter().map(|index| self.endpoint(index)));
        match &self.admin_token {
            Some(token) => builder.ca_file(CA_FILE).token(token),
            None => builder,
        }
    }

    /// The first node's `/metrics`, as the administrator.
    fn metrics(&self) -> Res<String> {
        let endpoint = self.endpoint(0);
        let Some(token) = &self.admin_token else {
            return metrics_at(endpoint.parse().map_err(|e| format!("{endpoint}: {e}"))?);
        };
        let mut curl = Command::new("curl");
        curl.args(["--disable", "--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "5"]);
        output(curl.args([
            "--cacert",
            CA_FILE,
            "--oauth2-bearer",
            token,
            &format!("https://{endpoint}/metrics"),
        ]))
    }

    /// The nodes that should hold a key or a collection. The first is the preferred leader.
    pub fn replicas(&self, name: &str) -> Res<Vec<usize>> {
        // Joining changes the preferred leader.
        await_shared_logs(|| self.metrics());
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

    /// The running nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> + Clone {
        self.nodes.iter().flatten()
    }

    /// Their client addresses.
    pub fn client_addrs(&self) -> Vec<SocketAddr> {
        self.nodes().map(Node::client_addr).collect()
    }

    /// Their process ids.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes().map(Node::pid).collect()
    }

    /// Hands a running node over to the caller.
    pub fn take(&mut self, index: usize) -> Res<Node> {
        self.nodes[index].take().ok_or_else(|| format!("node {index} does not run"))
    }

    /// Hands all running nodes over to the caller.
    pub fn into_nodes(self) -> Vec<Node> {
        self.nodes.into_iter().flatten().collect()
    }

    /// Starts a node without waiting for it.
    pub fn spawn(&mut self, index: usize) -> Res<()> {
        ensure(self.nodes[index].is_none(), || format!("node {index} runs already"))?;
        let is_seed = |other: &usize| self.plan.data.is_some() || self.nodes[*other].is_some();
        let seeds: Vec<Ipv4Addr> = (0..self.size).filter(is_seed).map(|other| self.ip(other)).collect();
        let node = match self.plan.seeds {
            Some(_) => self.plan.spawn_node(index)?,
            None if seeds.is_empty() => self.plan.spawn_joining(index, &[self.ip(index)])?,
            None => self.plan.spawn_joining(index, &seeds)?,
        };
        self.nodes[index] = Some(node.keeping(self.temporary.clone()));
        Ok(())
    }

    /// Starts every node that does not run, without waiting.
    pub fn spawn_missing(&mut self) -> Res<()> {
        (0..self.size)
            .try_for_each(|index| if self.nodes[index].is_none() { self.spawn(index) } else { Ok(()) })
    }

    /// Starts a further node at a loopback address, without waiting.
    pub fn add(&mut self, ip: Ipv4Addr) -> Res<()> {
        self.plan.places.push(Place::Local(ip));
        self.nodes.push(None);
        self.size = self.nodes.len();
        self.spawn(self.size - 1)
    }

    /// Starts a node and waits until the ring is healthy. The first node to start bootstraps the ring.
    pub fn start_node(&mut self, index: usize) -> Res<()> {
        self.spawn(index)?;
        self.wait_healthy()
    }

    /// Starts every node that does not run, and waits until the ring is healthy.
    pub fn start_missing(&mut self) -> Res<()> {
        self.spawn_missing()?;
        self.wait_healthy()
    }

    /// Stops a node with SIGTERM, and checks that it exits with 0.
    pub fn stop(&mut self, index: usize) -> Res<()> {
        let mut node = self.take(index)?;
        node.signal("TERM")?;
        let (status, _) = node.wait_exit(self.plan.timeout)?;
        ensure(status.success(), || format!("node {index} ended with {status}; its log:\n{}", node.log()))
    }

    /// Runs `kvnode leave` on a node. Its process keeps running outside the ring until [`Ring::stop`].
    pub fn leave(&self, index: usize) -> Res<()> {
        let endpoint = self.endpoint(index);
        command(&[&["leave", "--timeout", "2m"], self.target(&endpoint).as_slice()].concat()).map(drop)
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
        until("the upgrade is finished", self.plan.timeout, || have_level(FEATURE_LEVEL))
    }

    /// The JSON output of a `kvnode` command at a node, as the administrator.
    pub fn query(&self, index: usize, args: &[&str]) -> Res<Value> {
        cli::json(&[args, self.target(&self.endpoint(index)).as_slice()].concat())
    }

    /// Runs a `kvnode` command as the administrator, at the first node.
    pub fn administer(&self, args: &[&str]) -> Res<String> {
        command(&[args, self.target(&self.endpoint(0)).as_slice()].concat())
    }

    /// Waits until every running node is ready.
    pub fn wait_ready(&self) -> Res<()> {
        self.wait_each("is ready", &Node::check_ready)
    }

    /// Waits until every running node is ready and sees all others, and three or more are fully replicated.
    pub fn wait_healthy(&self) -> Res<()> {
        let members = self.nodes().count();
        // These rings may be secured, so the command line asks them.
        if let [Place::Namespace(..), ..] = self.places() {
            return self.wait_each("is healthy", &|node| self.check(node, members));
        }
        self.wait_ready()?;
        if self.size > 1 {
            self.wait_each("sees all members", &|node| grpc::sees_members(&node.endpoint(), members))?;
        }
        if members >= NODES {
            self.wait_each("sees full replication", &|node| grpc::sees_fully_replicated(&node.endpoint()))?;
        }
        Ok(())
    }

    fn wait_each(&self, what: &str, check: &dyn Fn(&Node) -> Res<()>) -> Res<()> {
        self.nodes().try_for_each(|node| {
            until(&format!("{} {what}", node.ip()), self.plan.timeout, || check(node))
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
}

/// The `/metrics` of a node without TLS and users.
pub fn metrics_at(addr: SocketAddr) -> Res<String> {
    let (status, page) = http::get(addr, "/metrics")?;
    ensure(status == 200, || format!("/metrics says {status}")).map(|()| page)
}

/// Waits until a node's `metrics` show that its partitions have joined their shared logs, and returns whether
/// they have. Some rings never share logs, so the wait may end without that.
pub fn await_shared_logs(metrics: impl Fn() -> Res<String>) -> bool {
    let have_joined = || {
        let page = metrics()?;
        let value = |name: &str| page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        // The previous release has no shared logs.
        let Some(joined) = value("kvnode_partitions_joined") else { return Ok(false) };
        ensure(Some(joined) == value(r#"kvnode_replicas{state="active"}"#), String::new).map(|()| true)
    };
    until("the partitions have joined", JOINS_WITHIN, have_joined).unwrap_or(false)
}

/// Runs a `kvnode` command that must succeed, and returns its output.
fn command(args: &[&str]) -> Res<String> {
    let out = cli::run(args)?;
    ensure(out.code == Some(0), || format!("kvnode {}: {out:?}", args.join(" ")))?;
    Ok(out.stdout)
}
