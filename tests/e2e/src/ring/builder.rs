//! The back ends of a ring, and the settings of its nodes.

pub mod past;

use super::Ring;
use crate::address::{address, loopback};
use crate::binary::{kvnode, temporary_in};
use crate::docker::{Container, Image, Network};
use crate::in_process::InProcess;
use crate::machines::Machine;
use crate::place::Place;
use crate::process::{CLIENT_PORT, Node, READY_WITHIN, ensure_free, io_threads_setting, without_settings};
use crate::{Res, network};
use config::Settings;
use past::History;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

/// The number of zones for which `{zone}` stands.
const ZONES: usize = 3;
/// Generous, because after a fault a node may have to copy much data on a loaded machine.
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(2);

type Adjust = dyn Fn(usize, &mut Settings) + Send + Sync;

#[derive(Clone)]
enum Backend {
    InProcess(Arc<Adjust>),
    /// Processes, in the namespaces of their places.
    Processes,
    Containers(Arc<(Network, Image)>),
    /// Containers on machines, each given by its address and process id, with these options of
    /// `docker create`.
    Overlay {
        hosts: Vec<(Ipv4Addr, u32)>,
        options: Vec<String>,
    },
}

/// How the nodes of a [`Ring`] are started.
#[derive(Clone)]
#[must_use]
pub struct Builder {
    backend: Backend,
    command: Option<Arc<dyn Fn() -> Command + Send + Sync>>,
    env: Vec<(String, String)>,
    history: Option<History>,
    pub(super) places: Vec<Place>,
    pub(super) program: Option<PathBuf>,
    pub(super) flags: Vec<String>,
    /// The parent of the data directories.
    pub(super) data: Option<PathBuf>,
    /// With `None`, the ring chooses the seeds at each start.
    pub(super) seeds: Option<usize>,
    pub(super) timeout: Duration,
}

/// `size` addresses, from `first` upward.
fn consecutive(first: Ipv4Addr, size: usize) -> Vec<Ipv4Addr> {
    (first..).take(size).collect()
}

impl Ring {
    /// Nodes in this process, with real sockets at unused addresses, and 16 partitions.
    pub fn in_process(size: usize) -> Builder {
        Ring::in_process_with(size, |_, _| {})
    }

    /// The same after `adjust` has changed the settings of each node.
    pub fn in_process_with(
        size: usize,
        adjust: impl Fn(usize, &mut Settings) + Send + Sync + 'static,
    ) -> Builder {
        let ips: Vec<Ipv4Addr> = (0..size).map(|_| address()).collect();
        Builder { backend: Backend::InProcess(Arc::new(adjust)), ..Ring::at(&ips) }
    }

    /// Processes at the [`loopback`] addresses from .2 upward.
    pub fn processes(size: usize) -> Builder {
        Ring::processes_from(2, size)
    }

    /// The same from another last octet upward.
    pub fn processes_from(first: u8, size: usize) -> Builder {
        Ring::at(&consecutive(loopback(first), size))
    }

    /// Processes at these addresses of the test's own network namespace.
    pub fn at(ips: &[Ipv4Addr]) -> Builder {
        Ring::in_places(ips.iter().copied().map(Place::Local).collect())
    }

    /// One process at such an address, without `--join`.
    pub fn single(ip: Ipv4Addr) -> Builder {
        Ring::at(&[ip]).seeds(0)
    }

    /// Processes in namespaces that exist already.
    pub fn in_places(places: Vec<Place>) -> Builder {
        Builder {
            backend: Backend::Processes,
            command: None,
            env: Vec::new(),
            history: None,
            places,
            program: None,
            flags: Vec::new(),
            data: None,
            seeds: Some(1),
            timeout: READY_WITHIN,
        }
    }

    /// Processes in new namespaces of the fault [`network`], which holds one ring. A durable node joins at
    /// all addresses, and a memory-only one at those that run.
    pub fn namespaces(size: usize) -> Res<Builder> {
        let mut places = Vec::new();
        for (index, ip) in consecutive(Ipv4Addr::new(10, 77, 0, 2), size).into_iter().enumerate() {
            network::add_namespace(index)?;
            network::set_address(index, ip, 24)?;
            places.push(Place::Namespace(ip, index));
        }
        Ok(Builder { seeds: None, timeout: RECOVERY_TIMEOUT, ..Ring::in_places(places) })
    }

