//! The keys that retried transactions have reserved at a leader, so that they take turns instead of
//! conflicting again.
//!
//! A client holds no lock between its reads and its commit. After a conflict, its reads therefore reserve
//! their keys. The leader delays such a read while older transactions have reserved the key or wait to write
//! it. The answer begins the transaction's turn, during which younger writes of the key wait. The turn ends
//! with the commit, or expires. A transaction is identified by `started_us`, its start on a logical clock,
//! and a lower value is older.
//!
//! For example, the transactions 10, 20 and 30 have all reserved the key `stock`. The read of 10 is answered
//! at once, and the other two wait. If 10 then commits a write of `stock`, the read of 20 returns the new
//! value, and 30 goes on waiting. If 10 only reads in this partition, both reads are answered together when
//! it ends (invariant 4).
//!
//! A reservation is a hint in the leader's memory. It decides when a request is handled, and never its
//! result.
//!
//! A read arrives at [`Partition::reserve`], and goes on to [`Partition::read_in_turn`] once the leader has
//! confirmed that it still leads. [`Partition::end_turn`] and [`Partition::expire_reservations`] end turns.
//! The writes wait in `key_lock_queue`.
//!
//! A transaction can reserve a plain key, or a key (*item*) or a prefix in a collection. All three are
//! encoded as a `Key`, the reservation's *name* (`reserved_prefixes`), so "key" below means any such name.
//!
//! Invariants:
//! 1. A reservation delays only younger reservations and younger writes of its key, so there is no deadlock
//!    (as in wound-wait locking).
//! 2. It delays a write for at most the setting `lock_age_max`, except that commits wait for the end of a
//!    longer turn. A turn lasts for at most `Config::turn_max`.
//! 3. A read waits for its turn until its gateway gives up. Answering a whole crowd at once would make all
//!    but one conflict.
//! 4. After a turn that has not written the key, more transactions have their turns together. Readers of a
//!    common key, and clients that have vanished, therefore delay the others only briefly.
//!
//! Source: `docs/design/transactions.md`, "Reservations".

use super::blocked::KeyRead;
use super::points::TurnRead;
use super::reserved_prefixes::{ReservedPrefixes, prefix_of};
use super::{AttemptCaller, AttemptEffect, Partition, ReadTarget};
use crate::context::Context;
use core::time::Duration;
use messages::message::{AttemptResult, PartitionOp, Rejection};
use messages::tx::{ReservingRead, Turn, TurnEnd};
use ring::Time;
use std::collections::{BTreeMap, BTreeSet};
use store::Key;
use store::collection::KeyRange;

/// The most reservations in a partition, and the most keys whose reads wait. One transaction can have 10,000
/// keys there.
const RESERVATIONS_MAX: usize = 16 << 10;
/// The memory of a reservation and its waiting read, without the key.
const RESERVATION_BYTES: usize = 256;
/// A turn that has only read its key is followed by this many at once. Readers therefore pass in rounds of 1,
/// 4, 16 and so on.
const TURNS_AFTER_READER: usize = 4;
/// A turn that has expired is followed by this many at once, in case their clients have vanished too. More
/// would overload clients that are merely slow, and let more turns expire.
const TURNS_AFTER_EXPIRY: usize = 32;
/// A read behind more than this many others will wait for long. Its gateway gets a notice, so that it does
/// not repeat the read.
const LONG_QUEUE_MIN: usize = 32;

/// One transaction's place in the queue of one key.
#[derive(Debug)]
struct Reservation {
    /// How long its turn may take.
    duration: Duration,
    /// When it expires: the end of its turn if `has_turn`, and otherwise the end of its wait.
    until: Time,
    has_turn: bool,
}

/// What decides whether a reservation delays a write.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitingWrite {
    pub(super) started_us: u64,
    /// Whether it has waited for `lock_age_max`.
    pub(super) is_overdue: bool,
    /// Whether it is a step of a transaction's commit.
    pub(super) is_commit: bool,
}

/// The transactions that have started between two times, both included.
#[derive(Clone, Copy, Debug)]
struct AgeRange {
    oldest_us: u64,
    youngest_us: u64,
}

/// The reservations of one key.
#[derive(Debug)]
struct Queue {
    /// By the start of the transaction.
    by_age: BTreeMap<u64, Reservation>,
    /// How many of the oldest may have their turns together.
    turns_max: usize,
    /// Covers all transactions whose turns have expired. Their reservations are gone, so `end` recognises a
    /// late commit by this.
    expired: Option<AgeRange>,
    /// Whether a transaction in `expired` has sent its commit after all. The key's clients are then slow and
    /// have not vanished, so their turns last longer.
    is_slow: bool,
}

