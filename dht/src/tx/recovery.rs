//! Transaction recovery in the partitions that this node leads. It resolves locks whose coordinator is slow
//! or gone, finishes committed transactions without a coordinator (orphans), and expires old commit ids.
//!
//! Invariants:
//! 1. A lock's write intent is applied or dropped only as the transaction's decision says.
//! 2. A transaction that blocks a request and stays undecided for too long is aborted in its decision
//!    partition.
//! 3. An orphan is finished in every participant before its decision is dropped.
//!
//! Source: `docs/transactions.md`.

use crate::context::Context;
use crate::gateway::{Ask, Asker, End, Gateway};
use crate::message::Outcome;
use crate::replicas::Replicas;
use core::time::Duration;
use paxos::Index;
use ring::{PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};
use store::{Action, Answer, Command, Decision, Standing, TxId};

/// The delay before the first status check. Most transactions finish within it.
const ASK_AFTER: Duration = Duration::from_millis(3);
/// The longest time between two status checks of one transaction.
const ASK_AGAIN_MAX: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Met {
    since: Time,
    /// When the pending status check was sent, if there is one.
    asked: Option<Time>,
    pause: Duration,
    next: Time,
}

/// The transactions that hold state in the partitions that this node leads.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    open: BTreeSet<PartitionId>,
    met: BTreeMap<(PartitionId, TxId), Met>,
    orphans: BTreeMap<TxId, BTreeSet<PartitionId>>,
    /// For each partition, the index up to which commit ids expire next, and when (in running time).
    remembered: BTreeMap<PartitionId, (Index, Time)>,
    next_look: Option<Time>,
}

impl Watches {
    /// Queues a check of a partition that holds transaction state.
    pub(crate) fn look_at(&mut self, ctx: &Context, id: PartitionId) {
        if self.open.insert(id) {
            self.schedule(ctx.now + ASK_AFTER);
        }
    }

    fn schedule(&mut self, at: Time) {
        self.next_look = Some(self.next_look.map_or(at, |n| n.min(at)));
    }

    /// Whether no lock is tracked and no orphan is being finished.
    pub(crate) fn is_idle(&self) -> bool {
        self.met.is_empty() && self.orphans.is_empty()
    }

    pub(crate) fn handle_timeout(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: &mut Gateway,
    ) {
        if self.next_look.is_none_or(|t| t > ctx.now) {
            return;
        }
        self.next_look = None;
        for id in core::mem::take(&mut self.open) {
            if self.look(ctx, replicas, gateway, id) {
                self.open.insert(id);
            }
        }
        let due: Vec<PartitionId> =
            self.remembered.iter().filter(|(_, (_, t))| *t <= ctx.lived).map(|(id, _)| *id).collect();
        for id in due {
            if let Some((up_to, _)) = self.remembered.remove(&id) {
                replicas.propose(id, Command::ForgetCommits { up_to });
            }
        }
        let next = self.met.values().filter(|m| m.asked.is_none()).map(|m| m.next).min();
        let next =
            next.into_iter().chain(self.remembered.values().map(|r| ctx.now + r.1.since(ctx.lived))).min();
        if let Some(at) = next {
            self.schedule(at.max(ctx.now + ASK_AFTER));
        }
    }

    /// Checks a partition's transactions. Returns whether it needs another check.
    fn look(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: &mut Gateway,
        id: PartitionId,
    ) -> bool {
        let Some(p) = replicas.get_mut(id).filter(|p| p.log.is_leader()) else {
            self.met.retain(|(of, _), _| *of != id);
            self.remembered.remove(&id);
            return false;
        };
        if let Some(up_to) = p.records.commits_up_to() {
            self.remembered.entry(id).or_insert((up_to, ctx.lived + ctx.config.commit_memory));
        }
        let patience = ctx.config.lock_patience;
        p.refuse_blocked(
            ctx,
            Time(ctx.now.0.saturating_sub(u64::try_from(patience.as_micros()).unwrap_or(0))),
        );
        let obstacles = p.obstacles();
        let locks: BTreeSet<TxId> = p.records.locks().map(|(_, l)| l.tx).collect();
        self.met.retain(|(of, tx), _| *of != id || locks.contains(tx));
        for tx in &locks {
            let now = ctx.now;
            let fresh = || Met { since: now, asked: None, pause: ASK_AFTER, next: now + ASK_AFTER };
            let m = self.met.entry((id, *tx)).or_insert_with(fresh);
            // A large transaction takes time, and does no harm until it blocks a request.
            let waited = obstacles.get(tx).map(|(first, _)| now.since(*first));
            let is_old = match waited {
                Some(waited) => waited >= ctx.config.lock_age_max,
                None => now.since(m.since) >= ctx.config.lock_age_max.max(ctx.config.operation_deadline),
            };
            if m.asked.is_some() || m.next > now || !is_old && waited.is_none() {
                continue;
            }
            m.asked = Some(now);
            let ask = if is_old { Ask::Do(Action::Abort { tx: *tx }) } else { Ask::Stand(*tx) };
            gateway.begin(ctx, Asker::Watch(id, *tx), tx.partition, ask);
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
        let committed = |(table, number, d): (Index, u64, &Decision)| match d {
            Decision::Committed(parts) => Some((TxId { partition: id, table, number }, parts.clone())),
            Decision::Aborted => None,
        };
        let found: Vec<(TxId, Vec<PartitionId>)> = p.records.orphans().filter_map(committed).collect();
        for (tx, parts) in found {
            if self.orphans.contains_key(&tx) {
                continue;
            }
            self.orphans.insert(tx, parts.iter().copied().collect());
            for part in parts {
                gateway.begin(ctx, Asker::Orphan(tx, part), part, Ask::End(tx, true));
            }
        }
    }

    /// Handles the result of a status check or of an abort.
    pub(crate) fn on_stands(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        (id, tx): (PartitionId, TxId),
        end: &End,
    ) {
        let Some(m) = self.met.get_mut(&(id, tx)) else { return };
        let Some(asked) = m.asked.take() else { return };
        m.pause = (m.pause * 2).min(ASK_AGAIN_MAX);
        m.next = ctx.now + m.pause;
        let at = m.next;
        self.open.insert(id);
        self.schedule(at);
        let standing = match end {
            End::Outcome(Outcome::Stands(standing)) => *standing,
            End::Outcome(Outcome::Applied(Answer::Committed)) => Standing::Committed,
            End::Outcome(Outcome::Applied(Answer::Aborted)) => Standing::Aborted,
            End::Outcome(_) | End::Unavailable(_) | End::Denied(_) | End::Unknown(_) => return,
        };
        replicas.learn_standing(ctx, id, tx, standing, asked);
    }

    /// Handles the result of finishing an orphan in one of its participants.
    pub(crate) fn on_orphan(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: &mut Gateway,
        (tx, part): (TxId, PartitionId),
        end: &End,
    ) {
        let Some(parts) = self.orphans.get_mut(&tx) else { return };
        if !matches!(end, End::Outcome(Outcome::Applied(_))) {
            return gateway.begin(ctx, Asker::Orphan(tx, part), part, Ask::End(tx, true));
        }
        parts.remove(&part);
        if parts.is_empty() {
            self.orphans.remove(&tx);
            replicas.propose(tx.partition, Command::Settled { tx });
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_look
    }
}
