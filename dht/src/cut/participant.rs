//! A leader's part in taking a consistent view of all partitions, for clients' snapshots and for backups. It
//! answers the messages of the node that coordinates this, and keeps the view until its snapshots have ended.
//!
//! The argument `cut` is a cut's id. In the cut's first phase, this node begins a hold in the partitions that
//! it leads, and pins them. In the second phase, it confirms the pins and ends the hold. The cut is then
//! *open*: clients' snapshots, its *readers*, can read its pins.
//!
//! A cut can also be taken for a link of a backup chain. Each partition is then pinned twice: once for any
//! snapshots that share the cut, and once for the backup, which may outlive them.
//!
//! | input | stage afterwards | reply |
//! |---|---|---|
//! | `on_pin` begins the hold | `Pinning` | |
//! | the entries from before the hold are decided, and all partitions are pinned | `Pinned` | `Pinned` |
//! | `on_confirm` ends the hold | `Confirming` | |
//! | quorums have confirmed that this node leads (the *leadership checks*) | open | `Confirmed` or `ChainLinkConfirmed` |
//!
//! A transaction's writes wait in its locks until it commits. So the first reply lists the pinned locks and
//! commit decisions, and the coordinator's confirmation says which of those locks belong to committed
//! transactions.
//!
//! A *move* of a replica to another node changes its partition's log even during a hold, and so fails the
//! cut. After a failed cut, the moves that restore no missing replica therefore wait (`postpone_moves`).
//!
//! Invariants:
//! 1. A pin is read only if its partition's log ended at the pinned entry when the second phase arrived, and
//!    this node has proved that it led then. The first phase therefore needs no leadership check.
//! 2. A hold that has delayed a write is followed by a pause of [`PAUSE_FACTOR`] times its length, for any
//!    coordinator.
//! 3. Data has priority over pins: no write is refused for their memory, and the oldest cut ends when memory
//!    is short.
//! 4. If a cut fails before it is open, a chain link's pins are dropped too. Once it is open, only the backup
//!    releases them.
//! 5. Failed cuts postpone moves for at most half of the time.

use super::{PAUSE_FACTOR, PAUSE_MIN, READERS_MAX, send};
use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::{HOLD_MAX, Partition};
use crate::replication::Replicas;
use crate::replication::proofs::LeadershipProofs;
use core::time::Duration;
use messages::chain::{ChainPins, chain_link_pin};
use messages::cut::{
    CLIENT_SNAPSHOT_TTL_MAX, CUTS_MAX, ClientSnapshotId, CutConfirmation, CutMessage, CutObstacle, CutPins,
};
use messages::partition_set::PartitionSet;
use paxos::Index;
use ring::{NodeRef, PartitionId, Time};
use std::collections::BTreeMap;
use store::TxId;
use store::backup::PinId;
use store::chain::PartitionProgress;

/// The longest pause after a hold that has delayed no write. A refused coordinator is also asked to wait this
/// long, if the obstacle has no known end.
const IDLE_PAUSE: Duration = Duration::from_millis(100);

/// Further failed cuts extend the wait of the moves only during this time from its start. It allows for the
/// transfers that were in progress, which can still fail cuts.
const MOVES_WAIT_RENEWED_MAX: Duration = Duration::from_secs(20);

/// What a cut is taken for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CutPurpose {
    Snapshots,
    /// A backup of a chain. Snapshots may share its cut.
    ChainLink {
        /// Whether moves of replicas to other nodes wait, because they add log entries even during a hold.
        postpones_moves: bool,
    },
}

/// The partitions that a chain link has pinned, each with the log position from which the next backup of the
/// chain continues.
type ChainLinkPartitions = Vec<(PartitionId, PartitionProgress)>;

