//! Cleans up after transactions in the partitions that this node leads. It resolves locks whose coordinator
//! is slow or gone, and finishes *orphans*, which are committed transactions that have lost their
//! coordinator. Its timer also expires the ids by which repeated commits are recognized (`forgetting`), and
//! the keys that retried transactions have reserved (`reservations`).
//!
//! In this file, a *holder* is a transaction that has locks in a partition.
//!
//! For example, the transaction T has locked the key `a` in partition 3, and is decided in partition 9. Its
//! coordinator crashes, and a write of `a` waits at the leader of partition 3.
//!
//! 1. After a few milliseconds, that leader asks partition 9 for the status of T, and repeats the question
//!    with a backoff. If T has committed, the leader applies its write intent, and the write continues.
//! 2. Otherwise T is pending, and no report of its progress arrives. After a second, the leader sends `Abort`
//!    to partition 9, whose log puts that in order with any late decision of the coordinator.
//! 3. The answer is the decision that came first. The leader drops or applies the intent accordingly.
//!
//! If T had committed, its other locks may block no request. The leader of partition 9 finishes those once
//! the coordinator's session in that partition is closed, as happens to the sessions of a dead node. T is
//! then an orphan.
//!
//! Most locks block nothing. So only a partition in which a request waits is checked every few milliseconds,
//! and a *survey* checks the others that have locks ten times a second.
//!
//! Invariants:
//! 1. A lock's write intent is applied or dropped only as the transaction's decision says.
//! 2. A transaction is aborted in its decision partition if it keeps an older one waiting, or if it makes no
//!    progress for too long. That limit is longer while it blocks no request.
//! 3. An orphan is finished in every participant before its decision is dropped.
//!
//! Source: `docs/design/transactions.md`.

use super::forgetting::Forgetting;
use super::results::applied;
use crate::context::Context;
use crate::context::timing::Timing;
use crate::gateway::{Gateway, GatewayOp, OperationResult, Waiter};
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use messages::compat::Capability;
use messages::message::AttemptResult;
use messages::partition_set::PartitionSet;
use paxos::Index;
use ring::backoff::Backoff;
use ring::{PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};
use store::transaction::places::{Participants, Places};
use store::{Action, Command, CommandResult, Decision, TxId, TxStatus};

/// How long a request waits before the first status check. Most transactions finish within it.
const STATUS_CHECK_DELAY: Duration = Duration::from_millis(3);
/// The longest time between two status checks of one transaction.
const STATUS_CHECK_BACKOFF_MAX: Duration = Duration::from_millis(100);
/// The time between two checks of a partition in which no request waits.
const SURVEY_INTERVAL: Duration = Duration::from_millis(100);
/// A transaction holds a lock for about this many round trips: two for its other locks, and two for its
/// decision.
const LOCKED_ROUND_TRIPS: u32 = 4;

/// The limits on a wait for a lock.
struct LockTimeouts {
    /// How long a transaction may block an operation before it is aborted.
    abort_after: Duration,
    /// How long that operation waits before it is refused.
    refuse_after: Duration,
}

impl LockTimeouts {
    /// The configured limits, extended by `LOCKED_ROUND_TRIPS` for a slow network.
    fn current(ctx: &Context) -> LockTimeouts {
        let config = &ctx.config;
        let round_trip = ctx.round_trip_max();
        let extend = |configured: Duration, limit: Duration| {
            (configured + round_trip * LOCKED_ROUND_TRIPS).min(limit).max(configured)
        };
        // The refusal should still reach the requesting node before its deadline.
        let latest_refusal = config.operation_deadline.saturating_sub(round_trip * 2);
        let refuse_after = extend(config.lock_wait_timeout, latest_refusal);
        // The abort should free the lock before the waiting operation is refused.
        let abort_after = extend(config.lock_age_max, refuse_after * 3 / 4);
        LockTimeouts { abort_after, refuse_after }
    }
}

/// A holder of locks in one partition.
#[derive(Debug)]
struct TrackedTx {
    /// When it was first seen, or when its coordinator last reported progress.
    progressed_at: Time,
    /// Since when it has kept a request waiting.
    blocking_since: Option<Time>,
    /// When the pending status check or abort was sent, if there is one. It also identifies the answer.
    check_sent_at: Option<Time>,
    backoff: Backoff,
    /// The earliest time for the next status check.
    next_check_at: Time,
    /// Whether an abort has met its commit. The answer to an abort lacks the transaction's places, which a
    /// partition with a history needs for the finish. So a status check follows.
    lacks_places: bool,
}

/// The most urgent of the requests that wait for a holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Blocked {
    /// A write, which has to wait until the lock is released.
    Write,
    /// A read, which can go on as soon as the holder's status is known.
    Read,
    /// A request of an older transaction, which may have the holder aborted.
    OlderTx,
}

