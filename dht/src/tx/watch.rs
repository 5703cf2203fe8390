//! What transactions leave at the partitions that this node leads: locks whose coordinator is slow or gone, committed
//! transactions without a coordinator, and the ids of commits that may be asked for again.
//!
//! Keeps:
//! 1. A lock is installed or dropped only as its decision says.
//! 2. A transaction that somebody waits for and that is undecided for too long is aborted, where its decision stands.
//! 3. A commit without coordinator is brought to every partition before it is forgotten.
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

/// Most transactions end by themselves before anybody asks.
const ASK_AFTER: Duration = Duration::from_millis(3);
/// The longest time between two questions about one transaction.
const ASK_AGAIN_MAX: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Met {
    since: Time,
    /// When the question that is under way was asked.
    asked: Option<Time>,
    pause: Duration,
    next: Time,
}

/// The transactions met at this node's partitions.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    open: BTreeSet<PartitionId>,
    met: BTreeMap<(PartitionId, TxId), Met>,
    orphans: BTreeMap<TxId, BTreeSet<PartitionId>>,
    /// By partition: the last commit that is to be forgotten, and when, by the time lived through.
    remembered: BTreeMap<PartitionId, (Index, Time)>,
    next_look: Option<Time>,
}

impl Watches {
    /// A partition led here has something of transactions.
    pub(crate) fn look_at(&mut self, ctx: &Context, id: PartitionId) {
        if self.open.insert(id) {
            self.schedule(ctx.now + ASK_AFTER);
        }
    }

    fn schedule(&mut self, at: Time) {
        self.next_look = Some(self.next_look.map_or(at, |n| n.min(at)));
    }

    /// Whether no lock is watched and no transaction is ended for others.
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

    /// Looks at a partition; tells whether it is to be looked at again.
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
            // A large transaction takes its time, and harms nobody before somebody waits.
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

    /// Committed transactions whose coordinator is gone are ended by who leads their decision's partition.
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

    /// The question where a transaction stands was answered.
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

    /// A transaction without coordinator was ended in one of its partitions.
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
