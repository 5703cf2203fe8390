//! The keys that retried transactions have reserved at a leader, so that they take turns instead of conflicting again.
//!
//! A reservation is a hint in the leader's memory. It decides when a request is handled, and never its result.
//!
//! Invariants:
//! 1. A reservation delays only younger reservations and younger writes of its key, as wound-wait requires.
//! 2. It delays each of them for at most `lock_age_max`, and lasts at most that long once its read is answered.
//! 3. After a turn that has not written the key, all waiting reads are answered together. Readers of a common key, and
//!    clients that have vanished, therefore form no queue.
//!
//! Source: `docs/design/transactions.md`, "Reservations".

use super::blocked::KeyRead;
use super::points::ItemTurn;
use super::{AttemptCaller, AttemptEffect, Partition, ReadTarget};
use crate::context::Context;
use core::time::Duration;
use messages::message::PartitionOp;
use messages::tx::{ReservingRead, Turn, TurnEnd};
use paxos::EntryPayload;
use ring::Time;
use std::collections::{BTreeMap, BTreeSet};
use store::collection::KeyRange;
use store::transaction::access::LockMode;
use store::{Command, Key};

/// The most reservations in a partition, and the most reads that wait for their turns. The end of a turn visits them all.
const RESERVATIONS_MAX: usize = 1024;
/// The same for the keys of collections, of which one transaction can have 10,000 in a partition.
const ITEM_RESERVATIONS_MAX: usize = 16 << 10;
/// The memory of a reservation and its waiting read, without the key.
const RESERVATION_BYTES: usize = 256;

#[derive(Debug)]
struct Reservation {
    /// How long its turn may take.
    duration: Duration,
    /// The end of its turn, or of its wait for that.
    until: Time,
    has_turn: bool,
}

#[derive(Debug, Default)]
pub(super) struct Reservations {
    /// By key, and then by the start of the transaction.
    all: BTreeMap<(Key, u64), Reservation>,
    /// How many of them are of keys of collections.
    items: usize,
    /// The reads that have passed their leadership checks.
    waiting: Vec<(AttemptCaller, KeyRead)>,
    /// The same for the keys of collections, and the number of their keys.
    waiting_for_items: Vec<(AttemptCaller, Box<ItemTurn>)>,
    awaited_items: usize,
    pub(super) bytes: usize,
}

fn size_bytes(key: &Key) -> usize {
    RESERVATION_BYTES + key.as_bytes().len()
}

impl Reservations {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether a transaction that started before this time has reserved the key.
    pub(super) fn has_older(&self, key: &Key, started_us: u64) -> bool {
        !self.is_empty() && self.all.range((key.clone(), 0)..(key.clone(), started_us)).next().is_some()
    }

    /// The same for any key of a range.
    pub(super) fn has_older_in(&self, span: &KeyRange, started_us: u64) -> bool {
        let following = self.all.range((span.from.clone(), 0)..).map(|(name, _)| name);
        following.take_while(|(key, _)| span.contains(key)).any(|(_, other_us)| *other_us < started_us)
    }

    pub(super) fn into_callers(self) -> impl Iterator<Item = AttemptCaller> {
        let of_items = self.waiting_for_items.into_iter().map(|(caller, _)| caller);
        self.waiting.into_iter().map(|(caller, _)| caller).chain(of_items)
    }

    /// Whether this transaction has reserved the key, and has not had its turn yet.
    pub(super) fn is_waiting(&self, key: &Key, started_us: u64) -> bool {
        self.all.get(&(key.clone(), started_us)).is_some_and(|own| !own.has_turn)
    }

    /// Reserves a key, unless there are too many reservations of its kind. Returns whether the transaction has reserved it.
    pub(super) fn add(&mut self, ctx: &Context, key: &Key, turn: &Turn) -> bool {
        let (name, wait_max) = ((key.clone(), turn.started_us), ctx.config.lock_age_max);
        let is_item = key.is_reserved();
        if is_item && self.items >= ITEM_RESERVATIONS_MAX
            || !is_item && self.all.len() - self.items >= RESERVATIONS_MAX
        {
            return self.all.contains_key(&name);
        }
        self.all.entry(name).or_insert_with(|| {
            self.bytes += size_bytes(key);
            self.items += usize::from(is_item);
            let duration = Duration::from_millis(turn.duration_ms).min(wait_max);
            Reservation { duration, until: ctx.now + wait_max, has_turn: false }
        });
        true
    }

    pub(super) fn begin_turn(&mut self, ctx: &Context, key: &Key, started_us: u64) {
        if let Some(own) = self.all.get_mut(&(key.clone(), started_us)).filter(|own| !own.has_turn) {
            (own.has_turn, own.until) = (true, ctx.now + own.duration);
        }
    }

    /// Whether a further read of this many keys of a collection may wait for its turn.
    pub(super) fn has_room_to_wait(&self, items: usize) -> bool {
        self.waiting_for_items.len() < RESERVATIONS_MAX && self.awaited_items + items <= ITEM_RESERVATIONS_MAX
    }

