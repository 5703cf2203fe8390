//! `register --docker`: keeps the labelled containers of one Docker engine registered.
//!
//! A healthy container has an *entry* in the collection `services`. With `--keep-failing`, a failing one has
//! a *report* in the registry instead. Pairs in this module hold the entries first, and then the reports.
//!
//! Invariants:
//! 1. What is registered follows from the engine's list of containers. An event only says when to read that
//!    list, so a missed event, or a restart of either side, leaves nothing wrong for long.
//! 2. A container that has invalid labels, or that the user may not register, is reported once, and affects
//!    no other.

mod address;
mod engine;
mod entries;
mod labels;

pub(super) use address::Host;
pub(super) use engine::Engine;

use super::health::report;
use super::host_address;
use super::log::log;
use crate::client_error::diagnose;
use address::Site;
use agent::log::Level;
use client::Client;
use engine::{Container, Event, Events};
use entries::{Entries, Instances};
use errors::{Diagnostic, Exit, key_text};
use formats::discovery::records::{Kind, REGISTRY, ReportedCheck};
use formats::discovery::{COLLECTION, Details};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The list is read this often without an event, which also shows whether the engine still answers.
const LIST_INTERVAL: Duration = Duration::from_secs(5);
/// An engine may send an event before its list shows the change, so the list is read again this long after.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// Events that arrive within this time share one reading of the list.
const BATCH_TIME: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A container that still runs this long after its stop signal has ignored it, and is registered again.
const DRAIN_TIME_MAX: Duration = Duration::from_mins(2);

/// The engine that the flag names, or else the variable.
pub(super) fn engine(flag: Option<Engine>) -> Result<Engine, Diagnostic> {
    let from_env = || Engine::parse(&std::env::var("DOCKER_HOST").unwrap_or_default());
    flag.map_or_else(from_env, Ok).map_err(|cause| {
        let fix = "name the engine with --docker-host";
        Diagnostic::new(errors::SETTING_INVALID, "the variable DOCKER_HOST is not valid", cause, fix)
    })
}

/// Tells from the addresses of the ring's nodes whether any is on another host than the engine. Nodes at this
/// machine's addresses or in the engine's bridge networks are not. If some are, it guesses the address at
/// which they reach the host.
pub(super) async fn guess_host(engine: &Engine, mut nodes: Vec<SocketAddr>) -> Host {
    nodes.retain(|node| !host_address::is_own(node.ip()));
    if nodes.is_empty() {
        return Host::Alone;
    }
    let Ok([bridges, overlays]) = engine.subnets().await else { return Host::Guessed(None) };
    nodes.retain(|node| !bridges.contains(node.ip()));
    if nodes.is_empty() {
        return Host::Alone;
    }
    // This process may run in a container, or on another machine than the engine. Its own address is the
    // host's only if it uses the engine's local socket, and the address is in none of the engine's networks.
    let is_of_host =
        |ip: &_| matches!(engine, Engine::Socket(_)) && !bridges.contains(*ip) && !overlays.contains(*ip);
    Host::Guessed(host_address::towards(&nodes).filter(is_of_host))
}