impl Blocked {
    /// What waits for a holder, if anything. Each argument is `Some` if a request of that kind waits, and is
    /// `Some(true)` if that request belongs to an older transaction.
    fn most_urgent(read_is_older: Option<bool>, write_is_older: Option<bool>) -> Option<Blocked> {
        match (read_is_older, write_is_older) {
            (Some(true), _) | (_, Some(true)) => Some(Blocked::OlderTx),
            (Some(false), _) => Some(Blocked::Read),
            (None, Some(false)) => Some(Blocked::Write),
            (None, None) => None,
        }
    }
}

impl TrackedTx {
    fn new(now: Time) -> TrackedTx {
        let backoff = Backoff::new(STATUS_CHECK_DELAY * 2, STATUS_CHECK_BACKOFF_MAX);
        TrackedTx {
            progressed_at: now,
            blocking_since: None,
            check_sent_at: None,
            backoff,
            next_check_at: now,
            lacks_places: false,
        }
    }

    /// Returns the abort or status check that is due for the holder `tx`, if any, and counts it as sent. Only
    /// one is pending at a time.
    fn poll(
        &mut self,
        ctx: &mut Context,
        tx: TxId,
        blocked: Option<Blocked>,
        abort_after: Duration,
    ) -> Option<GatewayOp> {
        self.blocking_since = if blocked.is_some() { self.blocking_since.or(Some(ctx.now)) } else { None };
        if self.check_sent_at.is_some() {
            return None;
        }
        let blocking_for = self.blocking_since.map(|since| ctx.now.since(since));
        // A holder that blocks a request first gets a short grace period, within which most holders finish by
        // themselves.
        let is_grace_over = blocking_for.is_some_and(|time| time >= ctx.timeout(Timing::Wound));
        let operation = if core::mem::take(&mut self.lacks_places) {
            GatewayOp::TxStatus(tx)
        } else if self.is_stuck(ctx, blocking_for, abort_after) {
            ctx.totals.stalled_aborts += 1;
            GatewayOp::Execute(Action::Abort { tx })
        } else if is_grace_over && blocked == Some(Blocked::OlderTx) {
            // The holder may in turn be waiting for the older transaction, so it is aborted to prevent a
            // deadlock (wound-wait).
            ctx.totals.wounds += 1;
            GatewayOp::Execute(Action::Abort { tx })
        } else if self.next_check_at <= ctx.now && (is_grace_over || blocked == Some(Blocked::Read)) {
            // A read does not wait for the grace period, because even the status "pending" lets it go on. A
            // write gains only if the holder is decided, and the coordinator then usually releases the lock
            // sooner than a check could.
            GatewayOp::TxStatus(tx)
        } else {
            return None;
        };
        self.check_sent_at = Some(ctx.now);
        Some(operation)
    }

    /// Whether the holder has made no progress for so long that it is to be aborted (invariant 2).
    fn is_stuck(&self, ctx: &Context, blocking_for: Option<Duration>, abort_after: Duration) -> bool {
        let stalled_for = ctx.now.since(self.progressed_at);
        match blocking_for {
            // Only the time counts in which it has both blocked a request and made no progress.
            Some(blocking_for) => blocking_for.min(stalled_for) >= abort_after,
            // A large transaction takes time, and does no harm until it blocks a request.
            None => {
                let longest_commit =
                    ctx.config.operation_deadline + ctx.round_trip_max() * LOCKED_ROUND_TRIPS;
                stalled_for >= abort_after.max(longest_commit)
            }
        }
    }
}

/// The transactions that hold state in the partitions that this node leads.
#[derive(Debug, Default)]
pub(crate) struct TxRecovery {
    /// The holders of locks that the last check of each partition has found.
    tracked: BTreeMap<PartitionId, BTreeMap<TxId, TrackedTx>>,
    /// The partitions in which a request waits.
    contended: BTreeSet<PartitionId>,
    /// The partitions of the next survey.
    surveyed: PartitionSet,
    next_survey: Option<Time>,
    /// The orphans that are being finished, each with the participants that have yet to answer, and its
    /// places if it has committed with any.
    orphans: BTreeMap<TxId, (BTreeSet<PartitionId>, Option<Places>)>,
    /// The timers for old commit ids.
    forgetting: Forgetting,
    /// When the `contended` partitions are checked next.
    next_check: Option<Time>,
}

impl TxRecovery {
    /// Queues a check of a partition that holds transaction state.
    pub(crate) fn enqueue(&mut self, ctx: &Context, id: PartitionId) {
        self.add_to_survey(ctx, id);
        if self.contended.contains(&id) {
            // Its locks may have a new holder.
            self.schedule(ctx.now + STATUS_CHECK_DELAY);
        }
    }

