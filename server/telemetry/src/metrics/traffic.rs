//! The counters that the event loop and the peer transport update, and how a reply is classified for them.
//!
//! Every reply has an *outcome*. A *failure* is a request that the ring could not serve. An *abort* is a
//! write or transaction that the state of the data has refused. Both are also counted by their reason.

use crate::latency::Latency;
use hdrhistogram::Histogram;
use messages::api::{Denial, TxOutcome};
use messages::counters::MessageKind;
use messages::{Event, Failure, Reply};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use store::transaction::once::CollectionDenial;
use store::{ChangeRefusal, StoreError};

/// The upper bound of the interval's latency histogram.
const LATENCY_MICROSECONDS_MAX: u64 = 60_000_000;

/// The type of an operation, as a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationKind {
    /// A read.
    Get,
    /// A write to one key.
    Change,
    /// A call within a transaction: the commit, or a step before it.
    Transaction,
    /// A write to a collection that changes nothing unless its comparisons hold. It has the label of a
    /// change.
    ConditionalChange,
    /// A request for a commit's point, or the release of a reservation. Only its failures are counted.
    Point,
    /// A read by the node's readiness probe.
    Probe,
}

impl OperationKind {
    /// The label value.
    pub fn name(self) -> &'static str {
        match self {
            OperationKind::Get => "get",
            OperationKind::Change | OperationKind::ConditionalChange => "change",
            OperationKind::Point => "point",
            OperationKind::Transaction => "transaction",
            OperationKind::Probe => "probe",
        }
    }
}

/// The outcome of an operation, as a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OutcomeKind {
    /// Succeeded.
    Done,
    /// Not applied because of the key's state, such as a failed condition or a conflict.
    Refused,
    /// Not applied for another reason.
    NotDone,
    /// Outcome unknown: it may have been applied.
    Unknown,
}

impl OutcomeKind {
    /// All variants.
    pub const ALL: [OutcomeKind; 4] =
        [OutcomeKind::Done, OutcomeKind::Refused, OutcomeKind::NotDone, OutcomeKind::Unknown];

    /// The label value.
    pub fn name(self) -> &'static str {
        match self {
            OutcomeKind::Done => "done",
            OutcomeKind::Refused => "refused",
            OutcomeKind::NotDone => "not_done",
            OutcomeKind::Unknown => "unknown",
        }
    }
}

/// How a DNS lookup of a service was answered, as a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LookupOutcome {
    /// From a catalog that a quorum has just confirmed.
    Current,
    /// With the last known instances, for lack of a quorum.
    Stale,
    /// With SERVFAIL.
    Failed,
}

pub(super) const LOOKUP_OUTCOMES: [&str; 3] = ["current", "stale", "failed"];
pub(super) const ABORT_REASONS: [&str; 10] = [
    "exists",
    "not_found",
    "version",
    "value",
    "type",
    "size",
    "locked",
    "conflict",
    "comparison",
    "guard_lost",
];
pub(super) const FAILURE_REASONS: [&str; 8] =
    ["not_ready", "unavailable", "busy", "full", "quota", "too_long", "wrong_keys", "unknown"];
pub(super) const MEMBER_EVENTS: [&str; 4] = ["up", "suspected", "dead", "left"];

fn refusal_reason(r: &ChangeRefusal) -> &'static str {
    match r {
        ChangeRefusal::Exists => "exists",
        ChangeRefusal::NotFound => "not_found",
        ChangeRefusal::VersionDiffers => "version",
        ChangeRefusal::ValueDiffers | ChangeRefusal::Patch(_) => "value",
        ChangeRefusal::WrongType { .. } => "type",
        ChangeRefusal::TooLarge { .. } | ChangeRefusal::NotFinite => "size",
        ChangeRefusal::Locked => "locked",
    }
}