/// All reservations at the leader of one partition.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    /// By the name of the reservation.
    queues: BTreeMap<Key, Queue>,
    /// Finds the reserved prefixes that cover a key.
    prefixes: ReservedPrefixes,
    /// The number of reservations in all queues.
    len: usize,
    /// The reads that wait for their turns, by the start of the transaction.
    waiting: BTreeMap<u64, Vec<(AttemptCaller, TurnRead)>>,
    /// The number of keys in `waiting`.
    awaited_keys: usize,
    /// The memory of all reservations.
    pub(super) bytes: usize,
}

/// The memory of one reservation of this key.
fn memory_bytes(key: &Key) -> usize {
    RESERVATION_BYTES + key.as_bytes().len()
}

impl Queue {
    fn new() -> Queue {
        Queue { by_age: BTreeMap::new(), turns_max: 1, expired: None, is_slow: false }
    }

    /// Removes the reservation of a transaction that has ended, if it has one, and adapts `turns_max` to how
    /// it has ended.
    fn end(&mut self, started_us: u64, end: TurnEnd) {
        let has_expired =
            self.expired.is_some_and(|ages| (ages.oldest_us..=ages.youngest_us).contains(&started_us));
        let Some(reservation) = self.by_age.remove(&started_us) else {
            // A commit has arrived after its turn had expired. The clients are slow and not gone, so go back
            // to single turns.
            if has_expired && matches!(end, TurnEnd::Writer) {
                self.turns_max = 1;
                self.is_slow = true;
            }
            return;
        };
        if reservation.has_turn {
            self.turns_max = match end {
                // The key is being written, so transactions that read it together would conflict.
                TurnEnd::Writer => 1,
                // `TURNS_AFTER_READER` turns follow (invariant 4). One of them takes the place of this one,
                // hence the `- 1`.
                TurnEnd::Reader => self.turns_max.saturating_add(TURNS_AFTER_READER - 1),
            };
        }
    }

    /// Removes the reservations whose time is over, and adds their transactions to `transactions`.
    fn expire(&mut self, ctx: &Context, transactions: &mut BTreeSet<u64>) {
        for (started_us, ended) in self.by_age.extract_if(.., |_, reservation| reservation.until <= ctx.now) {
            transactions.insert(started_us);
            if !ended.has_turn {
                continue;
            }
            let ages =
                self.expired.get_or_insert(AgeRange { oldest_us: started_us, youngest_us: started_us });
            ages.oldest_us = ages.oldest_us.min(started_us);
            ages.youngest_us = ages.youngest_us.max(started_us);
            // An expiry suggests that the client has vanished. The exception is a short turn at a key whose
            // clients are known to be slow: it began before `is_slow` made the turns longer.
            let may_have_vanished = !self.is_slow || ended.duration >= ctx.config.lock_age_max;
            if may_have_vanished {
                self.turns_max = self.turns_max.max(TURNS_AFTER_EXPIRY);
                self.is_slow = false;
            }
        }
    }

    /// Whether at least `count` reservations are older than this. `count` must be positive.
    fn has_at_least_older(&self, count: usize, started_us: u64) -> bool {
        self.by_age.range(..started_us).nth(count - 1).is_some()
    }

    /// Whether a write has to wait for an older transaction in this queue (invariant 2).
    fn delays(&self, ctx: &Context, write: WaitingWrite) -> bool {
        if !write.is_overdue {
            return self.has_at_least_older(1, write.started_us);
        }
        // An overdue commit still waits for a long turn, because its transaction can take a conflict and
        // queue up. An overdue single write goes ahead, because it would fail instead.
        write.is_commit && self.long_turns(ctx, write.started_us).next().is_some()
    }

    /// The starts of the transactions before `before_us` whose running turns last longer than `lock_age_max`.
    fn long_turns(&self, ctx: &Context, before_us: u64) -> impl Iterator<Item = u64> {
        let short_max = ctx.config.lock_age_max;
        let older = self.by_age.range(..before_us).take(self.turns_max);
        older
            .filter(move |(_, own)| own.has_turn && own.duration > short_max)
            .map(|(started_us, _)| *started_us)
    }
}