    pub(super) fn wait_for_items(&mut self, caller: AttemptCaller, turn: Box<ItemTurn>) {
        self.awaited_items += turn.names.len();
        self.waiting_for_items.push((caller, turn));
    }

    /// Removes reservations, and returns the keys of those that had their turns.
    fn remove(&mut self, has_ended: impl Fn(u64, &Reservation) -> bool) -> BTreeSet<Key> {
        let mut keys = BTreeSet::new();
        for ((key, _), ended) in self.all.extract_if(.., |(_, started_us), r| has_ended(*started_us, r)) {
            self.bytes -= size_bytes(&key);
            self.items -= usize::from(key.is_reserved());
            keys.extend(ended.has_turn.then_some(key));
        }
        keys
    }
}

/// About the memory of the reservations that an operation asks for, beyond that of one key.
pub(crate) fn further_reservation_bytes(op: &PartitionOp) -> usize {
    let PartitionOp::Point(read) = op else { return 0 };
    read.reservation.iter().flat_map(|reservation| &reservation.keys).skip(1).map(size_bytes).sum()
}

impl Partition {
    pub(crate) fn has_reservations(&self) -> bool {
        !self.pending.reservations.is_empty()
    }

    /// Reserves a key if there is room for that, and begins its read.
    pub(super) fn reserve(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        read: ReservingRead,
    ) -> AttemptEffect {
        let ReservingRead { key, value_bytes_max, turn } = read;
        if self.pending.reservations.add(ctx, &key, &turn) {
            self.pending.locks.raise_clock(turn.clock_us);
        }
        let read = KeyRead { key, wants_point: true, value_bytes_max, started_us: Some(turn.started_us) };
        self.handle_read(ctx, caller, ReadTarget::ReservedKey(read))
    }

    /// Answers a confirmed read when its transaction has its turn.
    pub(super) fn read_in_turn(&mut self, ctx: &mut Context, caller: AttemptCaller, read: KeyRead) {
        if self.awaits_turn(&read) && self.pending.reservations.waiting.len() < RESERVATIONS_MAX {
            self.pending.reservations.waiting.push((caller, read));
        } else {
            self.begin_turn(ctx, caller, read);
        }
    }

    fn awaits_turn(&self, read: &KeyRead) -> bool {
        let (reservations, key) = (&self.pending.reservations, &read.key);
        read.started_us.is_some_and(|started_us| {
            reservations.is_waiting(key, started_us)
                && (reservations.has_older(key, started_us)
                    || self.pending.locks.has_older_write(key, started_us))
        })
    }

    fn begin_turn(&mut self, ctx: &mut Context, caller: AttemptCaller, read: KeyRead) {
        if let Some(started_us) = read.started_us {
            self.pending.reservations.begin_turn(ctx, &read.key, started_us);
        }
        let writes = self.log.undecided().filter(|(_, entry)| {
            matches!(&entry.command, EntryPayload::Apply(Command::Execute { action, .. })
                if action.locks().any(|lock| lock == (&read.key, LockMode::Exclusive)))
        });
        match writes.last() {
            Some((index, _)) => self.defer_read(caller, ReadTarget::Key(read), index),
            None => self.read_key(ctx, caller, read),
        }
    }

    /// Answers the reads whose turns have come, and all that wait for one of the `unwritten` keys.
    pub(super) fn begin_turns(&mut self, ctx: &mut Context, unwritten: &BTreeSet<Key>) {
        for (caller, read) in core::mem::take(&mut self.pending.reservations.waiting) {
            if unwritten.contains(&read.key) {
                self.begin_turn(ctx, caller, read);
            } else {
                self.read_in_turn(ctx, caller, read);
            }
        }
        self.pending.reservations.awaited_items = 0;
        for (caller, turn) in core::mem::take(&mut self.pending.reservations.waiting_for_items) {
            self.answer_point_in_turn(ctx, caller, turn, unwritten);
        }
    }

    /// Ends the reservations of a transaction that has its outcome.
    pub(crate) fn end_turn(&mut self, ctx: &mut Context, started_us: u64, end: TurnEnd) {
        let keys = self.pending.reservations.remove(|at, _| at == started_us);
        self.grant_locks(ctx);
        if end == TurnEnd::Reader {
            self.begin_turns(ctx, &keys);
        }
    }

    /// Ends the reservations and the waits that have taken too long.
    pub(crate) fn expire_reservations(&mut self, ctx: &mut Context) {
        let (now, count) = (ctx.now, self.pending.reservations.all.len());
        let keys = self.pending.reservations.remove(|_, reservation| reservation.until <= now);
        if self.pending.reservations.all.len() < count || self.pending.locks.has_overdue_request(ctx) {
            self.grant_locks(ctx);
            self.begin_turns(ctx, &keys);
        }
    }
}
