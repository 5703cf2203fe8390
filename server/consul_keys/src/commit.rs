//! Turns a draft into a transaction of the collection.
//!
//! A key has up to four records: its value, `\0meta`, `\0lock` and `\0delay`
//! (`docs/design/consul-layout.md`). The draft has a `Slot` for each key, with the records as they were read
//! (`stored`) and the key's state after the request (`entry`). A *tree* is all keys with a prefix. The *lock
//! delay* is the time after a session's end in which no other session may lock its keys.
//!
//! For example, a session locks the existing key `a`, in a draft that was read at revision 50. The
//! transaction compares the revisions of the session's record and of `a`, and requires that no other record
//! of `a` is newer than 50. It then puts `a`, `a\0meta` and `a\0lock`. If another client has taken the lock
//! meanwhile, a comparison fails, and the request starts again with a new draft.
//!
//! Invariants:
//! 1. Its comparisons fail if a record on which the outcome depends has been written, created or deleted
//!    since the draft was read.
//! 2. It writes the value of every key that it changes, so the value's revision is the key's `ModifyIndex`.
//! 3. It never puts and deletes the same record, which the collection would refuse.

use crate::draft::{Draft, Slot};
use crate::layout::{self, Entry, Kind, MetaRecord};
use store::collection::{Compare, CompareOperand, KeyRange, Op, Put, RangeEnd, Relation, Txn};
use store::{Key, LeaseId, Value};

/// The transaction for a draft that was read at `revision`. `None` if it changes nothing.
pub(crate) fn transaction(draft: &Draft, revision: u64) -> Option<Txn> {
    let mut success = Vec::new();
    for (key, slot) in draft.slots.iter().filter(|(_, slot)| slot.is_written) {
        write_records(key, slot, &mut success);
    }
    // A tree inside another deleted tree is dropped, because it would only repeat some of that tree's ranges.
    // Sorting puts each tree directly before those that it contains.
    let mut trees = Vec::from_iter(&draft.deleted_trees);
    trees.sort();
    trees.dedup_by(|inner, outer| inner.as_bytes().starts_with(outer.as_bytes()));
    for prefix in trees {
        success.extend(tree_without_survivors(draft, prefix).into_iter().map(delete));
    }
    (!success.is_empty()).then(|| Txn { compares: compares(draft, revision), success, failure: Vec::new() })
}

/// The comparisons of invariant 1, for the trees that were read, the sessions, and each key. A missing record
/// compares as revision 0.
fn compares(draft: &Draft, revision: u64) -> Vec<Compare> {
    let signed = |revision: u64| i64::try_from(revision).unwrap_or(i64::MAX);
    let not_written = |span| Compare {
        span,
        relation: Relation::Less,
        target: CompareOperand::ModRevision(signed(revision + 1)),
    };
    let unchanged = |key, mod_revision| equal(key, CompareOperand::ModRevision(signed(mod_revision)));
    let mut all: Vec<Compare> = draft.read_trees.iter().map(layout::tree_span).map(not_written).collect();
    all.extend(draft.sessions.values().map(|s| unchanged(layout::session_key(&s.id), s.index)));
    for (key, slot) in &draft.slots {
        let value = slot.stored.get(Kind::Value);
        all.push(match slot.is_read {
            true => unchanged(key.clone(), value.map_or(0, |item| item.mod_revision)),
            // An unconditional write does not depend on the old value, so concurrent ones do not conflict.
            // The key only must not have been created or deleted.
            false => {
                let created = signed(value.map_or(0, |item| item.create_revision));
                equal(key.clone(), CompareOperand::CreateRevision(created))
            }
        });
        all.push(not_written(KeyRange { from: layout::joined(key, b"\0"), ..layout::key_span(key) }));
        // That range finds the key's other records if they were written, but not if they were deleted.
        let others = [Kind::Lock, Kind::Meta].into_iter().filter_map(|kind| slot.stored.get(kind));
        all.extend(others.map(|item| unchanged(item.key.clone(), item.mod_revision)));
    }
    all
}