    fn add_to_survey(&mut self, ctx: &Context, id: PartitionId) {
        self.surveyed.insert(id);
        self.next_survey.get_or_insert(ctx.now + SURVEY_INTERVAL);
    }

    /// Queues a prompt check of a partition in which a request has begun to wait.
    pub(crate) fn on_lock_wait(&mut self, ctx: &Context, id: PartitionId) {
        self.contended.insert(id);
        self.schedule(ctx.now + STATUS_CHECK_DELAY);
    }

    /// Sets the timer for the next reserved range that expires.
    pub(crate) fn schedule_range_expiry(&mut self, ctx: &Context) {
        ctx.reserved_ranges.next_expiry().into_iter().for_each(|at| self.schedule(at));
    }

    /// Lets the writes proceed that have waited for a reserved range, which may be in any partition.
    pub(crate) fn grant_waiting_writes(&self, ctx: &mut Context, replicas: &mut Replicas) {
        for id in &self.contended {
            replicas.change(*id, |replica| replica.grant_locks(ctx));
        }
    }

    fn schedule(&mut self, at: Time) {
        self.next_check = Some(self.next_check.map_or(at, |earlier| earlier.min(at)));
    }

    /// Whether no lock is tracked and no orphan is being finished.
    pub(crate) fn is_idle(&self) -> bool {
        self.tracked.is_empty() && self.orphans.is_empty()
    }

    /// Handles a coordinator's report that its transaction is still advancing, which postpones the abort.
    pub(crate) fn on_progress(&mut self, ctx: &Context, tx: &TxId) {
        for holder in self.tracked.values_mut().filter_map(|holders| holders.get_mut(tx)) {
            holder.progressed_at = ctx.now;
        }
    }

    /// Checks the contended partitions, and the surveyed ones if the survey is due.
    pub(crate) fn handle_timeout(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: &mut Gateway,
    ) {
        if self.next_timeout().is_none_or(|at| at > ctx.now) {
            return;
        }
        self.next_check = None;
        if ctx.reserved_ranges.expire(ctx.now) {
            self.grant_waiting_writes(ctx, replicas);
        }
        self.schedule_range_expiry(ctx);
        let mut due = core::mem::take(&mut self.contended);
        if self.next_survey.take_if(|at| *at <= ctx.now).is_some() {
            due.extend(core::mem::take(&mut self.surveyed).iter());
        }
        for id in due {
            let mut holders = self.tracked.remove(&id).unwrap_or_default();
            let has_waiting_request = self.check_partition(ctx, replicas, gateway, id, &mut holders);
            if has_waiting_request {
                self.contended.insert(id);
                // A holder with a pending check needs no timer, because the answer schedules the next check.
                let has_unchecked_holder = holders.values().any(|holder| holder.check_sent_at.is_none());
                let delay = if has_unchecked_holder { STATUS_CHECK_DELAY } else { STATUS_CHECK_BACKOFF_MAX };
                self.schedule(ctx.now + delay);
            }
            if !holders.is_empty() {
                self.tracked.insert(id, holders);
                self.add_to_survey(ctx, id);
            }
        }
        if let Some(wait) = self.forgetting.run(ctx, replicas) {
            self.schedule(ctx.now + wait.max(STATUS_CHECK_DELAY));
        }
    }

    /// Does all that is due for the transactions of one partition, and updates its `holders`. Returns whether
    /// a request still waits in it.
    fn check_partition(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: &mut Gateway,
        id: PartitionId,
        holders: &mut BTreeMap<TxId, TrackedTx>,
    ) -> bool {
        if !ctx.reserved_ranges.is_empty() || replicas.get(id).is_some_and(Partition::has_reservations) {
            replicas.change(id, |replica| replica.expire_reservations(ctx));
        }
        let Some(replica) = replicas.get_mut(id).filter(|replica| replica.log.is_leader()) else {
            holders.clear();
            return false;
        };
        self.forgetting.start_timer(ctx, replica);
        check_holders(ctx, replica, gateway, holders);
        if replica.has_unsent {
            replicas.mark_unsent(id);
        }
        self.adopt_orphans(ctx, replicas, gateway, id);
        replicas.get(id).is_some_and(Partition::has_lock_waits)
    }

    /// Starts to finish the orphans that were decided in this partition, unless that is under way.
    fn adopt_orphans(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        gateway: &mut Gateway,
        id: PartitionId,
    ) {
        let Some(replica) = replicas.get(id) else { return };
        // A transaction id consists of the decision partition, the coordinator's session there, and a number
        // in that session.
        let committed = |(session, seq, decision): (Index, u64, &Decision)| match decision {
            Decision::Committed(participants) => {
                Some((TxId { partition: id, session, seq }, participants.clone()))
            }
            // A missing decision counts as an abort, so the participants can drop these locks by themselves.
            Decision::Aborted => None,
        };
        let found: Vec<(TxId, Participants)> =
            replica.records.orphaned_decisions().filter_map(committed).collect();
        for (tx, participants) in found {
            if self.orphans.contains_key(&tx) {
                continue;
            }
            let (ids, places) = (participants.ids(), participants.places().cloned());
            self.orphans.insert(tx, (ids.iter().copied().collect(), places.clone()));
            for participant in ids {
                finish_orphan(ctx, gateway, tx, participant, places.clone());
            }
        }
    }

