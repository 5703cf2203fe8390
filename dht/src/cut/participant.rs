//! A leader's side of the cuts for snapshots: its hold, and the life of its pins.
//!
//! Invariants:
//! 1. A pin is read only if its partition's log ended at the pinned entry when the second phase arrived, and this node has
//!    proved that it led then. The first phase therefore needs no leadership check.
//! 2. A hold that has delayed a write is followed by a pause of [`PAUSE_FACTOR`] times its length, for any coordinator.
//! 3. Pins give way to data: no write is refused for their memory, and the oldest cut ends when memory is short.

use super::{PAUSE_FACTOR, PAUSE_MIN, READERS_MAX, send};
use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::{HOLD_MAX, Partition};
use crate::replication::Replicas;
use crate::replication::proofs::LeadershipProofs;
use core::time::Duration;
use messages::cut::{
    CLIENT_SNAPSHOT_TTL_MAX, CUTS_MAX, ClientSnapshotId, CutConfirmation, CutMessage, CutObstacle, CutPins,
};
use messages::partition_set::PartitionSet;
use paxos::Index;
use ring::{NodeRef, PartitionId, Time};
use std::collections::BTreeMap;
use store::TxId;
use store::backup::PinId;

/// The longest pause after a hold that has delayed no write, and the wait for an obstacle without a known end.
const IDLE_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
enum Stage {
    /// This many of the partitions are pinned. The next one waits for its undecided entries.
    Pinning(usize, CutPins),
    Pinned {
        nonce: u64,
    },
    Confirming(CutConfirmation, LeadershipProofs, PartitionSet),
}

/// The cut that is being taken.
#[derive(Debug)]
struct Participation {
    cut: u64,
    coordinator: NodeRef,
    /// The partitions that this node led when the hold began, each with the end of its log.
    led: Vec<(PartitionId, Index)>,
    stage: Stage,
    began: Time,
    hold_until: Option<Time>,
    deadline: Time,
}

/// A cut whose pins can be read.
#[derive(Debug)]
struct OpenCut {
    cut: u64,
    /// The end and the user of each of its snapshots.
    readers: BTreeMap<u64, (Time, Option<u64>)>,
    /// When the last snapshot of each user ends, and when the last of all does.
    users: BTreeMap<u64, Time>,
    ends_at: Time,
}

impl OpenCut {
    fn new(now: Time, cut: u64, readers: BTreeMap<u64, (Time, Option<u64>)>) -> OpenCut {
        let (mut users, mut ends_at) = (BTreeMap::new(), now);
        for &(end, user) in readers.values() {
            ends_at = ends_at.max(end);
            if let Some(user) = user {
                let last = users.entry(user).or_insert(end);
                *last = end.max(*last);
            }
        }
        OpenCut { cut, readers, users, ends_at }
    }
}

#[derive(Debug, Default)]
pub(super) struct CutParticipant {
    current: Option<Participation>,
    /// The oldest comes first.
    open: Vec<OpenCut>,
    paused_until: Time,
}

/// Whether a partition has yet to decide the entries that were proposed before the hold.
fn is_draining(replicas: &Replicas, (id, last): (PartitionId, Index)) -> bool {
    replicas.get(id).is_some_and(|p| p.log.is_leader() && p.log.chosen() < last)
}

fn pin(p: &mut Partition, cut: u64, pins: &mut CutPins) {
    if p.log.is_leader() && !p.records.is_restoring() {
        let (partition, summary) = (p.id, p.records.pin_for_cut(cut, p.log.chosen()));
        pins.partitions.insert(partition);
        pins.locked_by.extend(summary.locked_by);
        pins.commits.extend(summary.commits.into_iter().map(|(session, seq)| TxId {
            partition,
            session,
            seq,
        }));
    }
}