    /// Containers of a new image on a new network, from 10.2.1.3 upward. They get `LISTEN_ADDRESS` and
    /// `JOIN_IP`.
    pub fn containers(size: usize) -> Res<Builder> {
        let image = Image::build()?;
        let backend = Backend::Containers(Arc::new((Network::create()?, image)));
        Ok(Builder { backend, ..Ring::at(&consecutive(Ipv4Addr::new(10, 2, 1, 3), size)) })
    }

    /// A container of the image `kvnode` for each of `hosts`, from 10.2.1.3 upward. Its name is its address,
    /// and its zone is its host, which publishes client ports from 8000 upward. `options` go to
    /// `docker create`, and name the network.
    pub fn overlay(hosts: &[&Machine], options: &[&str]) -> Builder {
        let backend = Backend::Overlay {
            hosts: hosts.iter().map(|host| (host.ip(), host.pid())).collect(),
            options: options.iter().map(|&option| option.to_owned()).collect(),
        };
        Builder { backend, ..Ring::at(&consecutive(Ipv4Addr::new(10, 2, 1, 3), hosts.len())) }
    }
}

impl Builder {
    /// Adds flags for processes. `{ip}` and `{index}` stand for those of each node, and `{zone}` for one of
    /// three zones, in turn.
    pub fn flags(mut self, flags: &[&str]) -> Builder {
        assert!(matches!(self.backend, Backend::Processes), "only processes take flags");
        self.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
        self
    }

