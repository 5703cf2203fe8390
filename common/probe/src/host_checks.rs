//! Runs the checks of an agent's host, each in a task of its own.
//!
//! The ring names the checks in its replies to the agent's heartbeats, with the states that it has stored.
//! Each heartbeat carries the results that differ from those states, and the *version* of the list of checks
//! that the agent has. A check with a `refusal` is not run, and is reported as critical with that text.
//!
//! Invariants:
//! 1. A result is part of every heartbeat until a reply shows that the ring has it, so a lost heartbeat loses
//!    nothing.
//! 2. Only a check that was registered through this agent calls its loopback addresses.

use crate::check::Outcome;
use crate::dialer::Dialer;
use crate::script;
use crate::streak::{OUTPUT_INTERVAL, Streak};
use formats::discovery::host::{CheckResult, Heartbeat, HostCheck, RESULTS_MAX};
use formats::discovery::records::{ProbeDefinition, Status};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval};

const THIS_HOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// The most concurrent runs of critical checks, and separately of the others. Targets that never answer then
/// delay no healthy ones.
const RUNS_MAX: usize = 256;
/// The most concurrent scripts of each of those groups.
const SCRIPTS_MAX: usize = 16;
/// The most concurrent name lookups. Each occupies a thread.
const LOOKUPS_MAX: usize = 16;

/// The checks of a host. Dropping it stops them.
#[derive(Debug)]
pub struct HostChecks {
    shared: Arc<Shared>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct Shared {
    dialer: Dialer,
    critical_runs: Semaphore,
    other_runs: Semaphore,
    critical_scripts: Semaphore,
    other_scripts: Semaphore,
    lookups: Arc<Semaphore>,
    /// Signals that a heartbeat should be sent early.
    due: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The version of the last reply, or 0 to have the ring send all checks.
    version: u64,
    /// Whether the next heartbeat sends version 0. Setting `version` itself would not do, because the reply
    /// to an earlier heartbeat may still overwrite that.
    needs_refresh: bool,
    running: BTreeMap<String, Running>,
}

#[derive(Debug)]
struct Running {
    /// The check, with the state that the ring has stored.
    check: HostCheck,
    /// When the ring's record of the check last changed, as seen here.
    changed_at: Instant,
    /// The latest state and output. `None` before the first result.
    result: watch::Receiver<Option<(Status, String)>>,
    /// `None` for a check that has a refusal, and so is not run.
    task: Option<JoinHandle<()>>,
}

impl Running {
    fn start(shared: &Arc<Shared>, check: HostCheck) -> Running {
        let (sender, result) = watch::channel(check.refusal.clone().map(|cause| (Status::Critical, cause)));
        // Invariant 2: `is_local` means registered through this agent. `agent_address` is the machine that a
        // loopback address refers to.
        let agent_address = check.is_local.then_some(THIS_HOST);
        let definition = ProbeDefinition { agent_address, ..check.definition.clone() };
        let task = check
            .refusal
            .is_none()
            .then(|| tokio::spawn(Arc::clone(shared).repeat(definition, check.status, sender)));
        Running { check, changed_at: Instant::now(), result, task }
    }

    /// Whether `new` is the same registration, so that its task can keep running.
    fn continues_as(&self, new: &HostCheck) -> bool {
        let old = &self.check;
        old.create_revision == new.create_revision
            && old.definition == new.definition
            && old.is_local == new.is_local
            && old.refusal == new.refusal
    }

    /// The latest result, if the ring should learn of it: the state differs, the ring has no result yet, or
    /// the check has been failing with another output. A check with revision 0 exists only at the agent.
    fn unreported(&self) -> Option<CheckResult> {
        let ((status, output), known) = (self.result.borrow().clone()?, &self.check);
        if known.revision == 0 {
            return None;
        }
        // The ring may keep only the start of an output. A mere change of output is reported at most once per
        // `OUTPUT_INTERVAL`.
        let has_new_cause = status != Status::Passing
            && !output.starts_with(&known.output)
            && self.changed_at.elapsed() >= OUTPUT_INTERVAL;
        (status != known.status || known.output.is_empty() || has_new_cause).then(|| CheckResult {
            id: known.id.clone(),
            revision: known.revision,
            status,
            output,
        })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.iter().for_each(JoinHandle::abort);
    }
}

impl HostChecks {
    /// No checks yet. They will trust the system's CAs and those in `ca_file`.
    pub fn new(ca_file: Option<PathBuf>) -> HostChecks {
        let shared = Shared {
            dialer: Dialer::new(THIS_HOST, ca_file),
            critical_runs: Semaphore::new(RUNS_MAX),
            other_runs: Semaphore::new(RUNS_MAX),
            critical_scripts: Semaphore::new(SCRIPTS_MAX),
            other_scripts: Semaphore::new(SCRIPTS_MAX),
            lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
            due: Notify::new(),
        };
        HostChecks { shared: Arc::new(shared), state: Mutex::default() }
    }

