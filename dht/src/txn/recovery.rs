//! Transaction recovery in the partitions that this node leads. It resolves locks whose coordinator is slow
//! or gone, finishes committed transactions without a coordinator (orphans), and expires old commit ids.
//!
//! Invariants:
//! 1. A lock's write intent is applied or dropped only as the transaction's decision says.
//! 2. A transaction that blocks a request and stays undecided for too long is aborted in its decision
//!    partition.
//! 3. An orphan is finished in every participant before its decision is dropped.
//!
//! Source: `docs/design/transactions.md`.

use crate::context::Context;
use crate::gateway::{Gateway, GatewayOp, OperationResult, Waiter};
use crate::replication::Replicas;
use core::time::Duration;
use messages::message::AttemptResult;
use paxos::Index;
use ring::{PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};
use store::{Action, Command, CommandResult, Decision, TxId, TxnStatus};

/// The delay before the first status check. Most transactions finish within it.
const STATUS_CHECK_DELAY: Duration = Duration::from_millis(3);
/// The longest time between two status checks of one transaction.
const STATUS_CHECK_BACKOFF_MAX: Duration = Duration::from_millis(100);
/// A transaction holds a lock for about this many round trips: two for its other locks, and two for its decision.
const LOCKED_ROUND_TRIPS: u32 = 4;

/// How long a transaction may block an operation, and how long that operation waits. Both grow with the round trip, as far
/// as the abort still precedes the refusal, and the refusal reaches the gateway before its deadline.
fn lock_timeouts(ctx: &Context) -> (Duration, Duration) {
    let (config, round_trip) = (&ctx.config, ctx.round_trip_max());
    let grown =
        |floor: Duration, limit: Duration| (floor + round_trip * LOCKED_ROUND_TRIPS).min(limit).max(floor);
    let wait = grown(config.lock_wait_timeout, config.operation_deadline.saturating_sub(round_trip * 2));
    (grown(config.lock_age_max, wait * 3 / 4), wait)
}

#[derive(Debug)]
struct TrackedTxn {
    since: Time,
    /// When the pending status check was sent, if there is one.
    checked_at: Option<Time>,
    backoff: Duration,
    next: Time,
}

/// The transactions that hold state in the partitions that this node leads.
#[derive(Debug, Default)]
pub(crate) struct TxnRecovery {
    pending: BTreeSet<PartitionId>,
    tracked: BTreeMap<(PartitionId, TxId), TrackedTxn>,
    orphans: BTreeMap<TxId, BTreeSet<PartitionId>>,
    /// For each partition, the index up to which commit ids expire next, and when (in running time).
    commit_id_expiry: BTreeMap<PartitionId, (Index, Time)>,
    next_check: Option<Time>,
}

impl TxnRecovery {
    /// Queues a check of a partition that holds transaction state.
    pub(crate) fn enqueue(&mut self, ctx: &Context, id: PartitionId) {
        if self.pending.insert(id) {
            self.schedule(ctx.now + STATUS_CHECK_DELAY);
        }
    }

    fn schedule(&mut self, at: Time) {
        self.next_check = Some(self.next_check.map_or(at, |n| n.min(at)));
    }

    /// Whether no lock is tracked and no orphan is being finished.
    pub(crate) fn is_idle(&self) -> bool {
        self.tracked.is_empty() && self.orphans.is_empty()
    }

