//! The route of `kvnode agent` itself ([`formats::discovery::host`]).
//!
//! Invariants:
//! 1. A heartbeat reads only the records of its host. If nothing has changed, it costs the ring one renewal of a lease.
//! 2. A result that cannot be written does not fail the heartbeat. The agent sends it again.

use crate::body::{self, BODY_BYTES_MAX};
use crate::definition::check_meta;
use crate::diagnostics::malformed;
use crate::identity::{Agent, node_id};
use crate::params::Params;
use crate::registrar::change::RegistryChange;
use crate::registrar::plan::{Plan, collection};
use crate::registrar::{commit, host};
use crate::response::{self, Error};
use crate::upgrade::Upgrade;
use auth::Caller;
use errors::Diagnostic;
use formats::discovery::host::{HOST_CHECK, Heartbeat, HeartbeatReply, HostCheck, RESULTS_MAX};
use formats::discovery::records::{CheckRecord, Id, Kind, NodeRecord, ProbeRecord};
use formats::discovery::registry::Registry;
use http::Response;
use http_server::body::ClientBody;
use service::Api;
use service::error::collection_error;
use std::hash::{DefaultHasher, Hash, Hasher};
use store::LeaseId;
use tonic::body::Body;
use tracing::debug;

pub(crate) async fn answer(
    api: &Api,
    upgrade: &Upgrade,
    caller: &Caller,
    agent: &Agent,
    params: &Params,
    body: &mut ClientBody,
) -> Result<Response<Body>, Error> {
    host::authorize(caller)?;
    let sender = Sender { agent, heartbeat: decode(&body::read_json(body, BODY_BYTES_MAX).await?)? };
    upgrade.require(api).await?;
    if let Some(lease) = api.catalog().current_registry().and_then(|registry| sender.lease_if_idle(&registry))
        && api
            .collections()
            .renew_all(&collection(), vec![lease])
            .await
            .map_err(|e| collection_error(&collection(), e))?
    {
        return response::json(&HeartbeatReply { version: sender.heartbeat.version, checks: None }, params);
    }
    while let Some(plan) = host::reset_checks(&*api.catalog().sync_registry().await?, &agent.name) {
        plan.commit(api.collections()).await.map_err(|e| collection_error(&collection(), e))?;
    }
    let mut registry =
        commit::apply(api, caller, &agent.name, &RegistryChange::KeepHostAlive(sender.node())).await?;
    if !sender.heartbeat.results.is_empty() {
        let result = sender.plan_results(&registry).commit(api.collections()).await;
        debug!(node = agent.name, ?result, "wrote the results of an agent's checks");
        registry = api.catalog().sync_registry().await?;
    }
    let version = sender.version(&registry);
    let checks = (version != sender.heartbeat.version).then(|| sender.checks(&registry));
    response::json(&HeartbeatReply { version, checks }, params)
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
    heartbeat: Heartbeat,
}

/// The revision that last changed a check or its definition.
fn revision(registry: &Registry, id: &Id) -> Option<u64> {
    Some(registry.checks.get(id)?.mod_revision.max(registry.probes.get(id)?.mod_revision))
}

impl Sender<'_> {
    fn node(&self) -> NodeRecord {
        let Heartbeat { address, meta, .. } = &self.heartbeat;
        let of_family = if address.is_ipv4() { ["lan_ipv4", "wan_ipv4"] } else { ["lan_ipv6", "wan_ipv6"] };
        let tags = ["lan", "wan"].into_iter().chain(of_family);
        NodeRecord {
            uuid: node_id(&self.agent.name),
            address: address.to_string(),
            tagged_addresses: tags.map(|tag| (tag.to_owned(), address.to_string())).collect(),
            meta: meta.clone(),
        }
    }

    /// The lease of the host, if neither side has anything new for the other.
    fn lease_if_idle(&self, registry: &Registry) -> Option<LeaseId> {
        let is_idle = self.heartbeat.results.is_empty()
            && self.heartbeat.version == self.version(registry)
            && registry.nodes.get(&Id::new(&self.agent.name, ""))?.record == self.node();
        registry
            .heartbeats
            .get(&Id::new(&self.agent.name, HOST_CHECK))
            .filter(|_| is_idle)
            .map(|marker| marker.lease)
    }

    /// Any client can name this host in a header, but only those on it may make the agent call its loopback addresses.
    fn is_local(&self, probe: &ProbeRecord) -> bool {
        probe.is_local
            || [self.agent.origin, Some(self.heartbeat.address)].contains(&probe.definition.agent_address)
    }

    fn version(&self, registry: &Registry) -> u64 {
        let mut hasher = DefaultHasher::new();
        for (id, probe) in registry.probes.of_node(&self.agent.name) {
            (&id.local, revision(registry, id), self.is_local(&probe.record)).hash(&mut hasher);
        }
        hasher.finish().max(1)
    }

    fn checks(&self, registry: &Registry) -> Vec<HostCheck> {
        let checks = registry.probes.of_node(&self.agent.name).filter_map(|(id, probe)| {
            let check = &registry.checks.get(id)?.record;
            Some(HostCheck {
                id: id.local.clone(),
                create_revision: probe.create_revision,
                revision: revision(registry, id)?,
                definition: probe.record.definition.clone(),
                is_local: self.is_local(&probe.record),
                status: check.status,
                output: check.output.clone(),
            })
        });
        checks.collect()
    }

    fn plan_results<'r>(&self, registry: &'r Registry) -> Plan<'r> {
        let mut plan = Plan::new(registry);
        for result in &self.heartbeat.results {
            let id = Id::new(&self.agent.name, &result.id);
            if let (Some(check), Some(probe)) = (registry.checks.get(&id), registry.probes.get(&id))
                && revision(registry, &id) == Some(result.revision)
            {
                let (status, output) = (result.status, result.output.clone());
                plan.write_check(&id, CheckRecord { status, output, ..check.record.clone() });
                let (definition, is_local) = (probe.record.definition.clone(), self.is_local(&probe.record));
                let new = ProbeRecord { definition, is_local, ..ProbeRecord::default() };
                plan.replace(Kind::Probe, &id, Some(&probe.record), &new);
            }
        }
        plan
    }
}