fn failure_reason(f: &Failure) -> &'static str {
    match f {
        Failure::NotReady { .. }
        | Failure::AwaitingRestore
        | Failure::AwaitingPromotion
        | Failure::Closed(_)
        | Failure::Stalled
        | Failure::UpgradeNotFinished => "not_ready",
        Failure::Unavailable { .. } | Failure::TooStale { .. } => "unavailable",
        Failure::Busy | Failure::Queued { .. } => "busy",
        Failure::Full => "full",
        Failure::QuotaExceeded => "quota",
        Failure::KeyTooLong { .. }
        | Failure::ValueTooLong { .. }
        | Failure::TooMuchEdited { .. }
        | Failure::TooMuchRead { .. }
        | Failure::ResponseTooLarge { .. }
        | Failure::TooManyRemoved { .. } => "too_long",
        Failure::KeyReserved
        | Failure::KeyTwice
        | Failure::PointUnfit
        | Failure::ListingWithItems
        | Failure::TooManyRanges
        | Failure::TooManyKeys { .. } => "wrong_keys",
        Failure::Unknown { .. } | Failure::CommitUnknown => "unknown",
    }
}

/// The failure in a reply, which includes a commit that is denied for lack of room.
fn failure(reply: &Reply) -> Option<&Failure> {
    if let Reply::Failed(failure) = reply {
        Some(failure)
    } else if let Reply::Transacted(t) = reply
        && let TxOutcome::Denied(Denial::Failure(failure)) = &t.outcome
    {
        Some(failure)
    } else {
        exceeds_key_quota(reply).then_some(&Failure::QuotaExceeded)
    }
}

/// Whether the reply says that a quota in keys has refused an edit or a commit.
fn exceeds_key_quota(reply: &Reply) -> bool {
    if let Reply::Transacted(t) = reply
        && let TxOutcome::Denied(Denial::Collection(CollectionDenial::Refused(error))) = &t.outcome
    {
        return matches!(error, StoreError::KeyQuotaReached(_));
    }
    matches!(reply, Reply::Edited(edited) if matches!(**edited, Err(StoreError::KeyQuotaReached(_))))
}

/// Whether the reply says that the comparisons of an edit did not hold.
pub fn has_failed_comparison(reply: &Reply) -> bool {
    let Reply::Edited(edited) = reply else { return false };
    matches!(&**edited, Ok(result) if result.txn.as_ref().is_some_and(|txn| !txn.succeeded))
}

/// The reason under which a reply counts as an abort, if it does.
#[allow(clippy::wildcard_enum_match_arm, reason = "only writes and transactions are aborted")]
fn abort_reason(kind: OperationKind, reply: &Reply) -> Option<&'static str> {
    match reply {
        Reply::Refused { refusal, .. } => Some(refusal_reason(refusal)),
        Reply::Transacted(t) => match &t.outcome {
            outcome if outcome.is_conflict() => Some("conflict"),
            TxOutcome::Denied(Denial::Collection(CollectionDenial::GuardLost(_))) => Some("guard_lost"),
            TxOutcome::Denied(Denial::Collection(CollectionDenial::ConditionFailed(_))) => Some("comparison"),
            _ => None,
        },
        Reply::Edited(edited) => match &**edited {
            Err(StoreError::Refused { refusal, .. }) => Some(refusal_reason(refusal)),
            _ if kind == OperationKind::ConditionalChange && has_failed_comparison(reply) => {
                Some("comparison")
            }
            _ => None,
        },
        _ => None,
    }
}

/// The outcome under which a reply is counted. An edit that a collection has evaluated is done, unless a
/// quota refuses it.
pub fn outcome(reply: &Reply) -> OutcomeKind {
    if let Some(failure) = failure(reply) {
        let is_unknown = matches!(failure, Failure::Unknown { .. } | Failure::CommitUnknown);
        if is_unknown { OutcomeKind::Unknown } else { OutcomeKind::NotDone }
    } else if let Reply::Refused { .. } = reply {
        OutcomeKind::Refused
    } else if let Reply::Transacted(t) = reply
        && matches!(t.outcome, TxOutcome::Conflict(_) | TxOutcome::Failed(_) | TxOutcome::Denied(_))
    {
        OutcomeKind::Refused
    } else {
        OutcomeKind::Done
    }
}

