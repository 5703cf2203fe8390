//! The event loop's record of a request while its caller waits for the reply, and how requests are classified
//! for metrics and for fairness between tenants (`fair_queue`).

use super::fair_queue::InFlight;
use super::key_sampling::ComparedKey;
use crate::budget::Tenant;
use core::time::Duration;
use messages::collections::Query;
use messages::keys::KeyQuery;
use messages::stale::StaleTarget;
use messages::{Reply, Request};
use ring::Time;
use store::Change;
use store::collection::{RangeEnd, Txn};
use telemetry::metrics::OperationKind;
use telemetry::traces::{OpenSpan, TraceParent};

/// The key that the readiness probe reads. While its partition has no quorum, the probe reads other keys with
/// this prefix. None of them is ever written.
pub const PROBE_KEY: &[u8] = b"kvnode/self-probe";

/// The request's deadline passed before the core replied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadlineExpired;

/// Receives the reply. Runs on the thread that submitted the request.
pub type ReplyCallback = Box<dyn FnOnce(Result<Reply, DeadlineExpired>)>;

/// A request on its way to the core.
pub(super) struct Submission {
    pub(super) request: Request,
    /// `None` for the node's own requests.
    pub(super) tenant: Option<Tenant>,
    pub(super) parent: Option<TraceParent>,
    /// When it was submitted.
    pub(super) began: Time,
    /// How long it had waited in the node's queues before `began`.
    pub(super) waited: Duration,
    /// How long it lay unread in its socket while its connection waited for admission. That counts towards
    /// its latency, but not its deadline.
    pub(super) unread: Duration,
    pub(super) timeout: Option<Duration>,
}

/// Identifies a callback within its IO thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct CallbackId(pub(super) u64);

/// Where a reply goes.
pub(super) enum ReplyHandler {
    Callback(ReplyCallback),
    /// To a callback of the IO thread with this index.
    IoThread(usize, CallbackId),
}

/// A pending request's callback, and the data for its metrics and trace.
pub(super) struct ReplyWaiter {
    /// `None` once its deadline has passed.
    pub(super) handler: Option<ReplyHandler>,
    /// Counts the request among its tenant's operations in flight. `None` while it waits in `fair_queue`.
    pub(super) place: Option<InFlight>,
    /// When it was submitted, moved back by `Submission::waited`.
    pub(super) began: Time,
    pub(super) unread: Duration,
    /// `None` if the metrics do not count it.
    pub(super) operation: Option<OperationKind>,
    pub(super) deadline: Option<Time>,
    pub(super) span: Option<Box<OpenSpan>>,
    /// Set for a sampled edit that compares one key, so that a failed comparison can be attributed to that
    /// key (`key_sampling`).
    pub(super) compared: Option<Box<ComparedKey>>,
}

/// Whether a request may have to wait in `fair_queue`. Only those that the metrics count as clients'
/// operations do. The renewal of a lease is exempt, because the lease would expire meanwhile.
pub(super) fn takes_turns(request: &Request, kind: Option<OperationKind>) -> bool {
    kind.is_some_and(|kind| kind != OperationKind::Probe)
        && !matches!(request, Request::Query { query: Query::Renew(_), .. })
}

/// The most that one request counts for. A transaction has about as many operations in flight, however many
/// keys it has.
const WEIGHT_MAX: usize = 2048;

/// How much a request adds to its tenant's operations in flight, which `fair_queue` limits. A transaction
/// counts for about one operation per key, even if that key is both read and written.
#[inline]
pub(super) fn weight(request: &Request) -> usize {
    let Request::Transact(transaction) = request else { return 1 };
    transaction.log.entries.len().max(transaction.steps.len()).clamp(1, WEIGHT_MAX)
}

/// The approximate size of an operation's keys and values.
#[expect(clippy::wildcard_enum_match_arm, reason = "other requests are small or never wait")]
pub(super) fn request_bytes(request: &Request) -> usize {
    match request {
        Request::Get { key } => key.as_bytes().len(),
        Request::Change { key, change } => key.as_bytes().len() + change.value_bytes(),
        Request::Edit { edit, .. } => edit.wire_bytes(),
        Request::Query { query: Query::Page(range, _), .. } => range.span.wire_bytes(),
        Request::Keys(query) => query.wire_bytes(),
        Request::ScanKeys(scan) => scan.wire_bytes(),
        Request::ReadStale { target, .. } => target.wire_bytes(),
        Request::Transact(transaction) => {
            let steps = transaction
                .steps
                .iter()
                .map(|step| (&step.key, step.change.as_ref().map_or(0, Change::value_bytes)));
            let logged = transaction.log.entries.iter().map(|(key, entry)| {
                (key, entry.write.iter().flatten().map(|value| value.as_bytes().len()).sum())
            });
            let plain_bytes: usize =
                steps.chain(logged).map(|(key, bytes)| key.as_bytes().len() + bytes).sum();
            plain_bytes
                + transaction.log.range_bytes()
                + transaction.collection().map_or(0, |part| part.wire_bytes())
        }
        Request::Point(point) => {
            point.reserved_keys.iter().chain(&point.reserved_prefixes).map(|key| key.as_bytes().len()).sum()
        }
        _ => 0,
    }
}

