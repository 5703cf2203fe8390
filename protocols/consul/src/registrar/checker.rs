//! Runs the checks that are assigned to this node, each in a task of its own. The checks of a host with an
//! agent are left to that agent.
//!
//! A *runner* is a node that runs checks. Each check has one runner with the duty `Primary`, and a second
//! with the duty `Standby`, which is unrelated to a standby ring (`assignment`). A check's *probe* record
//! says how to run it. A runner that gets no response writes a *suspicion* there, which hands the check to
//! the next runner for a second opinion (`verdict`).
//!
//! Invariants:
//! 1. A result is written only if the check and this node's registration as a runner are as they were before
//!    the run began.
//! 2. The open connections and name lookups are bounded, separately for three groups: critical checks, new or
//!    suspected ones, and the others. Targets that never answer thus delay no healthy ones.

use crate::registrar::assignment::{Assignment, Duty, hash};
use crate::registrar::plan::Plan;
use crate::registrar::verdict::{Judge, Verdict};
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use formats::discovery::records::{CheckRecord, Id, Kind, ProbeRecord, Status};
use formats::discovery::registry::Registry;
use formats::discovery::table::Stored;
use messages::Failure;
use probe::dialer::{Dialer, local_to};
use runtime::task;
use rustix::process::{Resource, getrlimit};
use service::Api;
use service::collections::CollectionError;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, warn};

/// The second runner runs a check once in this many intervals.
const STANDBY_INTERVALS: u32 = 3;
/// The most concurrent runs of each group of checks. Each also gets at most a sixteenth of the open files.
const RUNS_MAX: u64 = 512;
/// The most concurrent name lookups of each group. Each occupies a thread.
const LOOKUPS_MAX: usize = 32;

/// What one group of checks may do at the same time.
struct Permits {
    runs: Semaphore,
    lookups: Arc<Semaphore>,
}

struct Shared {
    api: Api,
    own: Id,
    dialer: Dialer,
    /// Whether the log already says that results cannot be written.
    has_warned: AtomicBool,
    critical: Permits,
    /// For the checks that are new or suspected.
    undecided: Permits,
    others: Permits,
}

struct Scheduled {
    duty: Duty,
    probe: Arc<Stored<ProbeRecord>>,
    task: JoinHandle<()>,
}

impl Scheduled {
    /// A new definition or suspicion starts a new task. The end of a suspicion does not.
    fn continues_as(&self, duty: Duty, probe: &Stored<ProbeRecord>) -> bool {
        let is_settled = || {
            probe.record.suspected.is_none()
                && probe.create_revision == self.probe.create_revision
                && probe.record.definition == self.probe.record.definition
        };
        self.duty == duty && (probe.mod_revision == self.probe.mod_revision || is_settled())
    }
}

impl Drop for Scheduled {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The checks of this node. Dropping it stops them.
pub(crate) struct Checker {
    shared: Arc<Shared>,
    scheduled: BTreeMap<Id, Scheduled>,
}

/// Whether a run has found the check critical. A new check is critical too, but has no output.
fn is_known_critical(registry: &Registry, id: &Id) -> bool {
    registry
        .checks
        .get(id)
        .is_some_and(|check| check.record.status == Status::Critical && !check.record.output.is_empty())
}

impl Checker {
    pub(crate) fn new(api: &Api, own: &Id) -> Checker {
        let runs = getrlimit(Resource::Nofile).current.map_or(RUNS_MAX, |files| RUNS_MAX.min(files / 16));
        let permits = || Permits {
            runs: Semaphore::new(usize::try_from(runs).expect("it is at most RUNS_MAX")),
            lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
        };
        let dialer =
            Dialer::new(api.info().overlay_addr.ip(), api.info().tls().and_then(|tls| tls.ca_file()));
        let shared = Shared {
            api: api.clone(),
            own: own.clone(),
            dialer,
            has_warned: AtomicBool::new(false),
            critical: permits(),
            undecided: permits(),
            others: permits(),
        };
        Checker { shared: Arc::new(shared), scheduled: BTreeMap::new() }
    }

