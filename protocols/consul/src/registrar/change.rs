//! What clients can change in the registry, and the records that each change writes. A *node* is here
//! Consul's word for a machine, and a *host* is a node that runs `kvnode agent`.
//!
//! Invariants:
//! 1. A caller may change an instance and its checks if it may write `NAME/` in the collection `services`,
//!    both for the old name and for the new one. To change a node or its own checks, the caller must be
//!    allowed to write all services.
//! 2. No check outlives its instance. Adding one writes the instance again, so that a concurrent
//!    deregistration conflicts.
//! 3. A change that leaves everything as it is writes nothing.

use crate::registrar::host;
use crate::registrar::plan::Plan;
use crate::response::Error;
use auth::{Caller, Permission};
use errors::{Diagnostic, abbreviate};
use formats::discovery::host::HOST_CHECK;
use formats::discovery::records::{
    CHECKS_MAX, CheckRecord, Id, Kind, NodeRecord, ProbeRecord, ServiceRecord, Status,
};
use http::StatusCode;
use service::discovery::access::{authorize_change, authorize_write};
use std::collections::BTreeSet;

/// The type of the checks that put an instance or a node into maintenance mode.
pub(crate) const MAINTENANCE: &str = "maintenance";
const NODE_MAINTENANCE: &str = "_node_maintenance";
const SERVICE_MAINTENANCE: &str = "_service_maintenance:";

/// The ID of the check that puts an instance into maintenance mode, or for the empty ID, its node.
pub(crate) fn maintenance_id(service_id: &str) -> String {
    if service_id.is_empty() {
        NODE_MAINTENANCE.to_owned()
    } else {
        format!("{SERVICE_MAINTENANCE}{service_id}")
    }
}

/// A check to register.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NewCheck {
    /// Its ID on its node.
    pub(crate) id: String,
    /// Its record. A check with a TTL or a probe that exists already keeps its state and output.
    pub(crate) record: CheckRecord,
    /// How a runner or an agent runs the check. `None` for a TTL check, and for one whose state clients set.
    pub(crate) probe: Option<ProbeRecord>,
}

/// Things to register on one node, all or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Additions {
    /// The node itself.
    pub(crate) node: Option<NodeRecord>,
    /// Whether a node that has a record keeps it. One with an agent always does.
    pub(crate) keeps_node: bool,
    /// An instance and its ID.
    pub(crate) service: Option<(String, ServiceRecord)>,
    /// Checks with distinct IDs.
    pub(crate) checks: Vec<NewCheck>,
    /// Whether the instance's other checks are removed.
    pub(crate) replaces_checks: bool,
}

impl Additions {
    /// Whether they only start maintenance mode.
    pub(crate) fn is_maintenance(&self) -> bool {
        let (None, None, [check]) = (&self.node, &self.service, &self.checks[..]) else { return false };
        check.record.r#type == MAINTENANCE && check.id == maintenance_id(&check.record.service_id)
    }
}

/// A change on one node. Removing what does not exist succeeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RegistryChange {
    /// Adds or replaces records.
    Register(Box<Additions>),
    /// Removes the instance with this ID, and its checks.
    RemoveService(String),
    /// Removes the check with this ID.
    RemoveCheck(String),
    /// Removes the check with the second ID, but fails unless the instance with the first exists.
    RemoveServiceCheck(String, String),
    /// Removes the node and everything on it.
    RemoveNode,
    /// Sets the state and output of the TTL check with this ID, and restarts its TTL.
    Heartbeat(String, Status, String),
    /// Registers the node as the host of an agent, and restarts the TTL of its health. The string identifies
    /// the agent's process, and the change fails if that process has left.
    KeepHostAlive(NodeRecord, Option<String>),
    /// Removes the node and everything on it, if its agent is dead.
    RemoveDeadHost,
    /// Removes the node and everything on it, if it is the host with this address. The second string
    /// identifies the agent's process, which is then recorded as having left.
    RemoveOwnHost(String, Option<String>),
}

type Planned = Result<(), Error>;

/// Authorizes a change and adds its writes to a plan.
///
/// An ID is `local` to the node, and the empty one stands for the node itself. In `authorize_write` and
/// `authorize_change`, the name `None` stands for all services. Only a host has a `host_health`, which is its
/// check `HOST_CHECK`.
pub(crate) struct Planner<'a, 'r> {
    pub(crate) plan: &'a mut Plan<'r>,
    pub(crate) caller: &'a Caller,
    pub(crate) node: &'a str,
}

