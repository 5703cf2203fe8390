//! Reservations of a collection's keys.
//!
//! They are in the same table as those of plain keys, under names that no plain key can have, and follow the same rules.
//! A transaction reserves all its keys of a collection with one read, which is answered when it has its turn at each.
//! Only transactions on keys wait for them. Revocations and expiries of leases never do.

use super::reservations::ITEM_RESERVATIONS_MAX;
use super::{AttemptCaller, AttemptEffect, Partition, ReadTarget};
use crate::context::Context;
use core::time::Duration;
use messages::commit::{ItemReservation, PointRead};
use std::collections::BTreeSet;
use store::collection::{KeyRange, Op, RangeEnd, Txn};
use store::key::RESERVED;
use store::{Action, Key};

/// A read of a point that has reserved keys of a collection.
#[derive(Clone, Debug)]
pub(super) struct ItemTurn {
    /// The names of its reservations, in order.
    pub(super) names: Vec<Key>,
    started_us: u64,
    extra_retention: Duration,
}

/// The name under which a key of a collection is reserved. The names of one collection are contiguous, and in the order of its keys.
fn name_of(collection: &Key, key: &Key) -> Key {
    let len = ring::to_u64(collection.as_bytes().len()).to_be_bytes();
    Key::new(&[&[RESERVED], &len[4..], collection.as_bytes(), key.as_bytes()].concat())
}

/// The names of all keys of a collection that an action may write.
pub(super) fn written_names(action: &Action) -> Vec<KeyRange> {
    let mut names = Vec::new();
    if let Some((collection, edit)) = action.edit()
        && let Some(txn) = edit.txn()
    {
        add_written_names(collection, txn, &mut names);
    }
    names
}

fn add_written_names(collection: &Key, txn: &Txn, names: &mut Vec<KeyRange>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Range(_) => {}
            Op::Put(put) => names.push(KeyRange::one(name_of(collection, &put.key))),
            Op::Update(update) => names.push(KeyRange::one(name_of(collection, &update.key))),
            Op::Delete { span, .. } => {
                let until = match &span.until {
                    RangeEnd::SingleKey => RangeEnd::SingleKey,
                    RangeEnd::Before(end) => RangeEnd::Before(name_of(collection, end)),
                    RangeEnd::Unbounded => {
                        KeyRange::prefix(name_of(collection, &Key::new(b"")).as_bytes()).until
                    }
                };
                names.push(KeyRange { from: name_of(collection, &span.from), until });
            }
            Op::Txn(nested) => add_written_names(collection, nested, names),
        }
    }
}

impl Partition {
    /// Reserves the keys of a read of a point as far as there is room, and begins that read.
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
        self.pending.locks.raise_clock(turn.clock_us);
        let mut names: Vec<Key> = keys.iter().map(|key| name_of(&collection, key)).collect();
        names.sort_unstable();
        names.retain(|name| self.pending.reservations.add(ctx, name, &turn, ITEM_RESERVATIONS_MAX));
        let turn = ItemTurn { names, started_us: turn.started_us, extra_retention };
        self.handle_read(ctx, caller, ReadTarget::ReservedItems(Box::new(turn)))
    }

    /// Answers a confirmed read of a point when its transaction has its turn, or if it waits for an `unwritten` key.
    pub(super) fn answer_point_in_turn(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        turn: Box<ItemTurn>,
        unwritten: &BTreeSet<Key>,
    ) {
        if self.awaits_item_turn(&turn)
            && !turn.names.iter().any(|name| unwritten.contains(name))
            && self.pending.reservations.has_room_to_wait(turn.names.len())
        {
            return self.pending.reservations.wait_for_items(caller, turn);
        }
        turn.names.iter().for_each(|name| self.pending.reservations.begin_turn(ctx, name, turn.started_us));
        // The client reads the keys afterwards, and that read waits for the writes which are undecided now.
        self.answer_point(ctx, caller, turn.extra_retention);
    }

    fn awaits_item_turn(&self, turn: &ItemTurn) -> bool {
        let (reservations, ItemTurn { names, started_us, .. }) = (&self.pending.reservations, turn);
        let is_reserved = |span: &KeyRange| {
            names.get(names.partition_point(|name| *name < span.from)).is_some_and(|name| span.contains(name))
        };
        names.first().is_some_and(|name| reservations.is_waiting(name, *started_us))
            && (names.iter().any(|name| reservations.has_older(name, *started_us))
                || self.pending.locks.older_item_writes(*started_us).any(is_reserved))
    }
}