    /// Adds variables for processes, with the same placeholders.
    pub fn env(mut self, env: &[(&str, &str)]) -> Builder {
        assert!(matches!(self.backend, Backend::Processes), "only processes take variables");
        self.env.extend(env.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
        self
    }

    /// Runs another program than the one under test.
    pub fn program(self, program: &Path) -> Builder {
        Builder { program: Some(program.to_owned()), ..self }
    }

    /// Appends each node's flags to this command instead.
    pub fn command(self, command: impl Fn() -> Command + Send + Sync + 'static) -> Builder {
        Builder { command: Some(Arc::new(command)), ..self }
    }

    /// Makes every node join at the first `count` addresses, and not only at the first. With 0 there is no
    /// `--join`.
    pub fn seeds(self, count: usize) -> Builder {
        Builder { seeds: Some(count), ..self }
    }

    /// Gives a ring of local processes this past when it is started as a whole, unless its flags name data
    /// directories.
    pub fn history(self, history: Option<History>) -> Builder {
        Builder { history, ..self }
    }

    /// Sets the timeout of each wait.
    pub fn timeout(self, timeout: Duration) -> Builder {
        Builder { timeout, ..self }
    }

    /// The ring, in which no node runs yet.
    pub fn prepare(&self) -> Res<Ring> {
        self.places.iter().map(|place| place.ip()).filter(Ipv4Addr::is_loopback).try_for_each(ensure_free)?;
        let nodes = self.places.iter().map(|_| None).collect();
        Ok(Ring { nodes, size: self.places.len(), plan: self.clone(), admin_token: None, temporary: None })
    }

    fn prepare_with_history(&self) -> Res<Ring> {
        let has_own_data = self.flags.iter().any(|flag| flag.starts_with("--data-dir"));
        let Some(history) = self.history.filter(|_| !has_own_data) else { return self.prepare() };
        let data = temporary_in(&std::env::temp_dir())?;
        let plan = Builder { data: Some(data.path().to_owned()), history: None, ..self.clone() };
        let mut earlier = Builder { flags: Vec::new(), ..plan.clone() };
        earlier.env.retain(|(name, _)| name.starts_with("WIRE_TEST_"));
        history.enact(&earlier, data.path()).map_err(|e| format!("the ring was not {history:?}: {e}"))?;
        Ok(Ring { temporary: Some(Arc::new(data)), ..plan.prepare()? })
    }

    /// Starts all nodes, and waits until the ring is [healthy](Ring::wait_healthy).
    pub fn start(&self) -> Res<Ring> {
        let mut ring = self.prepare_with_history()?;
        ring.start_missing().map(|()| ring)
    }

    /// The same with all addresses as seeds, and with data directories below `parent` that are deleted with
    /// the ring.
    pub fn start_durable(&self, parent: &Path) -> Res<Ring> {
        let data = temporary_in(parent)?;
        let plan = Builder { data: Some(data.path().to_owned()), ..self.clone() };
        let mut ring = Ring { temporary: Some(Arc::new(data)), ..plan.seeds(self.places.len()).prepare()? };
        ring.start_missing().map(|()| ring)
    }

    /// The nodes of a healthy ring.
    pub fn start_nodes(&self) -> Res<Vec<Node>> {
        self.start().map(Ring::into_nodes)
    }

    /// The ready node of a ring of one.
    pub fn start_node(&self) -> Res<Node> {
        assert_eq!(self.places.len(), 1, "the other nodes would be killed");
        self.start()?.take(0)
    }

    /// Starts all nodes without waiting.
    pub fn spawn_nodes(&self) -> Res<Vec<Node>> {
        let mut ring = self.prepare_with_history()?;
        ring.spawn_missing().map(|()| ring.into_nodes())
    }

    /// Starts the only node without waiting. It joins at `seeds`, which may belong to another ring.
    pub fn join(&self, seeds: &[Ipv4Addr]) -> Res<Node> {
        assert_eq!(self.prepare()?.size(), 1, "the other nodes would not start");
        self.spawn_joining(0, seeds)
    }

    /// Starts one node without waiting.
    pub fn spawn_node(&self, index: usize) -> Res<Node> {
        let seeds: Vec<Ipv4Addr> =
            self.places.iter().take(self.seeds.unwrap_or(1)).map(|place| place.ip()).collect();
        self.spawn_joining(index, &seeds)
    }

    /// The same with these seeds.
    pub fn spawn_joining(&self, index: usize, seeds: &[Ipv4Addr]) -> Res<Node> {
        let ip = self.places[index].ip();
        let (listen, join) = (ip.to_string(), list(seeds));
        match &self.backend {
            Backend::InProcess(adjust) => {
                let role =
                    if seeds.is_empty() || seeds == [ip] { ("create", "true") } else { ("join", &*join) };
                let flags = [("listen", &*listen), role, ("io-threads", "0")];
                let mut settings = Settings::from_flags(&flags).map_err(|e| format!("{e:?}"))?;
                settings.core.partitions = 16;
                adjust(index, &mut settings);
                Ok(Node::in_process(InProcess::start(settings)?, ip))
            }
            Backend::Processes => Node::spawn(&mut self.node_command(index, seeds)?, ip),
            Backend::Containers(shared) => Ok(Node::in_container(Container::start(shared, ip, &join)?, ip)),
            Backend::Overlay { hosts, options } => {
                let (host, machine) = hosts[index];
                let port =
                    hosts[..index].iter().fold(CLIENT_PORT, |port, other| port + u16::from(other.0 == host));
                let zone = format!("KVNODE_ZONE=machine-{}", host.octets()[3]);
                let mut args: Vec<&str> = options.iter().map(String::as_str).collect();
                args.extend(["--name", &listen, "--ip", &listen, "--env", &zone]);
                args.extend(["kvnode", "--listen", &listen, "--join", &join]);
                Ok(Node::in_container(
                    Container::start_on(machine, SocketAddr::from((host, port)), &args)?,
                    ip,
                ))
            }
        }
    }

    /// The program of a node, without any arguments.
    fn program_command(&self, index: usize) -> Res<Command> {
        if let Some(command) = &self.command {
            return Ok(command());
        }
        let program = match &self.program {
            Some(program) => program.as_path(),
            None => kvnode()?,
        };
        let mut command = without_settings(self.places[index].command(program));
        // Earlier releases do not have the setting.
        command.envs(io_threads_setting().filter(|_| kvnode() == Ok(program))).stdin(Stdio::null());
        Ok(command)
    }

    /// The command that starts a node as a process, for a caller that supervises it.
    pub fn node_command(&self, index: usize, seeds: &[Ipv4Addr]) -> Res<Command> {
        let place = self.places[index];
        let mut command = self.program_command(index)?;
        let (ip, zone) = (place.ip().to_string(), format!("zone-{}", index % ZONES));
        let expand = |text: &String| {
            text.replace("{ip}", &ip).replace("{index}", &index.to_string()).replace("{zone}", &zone)
        };
        command.args(["--listen", &ip]);
        if !seeds.is_empty() {
            command.args(["--join", &list(seeds)]);
        }
        command
            .args(self.flags.iter().map(expand))
            .envs(self.env.iter().map(|(name, value)| (name, expand(value))));
        if let Some(directory) = self.data_dir(index) {
            command.arg("--data-dir").arg(directory);
        }
        Ok(command)
    }

    pub(super) fn data_dir(&self, index: usize) -> Option<PathBuf> {
        self.data.as_ref().map(|parent| parent.join(format!("node{index}")))
    }
}

fn list(ips: &[Ipv4Addr]) -> String {
    ips.iter().map(Ipv4Addr::to_string).collect::<Vec<_>>().join(",")
}