/// How far the current cut has come.
#[derive(Debug)]
enum Stage {
    /// The first `done_count` partitions of `led` are pinned or left out. The next one waits for its
    /// undecided entries. `pins` collects the reply.
    Pinning { done_count: usize, pins: CutPins },
    /// Waits for the second phase, which has to repeat the nonce of the reply. If this cut is dropped and a
    /// duplicate of the request pins the partitions again, the new pins have another nonce, so the old
    /// confirmation does not apply to them.
    Pinned { nonce: u64 },
    /// Waits for the leadership checks.
    Confirming {
        /// The coordinator's message.
        confirmation: CutConfirmation,
        /// The leadership checks in progress.
        proofs: LeadershipProofs,
        /// The partitions that have passed theirs.
        confirmed: PartitionSet,
    },
}

/// A partition that this node led when the hold began.
#[derive(Clone, Copy, Debug)]
struct LedPartition {
    id: PartitionId,
    /// The end of its log at that time.
    last: Index,
}

/// The cut that is being taken.
#[derive(Debug)]
struct Participation {
    cut: u64,
    coordinator: NodeRef,
    led: Vec<LedPartition>,
    /// Set if the cut is for a chain link.
    chain_link: Option<ChainLinkPartitions>,
    stage: Stage,
    hold_began: Time,
    /// `None` once the hold has ended.
    hold_until: Option<Time>,
    /// When the cut is dropped unless it is open.
    deadline: Time,
}

/// A client's snapshot that reads an open cut.
#[derive(Clone, Copy, Debug)]
struct Reader {
    ends_at: Time,
    /// The user who has opened it, if the client has logged in.
    user: Option<u64>,
}

/// A cut whose pins can be read.
#[derive(Debug)]
struct OpenCut {
    cut: u64,
    /// Its snapshots by their reader ids.
    readers: BTreeMap<u64, Reader>,
    /// When the last snapshot of each user ends.
    users: BTreeMap<u64, Time>,
    /// When the last of all its snapshots ends.
    ends_at: Time,
}

impl OpenCut {
    fn new(now: Time, cut: u64, readers: BTreeMap<u64, Reader>) -> OpenCut {
        let (mut users, mut ends_at) = (BTreeMap::new(), now);
        for &Reader { ends_at: end, user } in readers.values() {
            ends_at = ends_at.max(end);
            if let Some(user) = user {
                let last = users.entry(user).or_insert(end);
                *last = end.max(*last);
            }
        }
        OpenCut { cut, readers, users, ends_at }
    }
}

/// The cut that this node is helping to take, and those whose pins it keeps.
#[derive(Debug, Default)]
pub(super) struct CutParticipant {
    current: Option<Participation>,
    /// The oldest comes first.
    open: Vec<OpenCut>,
    /// No hold begins before this time (invariant 2).
    paused_until: Time,
    /// The last cut for which this node was asked to hold back writes, and the limit on that hold. If that
    /// cut is aborted, moves are postponed.
    last_hold: Option<(u64, Duration)>,
    /// When the last wait of the moves began, and the time before which no other begins (invariant 5).
    moves_waiting_since: Time,
    moves_run_until: Time,
}

/// The id under which the partitions know the hold of a cut. The type is shared with other backups, which can
/// take several rounds of holds. A cut here has only one.
fn hold_id(cut: u64) -> PinId {
    PinId { backup: cut, round: 0 }
}

/// The backup id under which a chain link's pins are kept. The snapshots' pins are kept under the id of the
/// cut itself.
fn chain_link_pins_id(cut: u64) -> u64 {
    chain_link_pin(cut).backup
}

/// Whether a partition has yet to decide the entries that were proposed before the hold.
fn is_draining(replicas: &Replicas, LedPartition { id, last }: LedPartition) -> bool {
    replicas.get(id).is_some_and(|p| p.log.is_leader() && p.log.chosen() < last)
}