impl Reservations {
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether a reservation of a plain key, or of a range with it, delays a write.
    pub(super) fn delays(&self, ctx: &Context, key: &Key, write: WaitingWrite) -> bool {
        // A range follows the rule of `Queue::delays`: an overdue write waits only if it is a commit, and
        // only for a long turn.
        let is_in_range =
            || ctx.reserved_ranges.last_before(key, write.started_us, write.is_overdue).is_some();
        self.queues.get(key).is_some_and(|queue| queue.delays(ctx, write))
            || ((write.is_commit || !write.is_overdue) && is_in_range())
    }

    /// The start of the youngest transaction before `before_us` that has a long turn at the key.
    pub(super) fn long_turn(&self, ctx: &Context, key: &Key, before_us: u64) -> Option<u64> {
        let needs_long_turn = true;
        let at_key = self.queues.get(key).and_then(|queue| queue.long_turns(ctx, before_us).max());
        at_key.max(ctx.reserved_ranges.last_before(key, before_us, needs_long_turn))
    }

    /// Whether a reservation of any key of a range, by its name or by a prefix, delays a write.
    pub(super) fn delays_in(&self, ctx: &Context, span: &KeyRange, write: WaitingWrite) -> bool {
        self.overlapping(span).any(|queue| queue.delays(ctx, write))
    }

    /// The queues of the keys in a range, and of the prefixes inside it and around it.
    fn overlapping<'a>(&'a self, span: &'a KeyRange) -> impl Iterator<Item = &'a Queue> {
        let inside = self.queues.range(span.from.clone()..).take_while(|(key, _)| span.contains(key));
        let around = self.prefixes.covering(&span.from).filter_map(|name| self.queues.get(&name));
        inside.map(|(_, queue)| queue).chain(around)
    }

    /// The callers of the reads that are still waiting.
    pub(super) fn into_callers(self) -> impl Iterator<Item = AttemptCaller> {
        self.waiting.into_values().flatten().map(|(caller, _)| caller)
    }

    /// Whether this transaction has reserved the key, and has not had its turn yet.
    fn is_waiting(&self, key: &Key, started_us: u64) -> bool {
        self.queues.get(key).and_then(|queue| queue.by_age.get(&started_us)).is_some_and(|own| !own.has_turn)
    }

    /// Whether older transactions fill all `turns_max` places of a queue that overlaps `key`. `prefix_of`
    /// decodes the name of a reserved prefix, and is `None` for that of a single key.
    fn is_behind(&self, key: &Key, started_us: u64) -> bool {
        let span = prefix_of(key).map_or_else(|| KeyRange::one(key.clone()), KeyRange::prefix);
        self.overlapping(&span).any(|queue| queue.has_at_least_older(queue.turns_max, started_us))
    }

    /// Whether more than `LONG_QUEUE_MIN` older transactions have reserved the key.
    fn is_far_behind(&self, key: &Key, started_us: u64) -> bool {
        self.queues.get(key).is_some_and(|queue| queue.has_at_least_older(LONG_QUEUE_MIN + 1, started_us))
    }

    /// Whether a write of `span` touches what the sorted `names` reserve: one of them is in `span`, or is a
    /// prefix that covers its start.
    fn any_overlaps(&self, names: &[Key], span: &KeyRange) -> bool {
        let first_from_start = names.get(names.partition_point(|name| *name < span.from));
        if first_from_start.is_some_and(|name| span.contains(name)) {
            return true;
        }
        self.prefixes.covering(&span.from).any(|prefix| names.binary_search(&prefix).is_ok())
    }

    /// Reserves a key, or renews the wait for it, unless there are too many reservations. Returns whether the
    /// transaction has reserved it.
    pub(super) fn add(&mut self, ctx: &Context, key: &Key, turn: &Turn) -> bool {
        let wait_until = ctx.now + ctx.config.operation_deadline;
        if let Some(own) = self.queues.get_mut(key).and_then(|queue| queue.by_age.get_mut(&turn.started_us)) {
            if !own.has_turn {
                own.until = wait_until;
            }
            return true;
        } else if self.len >= RESERVATIONS_MAX {
            return false;
        }
        let duration = Duration::from_millis(turn.duration_ms).min(ctx.config.turn_max());
        let reservation = Reservation { duration, until: wait_until, has_turn: false };
        let queue = self.queues.entry(key.clone()).or_insert_with(Queue::new);
        queue.by_age.insert(turn.started_us, reservation);
        self.prefixes.insert(key);
        self.len += 1;
        self.bytes += memory_bytes(key);
        true
    }

    /// Starts the clock of a transaction's turn at a key, unless the turn has begun already.
    fn begin_turn(&mut self, ctx: &Context, key: &Key, started_us: u64) {
        let Some(queue) = self.queues.get_mut(key) else { return };
        if let Some(own) = queue.by_age.get_mut(&started_us).filter(|own| !own.has_turn) {
            if queue.is_slow {
                own.duration = own.duration.max(ctx.config.lock_age_max);
            }
            own.has_turn = true;
            own.until = ctx.now + own.duration;
        }
    }