fn writes_only_if_comparisons_hold(txn: &Txn) -> bool {
    !txn.compares.is_empty() && !txn.is_read_only() && !txn.writes_on_failure()
}

/// The operation kind under which metrics count a request, if any. The kind `Probe` is left out of the
/// figures about clients. Besides the reads of the readiness probe, it covers those of the ring's own
/// collection and of a collection's summary.
pub(super) fn operation_kind(request: &Request) -> Option<OperationKind> {
    match request {
        Request::Get { key } if key.as_bytes().starts_with(PROBE_KEY) => Some(OperationKind::Probe),
        Request::Get { .. } => Some(OperationKind::Get),
        Request::Change { .. } => Some(OperationKind::Change),
        Request::Point(_) => Some(OperationKind::Point),
        // This commit only ends the reservations that a request for a point has made.
        Request::Transact(transaction) if transaction.only_releases() => Some(OperationKind::Point),
        Request::Transact(_) => Some(OperationKind::Transaction),
        Request::Edit { edit, .. } if edit.txn().is_some_and(writes_only_if_comparisons_hold) => {
            Some(OperationKind::ConditionalChange)
        }
        Request::Edit { .. } => Some(OperationKind::Change),
        // A watch's waiting time is not this node's latency.
        Request::Query { query: Query::Changes { .. }, .. } | Request::WatchKeys(_) => None,
        Request::Query { query: Query::Page(range, _), .. }
            if range.span.from.as_bytes() == PROBE_KEY && range.span.until == RangeEnd::SingleKey =>
        {
            Some(OperationKind::Probe)
        }
        Request::Query { collection, .. } if collection.is_ring_collection() => Some(OperationKind::Probe),
        Request::Query { query: Query::Summary, .. } => Some(OperationKind::Probe),
        Request::ScanKeys(scan) if scan.single_key().is_some() => Some(OperationKind::Get),
        // A listing or a find reads every partition, and would look like a burst of reads.
        Request::ScanKeys(_) | Request::ClientSnapshot(_) => None,
        Request::Keys(query) if !matches!(**query, KeyQuery::One(_)) => None,
        Request::ReadStale { target, .. }
            if matches!(
                **target,
                StaleTarget::Keys(KeyQuery::Page { .. } | KeyQuery::ReversePage { .. })
            ) =>
        {
            None
        }
        Request::Query { .. } | Request::Keys(_) | Request::ReadStale { .. } => Some(OperationKind::Get),
        Request::Start { .. }
        | Request::Seeds(_)
        | Request::Status
        | Request::Stats
        | Request::Inspect { .. }
        | Request::Verify { .. }
        | Request::Differences
        | Request::KeepReplica { .. }
        | Request::ListCollections
        | Request::LocalCollections
        | Request::Members
        | Request::Ring
        | Request::Locate { .. }
        | Request::LookUp(_)
        | Request::ChangeLayout { .. }
        | Request::Scan { .. }
        | Request::ForceRecovery { .. }
        | Request::Dissolve { .. }
        | Request::SeedsUnresolved(_)
        | Request::SetClosure(_)
        | Request::SetIndexes(_)
        | Request::SetHistoryRules(_)
        | Request::History(_)
        | Request::Stop
        | Request::Remove { .. }
        | Request::FinishUpgrade { .. }
        | Request::Backup(_)
        | Request::Leave => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::Key;
    use store::collection::{KeyRange, PageBudget, RangeQuery};

    #[test]
    fn a_range_that_starts_at_the_probe_key_waits_for_its_turn() {
        let waits = |span| {
            let query = Query::Page(RangeQuery::of(span), PageBudget { keys_max: 1, bytes_max: 1 });
            let request = Request::Query { collection: Key::new(b"tenant"), query };
            takes_turns(&request, operation_kind(&request))
        };
        assert!(!waits(KeyRange::one(Key::new(PROBE_KEY))));
        assert!(waits(KeyRange::prefix(PROBE_KEY)));
    }
}