    /// Handles the result of a status check or of an abort, which was sent at `sent_at` for the locks of `tx`
    /// in partition `id`.
    pub(crate) fn on_tx_status(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        (id, tx, sent_at): (PartitionId, TxId, Time),
        result: &OperationResult,
    ) {
        let Some(holder) = self.tracked.get_mut(&id).and_then(|holders| holders.get_mut(&tx)) else { return };
        // A check from an earlier leadership of this node may end while another one is pending. Its late
        // "pending" would let a read that began after the commit return the old value.
        if holder.check_sent_at != Some(sent_at) {
            return;
        }
        holder.check_sent_at = None;
        holder.next_check_at = ctx.now + holder.backoff.next_delay();
        let lacks_places = applied(result) == Some(&CommandResult::Committed)
            && ctx.ring_has(Capability::WholeTransactions)
            && replicas.get(id).is_some_and(|replica| !replica.records.history().queues().is_empty());
        holder.lacks_places = lacks_places;
        self.schedule(ctx.now + STATUS_CHECK_DELAY);
        let status = match result {
            OperationResult::Answered(AttemptResult::TxStatus(status)) => (*status, None),
            OperationResult::Answered(AttemptResult::CommittedAt(_, places)) => {
                (TxStatus::Committed, Some(places.clone()))
            }
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Committed)) if !lacks_places => {
                (TxStatus::Committed, None)
            }
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Aborted)) => {
                (TxStatus::Aborted, None)
            }
            OperationResult::Answered(_)
            | OperationResult::Unavailable(_)
            | OperationResult::Rejected(_)
            | OperationResult::Unknown(_) => return,
        };
        replicas.on_tx_status(ctx, id, tx, status, sent_at);
    }

    /// Handles the result of finishing an orphan in one of its participants.
    pub(crate) fn on_orphan_finished(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: &mut Gateway,
        (tx, participant): (TxId, PartitionId),
        result: &OperationResult,
    ) {
        let Some((participants, places)) = self.orphans.get_mut(&tx) else { return };
        // This is retried without a deadline. If the decision were dropped first, this participant's write
        // intents would count as aborted.
        if !matches!(result, OperationResult::Answered(AttemptResult::Applied(_))) {
            return finish_orphan(ctx, gateway, tx, participant, places.clone());
        }
        participants.remove(&participant);
        if participants.is_empty() {
            self.orphans.remove(&tx);
            replicas.propose(tx.partition, Command::ForgetDecision { tx });
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_check.into_iter().chain(self.next_survey).min()
    }
}

/// Updates `holders` from the replica's locks, refuses the requests that have waited too long, and sends the
/// status checks and aborts that are due.
fn check_holders(
    ctx: &mut Context,
    replica: &mut Partition,
    gateway: &mut Gateway,
    holders: &mut BTreeMap<TxId, TrackedTx>,
) {
    let current = replica.records.lock_holders();
    holders.retain(|tx, _| current.contains(tx));
    let LockTimeouts { abort_after, refuse_after } = LockTimeouts::current(ctx);
    replica.reject_late_reads(ctx, refuse_after);
    replica.reject_late_writes(ctx, refuse_after, abort_after);
    let read_blockers = replica.blockers_of_reads();
    let write_blockers = replica.blockers_of_writes();
    for tx in current {
        let blocked = Blocked::most_urgent(read_blockers.get(&tx).copied(), write_blockers.get(&tx).copied());
        let holder = holders.entry(tx).or_insert_with(|| TrackedTx::new(ctx.now));
        if replica.is_finishing(tx) {
            // The release of its locks is already under way.
            continue;
        }
        if let Some(operation) = holder.poll(ctx, tx, blocked, abort_after) {
            gateway.begin(ctx, Waiter::TxRecovery(replica.id, tx, ctx.now), tx.partition, operation);
        }
    }
}

/// Asks a participant to apply an orphan's write intents and to release its locks.
fn finish_orphan(
    ctx: &mut Context,
    gateway: &mut Gateway,
    tx: TxId,
    participant: PartitionId,
    places: Option<Places>,
) {
    let operation = GatewayOp::FinishTx { tx, commits: true, is_deferrable: false, places };
    gateway.begin(ctx, Waiter::Orphan(tx, participant), participant, operation);
}
