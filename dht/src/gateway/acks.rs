//! Bounds and acknowledges the results that replicas cache in this gateway's client sessions.
//!
//! A partition's replicas cache the results of a client session's writes. Each write also acknowledges a
//! sequence number, which lets the replicas drop the results up to it.
//!
//! A session caches each result until a later write of the gateway to that partition is applied. That may be
//! never, or the writes may be refused because memory is full. Once its results are large, the gateway
//! therefore sends an empty commit, which a full node accepts, until one has been applied.
//!
//! Acknowledgements are cumulative, so one operation that waits holds back those of all later ones. When too
//! much is held back, new operations in that partition wait as well.
//!
//! For example, the writes 5, 6 and 7 are in flight, and 6 and 7 return 1 MiB each while 5 waits for a lock.
//! The gateway can acknowledge only up to 4, so every replica keeps both results. When 5 has ended and no
//! further write follows, the gateway sends an empty commit as number 8, which acknowledges up to 7.

use super::{Gateway, GatewayOp, OperationResult, PendingOperation, SessionKey, Waiter};
use crate::context::Context;
use core::time::Duration;
use messages::message::AttemptResult;
use paxos::Index;
use ring::{PartitionId, Time};
use std::collections::{BTreeMap, VecDeque};
use store::sessions::{SMALL_RESULT_BYTES, cached_bytes};
use store::{Action, Change, Condition, SessionSeq};

/// While a session's cached results are smaller than this in total, no empty commit is sent for them.
const LARGE_BYTES: usize = 4 << 10;
/// Small results are not tracked while a session has at most this many unacknowledged writes.
const UNTRACKED_MAX: u64 = 16;
/// How long an empty commit waits, so that a further write can make it needless, or it can cover several
/// results.
const DELAY: Duration = Duration::from_millis(200);
/// The pause after an operation without a result, during which its partition may recover.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The results that one session may still cache.
#[derive(Debug, Default)]
struct Unacked {
    /// The ID of the session.
    session: Index,
    /// The sequence number and size of each, in the order of their arrival.
    results: VecDeque<(u64, usize)>,
    bytes: usize,
    /// The highest of those sequence numbers.
    latest: u64,
    /// When to send the next acknowledgement.
    due: Option<Time>,
    /// Whether an empty commit is in flight.
    is_sending: bool,
}

/// The results that are still to be acknowledged.
#[derive(Debug, Default)]
pub(super) struct Acks {
    partitions: BTreeMap<PartitionId, Unacked>,
    /// When `send_acks` next has to look at the partitions.
    pub(super) due: Option<Time>,
}

/// What an operation that has ended means for the results that its session caches.
struct CacheEffect {
    /// The replicas have dropped the results up to this sequence number.
    acked_up_to: u64,
    /// The size of the operation's own result, or 0 if that is not worth tracking.
    tracked_bytes: usize,
    /// How long to wait before an empty commit.
    ack_delay: Duration,
}

impl CacheEffect {
    fn of(ended: &PendingOperation, result: &OperationResult) -> CacheEffect {
        if let (Some(seq), OperationResult::Answered(AttemptResult::Applied(answer))) = (ended.seq, result) {
            let bytes = cached_bytes(answer);
            let is_negligible = bytes <= SMALL_RESULT_BYTES && seq.seq - seq.acked_up_to <= UNTRACKED_MAX;
            let tracked_bytes = if is_negligible { 0 } else { bytes };
            return CacheEffect { acked_up_to: seq.acked_up_to, tracked_bytes, ack_delay: DELAY };
        }
        // The replicas may cache a result that never arrived here, so its size is assumed to be large.
        let may_be_cached = matches!(result, OperationResult::Unknown(_))
            && ended.operation.action().is_some_and(may_return_data);
        let tracked_bytes = if may_be_cached { LARGE_BYTES } else { 0 };
        CacheEffect { acked_up_to: 0, tracked_bytes, ack_delay: RETRY_DELAY }
    }
}