    /// Starts and stops tasks, so that they match the assignment.
    pub(crate) fn reconcile(&mut self, registry: &Registry, assignment: &Assignment<'_>) {
        let mut before = core::mem::take(&mut self.scheduled);
        // Only a host with an agent has a `host_health`.
        for (id, probe) in registry.probes.iter().filter(|(id, _)| registry.host_health(&id.node).is_none()) {
            let duty = assignment.duty(id, &probe.record, local_to(&probe.record.definition));
            // The second runner runs only a critical check, in case the first cannot reach a recovered
            // target.
            let Some(duty) = duty.filter(|duty| *duty == Duty::Primary || is_known_critical(registry, id))
            else {
                continue;
            };
            let scheduled = match before.remove(id) {
                Some(old) if old.continues_as(duty, probe) => old,
                old => {
                    let is_new = registry.checks.get(id).is_some_and(|check| check.record.output.is_empty());
                    // With the same duty, the old task has ended for a new definition or suspicion. An urgent
                    // task runs its check at once, and not only at its place in the interval.
                    let is_changed = old.is_some_and(|old| old.duty == duty);
                    let is_urgent =
                        duty == Duty::Primary && (is_new || is_changed || probe.record.suspected.is_some());
                    let interval = probe.record.definition.interval();
                    let task =
                        task::spawn(Arc::clone(&self.shared).repeat(id.clone(), duty, interval, is_urgent));
                    Scheduled { duty, probe: Arc::clone(probe), task }
                }
            };
            self.scheduled.insert(id.clone(), scheduled);
        }
    }
}

impl Shared {
    async fn repeat(self: Arc<Self>, id: Id, duty: Duty, interval: Duration, is_urgent: bool) {
        let interval = interval * if duty == Duty::Standby { STANDBY_INTERVALS } else { 1 };
        let (mut judge, mut written_at) = (Judge::default(), Instant::now());
        // Checks that start together spread over their interval.
        let mut next = Instant::now() + interval * u32::from(hash(&id).to_be_bytes()[0]) / 256;
        if is_urgent {
            // Boxed, because a waiting task is then small.
            Box::pin(self.run_once(&id, duty, &mut judge, &mut written_at)).await;
        }
        loop {
            sleep_until(next).await;
            Box::pin(self.run_once(&id, duty, &mut judge, &mut written_at)).await;
            next = Instant::now().max(next + interval);
        }
    }

    /// The registry, unless this node has lost contact with its quorum.
    fn registry(&self) -> Option<Arc<Registry>> {
        self.api.catalog().current_registry()
    }

    fn permits_for(&self, registry: &Registry, id: &Id) -> Option<&Permits> {
        let is_undecided = registry.checks.get(id)?.record.output.is_empty()
            || registry.probes.get(id)?.record.suspected.is_some();
        Some(match is_known_critical(registry, id) {
            true => &self.critical,
            false if is_undecided => &self.undecided,
            false => &self.others,
        })
    }

    /// Runs the check and writes the verdict. `None` if nothing was written.
    async fn run_once(&self, id: &Id, duty: Duty, judge: &mut Judge, written_at: &mut Instant) -> Option<()> {
        let permits = self.permits_for(&*self.registry()?, id)?;
        let _permit = permits.runs.acquire().await;
        // What a result rests on, which must be the same before and after the run (invariant 1).
        let basis = |registry: &Registry| {
            let (check, probe) = (Arc::clone(registry.checks.get(id)?), Arc::clone(registry.probes.get(id)?));
            // The task may not have been stopped yet.
            let current = Assignment::new(registry, &self.own.node).duty(
                id,
                &probe.record,
                local_to(&probe.record.definition),
            );
            (current == Some(duty) && registry.host_health(&id.node).is_none()).then_some((
                check,
                probe,
                registry.mod_revision(Kind::Runner, &self.own),
            ))
        };
        let before = basis(&*self.registry()?)?;
        let (check, probe) = (&before.0.record, &before.1.record);
        let outcome = self.dialer.run(&probe.definition, &permits.lookups).await;
        self.api.info().traffic.record_health_check(outcome.status == Status::Critical);
        let verdict = judge.judge(duty, (check, probe), &outcome, written_at.elapsed());
        let registry = self
            .registry()
            .filter(|now| verdict != Verdict::Nothing && basis(now).as_ref() == Some(&before))?;
        let (mut new_check, mut new_probe) =
            (check.clone(), ProbeRecord { suspected: None, ..probe.clone() });
        let is_local = local_to(&probe.definition) == Some(self.api.info().overlay_addr.ip());
        // This runner reaches a target that others may not reach. `reached_by` ranks it first in the
        // assignment, so it keeps or takes over the check, while `failed_at` ranks a runner last.
        if outcome.has_response && (is_local || duty == Duty::Standby) {
            (new_probe.reached_by, new_probe.failed_at) = (self.own.node.clone(), String::new());
        }
        match verdict {
            Verdict::HandOver(status) => {
                (new_probe.failed_at, new_probe.suspected) = (self.own.node.clone(), Some(status))
            }
            Verdict::Write(status) => new_check = CheckRecord { status, output: outcome.output, ..new_check },
            Verdict::Refute | Verdict::Nothing => {}
        }
        let mut plan = Plan::new(&registry);
        plan.depend_on(Kind::Runner, &self.own);
        plan.write_check(id, new_check);
        plan.replace(Kind::Probe, id, Some(probe), &new_probe);
        *written_at = Instant::now();
        let result = plan.commit(self.api.collections()).await;
        debug!(node = id.node, check = id.local, ?verdict, ?result, "wrote the result of a health check");
        if result == Err(CollectionError::Failure(Failure::Full))
            && !self.has_warned.swap(true, Ordering::Relaxed)
        {
            let fix = "delete keys, or raise --max-memory (KVNODE_MAX_MEMORY)";
            warn!(fix, "the ring's memory is full, so health checks keep their last state, also in DNS");
        } else if result.is_ok() {
            self.has_warned.store(false, Ordering::Relaxed);
        }
        // `false` is a conflict with another write. After any failure, the next run tries again.
        result.ok()?.then_some(())
    }
}
