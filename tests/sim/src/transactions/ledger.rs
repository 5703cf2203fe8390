//! Compares the replies to all sendings of one commit, including those that never reached the client.
//!
//! Checks:
//! 1. At most one sending applies the commit, and none does if a repetition is answered with "not applied".
//! 2. The repetition of a commit in one call applies nothing, and is never answered with "not applied".
//! 3. No transaction commits with a failed condition.
//!
//! A log without read points is fenced only for `commit_id_retention`, which is very short in these runs. The denial of such a
//! commit is therefore binding only if no other sending can still arrive.

use crate::coverage::Coverage;
use crate::invariants::{Violation, violated};
use messages::api::{TxOutcome, TxRequest};
use messages::{Failure, Reply, RequestId};
use std::collections::BTreeMap;
use store::{Change, CommitId, ObservedState};

/// What has become of the sendings of one commit.
#[derive(Debug, Default)]
struct Sendings {
    /// Those that are held back or unanswered, or that ended with an unknown outcome.
    unsettled: u32,
    is_applied: bool,
    is_denied: bool,
}

/// The commits of a run.
#[derive(Debug, Default)]
pub struct CommitLedger {
    open: BTreeMap<RequestId, TxRequest>,
    commits: BTreeMap<CommitId, Sendings>,
    violation: Option<Violation>,
}

impl CommitLedger {
    /// Records that a call has left its client.
    pub fn on_sent(&mut self, call: &TxRequest) {
        if let Some(id) = call.op {
            self.commits.entry(id).or_default().unsettled += 1;
        }
    }

    /// Records that a call has reached a node.
    pub fn on_arrived(&mut self, id: RequestId, call: TxRequest) {
        self.open.insert(id, call);
    }

    /// Records the end of any request.
    pub fn on_reply(&mut self, id: RequestId, reply: Option<&Reply>, coverage: &mut Coverage) {
        let Some((call, reply)) = self.open.remove(&id).zip(reply) else { return };
        let result =
            check_conditions(&call, reply, coverage).and_then(|()| self.settle(&call, reply, coverage));
        self.violation = self.violation.take().or(result.err());
    }

    /// Whether a repetition has got a binding "not applied".
    pub fn is_denied(&self, id: CommitId) -> bool {
        self.commits.get(&id).is_some_and(|sendings| sendings.is_denied)
    }

    /// Returns the first violation.
    pub fn check(&self) -> Result<(), Violation> {
        self.violation.clone().map_or(Ok(()), Err)
    }

    fn settle(&mut self, call: &TxRequest, reply: &Reply, coverage: &mut Coverage) -> Result<(), Violation> {
        let Some(sendings) = call.op.and_then(|id| self.commits.get_mut(&id)) else { return Ok(()) };
        sendings.unsettled -= u32::from(!matches!(reply, Reply::Failed(Failure::Unknown { .. })));
        if *reply == Reply::Failed(Failure::CommitUnknown) && sendings.is_applied {
            count_repetition(call, "forgotten", coverage);
        }
        let Reply::Transacted(response) = reply else { return Ok(()) };
        let broken = |what| violated("at most once", format!("{what}: {call:?} was answered {response:?}"));
        match &response.outcome {
            TxOutcome::Committed(versions) if versions.is_empty() => {
                count_repetition(call, "committed earlier", coverage);
            }
            _ if call.is_retry && call.log.entries.is_empty() => {
                return broken("a commit in one call ran again or was denied");
            }
            TxOutcome::Committed(_) if sendings.is_applied => return broken("a commit was applied twice"),
            TxOutcome::Committed(_) => {
                count_repetition(call, "applied", coverage);
                sendings.is_applied = true;
            }
            TxOutcome::Conflict(_) | TxOutcome::Failed(_) if call.is_retry => {
                count_repetition(call, "not applied", coverage);
                sendings.is_denied |= sendings.unsettled == 0 || !call.log.trailer.read_points.is_empty();
            }
            TxOutcome::Conflict(_) | TxOutcome::Failed(_) | TxOutcome::Open => {}
        }
        if sendings.is_applied && sendings.is_denied {
            broken("a commit was applied and denied")
        } else {
            Ok(())
        }
    }
}

fn check_conditions(call: &TxRequest, reply: &Reply, coverage: &mut Coverage) -> Result<(), Violation> {
    let Reply::Transacted(response) = reply else { return Ok(()) };
    if matches!(response.outcome, TxOutcome::Failed(_)) && call.log.entries.is_empty() {
        coverage.count("failed condition in one call");
    }
    let TxOutcome::Committed(_) = response.outcome else { return Ok(()) };
    for (step, result) in call.steps.iter().zip(&response.results) {
        match (&step.change, result) {
            (Some(Change::Put { .. } | Change::Patch { .. }), Reply::Refused { .. }) => {
                return violated("conditions", format!("{step:?} was answered {result:?}, and committed"));
            }
            (Some(Change::Patch { .. }), _) => coverage.count("commit of a patch"),
            (Some(Change::PutFor { .. }), _) => coverage.count("commit of a TTL"),
            (_, _) => {}
        }
    }
    Ok(())
}

fn count_repetition(call: &TxRequest, answer: &str, coverage: &mut Coverage) {
    if !call.is_retry || !call.may_write() {
        return;
    }
    let (entries, has_points) = (&call.log.entries, !call.log.trailer.read_points.is_empty());
    let was_absent = |key| entries.get(key).is_some_and(|e| matches!(e.seen, ObservedState::Absent(_)));
    let forms = [
        ("in one call", entries.is_empty()),
        ("with read points", has_points),
        ("without read points", !has_points && !entries.is_empty()),
        ("with omitted values", !call.has_new_keys() && !call.log.keys_to_read(&call.steps).is_empty()),
        ("of a creation", call.possible_writes().all(was_absent)),
    ];
    for (form, _) in forms.into_iter().filter(|(_, applies)| *applies) {
        coverage.count(&format!("repetition {form}: {answer}"));
    }
}