/// Activity since the previous call of `Traffic::take_interval`.
#[derive(Clone, Debug)]
pub struct IntervalStats {
    /// Successful reads.
    pub gets: u64,
    /// Successful writes and transaction calls.
    pub changes: u64,
    /// Operations refused because of the key's state, in a collection too.
    pub refused: u64,
    /// Operations that failed or whose outcome is unknown.
    pub failed: u64,
    /// Bytes sent to peers.
    pub sent_bytes: u64,
    /// Latencies in microseconds.
    latency: Histogram<u64>,
}

impl Default for IntervalStats {
    fn default() -> IntervalStats {
        let latency = Histogram::new_with_bounds(1, LATENCY_MICROSECONDS_MAX, 2)
            .expect("the histogram's bounds and precision are valid");
        IntervalStats { gets: 0, changes: 0, refused: 0, failed: 0, sent_bytes: 0, latency }
    }
}

impl IntervalStats {
    /// The latency at `quantile` in microseconds, or `None` if there were no operations.
    pub fn latency_microseconds(&self, quantile: f64) -> Option<u64> {
        (!self.latency.is_empty()).then(|| self.latency.value_at_quantile(quantile))
    }
}

#[derive(Debug, Default)]
pub(super) struct Operations {
    pub(super) by_outcome: BTreeMap<(OperationKind, OutcomeKind), u64>,
    pub(super) aborts: BTreeMap<&'static str, u64>,
    pub(super) failures: BTreeMap<&'static str, u64>,
    pub(super) latency: BTreeMap<OperationKind, Latency>,
    interval: IntervalStats,
}

/// One counter per message kind.
#[derive(Debug, Default)]
pub(super) struct PerKind([AtomicU64; MessageKind::ALL.len()]);

impl PerKind {
    #[inline]
    fn add(&self, kind: MessageKind, n: u64) {
        self.0[kind.index()].fetch_add(n, Ordering::Relaxed);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (MessageKind, u64)> + '_ {
        MessageKind::ALL.into_iter().map(|kind| (kind, self.0[kind.index()].load(Ordering::Relaxed)))
    }

    fn total(&self) -> u64 {
        self.iter().map(|(_, n)| n).sum()
    }
}

/// The CPU time of the event loop's longest iterations.
#[derive(Clone, Copy, Debug, Default)]
pub struct LongestIterations {
    /// In the last one to two minutes.
    pub recent: Duration,
    /// Since the loop started.
    pub since_start: Duration,
}

/// All counters between the sockets and the core, shared by their writers and readers.
#[derive(Debug, Default)]
pub struct Traffic {
    pub(super) operations: Mutex<Operations>,
    /// Counts of membership events by label.
    pub(super) events: Mutex<BTreeMap<&'static str, u64>>,
    pub(super) sent: PerKind,
    pub(super) sent_bytes: PerKind,
    pub(super) received: PerKind,
    pub(super) received_bytes: AtomicU64,
    /// In the order of `LOOKUP_OUTCOMES`.
    pub(super) dns_lookups: [AtomicU64; LOOKUP_OUTCOMES.len()],
    /// Runs of health checks that succeeded, and that failed.
    pub(super) health_checks: [AtomicU64; 2],
    pub(super) longest_iterations: Mutex<LongestIterations>,
    pub(crate) spans_exported: AtomicU64,
    pub(crate) spans_dropped: AtomicU64,
    /// The total of `sent_bytes` at the last call of `take_interval`.
    sent_bytes_taken: AtomicU64,
}