    /// The next heartbeat to send.
    pub fn heartbeat(&self, address: IpAddr, meta: BTreeMap<String, String>) -> Heartbeat {
        let mut state = self.state.lock();
        if core::mem::take(&mut state.needs_refresh) {
            state.version = 0;
        }
        let results = state.running.values().filter_map(Running::unreported).take(RESULTS_MAX).collect();
        Heartbeat {
            address,
            meta,
            version: state.version,
            results,
            is_leaving: false,
            confirms_history: false,
        }
    }

    /// Notes the version of the reply to the last heartbeat.
    pub fn set_version(&self, version: u64) {
        self.state.lock().version = version;
    }

    /// The ID of each check that has run, with its latest state and output.
    pub fn results(&self) -> Vec<(String, (Status, String))> {
        let state = self.state.lock();
        state
            .running
            .iter()
            .filter_map(|(id, check)| Some((id.clone(), check.result.borrow().clone()?)))
            .collect()
    }

    /// Starts and stops checks, so that exactly these run.
    pub fn run(&self, checks: Vec<HostCheck>) {
        let mut state = self.state.lock();
        let mut before = core::mem::take(&mut state.running);
        for check in checks {
            let running = match before.remove(&check.id).filter(|old| old.continues_as(&check)) {
                Some(old) if old.check == check => old,
                Some(mut old) => {
                    (old.check, old.changed_at) = (check, Instant::now());
                    old
                }
                None => Running::start(&self.shared, check),
            };
            state.running.insert(running.check.id.clone(), running);
        }
        if state.running.values().any(|running| running.unreported().is_some()) {
            self.shared.due.notify_one();
        }
    }

    /// Makes a heartbeat due that fetches the latest checks.
    pub fn refresh(&self) {
        self.state.lock().needs_refresh = true;
        self.shared.due.notify_one();
    }

    /// Returns when a heartbeat should be sent before its time. Cancel safe.
    pub async fn due(&self) {
        self.shared.due.notified().await;
    }
}

impl Shared {
    /// Runs a check once, when a permit of its group is free. The futures are boxed to keep a waiting task
    /// small.
    async fn run(&self, definition: &ProbeDefinition, status: Status) -> Outcome {
        let is_critical = status == Status::Critical;
        if definition.command.is_empty() {
            let _permit = if is_critical { &self.critical_runs } else { &self.other_runs }.acquire().await;
            Box::pin(self.dialer.run(definition, &self.lookups)).await
        } else {
            let _permit =
                if is_critical { &self.critical_scripts } else { &self.other_scripts }.acquire().await;
            Box::pin(script::run(definition)).await
        }
    }

    /// Runs a check at its interval, starting from the ring's `status`. A result is published only once
    /// enough like it have come in a row to reach the check's threshold (`Streak`). A first or changed state
    /// makes a heartbeat due.
    async fn repeat(
        self: Arc<Self>,
        definition: ProbeDefinition,
        mut status: Status,
        result: watch::Sender<Option<(Status, String)>>,
    ) {
        let (mut streak, mut ticks) = (Streak::default(), interval(definition.interval()));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let outcome = self.run(&definition, status).await;
            if let Some(new) =
                streak.record(outcome.status, status, definition.thresholds.unwrap_or_default())
            {
                status = new;
                if result.send_replace(Some((new, outcome.output))).is_none_or(|(old, _)| old != new) {
                    self.due.notify_one();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_result_is_sent_until_the_ring_has_it_and_only_a_local_check_calls_loopback() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("tcp://{}", listener.local_addr().unwrap());
        let definition = ProbeDefinition { url, timeout_ms: 30_000, ..ProbeDefinition::default() };
        let checks = HostChecks::new(None);
        let results = || checks.heartbeat(THIS_HOST, BTreeMap::new()).results;
        for (is_local, status) in [(true, Status::Passing), (false, Status::Critical)] {
            let check =
                HostCheck { definition: definition.clone(), is_local, revision: 1, ..HostCheck::default() };
            checks.run(vec![check.clone()]);
            checks.due().await;
            assert_eq!(results()[0].status, status);
            let written = HostCheck { revision: 2, status, output: results().remove(0).output, ..check };
            checks.run(vec![written]);
            assert_eq!(results(), []);
        }
    }
}