/// Registers the engine's containers until this process is stopped. `network` is for containers without a
/// network label.
pub(super) async fn run(
    engine: Engine,
    (host, network): (Host, Option<String>),
    client: &Client,
    ttl: Duration,
    keeps_failing: bool,
    is_in_service: watch::Receiver<Option<bool>>,
) -> Result<Exit, Diagnostic> {
    let mut signals = crate::process::stop_signals()?;
    let mut follower = Follower {
        engine,
        site: Site { host, network, is_overlay: BTreeMap::new() },
        keeps_failing,
        is_in_service,
        unlisted_ports: BTreeMap::new(),
        stopping: BTreeMap::new(),
        problems: BTreeSet::new(),
    };
    let instances = follower.list().await.map_err(|e| {
        Diagnostic::new(
            errors::CANNOT_CONNECT,
            format!("cannot read the containers of the Docker engine at {}", follower.engine),
            e.to_string(),
            "start the engine, or name it with --docker-host; a container needs the engine's socket, and a user that may open it",
        )
    })?;
    let [(healthy_sender, healthy), (failing_sender, failing)] = instances.map(watch::channel);
    let mut entries = Entries::new(client, COLLECTION, "", ttl);
    let mut reports = Entries::new(client, REGISTRY, Kind::Report.prefix(), ttl);
    tokio::select! {
        _ = signals.next() => {}
        never = follower.follow([healthy_sender, failing_sender], ttl) => never,
        refusal = entries.follow(healthy) => return Err(diagnose(refusal)),
        refusal = reports.follow(failing), if keeps_failing => return Err(diagnose(refusal)),
    }
    entries.leave_to_expire();
    reports.leave_to_expire();
    Ok(Exit::Done)
}

/// Turns the state of an engine into service instances.
struct Follower {
    engine: Engine,
    site: Site,
    keeps_failing: bool,
    /// Whether the host is in service, according to its agent. With `Some(false)`, all containers count as
    /// failing.
    is_in_service: watch::Receiver<Option<bool>>,
    /// The ports of the containers for which the list shows none, by id.
    unlisted_ports: BTreeMap<String, BTreeSet<u16>>,
    /// The containers that have received their stop signal, by id, and when.
    stopping: BTreeMap<String, Instant>,
    /// The problems that the last list had, which are already reported.
    problems: BTreeSet<String>,
}