impl Acks {
    /// Tracks the result of an operation that has ended, forgets the results that it has acknowledged, and
    /// schedules an empty commit if the rest is large. `is_session_open` says whether the operation's session
    /// is still the partition's current one.
    pub(super) fn on_end(
        &mut self,
        now: Time,
        ended: &PendingOperation,
        result: &OperationResult,
        is_session_open: bool,
    ) {
        let CacheEffect { acked_up_to, tracked_bytes, ack_delay } = CacheEffect::of(ended, result);
        if let Some(seq) = ended.seq
            && tracked_bytes > 0
        {
            let unacked = self.partitions.entry(ended.partition).or_default();
            // The results of an earlier session were dropped when it was closed.
            if is_session_open && unacked.session != seq.session {
                *unacked = Unacked { session: seq.session, ..Unacked::default() };
            }
            if unacked.session == seq.session {
                unacked.results.push_back((seq.seq, tracked_bytes));
                unacked.bytes += tracked_bytes;
                unacked.latest = unacked.latest.max(seq.seq);
            }
        }
        let Some(unacked) = self.partitions.get_mut(&ended.partition) else { return };
        if ended.waiter == Waiter::Ack {
            unacked.is_sending = false;
        }
        // Each applied write has carried an acknowledgement itself.
        if ended.seq.is_some_and(|seq| seq.session == unacked.session) {
            while let Some((_, bytes)) = unacked.results.pop_front_if(|(seq, _)| *seq <= acked_up_to) {
                unacked.bytes -= bytes;
            }
        }
        if unacked.results.is_empty() {
            self.partitions.remove(&ended.partition);
        } else if unacked.bytes < LARGE_BYTES {
            unacked.due = None;
        } else if !unacked.is_sending {
            let at = *unacked.due.get_or_insert(now + ack_delay);
            self.due = Some(self.due.map_or(at, |due| due.min(at)));
        }
    }
}

/// Whether the result of an action may hold keys or values.
fn may_return_data(action: &Action) -> bool {
    match action {
        Action::Change { change, .. } => !matches!(
            change,
            Change::Put { condition: Condition::Always, .. }
                | Change::PutFor { condition: Condition::Always, .. }
                | Change::Delete { condition: Condition::Always }
        ),
        Action::Edit { edit, .. } => edit.txn().is_some(),
        Action::Commit { keys, .. } | Action::Lock { keys, .. } => !keys.is_empty(),
        Action::Prepare { .. }
        | Action::Conclude(_)
        | Action::ConcludeOnce(_)
        | Action::ConcludeJointly(_) => true,
        Action::Decide { .. }
        | Action::Fence { .. }
        | Action::FenceOnce(_)
        | Action::Abort { .. }
        | Action::Resolve { .. }
        | Action::Restore { .. }
        | Action::Administer { .. }
        | Action::RaiseRevision { .. } => false,
    }
}

impl Gateway {
    /// Whether a new operation has to wait, because its entry would leave too many results unacknowledged.
    pub(super) fn is_held_back(&mut self, ctx: &Context, partition: PartitionId) -> bool {
        let bytes_max = ctx.config.value_bytes_max.max(LARGE_BYTES);
        let Some(unacked) = self.acks.partitions.get(&partition).filter(|unacked| unacked.bytes > bytes_max)
        else {
            return false;
        };
        let session = self.sessions.get(SessionKey::ordinary(partition));
        let acked_up_to = session.acked_up_to(unacked.session);
        // The new entry would acknowledge up to `acked_up_to` itself, so only the later results count.
        let left = unacked.results.iter().filter(|(seq, _)| *seq > acked_up_to).map(|(_, bytes)| bytes);
        session.is_open_as(unacked.session) && left.sum::<usize>() > bytes_max
    }

    /// Sends the empty commits that are due, and forgets the sessions that have been closed.
    pub(super) fn send_acks(&mut self, ctx: &mut Context) {
        if self.acks.due.is_none_or(|at| at > ctx.now) {
            return;
        }
        let mut ready = Vec::new();
        self.acks.partitions.retain(|&partition, unacked| {
            let session = self.sessions.get(SessionKey::ordinary(partition));
            if !session.is_open_as(unacked.session) {
                return false;
            }
            if unacked.due.is_some_and(|at| at <= ctx.now) {
                let latest = SessionSeq { session: unacked.session, seq: unacked.latest, acked_up_to: 0 };
                if session.has_in_flight_up_to(latest) {
                    // An acknowledgement could not cover all of these results yet.
                    unacked.due = Some(ctx.now + DELAY);
                } else {
                    unacked.due = None;
                    unacked.is_sending = true;
                    ready.push(partition);
                }
            }
            true
        });
        self.acks.due = self.acks.partitions.values().filter_map(|unacked| unacked.due).min();
        for partition in ready {
            let empty = Action::Commit { keys: Vec::new(), op: None };
            self.begin(ctx, Waiter::Ack, partition, GatewayOp::Execute(empty));
        }
    }
}
