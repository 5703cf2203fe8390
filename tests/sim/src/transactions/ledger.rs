//! Compares the replies to all sendings of one commit, including those that never reached the client.
//!
//! Checks:
//! 1. At most one sending applies the commit, and none does if a repetition is answered with "not applied".
//! 2. The repetition of a commit in one call applies nothing, and is never answered with "not applied".
//! 3. No transaction commits with a failed condition.
//! 4. While its id is kept, a conflict or a failed condition holds for all sendings, marked as repetitions or
//!    not.
//! 5. All responses to a commit with a point agree, however late they come.
//! 6. Of the commits of one call of the application, at most one is applied.
//!
//! A commit without a point whose log has no read points is fenced only for `commit_id_retention`, which is
//! very short in these runs. The denial of such a commit is therefore binding only if every other sending had
//! ended when the repetition arrived.

use super::guards::GuardHistory;
use crate::coverage::Coverage;
use crate::invariants::{Violation, violated};
use core::time::Duration;
use messages::api::{TxOutcome, TxRequest, TxResponse};
use messages::{Failure, Reply, RequestId};
use ring::Time;
use std::collections::BTreeMap;
use store::{Change, CommitId, CommitSessionId, ObservedState};

/// What has become of the sendings of one commit.
#[derive(Debug, Default)]
struct Sendings {
    /// Those that are held back or unanswered, or that ended with an unknown outcome.
    unsettled: u32,
    /// Those that have been answered.
    answered: u32,
    /// The id is certainly kept until then. It is unset until the first sending arrives.
    kept_until: Option<Time>,
    /// Whether the proxy has repeated one of them.
    is_copied: bool,
    /// Whether one has reported that it applied the commit, and whether one has reported that any did.
    is_applied: bool,
    is_committed: bool,
    /// Whether one was answered with "not applied", and whether that holds even after the id is forgotten.
    is_refused: bool,
    is_denied: bool,
}

impl Sendings {
    fn is_kept(&self, now: Time) -> bool {
        self.kept_until.is_some_and(|until| now < until)
    }
}

/// The commits of a run.
#[derive(Debug)]
pub struct CommitLedger {
    retention: Duration,
    outlasts_run: bool,
    /// Each call, with the number of its commit's sendings that had been answered when it arrived.
    open: BTreeMap<RequestId, (TxRequest, u32)>,
    commits: BTreeMap<CommitId, Sendings>,
    /// The commit that has written for each call of the application.
    applied: BTreeMap<CommitSessionId, CommitId>,
    violation: Option<Violation>,
    /// What the responses say about locks and leases.
    pub guards: GuardHistory,
}

/// The id of a commit, whether or not it has a point.
pub fn commit_id(call: &TxRequest) -> Option<CommitId> {
    call.op.or(call.once.as_ref().map(|once| once.id))
}

impl CommitLedger {
    /// A ledger for a ring that keeps ids for at least `retention`, which may outlast the run.
    pub fn new(retention: Duration, outlasts_run: bool) -> CommitLedger {
        CommitLedger {
            retention,
            outlasts_run,
            open: BTreeMap::new(),
            commits: BTreeMap::new(),
            applied: BTreeMap::new(),
            violation: None,
            guards: GuardHistory::default(),
        }
    }

    /// Records that a call has left its client.
    pub fn on_sent(&mut self, call: &TxRequest) {
        if let Some(id) = commit_id(call) {
            self.commits.entry(id).or_default().unsettled += 1;
        }
    }

    /// Records that the proxy will send a call again.
    pub fn on_copied(&mut self, call: &TxRequest) {
        self.on_sent(call);
        self.sendings(call).into_iter().for_each(|sendings| sendings.is_copied = true);
    }

    /// Records that a call has reached a node.
    pub fn on_arrived(&mut self, now: Time, id: RequestId, call: TxRequest) {
        let until = now + self.retention;
        self.sendings(&call).into_iter().for_each(|sendings| _ = sendings.kept_until.get_or_insert(until));
        let answered = self.sendings(&call).map_or(0, |sendings| sendings.answered);
        self.open.insert(id, (call, answered));
    }

    /// Records that a restore or a forced recovery may lose the ids.
    pub fn on_ids_lost(&mut self) {
        let arrived = self.commits.values_mut().filter_map(|sendings| sendings.kept_until.as_mut());
        arrived.for_each(|until| *until = Time(0));
    }

    /// Records the end of any request.
    pub fn on_reply(&mut self, now: Time, id: RequestId, reply: Option<&Reply>, coverage: &mut Coverage) {
        let Some(((call, answered), reply)) = self.open.remove(&id).zip(reply) else { return };
        let result = check_conditions(&call, reply, coverage)
            .and_then(|()| self.settle(now, &call, answered, reply, coverage))
            .and_then(|()| self.check_call(&call, reply));
        self.violation = self.violation.take().or(result.err());
    }

    /// Whether a repetition has got a binding "not applied".
    pub fn is_denied(&self, id: CommitId) -> bool {
        self.commits.get(&id).is_some_and(|sendings| sendings.is_denied)
    }

    /// Whether the proxy repeats a sending of this commit.
    pub fn is_copied(&self, id: CommitId) -> bool {
        self.commits.get(&id).is_some_and(|sendings| sendings.is_copied)
    }