impl CutParticipant {
    pub(super) fn on_pin(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        coordinator: NodeRef,
        cut: u64,
        hold: Duration,
    ) {
        let current = self.current.as_ref().map(|current| current.cut);
        if current == Some(cut) || self.open.iter().any(|open| open.cut == cut) {
            return;
        }
        let led: Vec<_> =
            replicas.iter().filter(|p| p.log.is_leader()).map(|p| (p.id, p.log.last())).collect();
        if led.is_empty() {
            return send(ctx, coordinator, CutMessage::Pinned(cut, CutPins::default()));
        } else if let Some((obstacle, pause)) = self.obstacle(ctx, replicas) {
            return send(ctx, coordinator, CutMessage::Refused(cut, obstacle, pause));
        } else if let Some(abandoned) = current {
            self.drop_cut(ctx, replicas, abandoned);
        }
        let until = ctx.now + hold.min(HOLD_MAX);
        for (id, _) in &led {
            replicas
                .get_mut(*id)
                .into_iter()
                .for_each(|p| p.begin_hold(PinId { backup: cut, round: 0 }, until));
        }
        self.current = Some(Participation {
            cut,
            coordinator,
            led,
            stage: Stage::Pinning(0, CutPins { nonce: ctx.next_id(), ..CutPins::default() }),
            began: ctx.now,
            hold_until: Some(until),
            deadline: until + 2 * ctx.timeout(Timing::Reply),
        });
        self.advance(ctx, replicas);
    }

    /// Why this node takes part in no cut now, and for how long.
    fn obstacle(&self, ctx: &Context, replicas: &Replicas) -> Option<(CutObstacle, Duration)> {
        if self.paused_until > ctx.now || self.current.as_ref().is_some_and(|c| c.hold_until.is_some()) {
            Some((CutObstacle::Pause, self.paused_until.since(ctx.now)))
        } else if self.open.len() >= CUTS_MAX {
            Some((CutObstacle::TooMany, IDLE_PAUSE))
        } else {
            let is_restoring = replicas.iter().any(|p| p.log.is_leader() && p.records.is_restoring());
            is_restoring.then_some((CutObstacle::Restoring, IDLE_PAUSE))
        }
    }

    pub(super) fn on_confirm(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        cut: u64,
        mut confirmation: CutConfirmation,
    ) {
        let Some(current) = self.current.as_mut().filter(|current| current.cut == cut) else { return };
        if !matches!(current.stage, Stage::Pinned { nonce } if nonce == confirmation.nonce) {
            return;
        }
        let is_unchanged = |p: &Partition| p.at_cut(cut).is_some_and(|view| view.index() == p.log.last());
        let caller = (current.coordinator.id, confirmation.promise_count);
        let proofs = LeadershipProofs::begin(ctx, replicas, caller, is_unchanged);
        confirmation.committed.sort_unstable();
        current.stage = Stage::Confirming(confirmation, proofs, PartitionSet::default());
        self.end_hold(ctx, replicas);
        self.advance(ctx, replicas);
    }

    fn end_hold(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let Some(current) = &mut self.current else { return };
        let Some(until) = current.hold_until.take() else { return };
        let mut has_delayed = false;
        for (id, last) in &current.led {
            replicas.change(*id, |p| {
                p.end_hold(ctx, PinId { backup: current.cut, round: 0 });
                has_delayed |= p.log.last() > *last;
            });
        }
        let pause = ctx.now.min(until).since(current.began) * PAUSE_FACTOR;
        self.paused_until = ctx.now + if has_delayed { pause } else { pause.min(IDLE_PAUSE) }.max(PAUSE_MIN);
    }

    /// Pins or confirms the partitions that are ready for it, and replies after the last one.
    fn advance(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let Some(Participation { cut, coordinator, led, stage, .. }) = &mut self.current else { return };
        match stage {
            Stage::Pinning(count, pins) => {
                while let Some((id, _)) = led.get(*count).filter(|next| !is_draining(replicas, **next)) {
                    replicas.change(*id, |p| pin(p, *cut, pins));
                    *count += 1;
                }
                if *count == led.len() {
                    let mut pins = core::mem::take(pins);
                    pins.locked_by.sort_unstable();
                    pins.locked_by.dedup();
                    *stage = Stage::Pinned { nonce: pins.nonce };
                    send(ctx, *coordinator, CutMessage::Pinned(*cut, pins));
                }
            }
            Stage::Pinned { .. } => {}
            Stage::Confirming(_, proofs, confirmed) => {
                while let Some(id) = proofs.pop(ctx, replicas) {
                    confirmed.insert(id);
                }
                proofs.retry(ctx, replicas);
                if proofs.count() == 0 {
                    self.open_cut(ctx, replicas);
                }
            }
        }
    }