impl Planner<'_, '_> {
    pub(crate) fn add(&mut self, change: &RegistryChange) -> Planned {
        let registry = self.plan.registry;
        match change {
            RegistryChange::Register(additions) => self.register(additions)?,
            RegistryChange::RemoveService(local) => {
                if let Some(old) = registry.services.get(&self.id(local)) {
                    authorize_change(self.caller, Some(&old.record.name))?;
                    self.plan.remove_service(&self.id(local));
                }
            }
            RegistryChange::RemoveServiceCheck(owner, _)
                if registry.services.get(&self.id(owner)).is_none() =>
            {
                return Err(unknown_service(&self.id(owner), true));
            }
            RegistryChange::RemoveCheck(local) | RegistryChange::RemoveServiceCheck(_, local) => {
                self.authorize_check(&self.id(local))?;
                if local == HOST_CHECK && registry.host_health(self.node).is_some() {
                    return Err(host::kept_by_agent(self.node));
                }
                self.plan.remove_check(&self.id(local));
            }
            RegistryChange::RemoveNode => {
                authorize_write(self.caller, None)?;
                if registry.host_health(self.node).is_some_and(|health| !health.is_expired) {
                    return Err(host::kept_by_agent(self.node));
                }
                self.plan.remove_host(self.node);
            }
            RegistryChange::KeepHostAlive(record, process) => {
                host::authorize(self.caller)?;
                process.iter().try_for_each(|process| host::refuse_if_left(self.plan, process))?;
                host::keep_alive(self.plan, self.node, record)?;
            }
            RegistryChange::RemoveOwnHost(address, process) => {
                host::authorize(self.caller)?;
                // A repetition of the last heartbeat must not remove the host of a later process.
                let is_first = process.as_ref().is_none_or(|process| host::mark_as_left(self.plan, process));
                if is_first
                    && registry.nodes.get(&self.id("")).is_some_and(|node| node.record.address == *address)
                {
                    self.plan.remove_host(self.node);
                }
            }
            RegistryChange::RemoveDeadHost => {
                authorize_write(self.caller, None)?;
                host::remove_if_dead(self.plan, self.node)?;
            }
            RegistryChange::Heartbeat(local, status, output) => {
                let id = self.id(local);
                self.authorize_check(&id)?;
                let old = registry
                    .checks
                    .get(&id)
                    .filter(|check| check.record.ttl_s.is_some() && !check.record.is_host_health());
                let old = old.ok_or_else(|| no_ttl_check(&id))?.record.clone();
                self.plan.write_check(&id, CheckRecord { status: *status, output: output.clone(), ..old });
            }
        }
        Ok(())
    }

    fn id(&self, local: &str) -> Id {
        Id::new(self.node, local)
    }

    /// Checks that the caller may change a check, if it exists.
    fn authorize_check(&self, id: &Id) -> Result<(), Diagnostic> {
        let Some(owner) = self.plan.registry.owner_of(id) else { return Ok(()) };
        authorize_change(self.caller, self.plan.registry.services.get(&owner).map(|s| s.record.name.as_str()))
    }

    fn register(&mut self, additions: &Additions) -> Planned {
        let registry = self.plan.registry;
        let has_agent = registry.host_health(self.node).is_some();
        if let Some(new) = &additions.node {
            let old = registry.nodes.get(&self.id("")).map(|node| &node.record);
            let new = old.filter(|_| additions.keeps_node || has_agent).unwrap_or(new);
            if old != Some(new) {
                authorize_write(self.caller, None)?;
            }
            self.plan.replace(Kind::Node, &self.id(""), old, new);
        }
        let mut removed = BTreeSet::new();
        if let Some((local, new)) = &additions.service {
            let id = self.id(local);
            let old = registry.services.get(&id).map(|service| &service.record);
            authorize_write(self.caller, Some(&new.name))?;
            old.map_or(Ok(()), |old| authorize_change(self.caller, Some(&old.name)))?;
            self.plan.replace(Kind::Service, &id, old, new);
            for check in registry.checks_of(&id).into_iter().filter(|_| additions.replaces_checks) {
                if check.id != maintenance_id(local) && additions.checks.iter().all(|new| new.id != check.id)
                {
                    self.plan.remove_check(&self.id(&check.id));
                    removed.insert(check.id);
                }
            }
        }
        for check in &additions.checks {
            let owner = &check.record.service_id;
            let mut ids: BTreeSet<String> =
                registry.checks_of(&self.id(owner)).into_iter().map(|c| c.id).collect();
            ids.extend(
                additions.checks.iter().filter(|c| c.record.service_id == *owner).map(|c| c.id.clone()),
            );
            self.register_check(check, additions)?;
            // Maintenance mode and the health of the host do not count towards the limit.
            if ids
                .difference(&removed)
                .filter(|id| **id != maintenance_id(owner) && *id != HOST_CHECK)
                .count()
                >= CHECKS_MAX
            {
                return Err(too_many_checks().into());
            }
        }
        Ok(())
    }