    /// Whether all sendings so far end while the id is kept, so that an outcome which is reported now holds
    /// for them.
    pub fn covers_all_sendings(&self, now: Time, id: CommitId) -> bool {
        self.commits.get(&id).is_some_and(|s| s.is_kept(now) && (self.outlasts_run || s.unsettled == 0))
    }

    /// Returns the first violation.
    pub fn check(&self) -> Result<(), Violation> {
        self.violation.clone().map_or(Ok(()), Err)
    }

    fn sendings(&mut self, call: &TxRequest) -> Option<&mut Sendings> {
        self.commits.get_mut(&commit_id(call)?)
    }

    fn check_call(&mut self, call: &TxRequest, reply: &Reply) -> Result<(), Violation> {
        let (Some(id), Reply::Transacted(response)) = (commit_id(call), reply) else { return Ok(()) };
        self.guards.record(call, response);
        if matches!(response.outcome, TxOutcome::Committed(_))
            && call.may_write_any_key()
            && let Some(other) = self.applied.insert(id.session, id).filter(|other| *other != id)
        {
            return violated("at most once", format!("a call was applied as {other:?}, and again: {call:?}"));
        }
        Ok(())
    }

    fn settle(
        &mut self,
        now: Time,
        call: &TxRequest,
        answered_before: u32,
        reply: &Reply,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let Some(sendings) = self.sendings(call) else { return Ok(()) };
        sendings.unsettled -= u32::from(!matches!(reply, Reply::Failed(Failure::Unknown { .. })));
        let was_alone = sendings.unsettled == 0 && sendings.answered == answered_before;
        sendings.answered += 1;
        if *reply == Reply::Failed(Failure::CommitUnknown) && sendings.is_applied {
            count_repetition(call, "forgotten", coverage);
            count_sending(call, sendings, "forgotten", coverage);
        }
        let Reply::Transacted(response) = reply else { return Ok(()) };
        if call.once.is_some() {
            return settle_verdict(sendings, call, response, coverage);
        }
        let broken = |what| violated("at most once", format!("{what}: {call:?} was answered {response:?}"));
        let is_committed = matches!(response.outcome, TxOutcome::Committed(_));
        if call.may_write() {
            sendings.is_committed |= is_committed;
            sendings.is_refused |= !is_committed;
        }
        if sendings.is_copied && !call.is_retry && sendings.is_kept(now) {
            count_copy(call, &response.outcome, coverage);
        }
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
            TxOutcome::Conflict(_) | TxOutcome::Failed(_) | TxOutcome::Denied(_) if call.is_retry => {
                count_repetition(call, "not applied", coverage);
                sendings.is_denied |= was_alone || !call.log.trailer.read_points.is_empty();
            }
            TxOutcome::Conflict(_) | TxOutcome::Failed(_) | TxOutcome::Denied(_) | TxOutcome::Open => {}
        }
        if sendings.is_committed && (sendings.is_denied || sendings.is_refused && sendings.is_kept(now)) {
            broken("a commit was applied and denied")
        } else {
            Ok(())
        }
    }
}

/// Records the response to a commit with a point.
fn settle_verdict(
    sendings: &mut Sendings,
    call: &TxRequest,
    response: &TxResponse,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let broken = |what| violated("at most once", format!("{what}: {call:?} was answered {response:?}"));
    let is_committed = matches!(response.outcome, TxOutcome::Committed(_));
    // Only the sending that has concluded the commit gets a new point.
    let is_applied = is_committed && response.next_point.is_some();
    if is_applied && sendings.is_applied {
        return broken("a commit was applied twice");
    } else if is_committed && !is_applied && !call.only_releases() {
        count_sending(call, sendings, "committed earlier", coverage);
    } else if !is_committed && sendings.is_denied {
        count_sending(call, sendings, "denied earlier", coverage);
    }
    sendings.is_applied |= is_applied;
    sendings.is_committed |= is_committed;
    sendings.is_denied |= !is_committed;
    if sendings.is_committed && sendings.is_denied {
        broken("a commit was applied and denied")
    } else {
        Ok(())
    }
}

/// Counts the answer to a further sending of a commit with a point.
fn count_sending(call: &TxRequest, sendings: &Sendings, answer: &str, coverage: &mut Coverage) {
    let Some(once) = &call.once else { return };
    let forms = [
        ("whose log is its point", once.point.is_none()),
        ("with a point in one call", call.log.entries.is_empty()),
        ("with a point and a collection", once.collection.is_some()),
        ("with a point behind a proxy", sendings.is_copied),
        ("with a point after a recovery", sendings.kept_until == Some(Time(0))),
    ];
    for (form, _) in forms.into_iter().filter(|(_, applies)| *applies) {
        coverage.count(&format!("commit {form}: {answer}"));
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

fn count_copy(call: &TxRequest, outcome: &TxOutcome, coverage: &mut Coverage) {
    let answer = match outcome {
        TxOutcome::Committed(versions) if versions.is_empty() => "committed earlier",
        TxOutcome::Committed(_) | TxOutcome::Open => return,
        TxOutcome::Conflict(_) | TxOutcome::Failed(_) | TxOutcome::Denied(_) => "not applied",
    };
    let form = if call.log.entries.is_empty() { "in one call" } else { "with a log" };
    coverage.count(&format!("proxied commit {form}: {answer}"));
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
