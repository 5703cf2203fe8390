//! The heartbeat of `kvnode agent` ([`formats::discovery::host`]). It keeps the agent's host alive and brings
//! the results of its checks. The reply has the host's checks and records, if they have changed.
//!
//! A *probe* is the definition of a check that is run periodically, and a *marker* is a record that only
//! exists until its lease ends. The *history* names a period in which the registry has lost no write, so that
//! the agent can tell a deregistered record from a lost one. An `Id` with an empty second part is the host
//! itself.
//!
//! Invariants:
//! 1. A heartbeat reads only the records of its host. If nothing has changed, it costs the ring one renewal
//!    of a lease.
//! 2. A result that cannot be written does not fail the heartbeat. The agent sends it again.
//! 3. Any client can name a host. So a check is *local* only for the agent's process through which it was
//!    registered, and for later processes with the same user. Only they get its credentials, and may call
//!    their own loopback addresses for it.

use crate::body;
use crate::definition::check_meta;
use crate::diagnostics::malformed;
use crate::identity::{Agent, agent_addresses, node_id};
use crate::params::Params;
use crate::registrar::change::RegistryChange;
use crate::registrar::plan::{Plan, collection};
use crate::registrar::{commit, host};
use crate::response::{self, Error};
use auth::{Caller, Permission, Scope};
use errors::Diagnostic;
use formats::discovery::host::{
    HOST_CHECK, Heartbeat, HeartbeatReply, HostCheck, HostRecords, RESULTS_MAX, RegistryHistory,
};
use formats::discovery::instance::Check;
use formats::discovery::records::{CheckRecord, Id, Kind, NodeRecord, ProbeDefinition, ProbeRecord, Status};
use formats::discovery::registry::Registry;
use http::Response;
use http_server::body::ClientBody;
use ring::RingId;
use service::Api;
use service::error::collection_error;
use std::hash::{DefaultHasher, Hash, Hasher};
use store::LeaseId;
use store::first_version::VersionScale;
use tonic::body::Body;
use tracing::debug;

/// The records of a larger host would not fit into a reply beside its checks.
const RECORDS_BYTES_MAX: usize = 16 << 20;
const BODY_BYTES_MAX: usize = 512 << 10;
const WITHHELD: &str =
    "it may have credentials that are not for the agent's user: register it again through the agent";

/// Handles one heartbeat: removes a host that leaves, renews the lease of one without news, and otherwise
/// writes the host and its results and replies with what has changed.
pub(crate) async fn answer(
    api: &Api,
    caller: &Caller,
    agent: &Agent,
    params: &Params,
    body: &mut ClientBody,
) -> Result<Response<Body>, Error> {
    host::authorize(caller)?;
    let heartbeat = decode(&body::read_json(body, BODY_BYTES_MAX).await?)?;
    let sender = Sender { agent, caller, heartbeat, ring: api.info().ring() };
    let unchanged = HeartbeatReply { version: sender.heartbeat.version, ..HeartbeatReply::default() };
    if sender.heartbeat.is_leaving {
        let leave = |process| RegistryChange::RemoveOwnHost(sender.node().address, process);
        match commit::apply(api, caller, &agent.name, &leave(agent.process.clone())).await {
            // The marker that refuses this process's late heartbeats finds no room in a full ring, which must
            // not refuse a deregistration.
            Err(e) if e.is(errors::MEMORY_FULL) => {
                commit::apply(api, caller, &agent.name, &leave(None)).await?
            }
            result => result?,
        };
        return response::json(&unchanged, params);
    }
    // The usual case: neither side has news, and the host's lease still exists.
    if let Some(lease) = api.catalog().current_registry().and_then(|registry| sender.lease_if_idle(&registry))
        && api
            .collections()
            .renew_all(&collection(), vec![lease])
            .await
            .map_err(|e| collection_error(&collection(), e))?
    {
        return response::json(&unchanged, params);
    }
    // The agent wants to be sure of the history, in which a forced recovery shows only after a write.
    if sender.heartbeat.confirms_history {
        raise_revision(api, &agent.name).await?;
    }
    // A host that was dead must not come back with the results from before.
    while let Some(plan) = host::reset_checks(&*api.catalog().sync_registry().await?, &agent.name) {
        plan.commit(api.collections()).await.map_err(|e| collection_error(&collection(), e))?;
    }
    let mut registry = commit::apply(
        api,
        caller,
        &agent.name,
        &RegistryChange::KeepHostAlive(sender.node(), agent.process.clone()),
    )
    .await?;
    if sender.has_writes(&registry) {
        // A failure is only logged (invariant 2).
        let result = sender.plan_writes(&registry).commit(api.collections()).await;
        debug!(node = agent.name, ?result, "wrote the results of an agent's checks");
        registry = api.catalog().sync_registry().await?;
    }
    let version = sender.version(&registry);
    let checks = (version != sender.heartbeat.version).then(|| sender.checks(&registry));
    let datacenter = &api.info().settings.discovery.datacenter;
    let records = checks.as_ref().and_then(|_| sender.records(&registry, datacenter));
    response::json(
        &HeartbeatReply { version, checks, records, is_out_of_service: sender.is_out_of_service(&registry) },
        params,
    )
}