/// Pins one partition, and adds its locks and commit decisions to `pins`. A partition that cannot be pinned
/// is left out.
fn pin(p: &mut Partition, cut: u64, pins: &mut CutPins, chain_link: Option<&mut ChainLinkPartitions>) {
    if !p.log.is_leader() || p.records.is_restoring() || p.has_undecided_listing() {
        return;
    }
    let (partition, index) = (p.id, p.log.chosen());
    if let Some(chain_link) = chain_link {
        let Some(progress) = p.records.pin_for_chain_link(chain_link_pin(cut), index) else { return };
        chain_link.push((partition, progress));
    }
    let summary = p.records.pin_for_cut(cut, index);
    pins.partitions.insert(partition);
    pins.locked_by.extend(summary.locked_by);
    pins.commits.extend(summary.commits.into_iter().map(|(session, seq)| TxId { partition, session, seq }));
}

impl CutParticipant {
    /// Handles the first phase: begins a hold of at most `hold`, and pins the partitions that this node
    /// leads.
    pub(super) fn on_pin(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        coordinator: NodeRef,
        cut: u64,
        hold: Duration,
        purpose: CutPurpose,
    ) {
        if self.has_seen(replicas, cut) {
            return;
        }
        let is_chain_link = purpose != CutPurpose::Snapshots;
        // Each replica keeps a log of the keys that have changed, from which the next incremental backup is
        // read. `is_watched` raises the memory limit of those logs. It is set even if this node leads
        // nothing, since it may lead by then.
        ctx.memory.is_watched |= is_chain_link;
        let leading = replicas.iter().filter(|p| p.log.is_leader());
        let mut led: Vec<_> = leading.map(|p| LedPartition { id: p.id, last: p.log.last() }).collect();
        if led.is_empty() {
            return send(ctx, coordinator, CutMessage::Pinned(cut, CutPins::default()));
        }
        let hold = hold.min(HOLD_MAX);
        self.last_hold = Some((cut, hold));
        if let Some((obstacle, pause)) = self.obstacle(ctx, replicas, is_chain_link) {
            return send(ctx, coordinator, CutMessage::Refused(cut, obstacle, pause));
        }
        // A cut that is still in progress is an obstacle only during its hold. After that, the new cut
        // replaces it.
        if let Some(abandoned) = self.current.as_ref().map(|current| current.cut) {
            self.drop_cut(ctx, replicas, abandoned);
        }
        let until = ctx.now + hold;
        for partition in &mut led {
            let Some(p) = replicas.get_mut(partition.id) else { continue };
            // A partition cannot be pinned while a transaction that has listed a range is undecided, so those
            // are aborted. The pin then waits for the entries of the aborts too.
            p.abort_listings(ctx);
            p.begin_hold(hold_id(cut), until);
            if matches!(purpose, CutPurpose::ChainLink { postpones_moves: true }) {
                p.postpone_moves(ctx, until);
            }
            if p.log.last() > partition.last {
                partition.last = p.log.last();
                replicas.mark_unsent(partition.id);
            }
        }
        if is_chain_link {
            // This sets a deadline at which the chain link's pins are dropped if the backup does not use
            // them.
            replicas.expect_pins(ctx, chain_link_pins_id(cut));
        }
        self.current = Some(Participation {
            cut,
            coordinator,
            led,
            chain_link: is_chain_link.then(Vec::new),
            stage: Stage::Pinning {
                done_count: 0,
                pins: CutPins { nonce: ctx.next_id(), ..CutPins::default() },
            },
            hold_began: ctx.now,
            hold_until: Some(until),
            // After the hold, there is time for the confirmation to arrive and for the leadership checks.
            deadline: until + 2 * ctx.timeout(Timing::Reply),
        });
        self.advance(ctx, replicas);
    }

    /// Whether this node has begun this cut before, so that a request for it is a duplicate.
    fn has_seen(&self, replicas: &Replicas, cut: u64) -> bool {
        self.current.as_ref().is_some_and(|current| current.cut == cut)
            || self.open.iter().any(|open| open.cut == cut)
            || replicas.knows_backup(chain_link_pins_id(cut))
    }