    pub(crate) fn handle_timeout(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: &mut Gateway,
    ) {
        if self.next_check.is_none_or(|t| t > ctx.now) {
            return;
        }
        self.next_check = None;
        for id in core::mem::take(&mut self.pending) {
            if self.check_partition(ctx, replicas, gateway, id) {
                self.pending.insert(id);
            }
        }
        let due: Vec<PartitionId> = self
            .commit_id_expiry
            .iter()
            .filter(|(_, (_, t))| *t <= ctx.running_time)
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            if let Some((up_to, _)) = self.commit_id_expiry.remove(&id) {
                replicas.propose(id, Command::ForgetCommits { up_to });
            }
        }
        let next = self.tracked.values().filter(|m| m.checked_at.is_none()).map(|m| m.next).min();
        let next = next
            .into_iter()
            .chain(self.commit_id_expiry.values().map(|r| ctx.now + r.1.since(ctx.running_time)))
            .min();
        if let Some(at) = next {
            self.schedule(at.max(ctx.now + STATUS_CHECK_DELAY));
        }
    }

    /// Checks a partition's transactions. Returns whether it needs another check.
    fn check_partition(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: &mut Gateway,
        id: PartitionId,
    ) -> bool {
        let Some(p) = replicas.get_mut(id).filter(|p| p.log.is_leader()) else {
            self.tracked.retain(|(partition, _), _| *partition != id);
            self.commit_id_expiry.remove(&id);
            return false;
        };
        if let Some(up_to) = p.records.commits_up_to() {
            self.commit_id_expiry
                .entry(id)
                .or_insert((up_to, ctx.running_time + ctx.config.commit_id_retention));
        }
        let (lock_age_max, timeout) = lock_timeouts(ctx);
        p.reject_blocked(
            ctx,
            Time(ctx.now.0.saturating_sub(u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX))),
        );
        let blocking = p.blocking_txns();
        let locks: BTreeSet<TxId> = p.records.locks().map(|(_, l)| l.tx).collect();
        self.tracked.retain(|(partition, tx), _| *partition != id || locks.contains(tx));
        for tx in &locks {
            let now = ctx.now;
            let fresh = || TrackedTxn {
                since: now,
                checked_at: None,
                backoff: STATUS_CHECK_DELAY,
                next: now + STATUS_CHECK_DELAY,
            };
            let m = self.tracked.entry((id, *tx)).or_insert_with(fresh);
            // A large transaction takes time, and does no harm until it blocks a request.
            let waited = blocking.get(tx).map(|(first, _)| now.since(*first));
            let is_overdue = match waited {
                Some(waited) => waited >= lock_age_max,
                None => {
                    now.since(m.since)
                        >= lock_age_max
                            .max(ctx.config.operation_deadline + ctx.round_trip_max() * LOCKED_ROUND_TRIPS)
                }
            };
            if m.checked_at.is_some() || m.next > now || !is_overdue && waited.is_none() {
                continue;
            }
            m.checked_at = Some(now);
            let operation = if is_overdue {
                GatewayOp::Execute(Action::Abort { tx: *tx })
            } else {
                GatewayOp::TxnStatus(*tx)
            };
            gateway.begin(ctx, Waiter::TxnRecovery(id, *tx), tx.partition, operation);
        }
        self.adopt_orphans(ctx, replicas, gateway, id);
        !locks.is_empty()
    }

    /// The leader of the decision partition finishes committed transactions whose coordinator is gone.
    fn adopt_orphans(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        gateway: &mut Gateway,
        id: PartitionId,
    ) {
        let Some(p) = replicas.get(id) else { return };
        let committed = |(session, seq, d): (Index, u64, &Decision)| match d {
            Decision::Committed(participants) => {
                Some((TxId { partition: id, session, seq }, participants.clone()))
            }
            Decision::Aborted => None,
        };
        let found: Vec<(TxId, Vec<PartitionId>)> =
            p.records.orphaned_decisions().filter_map(committed).collect();
        for (tx, participants) in found {
            if self.orphans.contains_key(&tx) {
                continue;
            }
            self.orphans.insert(tx, participants.iter().copied().collect());
            for participant in participants {
                gateway.begin(
                    ctx,
                    Waiter::Orphan(tx, participant),
                    participant,
                    GatewayOp::FinishTxn(tx, true),
                );
            }
        }
    }

    /// Handles the result of a status check or of an abort.
    pub(crate) fn on_txn_status(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        (id, tx): (PartitionId, TxId),
        result: &OperationResult,
    ) {
        let Some(m) = self.tracked.get_mut(&(id, tx)) else { return };
        let Some(checked_at) = m.checked_at.take() else { return };
        m.backoff = (m.backoff * 2).min(STATUS_CHECK_BACKOFF_MAX);
        m.next = ctx.now + m.backoff;
        let at = m.next;
        self.pending.insert(id);
        self.schedule(at);
        let status = match result {
            OperationResult::Answered(AttemptResult::TxnStatus(status)) => *status,
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Committed)) => {
                TxnStatus::Committed
            }
            OperationResult::Answered(AttemptResult::Applied(CommandResult::Aborted)) => TxnStatus::Aborted,
            OperationResult::Answered(_)
            | OperationResult::Unavailable(_)
            | OperationResult::Rejected(_)
            | OperationResult::Unknown(_) => return,
        };
        replicas.on_txn_status(ctx, id, tx, status, checked_at);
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
        let Some(participants) = self.orphans.get_mut(&tx) else { return };
        if !matches!(result, OperationResult::Answered(AttemptResult::Applied(_))) {
            gateway.begin(ctx, Waiter::Orphan(tx, participant), participant, GatewayOp::FinishTxn(tx, true));
            return;
        }
        participants.remove(&participant);
        if participants.is_empty() {
            self.orphans.remove(&tx);
            replicas.propose(tx.partition, Command::ForgetDecision { tx });
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_check
    }
}