/// Adds the puts and deletions that take a key's records from `slot.stored` to `slot.entry`.
fn write_records(key: &Key, slot: &Slot, ops: &mut Vec<Op>) {
    let mut set = |kind: Kind, record: Option<(Value, LeaseId)>| match record {
        Some((value, lease)) => ops.push(put(kind.of(key), Some(value), lease)),
        None if slot.stored.get(kind).is_some() => ops.push(delete(KeyRange::one(kind.of(key)))),
        None => {}
    };
    let (entry, holder) = (slot.entry.as_ref(), slot.entry.as_ref().and_then(|entry| entry.holder.as_ref()));
    let lease = entry.map_or(LeaseId::NONE, Entry::lease);
    set(Kind::Value, entry.map(|entry| (entry.value.clone(), lease)));

    let meta = entry.map(meta_of).filter(|meta| *meta != MetaRecord::default());
    let record = meta.map(|meta| (layout::encode(&meta), lease));
    let stored = slot.stored.get(Kind::Meta).and_then(|item| Some((item.value.clone()?, item.lease)));
    // A locked key's meta record is written even if it is unchanged. When the session ends, the key's
    // `ModifyIndex` becomes that record's revision plus one, which must be later than this write.
    if holder.is_some() || record != stored {
        set(Kind::Meta, record);
    }

    match (holder, &slot.new_holder) {
        (Some(holder), Some(session)) => {
            set(Kind::Lock, Some((layout::encode(&holder.lock), holder.lease)));
            let lease = LeaseId(session.record.delay_lease);
            set(Kind::Delay, session.record.delay().map(|delay| (layout::encode(&delay), lease)));
        }
        // Only the end of a session starts a lock delay, so a release or a deletion removes both records.
        // Without a lock, a delay record belongs to a delay that is running, and stays.
        (None, _) if slot.stored.get(Kind::Lock).is_some() => {
            set(Kind::Lock, None);
            set(Kind::Delay, None);
        }
        // The key keeps its holder, or has had none.
        (Some(_), None) | (None, _) => {}
    }
}

fn meta_of(entry: &Entry) -> MetaRecord {
    MetaRecord { flags: entry.flags, lock_index: entry.lock_index, locked: entry.holder.is_some() }
}

/// The ranges of a deleted tree, without the keys that were set afterwards and the records of running lock
/// delays.
fn tree_without_survivors(draft: &Draft, prefix: &Key) -> Vec<KeyRange> {
    let tree = layout::tree_span(prefix);
    let has_prefix = |key: &Key| key.as_bytes().starts_with(prefix.as_bytes());
    let keys = draft
        .slots
        .range(prefix..)
        .take_while(|(key, _)| has_prefix(key))
        .filter(|(_, slot)| slot.entry.is_some());
    let delays =
        draft.delayed_keys.range(prefix..).take_while(|key| has_prefix(key)).map(|key| Kind::Delay.of(key));
    let mut survivors: Vec<(Key, Key)> = keys
        .map(|(key, _)| (key.clone(), layout::key_end(key)))
        .chain(delays.map(|record| (record.clone(), layout::joined(&record, b"\0"))))
        .collect();
    survivors.sort();
    // The result is the gaps between the survivors. A delay record may lie inside a surviving key's range, so
    // `from` must never move back.
    let (mut spans, mut from) = (Vec::new(), tree.from);
    for (first, end) in survivors {
        spans.push(KeyRange { from: from.clone(), until: RangeEnd::Before(first) });
        from = from.max(end);
    }
    spans.push(KeyRange { from, until: tree.until });
    spans.retain(|span| !span.is_empty());
    spans
}

/// Without a value, the record keeps the one that it has.
pub(crate) fn put(key: Key, value: Option<Value>, lease: LeaseId) -> Op {
    Op::Put(Put { key, value, lease: Some(lease), include_previous: false })
}

pub(crate) fn delete(span: KeyRange) -> Op {
    Op::Delete { span, include_previous: false }
}

pub(crate) fn equal(key: Key, target: CompareOperand) -> Compare {
    Compare { span: KeyRange::one(key), relation: Relation::Equal, target }
}

pub(crate) fn branch(condition: Compare, success: Vec<Op>, failure: Vec<Op>) -> Op {
    Op::Txn(Box::new(Txn { compares: vec![condition], success, failure }))
}