    fn open_cut(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let Some(Participation { cut, coordinator, led, stage, .. }) = self.current.take() else { return };
        let Stage::Confirming(CutConfirmation { committed, readers, .. }, _, confirmed) = stage else {
            return;
        };
        for (id, _) in led {
            replicas.change(id, |p| match confirmed.contains(id) {
                true => p.records.resolve_cut(cut, &committed),
                false => p.records.unpin(cut),
            });
        }
        let readers = readers.into_iter().take(READERS_MAX);
        let readers =
            readers.map(|(id, terms)| (id, (ctx.now + terms.ttl.min(CLIENT_SNAPSHOT_TTL_MAX), terms.user)));
        self.open.push(OpenCut::new(ctx.now, cut, readers.collect()));
        send(ctx, coordinator, CutMessage::Confirmed(cut, confirmed, self.paused_until.since(ctx.now)));
    }

    pub(super) fn is_open(&self, ctx: &Context, snapshot: ClientSnapshotId) -> bool {
        let open = self.open.iter().find(|open| open.cut == snapshot.cut);
        open.and_then(|open| open.readers.get(&snapshot.reader)).is_some_and(|(end, _)| *end > ctx.now)
    }

    /// Whether a user holds no cut, or fewer than are free. The first user gets half of them, and the next half of the rest.
    pub(super) fn has_share_left(&self, ctx: &Context, user: u64) -> bool {
        let held = self.open.iter().filter(|open| open.users.get(&user).is_some_and(|end| *end > ctx.now));
        held.count() < CUTS_MAX.saturating_sub(self.open.len()).max(1)
    }

    pub(super) fn release(&mut self, ctx: &Context, snapshot: ClientSnapshotId) {
        if let Some(open) = self.open.iter_mut().find(|open| open.cut == snapshot.cut) {
            open.readers.remove(&snapshot.reader);
            *open = OpenCut::new(ctx.now, open.cut, core::mem::take(&mut open.readers));
        }
    }

    pub(super) fn drop_cut(&mut self, ctx: &mut Context, replicas: &mut Replicas, cut: u64) {
        if self.current.as_ref().is_some_and(|current| current.cut == cut) {
            self.end_hold(ctx, replicas);
            self.current = None;
            replicas.unpin(cut);
        } else if let Some(position) = self.open.iter().position(|open| open.cut == cut) {
            self.open.remove(position);
            replicas.unpin(cut);
        }
    }

    /// The cut that ends next, and when.
    fn next_end(&self, ctx: &Context, replicas: &Replicas) -> Option<(Time, u64)> {
        let current = self.current.as_ref().map(|current| (current.deadline, current.cut));
        let ends = self.open.iter().map(|open| (open.ends_at, open.cut)).chain(current);
        let ((_, oldest), first) = (ends.clone().next()?, ends.min()?);
        let gives_way = first.0 > ctx.now && replicas.cut_bytes() > replicas.cut_bytes_max(ctx);
        Some(if gives_way { (ctx.now, oldest) } else { first })
    }

    pub(super) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        if self.current.as_ref().and_then(|current| current.hold_until).is_some_and(|at| at <= ctx.now) {
            self.end_hold(ctx, replicas);
        }
        self.advance(ctx, replicas);
        if let Some((_, cut)) = self.next_end(ctx, replicas).filter(|(at, _)| *at <= ctx.now) {
            self.drop_cut(ctx, replicas, cut);
        }
    }

    pub(super) fn next_timeout(&self, ctx: &Context, replicas: &Replicas) -> Option<Time> {
        let (end, _) = self.next_end(ctx, replicas)?;
        let Some(current) = &self.current else { return Some(end) };
        let progress = match &current.stage {
            Stage::Pinning(count, _) => {
                current.led.get(*count).is_none_or(|next| !is_draining(replicas, *next)).then_some(ctx.now)
            }
            Stage::Pinned { .. } => None,
            Stage::Confirming(_, proofs, _) => Some(proofs.next_timeout(ctx, replicas)),
        };
        progress.into_iter().chain(current.hold_until).chain([end]).min()
    }
}