impl Follower {
    /// Publishes every change. The instances outlast a silent engine by `ttl`, because containers can survive
    /// its restart.
    async fn follow(&mut self, instances: [watch::Sender<Instances>; 2], ttl: Duration) -> ! {
        let (mut listed_at, mut reported_at) = (Instant::now(), None);
        loop {
            let Err(e) = self.follow_events(&instances, &mut listed_at).await;
            // Only the first failure after each successful list is logged.
            if reported_at.replace(listed_at) != Some(listed_at) {
                log(
                    Level::Error,
                    format!("cannot follow the Docker engine at {}, retrying: {e}", self.engine),
                );
            }
            if listed_at.elapsed() >= ttl + LIST_INTERVAL {
                publish(&instances, Default::default());
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Reads and publishes the list after each batch of events, and periodically. Returns only when the
    /// engine fails.
    async fn follow_events(
        &mut self,
        instances: &[watch::Sender<Instances>; 2],
        listed_at: &mut Instant,
    ) -> io::Result<!> {
        let mut events = self.engine.events().await?;
        // While there was no subscription, the event that ends a container's stop may have been missed.
        self.stopping.clear();
        let mut pause = SETTLE_TIME;
        loop {
            publish(instances, self.list().await?);
            *listed_at = Instant::now();
            let event = tokio::select! {
                event = timeout(pause, events.next()) => event,
                Ok(()) = self.is_in_service.changed() => continue,
            };
            pause = match event {
                Ok(event) => {
                    self.handle_batch(event?, &mut events).await?;
                    SETTLE_TIME
                }
                Err(_) => LIST_INTERVAL,
            };
        }
    }

    async fn handle_batch(&mut self, first: Event, events: &mut Events) -> io::Result<()> {
        let end = Instant::now() + BATCH_TIME;
        self.handle(first).await?;
        while let Some(rest) = end.checked_duration_since(Instant::now())
            && let Ok(event) = timeout(rest, events.next()).await
        {
            self.handle(event?).await?;
        }
        Ok(())
    }

    /// Notes which containers are stopping, so that clients no longer find them while they drain.
    async fn handle(&mut self, event: Event) -> io::Result<()> {
        match event {
            Event::Signalled { container, signal } => {
                if self.engine.stop_signal(&container).await? == Some(signal) {
                    self.stopping.insert(container, Instant::now());
                }
            }
            Event::StartedOrEnded { container } => drop(self.stopping.remove(&container)),
            Event::Other => {}
        }
        Ok(())
    }

    /// The entries of the healthy containers, and the reports of the failing ones.
    async fn list(&mut self) -> io::Result<[Instances; 2]> {
        // They are ordered by id, so of two containers that claim one address, the same one always gets it.
        let mut containers = self.engine.containers().await?;
        let is_in_service = *self.is_in_service.borrow_and_update() != Some(false);
        containers.retain(|(_, is_healthy)| *is_healthy && is_in_service || self.keeps_failing);
        self.stopping.retain(|_, since| since.elapsed() < DRAIN_TIME_MAX);
        containers.retain(|(container, _)| !self.stopping.contains_key(&container.id));
        self.add_unlisted_ports(containers.iter_mut().map(|(container, _)| container)).await?;
        let (mut entries, mut reports, mut problems) = (Instances::new(), Instances::new(), BTreeSet::new());
        if let Err(e) = self.classify_networks(containers.iter().map(|(container, _)| container)).await {
            problems.insert(format!(
                "cannot read the networks of the Docker engine at {}, retrying: {e}",
                self.engine
            ));
        }
        for (container, is_healthy) in &containers {
            let name = key_text(container.name());
            let mut warnings = Vec::new();
            let entry = labels::entry(container, &self.site, &mut warnings);
            problems
                .extend(warnings.iter().map(|cause| format!("warning about the container {name}: {cause}")));
            match entry {
                Ok((key, value)) if *is_healthy && is_in_service => drop(entries.entry(key).or_insert(value)),
                Ok((key, value)) => {
                    let output = if *is_healthy {
                        format!("the host of the container {name} is out of service")
                    } else {
                        format!("the HEALTHCHECK of the container {name} does not pass")
                    };
                    let value = report(
                        &Details::from_value(&value),
                        vec![ReportedCheck { output, ..ReportedCheck::default() }],
                    );
                    reports.entry(format!("{}{key}", Kind::Report.prefix())).or_insert(value);
                }
                Err(cause) => {
                    problems.insert(format!("the container {name} is not registered: {cause}"));
                }
            }
        }
        problems.difference(&self.problems).for_each(|problem| log(Level::Warn, problem));
        self.problems = problems;
        Ok([entries, reports])
    }

    /// Adds the exposed ports of the containers that have no port in the list or in a label. It asks the
    /// engine only about new containers.
    async fn add_unlisted_ports(
        &mut self,
        containers: impl Iterator<Item = &mut Container>,
    ) -> io::Result<()> {
        let mut known = std::mem::take(&mut self.unlisted_ports);
        for container in containers.filter(|c| c.label(labels::PORT).is_none() && c.ports().is_empty()) {
            container.unlisted_ports = match known.remove(&container.id) {
                Some(ports) => ports,
                None => self.engine.exposed_ports(&container.id).await?,
            };
            self.unlisted_ports.insert(container.id.clone(), container.unlisted_ports.clone());
        }
        Ok(())
    }

    /// Finds out which of the containers' networks are overlay networks. It asks the engine only if one is
    /// new, because a manager of a swarm answers this call slowly or not at all while the swarm has no
    /// quorum.
    async fn classify_networks(&mut self, containers: impl Iterator<Item = &Container>) -> io::Result<()> {
        let names: BTreeSet<&str> =
            containers.flat_map(|container| self.site.networks_to_classify(container)).collect();
        self.site.is_overlay.retain(|name, _| names.contains(name.as_str()));
        if self.site.is_overlay.len() < names.len() {
            let overlays = self.engine.overlay_networks().await?;
            self.site.is_overlay =
                names.into_iter().map(|name| (name.to_owned(), overlays.contains(name))).collect();
        }
        Ok(())
    }
}

fn publish(senders: &[watch::Sender<Instances>; 2], new: [Instances; 2]) {
    for (sender, new) in senders.iter().zip(new) {
        if *sender.borrow() != new {
            sender.send_replace(new);
        }
    }
}
