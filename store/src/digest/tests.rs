use super::*;
use crate::collection::{KeyRange, Op};
use crate::history::{HistoryStep, Rules, Scope};
use crate::testing::{TestLog, blob, change, conclude, edit, key, prepare, put, put_op, rule, tx, txn};
use crate::transaction::access::Access;
use crate::transaction::commit_id::CommitTicket;
use crate::{Change, CollectionEdit, Command, Condition, IncomingSnapshot, LeaseId, SnapshotChunk, Value};
use std::collections::BTreeSet;

fn slices(records: &Records, bytes_max: usize) -> Vec<Digest> {
    let next = |last: &Digest| records.digest(Some(last.next.as_ref()?), bytes_max);
    core::iter::successors(records.digest(None, bytes_max), next).collect()
}

fn chunk(records: &mut Records) -> SnapshotChunk {
    records.begin_snapshot(1);
    records.next_chunk(1, usize::MAX).unwrap()
}

fn copy(records: &mut Records) -> Records {
    IncomingSnapshot::default().receive(chunk(records)).unwrap()
}

/// A state with items in every section but that of histories, whose hashes release 0.8 does not know.
fn sample() -> TestLog {
    let mut log = TestLog::new();
    log.execute(put("plain key", Value::string("plain value")));
    log.execute(change(
        "timed",
        Change::PutFor { value: blob(5000), condition: Condition::Always, ttl_ms: 9 },
    ));
    let keys = vec![(key("timed"), log.index)];
    log.execute(prepare(1, "timed", Access::Read));
    log.apply(&Command::Expire { keys });
    log.execute(prepare(2, "locked key", Access::Write(Intent::Put(Value::string("intent")))));
    let ticket = CommitTicket { id: CommitId::default(), read: None, is_repeated: false };
    log.execute(conclude(Some(tx(3)), Some(ticket), "other", Access::Read));
    for value in ["former value", "current value"] {
        log.execute(txn(vec![put_op("item", Value::string(value))]));
    }
    for id in [-4, 4] {
        log.execute(edit(CollectionEdit::Grant { lease: LeaseId(id), ttl_s: 10 }));
    }
    log
}

#[test]
fn the_smallest_slices_visit_each_item_once() {
    let cursors = slices(&sample().records, 1).into_iter().filter_map(|slice| slice.next);
    let sections: Vec<u8> = cursors.map(|cursor| cursor.section).collect();
    assert_eq!(sections, [1, 2, 3, 4, 5, 6, 6, 7, 8, 9, 9, 10, 11, 11, 12, 12]);
}

/// Nodes of different releases compare these hashes, so the file never changes after a release.
#[test]
fn the_hashes_and_the_ends_of_slices_keep_their_values() {
    let line = |bytes_max| {
        let hashes: Vec<_> =
            slices(&sample().records, bytes_max).iter().map(|s| format!("{:08x}", s.hash)).collect();
        format!("{bytes_max}: {}\n", hashes.join(" "))
    };
    assert_eq!([1, 300, 1 << 20].map(line).concat(), include_str!("protocol-6.txt"));
}

#[test]
fn a_flipped_bit_changes_the_hash() {
    let mut log = sample();
    let intact = postcard::to_vec(&chunk(&mut log.records)).unwrap();
    let mut hashes = BTreeSet::from([log.records.digest(None, usize::MAX).unwrap().hash]);
    for text in ["plain key", "plain value", "locked key", "intent", "item", "former value", "current value"]
    {
        let mut bytes = intact.clone();
        bytes[intact.windows(text.len()).position(|window| window == text.as_bytes()).unwrap()] ^= 1;
        let damaged = IncomingSnapshot::default().receive(postcard::from_bytes(&bytes).unwrap()).unwrap();
        assert!(hashes.insert(damaged.digest(None, usize::MAX).unwrap().hash), "{text}");
    }
}

#[test]
fn the_loss_of_the_items_after_a_full_slice_changes_its_hash() {
    let (empty, other) = (Records::default(), TestLog::new().records);
    assert_ne!(empty.digest(None, 1).unwrap().hash, other.digest(None, 1).unwrap().hash);
}

#[test]
fn a_snapshot_and_released_history_change_no_hash() {
    let mut log = sample();
    for name in ["other item", "item"] {
        log.execute(txn(vec![put_op(name, blob(1))]));
        log.execute(edit(CollectionEdit::Compact { revision: log.index }));
    }
    let mut other = copy(&mut log.records);
    let before = other.collections().get(&key("c")).bytes();
    other.release_history(&key("c"));
    assert!(other.collections().get(&key("c")).bytes() < before);
    assert_eq!(slices(&other, 200), slices(&log.records, 200));
}

#[test]
fn replicas_agree_while_they_purge_at_different_times() {
    let mut log = TestLog::new();
    for number in 0..7000 {
        log.execute(txn(vec![put_op(&format!("key {number}"), blob(1))]));
    }
    log.execute(txn(vec![Op::Delete { span: KeyRange::all(), include_previous: false }]));
    log.records.settle_fully();
    let compact = Command::Compact { collection: key("c"), first: log.index + 1 };
    log.apply(&compact);
    assert!(log.records.collections().get(&key("c")).needs_purge());
    let mut other = copy(&mut log.records);
    for command in [compact, log.command(txn(vec![put_op("key 5", blob(2))]))] {
        log.apply(&command);
        other.apply(log.index, &command);
        assert_eq!(slices(&other, 100), slices(&log.records, 100));
    }
}

#[test]
fn listings_have_each_item_once_and_in_the_order_of_their_names() {
    let mut log = sample();
    let rules = Rules { revision: 1, all: vec![rule(Scope::Keys, "kept")] };
    log.apply(&Command::History(HistoryStep::SetRules(rules)));
    log.execute(put("kept", blob(1)));
    let whole = log.records.list(None, usize::MAX).unwrap();
    assert!(whole.items.is_sorted_by(|a, b| a.0 < b.0));
    let kinds: BTreeSet<&str> = whole.items.iter().map(|(name, _)| name.kind()).collect();
    assert_eq!(kinds, KINDS.into());
    let next = |last: &Listing| log.records.list(Some(last.next.as_ref()?), 1);
    let single = core::iter::successors(log.records.list(None, 1), next).flat_map(|listing| listing.items);
    assert_eq!(single.collect::<Vec<_>>(), whole.items);
}