    /// The transactions that have no turn yet, but are among the first `turns_max` in the queue of some key.
    fn next_in_line(&self) -> impl Iterator<Item = u64> {
        let heads = self.queues.values().flat_map(|queue| queue.by_age.iter().take(queue.turns_max));
        heads.filter(|(_, reservation)| !reservation.has_turn).map(|(started_us, _)| *started_us)
    }

    /// Removes and returns the waiting reads of one transaction.
    fn take_waiting(&mut self, started_us: u64) -> Vec<(AttemptCaller, TurnRead)> {
        let reads = self.waiting.remove(&started_us).unwrap_or_default();
        self.awaited_keys -= reads.iter().map(|(_, read)| read.names().len()).sum::<usize>();
        reads
    }

    /// Drops the waiting read that an earlier attempt of the caller's operation has left.
    fn drop_earlier_attempt(&mut self, caller: AttemptCaller, started_us: u64) {
        let Some(reads) = self.waiting.get_mut(&started_us) else { return };
        if let Some(position) = reads.iter().position(|(other, _)| other.is_same_operation(caller)) {
            let (_, read) = reads.swap_remove(position);
            self.awaited_keys -= read.names().len();
        }
    }

    /// Calls `remove` on each queue, which may only take reservations away. Then updates the totals, and
    /// drops empty queues.
    fn remove_from_queues(&mut self, mut remove: impl FnMut(&mut Queue)) {
        self.queues.retain(|key, queue| {
            let before = queue.by_age.len();
            remove(queue);
            let removed = before - queue.by_age.len();
            self.len -= removed;
            self.bytes -= removed * memory_bytes(key);
            if queue.by_age.is_empty() {
                self.prefixes.remove(key);
            }
            !queue.by_age.is_empty()
        });
    }
}

/// Estimates the memory of the reservations that an operation asks for, without the first, which is admitted
/// if there is any room. Only `PartitionOp::Point` can have several: it reserves items and prefixes of a
/// collection, and is answered with a log position.
pub(crate) fn further_reservation_bytes(op: &PartitionOp) -> usize {
    let PartitionOp::Point(read) = op else { return 0 };
    read.reservation.iter().flat_map(|reservation| &reservation.keys).skip(1).map(memory_bytes).sum()
}

impl Partition {
    pub(crate) fn has_reservations(&self) -> bool {
        !self.pending.reservations.is_empty()
    }

    /// Reserves a plain key if there is room for that, and begins its read. `handle_read` has a quorum
    /// confirm this leader, and the read then continues in `read_in_turn`. Without a reservation, it waits
    /// for no turn there.
    pub(super) fn reserve(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        read: ReservingRead,
    ) -> AttemptEffect {
        let ReservingRead { key, value_bytes_max, turn } = read;
        if self.pending.reservations.add(ctx, &key, &turn) {
            // The leader's logical clock advances to the latest time that it has seen.
            self.pending.locks.raise_clock(turn.clock_us);
        }
        // The answer includes the log position (*point*) at which the key was read, which the commit can use.
        let read = KeyRead { key, wants_point: true, value_bytes_max, started_us: Some(turn.started_us) };
        self.handle_read(ctx, caller, ReadTarget::ReservedKey(read))
    }

    /// Answers a read for which a quorum has just confirmed this leader: now, or when its transaction has its
    /// turn.
    pub(super) fn read_in_turn(&mut self, ctx: &mut Context, caller: AttemptCaller, read: TurnRead) {
        let started_us = read.started_us();
        let is_repeated = caller.attempt > 1;
        if is_repeated {
            self.pending.reservations.drop_earlier_attempt(caller, started_us);
        }
        // The gateway repeats a read that gets no response, so a read that will wait for long gets a notice.
        // That is expected far back in a queue, or if the gateway has already had to repeat it.
        let is_long_wait = is_repeated
            || read.names().iter().any(|name| self.pending.reservations.is_far_behind(name, started_us));
        if is_long_wait && self.awaits_turn(&read) {
            // For a reserving read, `Locked` is no refusal but a notice that it is queued. The answer follows
            // at its turn.
            caller.respond(ctx, AttemptResult::Rejected(Rejection::Locked));
        }
        self.answer_or_enqueue(ctx, caller, read);
    }

