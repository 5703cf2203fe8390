//! This node's share of the registry's background work. As a *runner*, it runs checks, deregisters what stays
//! critical, copies instances to `services` (the mirror), and ends sessions whose checks have failed. Each
//! runner announces itself with a record in the registry, and `Assignment` divides the work among those
//! records.
//!
//! Invariants:
//! 1. A node gets work only while it renews the lease of its runner record, so the work of one that is dead
//!    or cut off moves to the others.
//! 2. Until something is registered, a node writes nothing and keeps no copy of the registry.
//! 3. Following changes takes at most a tenth of one thread for the checks, and as much for the mirror.

use crate::keyspace::Keyspace;
use crate::keyspace::range_indexes::RangeIndexes;
use crate::registrar::assignment::Assignment;
use crate::registrar::checker::Checker;
use crate::registrar::mirror::Corrections;
use crate::registrar::plan::{collection, put_op, release};
use crate::registrar::reaper::Reaper;
use crate::session::ties;
use auth::Caller;
use core::time::Duration;
use formats::discovery::records::{Id, Kind, Marker, encode};
use service::Api;
use service::collections::CollectionError;
use service::discovery::View;
use store::collection::Txn;
use store::{CollectionEdit, LeaseId};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

/// The checks of a lost node move after this time.
const RUNNER_TTL_S: u64 = 5;
/// The time between two renewals, and between two attempts after a failure.
const TICK: Duration = Duration::from_secs(1);
/// After a round over the registry, the runner rests for this many times its duration.
const REST_FACTOR: u32 = 9;

/// Works until the node stops. `api` has the permissions of the server.
pub(crate) async fn run(api: Api) {
    let runner = Runner { own: Id::new(&api.info().overlay_addr.to_string(), ""), api };
    let work = async {
        runner.api.catalog().start_when_registry_is_used().await;
        tokio::select! {
            never = runner.stay_registered() => never,
            never = runner.run_checks() => never,
            never = runner.mirror() => never,
            never = runner.end_sessions() => never,
        }
    };
    runner.api.info().shutdown.run_until_cancelled(work).await;
}

struct Runner {
    api: Api,
    /// The ID of this node's runner record.
    own: Id,
}

fn has_work(view: &View) -> bool {
    !view.registry.services.is_empty()
        || !view.registry.checks.is_empty()
        || view.entries.copies().next().is_some()
}

impl Runner {
    /// Keeps this node's runner record while there is work, and gives it up when the node begins to leave.
    async fn stay_registered(&self) -> ! {
        let (catalog, mut lease) = (self.api.catalog(), None);
        loop {
            if catalog.last_known().is_some_and(|view| has_work(&view))
                && !self.api.info().drain.has_started()
            {
                if let Err(error) = self.renew(&mut lease).await {
                    debug!(?error, "cannot register this node for health checks");
                }
            } else if let Some(lease) = lease.take() {
                release(self.api.collections(), lease).await;
            } else if !catalog.last_known().is_some_and(|view| has_work(&view)) {
                catalog.wait_for(has_work).await;
                continue;
            }
            sleep(TICK).await;
        }
    }

    /// Renews the lease, or grants a new one if it has ended. Then it writes the record, unless that has the
    /// lease already or the node's copy of the registry is too stale to tell.
    async fn renew(&self, current: &mut Option<LeaseId>) -> Result<(), CollectionError> {
        let (collections, name) = (self.api.collections(), collection());
        let lease = match *current {
            Some(lease) if collections.renew(&name, lease).await?.1.is_some() => lease,
            Some(_) | None => *current.insert(collections.grant(&name, None, RUNNER_TTL_S).await?.0),
        };
        let Some(registry) = self.api.catalog().current_registry() else { return Ok(()) };
        if registry.runners.get(&self.own).is_none_or(|record| record.lease != lease) {
            let put = put_op(Kind::Runner.key(&self.own), encode(&Marker {}), lease);
            collections.edit(&name, CollectionEdit::Txn(Txn::unconditional(put))).await?;
        }
        Ok(())
    }

    async fn run_checks(&self) -> ! {
        let (mut checker, mut reaper, mut revision) =
            (Checker::new(&self.api, &self.own), Reaper::default(), 0);
        loop {
            let Some(registry) = self.api.catalog().current_registry() else {
                // The copy is stale, as in an outage. The reaper's times start again, because it could not
                // see whether a check has recovered.
                (reaper, revision) = (Reaper::default(), 0);
                self.api.catalog().wait_for(|view| !view.is_stale()).await;
                continue;
            };
            let began = Instant::now();
            if core::mem::replace(&mut revision, registry.revision()) != revision {
                let assignment = Assignment::new(&registry, &self.own.node);
                checker.reconcile(&registry, &assignment);
                reaper.observe(&registry, &assignment);
            }
            tokio::join!(rest(began), reaper.reap(&registry, &self.api));
            let _ =
                timeout(TICK, self.api.catalog().wait_for(|view| view.registry.revision() != revision)).await;
        }
    }

    /// One runner ends the sessions whose checks have failed. After the last registration is gone there are
    /// no runners, so then every node does that.
    async fn end_sessions(&self) -> ! {
        let (caller, indexes) = (Caller::default(), RangeIndexes::new(&self.api));
        let keyspace = Keyspace::new(&self.api, &caller, &indexes);
        // `seen` is the last revision that was handled, and an unused registry has revision 1. `done` is that
        // revision if this node did the work. Without it, all sessions with checks are examined.
        let (mut seen, mut done) = (1, None);
        loop {
            let registry =
                self.api.catalog().wait_for(|view| view.registry.revision() != seen).await.registry;
            let is_own = registry.runners.is_empty()
                || Assignment::new(&registry, &self.own.node).owns(&Id::new("", "sessions"));
            // The hosts with a check that has failed since then. `None` stands for all.
            let nodes = done.and_then(|revision| registry.recent_failures.after(revision));
            if is_own && let Err(error) = ties::end_failed(&keyspace, nodes).await {
                debug!(?error, "cannot end the sessions whose checks have failed");
                sleep(TICK).await;
                continue;
            }
            seen = registry.revision();
            done = is_own.then_some(seen);
        }
    }

    async fn mirror(&self) -> ! {
        let mut done = None;
        loop {
            // An incomplete registry does not show which copies are obsolete.
            let is_due = |view: &View| {
                Some(view.revisions()) != done && !view.is_stale() && view.registry.is_complete()
            };
            let view = self.api.catalog().wait_for(is_due).await;
            let began = Instant::now();
            let corrections = Corrections::of(&view, &Assignment::new(&view.registry, &self.own.node));
            match tokio::join!(rest(began), corrections.write(self.api.collections())).1 {
                Ok(()) => done = Some(view.revisions()),
                Err(error) => {
                    debug!(?error, "cannot publish instances in the collection of services");
                    sleep(TICK).await;
                }
            }
        }
    }
}

/// Rests after a round that began at `began`. The cap is for a round during which the process was paused.
fn rest(began: Instant) -> impl Future<Output = ()> {
    sleep((began.elapsed() * REST_FACTOR).min(2 * TICK))
}