    /// Why this node takes part in no cut now, and for how long.
    fn obstacle(
        &self,
        ctx: &Context,
        replicas: &Replicas,
        is_chain_link: bool,
    ) -> Option<(CutObstacle, Duration)> {
        let has_room = || match is_chain_link {
            true => replicas.iter().all(|p| !p.log.is_leader() || p.records.has_room_for_backup()),
            false => self.open.len() < CUTS_MAX,
        };
        let is_holding = self.current.as_ref().is_some_and(|current| current.hold_until.is_some());
        if self.paused_until > ctx.now || is_holding {
            Some((CutObstacle::Pause, self.paused_until.since(ctx.now)))
        } else if !has_room() {
            Some((CutObstacle::TooMany, IDLE_PAUSE))
        } else {
            let is_restoring = replicas.iter().any(|p| p.log.is_leader() && p.records.is_restoring());
            is_restoring.then_some((CutObstacle::Restoring, IDLE_PAUSE))
        }
    }

    /// Handles the second phase: ends the hold, and starts the leadership checks.
    pub(super) fn on_confirm(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        cut: u64,
        mut confirmation: CutConfirmation,
    ) {
        let Some(current) = self.current.as_mut().filter(|current| current.cut == cut) else { return };
        // The nonce shows that these are the pins whose locks and decisions the coordinator has seen.
        if !matches!(current.stage, Stage::Pinned { nonce } if nonce == confirmation.nonce) {
            return;
        }
        // Invariant 1: leadership is proved only for the partitions whose log still ends at the pinned entry.
        let is_unchanged = |p: &Partition| p.at_cut(cut).is_some_and(|view| view.index() == p.log.last());
        // If the coordinator follows this node in a partition, its message can count as its answer to the
        // leadership check. Its `promise_count` shows whether it has promised another leader since its last
        // vote.
        let caller = (current.coordinator.id, confirmation.promise_count);
        let proofs = LeadershipProofs::begin(ctx, replicas, caller, is_unchanged);
        // `resolve_cut` searches this list by bisection.
        confirmation.committed.sort_unstable();
        current.stage = Stage::Confirming { confirmation, proofs, confirmed: PartitionSet::default() };
        self.end_hold(ctx, replicas);
        self.advance(ctx, replicas);
    }

    /// Lets the waiting writes go on, and sets the pause before the next hold.
    fn end_hold(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let Some(current) = &mut self.current else { return };
        let Some(until) = current.hold_until.take() else { return };
        // The end of a hold proposes the writes that have waited, so a longer log counts as a delayed write
        // (invariant 2). So does a waiting joint commit, which the next flush proposes.
        let mut has_delayed = false;
        for LedPartition { id, last } in &current.led {
            replicas.change(*id, |p| {
                p.end_hold(ctx, hold_id(current.cut));
                has_delayed |= p.log.last() > *last || p.has_claims();
            });
        }
        let held_for = ctx.now.min(until).since(current.hold_began);
        let full_pause = held_for * PAUSE_FACTOR;
        let pause = if has_delayed { full_pause } else { full_pause.min(IDLE_PAUSE) };
        self.paused_until = ctx.now + pause.max(PAUSE_MIN);
    }

