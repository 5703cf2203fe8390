//! The hosts of a registry, as the command line and the dashboard list them.

use super::instance::Machine;
use super::records::{NodeRecord, Status};
use super::registry::{Facet, Registry};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;

/// The state of a host. The worst sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostState {
    /// Its agent has stopped sending heartbeats.
    Dead,
    /// It is in maintenance mode, or a check of the whole host fails.
    Critical,
    /// Its agent sends heartbeats.
    Alive,
    /// It was registered through Consul's catalog, and has no agent.
    External,
}

impl HostState {
    /// The name in tables and in JSON.
    pub fn name(self) -> &'static str {
        match self {
            HostState::Dead => "dead",
            HostState::Critical => "critical",
            HostState::Alive => "alive",
            HostState::External => "external",
        }
    }
}

/// A machine that has an agent, or was registered by name.
#[derive(Debug)]
pub struct HostSummary<'a> {
    registry: &'a Registry,
    /// Its name and its checks.
    pub machine: &'a Machine,
    /// Its address and its metadata.
    pub record: &'a NodeRecord,
    /// Its state.
    pub state: HostState,
}

impl<'a> HostSummary<'a> {
    /// All hosts of a registry.
    pub fn all(registry: &'a Registry) -> impl Iterator<Item = HostSummary<'a>> {
        registry.machines(None).into_iter().filter_map(move |machine| {
            let state = match registry.host_health(&machine.name) {
                Some(health) if health.is_expired => HostState::Dead,
                _ if machine.checks.iter().any(|check| check.status() == Status::Critical) => {
                    HostState::Critical
                }
                Some(_) => HostState::Alive,
                None => HostState::External,
            };
            Some(HostSummary { registry, machine, record: &machine.stored.as_ref()?.record, state })
        })
    }

    /// The host with its services and the number of their instances.
    pub fn to_json(&self) -> Json {
        let instances = self.registry.instances_with(&Facet::Node(self.machine.name.clone()));
        let failing = instances.iter().filter(|instance| instance.status() == Status::Critical).count();
        let services: BTreeSet<&String> = instances.iter().map(|instance| &instance.service().name).collect();
        json!({
            "name": self.machine.name, "address": self.record.address, "state": self.state.name(), "meta": self.record.meta,
            "instances": instances.len(), "failing_instances": failing, "services": services,
        })
    }
}