impl Traffic {
    /// Records a DNS lookup of a service.
    pub fn record_dns_lookup(&self, outcome: LookupOutcome) {
        let [current, stale, failed] = &self.dns_lookups;
        let counter = match outcome {
            LookupOutcome::Current => current,
            LookupOutcome::Stale => stale,
            LookupOutcome::Failed => failed,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a run of a service's health check.
    pub fn record_health_check(&self, has_failed: bool) {
        self.health_checks[usize::from(has_failed)].fetch_add(1, Ordering::Relaxed);
    }

    /// Publishes what the event loop has measured.
    pub fn set_longest_iterations(&self, longest: LongestIterations) {
        *self.longest_iterations.lock() = longest;
    }

    /// Records how many trace spans the collector has accepted, and how many were dropped.
    pub(crate) fn record_spans(&self, exported: u64, dropped: u64) {
        self.spans_exported.fetch_add(exported, Ordering::Relaxed);
        self.spans_dropped.fetch_add(dropped, Ordering::Relaxed);
    }

    /// Records a completed operation.
    pub fn record_operation(&self, kind: OperationKind, reply: &Reply, took: Duration) {
        let (outcome, abort) = (outcome(reply), abort_reason(kind, reply));
        let kind = if kind == OperationKind::ConditionalChange { OperationKind::Change } else { kind };
        let mut all = self.operations.lock();
        let all = &mut *all;
        *all.by_outcome.entry((kind, outcome)).or_default() += 1;
        // The node's own probes stay out of the figures about clients.
        if kind == OperationKind::Probe {
            return;
        }
        if let Some(failure) = failure(reply) {
            *all.failures.entry(failure_reason(failure)).or_default() += 1;
            all.interval.failed += 1;
        }
        if kind == OperationKind::Point {
            return;
        }
        all.latency.entry(kind).or_default().record(took);
        let microseconds = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);
        all.interval.latency.saturating_record(microseconds);
        match outcome {
            OutcomeKind::Done if kind == OperationKind::Get => all.interval.gets += 1,
            OutcomeKind::Done if abort.is_none() => all.interval.changes += 1,
            // An edit that its collection has refused has the outcome `Done`, but also an abort reason.
            OutcomeKind::Done | OutcomeKind::Refused => all.interval.refused += 1,
            // These are failures, which were counted above.
            OutcomeKind::NotDone | OutcomeKind::Unknown => {}
        }
        if let Some(reason) = abort {
            *all.aborts.entry(reason).or_default() += 1;
        }
    }

    /// Records a message handed to the transport.
    #[inline]
    pub fn sent(&self, kind: MessageKind) {
        self.sent.add(kind, 1);
    }

    /// Records the encoded size of an outgoing message.
    #[inline]
    pub fn encoded(&self, kind: MessageKind, bytes: usize) {
        self.sent_bytes.add(kind, u64::try_from(bytes).unwrap_or(0));
    }

    /// Records an incoming message.
    #[inline]
    pub fn received(&self, kind: MessageKind) {
        self.received.add(kind, 1);
    }

    /// Records the size of an incoming frame.
    #[inline]
    pub fn frame_received(&self, bytes: usize) {
        self.received_bytes.fetch_add(u64::try_from(bytes).unwrap_or(0), Ordering::Relaxed);
    }

    /// Counts an event of the core, if it is a membership event.
    #[allow(clippy::wildcard_enum_match_arm, reason = "only the events of `MEMBER_EVENTS` are counted")]
    pub fn record_event(&self, event: &Event) {
        let name = match event {
            Event::MemberUp(_) => "up",
            Event::MemberSuspected(_) => "suspected",
            Event::MemberDead(_) => "dead",
            Event::MemberLeft(_) => "left",
            _ => return,
        };
        *self.events.lock().entry(name).or_default() += 1;
    }

    /// Returns and resets the activity since the previous call, so there must be only one caller.
    pub fn take_interval(&self) -> IntervalStats {
        let mut taken = IntervalStats::default();
        core::mem::swap(&mut taken, &mut self.operations.lock().interval);
        let total = self.sent_bytes.total();
        taken.sent_bytes = total.saturating_sub(self.sent_bytes_taken.swap(total, Ordering::Relaxed));
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use messages::api::TxResponse;
    use store::collection::TxnResult;
    use store::transaction::once::Guard;
    use store::{EditResult, LeaseId};

    fn denied(denial: Denial) -> Reply {
        TxResponse::ended(TxOutcome::Denied(denial)).into()
    }

    #[test]
    fn each_denial_of_a_commit_is_counted_under_its_reason() {
        let t = Traffic::default();
        for denial in [
            Denial::Collection(CollectionDenial::Changed(Vec::new())),
            Denial::Collection(CollectionDenial::GuardLost(Guard::Lease(LeaseId(1)))),
            Denial::Collection(CollectionDenial::ConditionFailed(EditResult { revision: 2, txn: None })),
            Denial::Failure(Failure::Full),
            Denial::Failure(Failure::QuotaExceeded),
        ] {
            t.record_operation(OperationKind::Transaction, &denied(denial), Duration::ZERO);
        }
        let all = t.operations.lock();
        assert_eq!(all.aborts, BTreeMap::from([("comparison", 1), ("conflict", 1), ("guard_lost", 1)]));
        assert_eq!(all.failures, BTreeMap::from([("full", 1), ("quota", 1)]));
        assert_eq!(all.by_outcome[&(OperationKind::Transaction, OutcomeKind::NotDone)], 2);
        assert_eq!((all.interval.refused, all.interval.failed), (3, 2));
    }

    #[test]
    fn a_failed_comparison_is_an_abort_only_if_it_prevents_a_write_and_stays_a_done_change() {
        let t = Traffic::default();
        for kind in [OperationKind::Change, OperationKind::ConditionalChange] {
            for succeeded in [false, true] {
                let result =
                    EditResult { revision: 2, txn: Some(TxnResult { succeeded, results: Vec::new() }) };
                t.record_operation(kind, &Reply::Edited(Box::new(Ok(result))), Duration::ZERO);
            }
        }
        let all = t.operations.lock();
        assert_eq!(all.aborts, BTreeMap::from([("comparison", 1)]));
        assert_eq!(all.by_outcome, BTreeMap::from([((OperationKind::Change, OutcomeKind::Done), 4)]));
        assert_eq!((all.interval.changes, all.interval.refused), (3, 1));
    }

    #[test]
    fn a_point_counts_only_if_it_fails() {
        let t = Traffic::default();
        let released = TxResponse::ended(TxOutcome::Committed(Vec::new())).into();
        for reply in [released, Reply::Failed(Failure::Busy)] {
            t.record_operation(OperationKind::Point, &reply, Duration::from_secs(1));
        }
        let i = t.take_interval();
        assert_eq!((i.changes, i.failed, i.latency_microseconds(0.5)), (0, 1, None));
    }

    #[test]
    fn interval_stats_reset_and_exclude_probes() {
        let t = Traffic::default();
        let took = Duration::from_millis(2);
        t.record_operation(OperationKind::Get, &Reply::Value { value: None, version: 0 }, took);
        t.record_operation(OperationKind::Probe, &Reply::Value { value: None, version: 0 }, took);
        t.record_operation(OperationKind::Change, &Reply::Failed(Failure::Busy), took);
        let i = t.take_interval();
        assert_eq!((i.gets, i.changes, i.refused, i.failed), (1, 0, 0, 1));
        let p99 = i.latency_microseconds(0.99).expect("there were operations");
        assert!((1900..2100).contains(&p99), "{p99}");
        let empty = t.take_interval();
        assert_eq!((empty.gets, empty.latency_microseconds(0.5)), (0, None));
    }
}