    /// Pins or confirms the partitions that are ready for it, and replies after the last one.
    fn advance(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let Some(Participation { cut, coordinator, led, chain_link, stage, .. }) = &mut self.current else {
            return;
        };
        match stage {
            Stage::Pinning { done_count, pins } => {
                while let Some(next) = led.get(*done_count).filter(|next| !is_draining(replicas, **next)) {
                    replicas.change(next.id, |p| pin(p, *cut, pins, chain_link.as_mut()));
                    *done_count += 1;
                }
                if *done_count == led.len() {
                    let mut pins = core::mem::take(pins);
                    pins.locked_by.sort_unstable();
                    pins.locked_by.dedup();
                    *stage = Stage::Pinned { nonce: pins.nonce };
                    send(ctx, *coordinator, CutMessage::Pinned(*cut, pins));
                }
            }
            Stage::Pinned { .. } => {}
            Stage::Confirming { proofs, confirmed, .. } => {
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

    /// Completes the current cut: keeps the confirmed pins, registers its snapshots, and replies to the
    /// coordinator.
    fn open_cut(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let Some(Participation { cut, coordinator, led, chain_link, stage, .. }) = self.current.take() else {
            return;
        };
        let Stage::Confirming { confirmation, confirmed, .. } = stage else { return };
        let CutConfirmation { committed, readers, .. } = confirmation;
        // In a confirmed partition, the pin gets the writes of the committed transactions that had locks
        // there. The pins of all other partitions are dropped.
        let mut resolve_pins = |pins_id: u64| {
            for LedPartition { id, .. } in &led {
                replicas.change(*id, |p| match confirmed.contains(*id) {
                    true => p.records.resolve_cut(pins_id, &committed),
                    false => p.records.unpin(pins_id),
                });
            }
        };
        resolve_pins(cut);
        if chain_link.is_some() {
            resolve_pins(chain_link_pins_id(cut));
        }
        // A replica that has moved away during the cut may be neither confirmed nor resolved.
        replicas.unpin_former(ctx, cut);
        // `obstacle` does not apply `CUTS_MAX` to a chain link, so its cut may exceed that limit. It then
        // registers no snapshots, and they cannot be read here.
        let readers_max = if self.open.len() < CUTS_MAX { READERS_MAX } else { 0 };
        let readers = readers.into_iter().take(readers_max).map(|(id, terms)| {
            (id, Reader { ends_at: ctx.now + terms.ttl.min(CLIENT_SNAPSHOT_TTL_MAX), user: terms.user })
        });
        self.open.push(OpenCut::new(ctx.now, cut, readers.collect()));
        let pause = self.paused_until.since(ctx.now);
        let reply = if let Some(mut partitions) = chain_link {
            partitions.retain(|(id, _)| confirmed.contains(*id));
            // Repairing a damaged replica changes values but not their versions, so the backup has to learn
            // of the latest repair.
            CutMessage::ChainLinkConfirmed(cut, ChainPins { partitions, repair: ctx.last_repair }, pause)
        } else {
            CutMessage::Confirmed(cut, confirmed, pause)
        };
        send(ctx, coordinator, reply);
    }

    /// Whether a client's snapshot can still be read here.
    pub(super) fn is_open(&self, ctx: &Context, snapshot: ClientSnapshotId) -> bool {
        let open = self.open.iter().find(|open| open.cut == snapshot.cut);
        open.and_then(|open| open.readers.get(&snapshot.reader))
            .is_some_and(|reader| reader.ends_at > ctx.now)
    }

    /// Whether a user may have another cut: the user reads none, or fewer than the number of cuts that could
    /// still be opened. So no user can take all cuts. With a limit of 8, for example, the first user would
    /// get 4, and the next one 2.
    pub(super) fn has_share_left(&self, ctx: &Context, user: u64) -> bool {
        let held = self.open.iter().filter(|open| open.users.get(&user).is_some_and(|end| *end > ctx.now));
        held.count() < CUTS_MAX.saturating_sub(self.open.len()).max(1)
    }

    /// Ends one snapshot. Its cut is dropped at the next timeout if no other snapshot reads it.
    pub(super) fn release(&mut self, ctx: &Context, snapshot: ClientSnapshotId) {
        if let Some(open) = self.open.iter_mut().find(|open| open.cut == snapshot.cut) {
            open.readers.remove(&snapshot.reader);
            *open = OpenCut::new(ctx.now, open.cut, core::mem::take(&mut open.readers));
        }
    }

    /// Drops all that a failed cut has left, even if this node has confirmed its part.
    pub(super) fn abort(&mut self, ctx: &mut Context, replicas: &mut Replicas, cut: u64) {
        if let Some((_, hold)) = self.last_hold.take_if(|(held_for, _)| *held_for == cut) {
            self.postpone_moves(ctx, hold);
        }
        self.drop_cut(ctx, replicas, cut);
        if replicas.knows_backup(chain_link_pins_id(cut)) {
            replicas.unpin(ctx, chain_link_pins_id(cut));
        }
    }

    /// After a failed cut, makes the moves that restore no missing replica wait until the next cut has ended.
    ///
    /// A change of a partition's leader or members fails a cut, and so can a link that transfers have filled.
    /// A new placement causes both continuously.
    fn postpone_moves(&mut self, ctx: &mut Context, hold: Duration) {
        let is_waiting = ctx.now < ctx.moves_wait_until;
        // A wait either begins, or is extended. Nothing happens in the time that belongs to the moves after a
        // wait, or once the wait has lasted too long.
        if !is_waiting && self.moves_run_until <= ctx.now {
            self.moves_waiting_since = ctx.now;
        } else if !is_waiting || ctx.now.since(self.moves_waiting_since) >= MOVES_WAIT_RENEWED_MAX {
            return;
        }
        // The coordinator's pause, a client's pause before it asks again, and both phases.
        let wait =
            hold * (PAUSE_FACTOR + 2) + ctx.timeout(Timing::AdminRound) + 2 * ctx.timeout(Timing::Reply);
        let until = ctx.moves_wait_until.max(ctx.now + wait);
        ctx.moves_wait_until = until;
        // Invariant 5: the moves then run for as long as they have waited.
        self.moves_run_until = until + until.since(self.moves_waiting_since);
    }

    /// Forgets a current or an open cut, and frees its pins. Those of a chain link stay if the cut was open
    /// (invariant 4).
    fn drop_cut(&mut self, ctx: &mut Context, replicas: &mut Replicas, cut: u64) {
        if self.current.as_ref().is_some_and(|current| current.cut == cut) {
            self.end_hold(ctx, replicas);
            if self.current.take().is_some_and(|current| current.chain_link.is_some()) {
                replicas.unpin(ctx, chain_link_pins_id(cut));
            }
            replicas.unpin(ctx, cut);
        } else if let Some(position) = self.open.iter().position(|open| open.cut == cut) {
            self.open.remove(position);
            replicas.unpin(ctx, cut);
        }
    }

    /// When the next cut has to be dropped, and which one that is.
    fn next_drop(&self, ctx: &Context, replicas: &Replicas) -> Option<(Time, u64)> {
        let current = self.current.as_ref().map(|current| (current.deadline, current.cut));
        let ends = self.open.iter().map(|open| (open.ends_at, open.cut)).chain(current);
        // The open cuts are in order of age, and the current one is the youngest.
        let (_, oldest) = ends.clone().next()?;
        let (earliest_end, earliest) = ends.min()?;
        // Invariant 3: if the pins take too much memory, the oldest cut ends now, unless another is due
        // anyway.
        let must_free_memory = earliest_end > ctx.now && replicas.cut_bytes() > replicas.cut_bytes_max(ctx);
        Some(if must_free_memory { (ctx.now, oldest) } else { (earliest_end, earliest) })
    }

    /// Ends a hold that has run out, continues the current cut, and drops one cut if its end has come.
    pub(super) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        if self.current.as_ref().and_then(|current| current.hold_until).is_some_and(|at| at <= ctx.now) {
            self.end_hold(ctx, replicas);
        }
        self.advance(ctx, replicas);
        if let Some((_, cut)) = self.next_drop(ctx, replicas).filter(|(at, _)| *at <= ctx.now) {
            self.drop_cut(ctx, replicas, cut);
        }
    }

    /// When `handle_timeout` next has something to do.
    pub(super) fn next_timeout(&self, ctx: &Context, replicas: &Replicas) -> Option<Time> {
        let (end, _) = self.next_drop(ctx, replicas)?;
        let Some(current) = &self.current else { return Some(end) };
        let next_advance = match &current.stage {
            Stage::Pinning { done_count, .. } => {
                let can_advance =
                    current.led.get(*done_count).is_none_or(|next| !is_draining(replicas, *next));
                can_advance.then_some(ctx.now)
            }
            Stage::Pinned { .. } => None,
            Stage::Confirming { proofs, .. } => Some(proofs.next_timeout(ctx, replicas)),
        };
        next_advance.into_iter().chain(current.hold_until).chain([end]).min()
    }
}
