//! Deregisters instances whose check has been critical for longer than they asked for, and hosts that stay
//! dead.
//!
//! The checks are divided between the nodes that run checks, the *runners* (`assignment`). Each runner keeps
//! the times of its own checks, only in memory. A check's *owner* is the instance or host that it belongs to.
//!
//! Invariant: nothing is deregistered early. The time starts again when the check moves to another runner,
//! and after an outage. It does not count while a recovery of the check could not be seen or written.

use crate::autopilot;
use crate::registrar::assignment::Assignment;
use crate::registrar::plan::{Plan, collection};
use formats::discovery::records::{Id, Status};
use formats::discovery::registry::Registry;
use futures_util::future::join_all;
use probe::dialer::local_to;
use service::Api;
use std::collections::BTreeMap;
use tokio::time::Instant;
use tracing::info;

/// The most instances that one round deregisters.
const BATCH_MAX: usize = 128;

struct CriticalSince {
    at: Instant,
    /// The revision that created the check, or that of its last recovery. If it changes, the check was
    /// healthy or replaced between two observations, so its time starts again.
    revision: u64,
    deregister_after_s: u64,
}

#[derive(Default)]
pub(crate) struct Reaper(BTreeMap<Id, CriticalSince>);

impl Reaper {
    /// Notes which of this runner's checks are critical, and since when. Only a check with a time for
    /// deregistration counts, and only if it is a host's own health or belongs to an instance. Two kinds are
    /// left out because nothing runs them: those of a dead host's instances, and *stranded* ones, which call
    /// the loopback address of a machine whose runner is gone.
    pub(crate) fn observe(&mut self, registry: &Registry, assignment: &Assignment<'_>) {
        let before = core::mem::take(&mut self.0);
        for (id, check) in registry.checks.iter() {
            if let Some(deregister_after_s) = check.record.deregister_after_s
                && (check.record.is_host_health()
                    || !check.record.service_id.is_empty()
                        && registry.host_health(&id.node).is_none_or(|health| !health.is_expired))
                && registry.check(id).is_some_and(|check| check.status() == Status::Critical)
                && assignment.owns(id)
                && !registry.probes.get(id).is_some_and(|probe| {
                    assignment.is_stranded(&probe.record, local_to(&probe.record.definition))
                })
            {
                let revision =
                    check.record.critical_at.map_or(check.create_revision, |at| at.saturating_add(1));
                let at = before
                    .get(id)
                    .filter(|old| old.revision == revision)
                    .map_or_else(Instant::now, |old| old.at);
                self.0.insert(id.clone(), CriticalSince { at, revision, deregister_after_s });
            }
        }
    }

    /// Deregisters what is due in the registry that was last observed. An owner with an empty `local` ID is a
    /// host, which is removed only if the ring's autopilot settings allow it.
    pub(crate) async fn reap(&mut self, registry: &Registry, api: &Api) {
        let collections = api.collections();
        let removes_hosts = api
            .ring_collection()
            .last_known()
            .is_some_and(|(records, _)| autopilot::removes_dead_hosts(&records));
        let due = self.0.iter().filter(|(_, since)| since.at.elapsed().as_secs() >= since.deregister_after_s);
        let instances: Vec<Id> = due
            .filter_map(|(check, _)| registry.owner_of(check))
            .filter(|id| removes_hosts || !id.local.is_empty())
            .take(BATCH_MAX)
            .collect();
        // The checks may be critical only because a full ring has refused to write their recovery. Such a
        // ring still deletes, but refuses a lease, so a grant reveals that state.
        if !instances.is_empty() && collections.grant(&collection(), None, 1).await.is_err() {
            return self.0.values_mut().for_each(|since| since.at = Instant::now());
        }
        let deregister = |id: Id| async move {
            let mut plan = Plan::new(registry);
            if id.local.is_empty() {
                plan.remove_host(&id.node);
            } else {
                plan.remove_service(&id);
            }
            // After a conflict or an error the check is still due, so the next round tries again.
            if plan.commit(collections).await == Ok(true) {
                info!(
                    node = id.node,
                    instance = id.local,
                    "deregistered an instance or a host whose check stayed critical"
                );
            }
        };
        join_all(instances.into_iter().map(deregister)).await;
    }
}