    fn register_check(&mut self, new: &NewCheck, additions: &Additions) -> Planned {
        let (registry, id, owner) = (self.plan.registry, self.id(&new.id), self.id(&new.record.service_id));
        self.authorize_check(&id)?;
        // Reserved are the maintenance IDs of all but the check's owner, and on a host the ID of its health.
        if (new.id == NODE_MAINTENANCE || new.id.starts_with(SERVICE_MAINTENANCE))
            && new.id != maintenance_id(&owner.local)
            || new.id == HOST_CHECK && registry.host_health(self.node).is_some()
        {
            let (message, cause) = (
                "the ID of the check is reserved; nothing was applied",
                "it belongs to the agent, or to the maintenance mode of another instance or node",
            );
            return Err(
                Diagnostic::new(errors::REQUEST_MALFORMED, message, cause, "choose another ID").into()
            );
        }
        let old = registry.check(&id).filter(|old| old.stored.record.service_id == owner.local);
        if owner.local.is_empty() {
            authorize_write(self.caller, None)?;
            if old.is_none() {
                // Concurrent additions to the node could otherwise exceed the limit on its checks together.
                self.plan.depend_on_no_new_check(self.node);
            }
        } else {
            let added =
                additions.service.as_ref().filter(|(local, _)| *local == owner.local).map(|added| &added.1);
            let service = added.or_else(|| Some(&registry.services.get(&owner)?.record));
            let service = service.ok_or_else(|| unknown_service(&owner, additions.is_maintenance()))?;
            authorize_change(self.caller, Some(&service.name))?;
            // A new check writes its instance again (invariant 2).
            if old.is_none() {
                self.plan.put(Kind::Service, &owner, service);
            }
        }
        match &new.probe {
            Some(probe) => {
                self.caller.authorize(Permission::Checks)?;
                let old = registry.probes.get(&id).map(|old| &old.record);
                // An unchanged definition keeps what runners and agents have noted in its record.
                match old.filter(|old| old.definition == probe.definition) {
                    Some(old)
                        if probe.agent_process.is_none() || probe.agent_process == old.agent_process => {}
                    Some(old) => {
                        let record =
                            ProbeRecord { agent_process: probe.agent_process.clone(), ..old.clone() };
                        self.plan.put(Kind::Probe, &id, &record);
                    }
                    None => self.plan.put(Kind::Probe, &id, probe),
                }
            }
            None => self.plan.delete(Kind::Probe, &id),
        }
        let mut record = new.record.clone();
        if let Some(old) = old.filter(|_| new.probe.is_some() || record.ttl_s.is_some()) {
            (record.status, record.output) = (old.status(), old.output().to_owned());
        }
        self.plan.write_check(&id, record);
        Ok(())
    }
}

/// The error for an instance that does not exist. Its status is 404 only in a change of maintenance mode.
fn unknown_service(id: &Id, is_maintenance: bool) -> Error {
    let status = if is_maintenance { StatusCode::NOT_FOUND } else { StatusCode::INTERNAL_SERVER_ERROR };
    Error::not_registered(status, format!("ServiceID {:?} does not exist", abbreviate(&id.local)), id)
}

/// Spring Cloud Consul registers again when it finds this text.
fn no_ttl_check(id: &Id) -> Error {
    let text = format!("CheckID {:?} does not have associated TTL", abbreviate(&id.local));
    Error::not_registered(StatusCode::INTERNAL_SERVER_ERROR, text, id)
}

/// The error for more checks than an instance or a node can have.
pub(crate) fn too_many_checks() -> Diagnostic {
    Diagnostic::new(
        errors::TOO_MANY_KEYS,
        "there are too many checks; nothing was applied",
        format!("an instance, a node and a request can each have {}", CHECKS_MAX - 1),
        "deregister checks that are no longer needed",
    )
}