/// Raises the registry's revision by writing a marker that expires at once, so that a forced recovery shows
/// in the history of the reply. A conflict means that another write has raised the revision.
async fn raise_revision(api: &Api, node: &str) -> Result<(), Error> {
    let registry = api.catalog().sync_registry().await?;
    let mut plan = Plan::new(&registry);
    plan.put_marker(&Id::new("", &format!("history/{node}")), 1);
    match plan.commit(api.collections()).await.map_err(|e| Error::from(collection_error(&collection(), e))) {
        // The host must stay alive in a full ring.
        Err(e) if !e.is(errors::MEMORY_FULL) => Err(e),
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(crate) fn decode(body: &[u8]) -> Result<Heartbeat, Diagnostic> {
    let heartbeat: Heartbeat =
        serde_json::from_slice(body).map_err(|e| malformed(format!("the body is no heartbeat: {e}")))?;
    check_meta(&heartbeat.meta)?;
    if heartbeat.address.is_unspecified() {
        return Err(malformed(format!("no client can reach the address {}", heartbeat.address)));
    } else if heartbeat.results.len() > RESULTS_MAX {
        return Err(malformed(format!("a heartbeat may have {RESULTS_MAX} results")));
    }
    Ok(heartbeat)
}

/// The host of one heartbeat.
struct Sender<'a> {
    agent: &'a Agent,
    caller: &'a Caller,
    heartbeat: Heartbeat,
    ring: Option<RingId>,
}

/// The revision that last changed a check or its definition.
fn revision(registry: &Registry, id: &Id) -> Option<u64> {
    Some(registry.checks.get(id)?.mod_revision.max(registry.probes.get(id)?.mod_revision))
}

impl Sender<'_> {
    fn node(&self) -> NodeRecord {
        let Heartbeat { address, meta, .. } = &self.heartbeat;
        NodeRecord {
            uuid: node_id(&self.agent.name),
            address: address.to_string(),
            tagged_addresses: agent_addresses(*address),
            meta: meta.clone(),
        }
    }

    /// The lease of the host, if neither side has anything new for the other.
    fn lease_if_idle(&self, registry: &Registry) -> Option<LeaseId> {
        let is_idle = !self.has_writes(registry)
            && self.heartbeat.version == self.version(registry)
            && registry.nodes.get(&Id::new(&self.agent.name, ""))?.record == self.node();
        registry
            .heartbeats
            .get(&Id::new(&self.agent.name, HOST_CHECK))
            .filter(|_| is_idle)
            .map(|marker| marker.lease)
    }

    fn user(&self) -> Option<&str> {
        self.caller.is_user().then(|| self.caller.name())
    }

    /// Invariant 3: the check was registered through this very process, or its record says that it is local
    /// and for this user. The user does not matter if the record or the sender has none.
    fn is_local(&self, probe: &ProbeRecord) -> bool {
        self.agent.process.is_some() && probe.agent_process == self.agent.process
            || probe.is_local
                && (probe.agent_user.is_empty() || self.user().is_none_or(|user| user == probe.agent_user))
    }

    /// The checks that are local for this sender, but whose records do not say so yet, or name another user.
    fn unconfirmed<'r>(&'r self, registry: &'r Registry) -> impl Iterator<Item = (&'r Id, &'r ProbeRecord)> {
        registry.probes.of_node(&self.agent.name).map(|(id, probe)| (id, &probe.record)).filter(
            |(_, probe)| {
                self.is_local(probe)
                    && (!probe.is_local || self.user().is_some_and(|user| user != probe.agent_user))
            },
        )
    }

    fn has_writes(&self, registry: &Registry) -> bool {
        !self.heartbeat.results.is_empty() || self.unconfirmed(registry).next().is_some()
    }

    /// Whether a check of the host itself is critical, such as maintenance mode. `HOST_CHECK` only reflects
    /// the heartbeats, and does not count.
    fn is_out_of_service(&self, registry: &Registry) -> bool {
        let checks = registry.checks_of(&Id::new(&self.agent.name, ""));
        checks.iter().any(|check| check.id != HOST_CHECK && check.status() == Status::Critical)
    }

    /// Whether a check's definition is kept from this sender. Its query, headers, body or command may have
    /// credentials, which only go to a sender for which it is local, or which may read the whole registry
    /// anyway.
    fn is_withheld(&self, probe: &ProbeRecord) -> bool {
        let ProbeDefinition { url, headers, body, command, .. } = &probe.definition;
        (url.contains('?') || !headers.is_empty() || !body.is_empty() || !command.is_empty())
            && !self.is_local(probe)
            && !self.caller.may(Permission::ReadIn(&collection(), Scope::All))
    }

    /// A hash of the state that a reply describes. The agent sends it back, and gets its checks again only if
    /// the hash differs. It is never 0, which an agent sends when it knows nothing.
    fn version(&self, registry: &Registry) -> u64 {
        let mut hasher = DefaultHasher::new();
        for (id, probe) in registry.probes.of_node(&self.agent.name) {
            (&id.local, revision(registry, id), self.is_local(&probe.record)).hash(&mut hasher);
        }
        self.is_out_of_service(registry).hash(&mut hasher);
        self.history(registry).hash(&mut hasher);
        for (id, service) in registry.services.of_node(&self.agent.name) {
            (&id.local, service.mod_revision).hash(&mut hasher);
        }
        // The output of a TTL check may change with each update, so it does not count.
        for check in self.registered_checks(registry) {
            (&check.id, check.stored.create_revision, check.status().name()).hash(&mut hasher);
        }
        hasher.finish().max(1)
    }

    fn history(&self, registry: &Registry) -> Option<RegistryHistory> {
        let revision = registry.revision();
        Some(RegistryHistory { ring: self.ring?.0, epoch: revision / VersionScale::of(revision).period() })
    }

    fn registered_checks<'r>(&'r self, registry: &'r Registry) -> impl Iterator<Item = Check> {
        let ids = registry.checks.of_node(&self.agent.name).filter(|(id, _)| id.local != HOST_CHECK);
        ids.filter_map(|(id, _)| registry.check(id))
    }

    /// The host's instances and checks. `None` if they are too large, or the node is in no ring.
    fn records(&self, registry: &Registry, datacenter: &str) -> Option<HostRecords> {
        let services = || registry.services.of_node(&self.agent.name);
        let sizes = services().map(|(_, service)| service.memory_bytes);
        let bytes: usize =
            sizes.chain(self.registered_checks(registry).map(|check| check.stored.memory_bytes)).sum();
        if bytes > RECORDS_BYTES_MAX {
            return None;
        }
        let current = |check: Check| {
            let (status, output) = (check.status(), check.output().to_owned());
            (check.id, CheckRecord { status, output, ..check.stored.record.clone() })
        };
        Some(HostRecords {
            history: self.history(registry)?,
            datacenter: datacenter.to_owned(),
            services: services().map(|(id, service)| (id.local.clone(), service.record.clone())).collect(),
            checks: self.registered_checks(registry).map(current).collect(),
        })
    }

    fn checks(&self, registry: &Registry) -> Vec<HostCheck> {
        let checks = registry.probes.of_node(&self.agent.name).filter_map(|(id, probe)| {
            let check = &registry.checks.get(id)?.record;
            let is_withheld = self.is_withheld(&probe.record);
            Some(HostCheck {
                id: id.local.clone(),
                create_revision: probe.create_revision,
                revision: revision(registry, id)?,
                definition: if is_withheld {
                    ProbeDefinition::default()
                } else {
                    probe.record.definition.clone()
                },
                refusal: is_withheld.then(|| WITHHELD.to_owned()),
                is_local: self.is_local(&probe.record),
                status: check.status,
                output: check.output.clone(),
            })
        });
        checks.collect()
    }

    /// The writes for the results whose checks have not changed since the agent saw them, and for the checks
    /// that have to be marked as local.
    fn plan_writes<'r>(&self, registry: &'r Registry) -> Plan<'r> {
        let mut plan = Plan::new(registry);
        for result in &self.heartbeat.results {
            let id = Id::new(&self.agent.name, &result.id);
            if let Some(check) = registry.checks.get(&id)
                && revision(registry, &id) == Some(result.revision)
            {
                let (status, output) = (result.status, result.output.clone());
                plan.write_check(&id, CheckRecord { status, output, ..check.record.clone() });
                plan.depend_on(Kind::Probe, &id);
            }
        }
        for (id, probe) in self.unconfirmed(registry).take(RESULTS_MAX) {
            let confirmed = ProbeRecord {
                definition: probe.definition.clone(),
                is_local: true,
                agent_user: self.user().unwrap_or_default().to_owned(),
                agent_process: probe.agent_process.clone(),
                ..ProbeRecord::default()
            };
            plan.put(Kind::Probe, id, &confirmed);
        }
        plan
    }
}
