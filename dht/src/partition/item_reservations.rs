//! Lets a retried transaction reserve keys of a collection, so that it does not conflict again.
//!
//! `reservations` implements this for plain keys. This file maps the keys of a collection, its *items*, to
//! *names* that no plain key can have, so that they share the same table and rules.
//!
//! The client reserves all its items with one request: the read of a point, which is a log position that it
//! needs for its commit anyway (see `points`). That read is answered when the transaction has its turn at
//! each item. Only commits and edits that write those items wait. Revocations and expiries of leases never
//! do, nor do releases of locks.

use super::points::ItemTurn;
use super::quota::current_item;
use super::{AttemptCaller, AttemptEffect, Partition, ReadTarget};
use crate::context::Context;
use messages::commit::{ItemReservation, PointRead};
use store::collection::{KeyRange, Op, RangeEnd, Txn};
use store::key::RESERVED;
use store::{Action, Key};

/// The prefix of the names of one collection's items: the byte `RESERVED`, which begins no client's key, and
/// a hash of the collection's name. An item's name is this prefix and its key, so a range of keys maps to a
/// range of names.
struct Prefix(Vec<u8>);

impl Prefix {
    /// A hash stands for the collection's name, which may be long. A collision would only make a write wait.
    fn of(ctx: &Context, collection: &Key) -> Prefix {
        let (_, _, hash) = ctx.partitions.locate(collection.as_bytes());
        Prefix([&[RESERVED][..], &hash.to_be_bytes()].concat())
    }

    fn name(&self, key: &Key) -> Key {
        Key::new(&[&self.0, key.as_bytes()].concat())
    }

    fn names(&self, span: &KeyRange) -> KeyRange {
        let until = match &span.until {
            RangeEnd::SingleKey => RangeEnd::SingleKey,
            RangeEnd::Before(end) => RangeEnd::Before(self.name(end)),
            RangeEnd::Unbounded => KeyRange::prefix(&self.0).until,
        };
        KeyRange { from: self.name(&span.from), until }
    }

    /// Adds the names that a transaction may write. Both branches count, because it is not yet known which
    /// one runs.
    fn add_written(&self, txn: &Txn, names: &mut Vec<KeyRange>) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Range(_) => {}
                Op::Put(put) => names.push(KeyRange::one(self.name(&put.key))),
                Op::Update(update) => names.push(KeyRange::one(self.name(&update.key))),
                Op::Delete { span, .. } => names.push(self.names(span)),
                Op::Txn(nested) => self.add_written(nested, names),
            }
        }
    }
}

impl Partition {
    /// The names of the items that an action may write. It has to wait while older transactions have reserved
    /// any of them.
    pub(super) fn written_names(&self, ctx: &Context, action: &Action) -> Vec<KeyRange> {
        let mut names = Vec::new();
        // The edit comes either alone (`Action::Edit`) or as part of a commit. Only the former can be the
        // release of a lock.
        if let Some((collection, edit)) = action.edit()
            && let Some(txn) = edit.txn()
            && !(matches!(action, Action::Edit { .. }) && self.only_deletes_a_leased_key(collection, txn))
        {
            Prefix::of(ctx, collection).add_written(txn, &mut names);
        }
        names
    }

    /// Whether a transaction only deletes one key that has a lease, which is how a client releases an
    /// etcd-style lock. Such a deletion need not wait for reservations, because the key could also vanish at
    /// any time with its lease.
    fn only_deletes_a_leased_key(&self, collection: &Key, txn: &Txn) -> bool {
        let [Op::Delete { span, .. }] = &txn.success[..] else { return false };
        span.until == RangeEnd::SingleKey && self.records.collections().get(collection).has_lease(&span.from)
    }

    /// Begins the read of a point. If it names keys, reserves as many of them as the limit on reservations
    /// allows. The read's `extra_retention` is only passed on: it asks the leader to remember the ids of
    /// commits for longer.
    pub(super) fn read_point(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        read: PointRead,
    ) -> AttemptEffect {
        let PointRead { extra_retention, reservation } = read;
        let Some(ItemReservation { collection, keys, turn }) = reservation else {
            return self.handle_read(ctx, caller, ReadTarget::Point(extra_retention));
        };
        // The ages of transactions come from a logical clock, which advances to the latest time that the
        // leader has seen.
        self.pending.locks.raise_clock(turn.clock_us);
        let prefix = Prefix::of(ctx, &collection);
        let mut names: Vec<Key> = keys.iter().map(|key| prefix.name(key)).collect();
        names.sort_unstable();
        // `add` makes the reservation. The read does not wait for a name that it could not reserve.
        names.retain(|name| self.pending.reservations.add(ctx, name, &turn));
        let turn = ItemTurn { names, started_us: turn.started_us, extra_retention };
        self.handle_read(ctx, caller, ReadTarget::ReservedItems(Box::new(turn)))
    }

    /// Whether an action is a commit that has read keys or ranges of its collection which have changed since.
    /// Such a commit is going to be refused, so it need not wait for reservations.
    pub(super) fn has_outdated_reads(&self, action: &Action) -> bool {
        // `ConcludeOnce` is the commit that can have a `part` in a collection. That lists the revision at
        // which each key was read, or 0 if it was absent.
        let Action::ConcludeOnce(conclusion) = action else { return false };
        let Some(part) = &conclusion.collection else { return false };
        let collection = self.records.collections().get(&part.name);
        let revision_of = |key| current_item(&collection, key).map_or(0, |item| item.mod_revision);
        part.reads.iter().any(|(key, read)| revision_of(key) != *read)
            || part.ranges().any(|read| !collection.is_unchanged(read))
    }
}