    /// Begins the transaction's turn and answers the read, or adds it to `waiting` if it is not its turn yet.
    fn answer_or_enqueue(&mut self, ctx: &mut Context, caller: AttemptCaller, read: TurnRead) {
        let awaits_turn = self.awaits_turn(&read);
        let reservations = &mut self.pending.reservations;
        let started_us = read.started_us();
        let keys = read.names().len();
        // If too many keys are awaited already, the read is answered out of turn, which risks only a
        // conflict.
        if awaits_turn && reservations.awaited_keys + keys <= RESERVATIONS_MAX {
            reservations.awaited_keys += keys;
            return reservations.waiting.entry(started_us).or_default().push((caller, read));
        }
        for name in read.names() {
            reservations.begin_turn(ctx, name, started_us);
        }
        match read {
            TurnRead::Key(read) => self.read_after_writes(ctx, caller, read),
            // In a collection, the answer is only a log position. The client reads the keys afterwards, and
            // that read waits for the writes which are undecided now.
            TurnRead::Items(turn) => self.answer_point(ctx, caller, turn.extra_retention),
        }
    }

    /// Whether a read has to wait for older transactions: for their reservations, or for their writes.
    fn awaits_turn(&self, read: &TurnRead) -> bool {
        let reservations = &self.pending.reservations;
        let (names, started_us) = (read.names(), read.started_us());
        // A read does not wait if it has no reservation, or if its turn has begun. The turn begins at all of
        // its names together, so the first stands for all.
        if !names.first().is_some_and(|name| reservations.is_waiting(name, started_us)) {
            return false;
        }
        names.iter().any(|name| reservations.is_behind(name, started_us)) || self.awaits_older_write(read)
    }

    /// Whether an older transaction's write of something that the read has reserved is waiting in
    /// `pending.locks`, the leader's queue of writes that a lock or a reservation delays.
    fn awaits_older_write(&self, read: &TurnRead) -> bool {
        let (reservations, locks) = (&self.pending.reservations, &self.pending.locks);
        let started_us = read.started_us();
        match read {
            TurnRead::Key(read) => locks.has_older_write(&read.key, started_us),
            TurnRead::Items(turn) => {
                locks.older_item_writes(started_us).any(|span| reservations.any_overlaps(&turn.names, span))
            }
        }
    }

    /// Reads a key once the writes of it that are in the log, but not decided yet, are applied. An earlier
    /// value would make the transaction conflict again.
    fn read_after_writes(&mut self, ctx: &mut Context, caller: AttemptCaller, read: KeyRead) {
        let writes = self.undecided_commands().filter(|(_, command)| command.may_write(&read.key));
        match writes.last() {
            Some((index, _)) => self.defer_read(caller, ReadTarget::Key(read), index),
            None => self.read_key(ctx, caller, read),
        }
    }

    /// Answers the reads whose turns have come.
    pub(super) fn begin_turns(&mut self, ctx: &mut Context) {
        if !self.pending.reservations.waiting.is_empty() {
            let next = self.pending.reservations.next_in_line().collect();
            self.retry_waiting_reads(ctx, next);
        }
    }

    /// Answers the reads of these transactions, unless they still have to wait.
    fn retry_waiting_reads(&mut self, ctx: &mut Context, transactions: BTreeSet<u64>) {
        for started_us in transactions {
            for (caller, read) in self.pending.reservations.take_waiting(started_us) {
                self.answer_or_enqueue(ctx, caller, read);
            }
        }
    }

    /// Ends the reservations of a transaction that has its outcome, or that no longer waits.
    pub(crate) fn end_turn(&mut self, ctx: &mut Context, started_us: u64, end: TurnEnd) {
        self.pending.reservations.remove_from_queues(|queue| queue.end(started_us, end));
        // Its own waiting reads have no reservation any more, and are answered now.
        self.retry_waiting_reads(ctx, [started_us].into());
        // This lets the delayed writes proceed, and calls `begin_turns`.
        self.grant_locks(ctx);
    }

    /// Ends the reservations that have taken too long, and the waits of the writes that they have delayed for
    /// too long.
    pub(crate) fn expire_reservations(&mut self, ctx: &mut Context) {
        let mut expired = BTreeSet::new();
        self.pending.reservations.remove_from_queues(|queue| queue.expire(ctx, &mut expired));
        if !expired.is_empty() || self.pending.locks.has_overdue_request(ctx) {
            // Reads whose reservations have expired are answered out of turn. Then the delayed writes and the
            // next turns follow.
            self.retry_waiting_reads(ctx, expired);
            self.grant_locks(ctx);
        }
    }
}
