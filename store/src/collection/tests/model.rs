//! Compares a collection with a model that keeps a full copy of each revision, while the collection settles
//! at random times, is pinned by a backup, and is replaced by its own snapshots.

use crate::admin::AdminStep;
use crate::backup::{BackupEntry, PinId};
use crate::collection::{
    CollectionItem, KeyRange, Op, OrderBy, PageBudget, Projection, Put, RangeEnd, RangeOrder, RangePage,
    RangeQuery, RangeResult, Txn,
};
use crate::testing::{TestLog, blob, edit, key};
use crate::{Action, Collection, CollectionEdit, Command, IncomingSnapshot, Index, Key, LeaseId};
use proptest::prelude::*;
use ring::to_u64;
use std::collections::{BTreeMap, BTreeSet};

const KEYS: u16 = 400;
const LEASES: i64 = 12;
const PIN: PinId = PinId { backup: 1, round: 0 };

fn name(number: u16) -> Key {
    key(&format!("{number:03}"))
}

fn span(first: u16, count: u16) -> KeyRange {
    KeyRange { from: name(first), until: RangeEnd::Before(name(first + count)) }
}

type State = BTreeMap<Key, CollectionItem>;

#[derive(Default)]
struct Model {
    state: State,
    leases: BTreeSet<LeaseId>,
    /// The state after each revision, and the keys of its events.
    revisions: BTreeMap<Index, (State, Vec<Key>)>,
}

impl Model {
    fn put(&mut self, revision: Index, put: &Put) -> Key {
        let (create_revision, version) =
            self.state.get(&put.key).map_or((revision, 1), |i| (i.create_revision, i.version + 1));
        let (key, value, lease) = (put.key.clone(), put.value.clone(), put.lease.unwrap());
        self.state.insert(
            key.clone(),
            CollectionItem { key, value, create_revision, mod_revision: revision, version, lease },
        );
        put.key.clone()
    }

    fn delete(&mut self, selects: &dyn Fn(&CollectionItem) -> bool) -> Vec<Key> {
        self.state.extract_if(.., |_, item| selects(item)).map(|(key, _)| key).collect()
    }

    fn backup(&self) -> Vec<BackupEntry> {
        let leases =
            self.leases.iter().map(|&lease| BackupEntry::Lease { collection: key("c"), lease, ttl_s: 1 });
        leases
            .chain(
                self.state
                    .values()
                    .map(|item| BackupEntry::Item { collection: key("c"), item: item.clone() }),
            )
            .collect()
    }
}

struct Run {
    lazy: TestLog,
    /// A replica that settles after each entry.
    eager: TestLog,
    model: Model,
    incoming: IncomingSnapshot,
    pinned: Option<(Index, Vec<BackupEntry>)>,
}

impl Run {
    fn apply(&mut self, command: &Command, changed: Vec<Key>) {
        assert_eq!(self.lazy.apply(command), self.eager.apply(command));
        self.eager.records.settle_fully();
        if !changed.is_empty() {
            self.model.revisions.insert(self.lazy.index, (self.model.state.clone(), changed));
        }
    }

    fn edit(&mut self, change: CollectionEdit, changed: Vec<Key>) {
        self.apply(&self.lazy.command(edit(change)), changed);
    }

    fn step(&mut self, kind: u8, first: u16, count: u16) {
        let (revision, lease) = (self.lazy.index + 1, LeaseId(1 + i64::from(first % 3)));
        let txn = |success| CollectionEdit::LiveTxn(Txn { success, ..Txn::default() });
        match kind {
            0..=4 => {
                let lease = Some(self.model.leases.get(&lease).copied().unwrap_or_default());
                let put =
                    |n| Put { key: name(n), value: Some(blob(kind.into())), lease, include_previous: true };
                let puts: Vec<Put> =
                    (first..first + count).rev().step_by(1 + usize::from(kind / 3)).map(put).collect();
                let changed = puts.iter().map(|put| self.model.put(revision, put)).collect();
                self.edit(txn(puts.into_iter().map(Op::Put).collect()), changed);
            }
            5..=6 => {
                let spans = [span(first, count), span(first / 2, count)];
                let changed = spans
                    .iter()
                    .flat_map(|span| self.model.delete(&|item| span.contains(&item.key)))
                    .collect();
                self.edit(txn(spans.map(|span| Op::Delete { span, include_previous: true }).into()), changed);
            }
            7..=8 => {
                for lease in (1..=1 + i64::from(count) % LEASES).map(LeaseId) {
                    self.model.leases.insert(lease);
                    self.edit(CollectionEdit::Grant { lease, ttl_s: 1 }, Vec::new());
                }
            }
            9..=10 => {
                self.model.leases.remove(&lease);
                let changed = self.model.delete(&|item| item.lease == lease);
                self.edit(CollectionEdit::Revoke { lease }, changed);
            }
            11 => {
                let first = revision.saturating_sub(u64::from(count % 8));
                self.apply(&Command::Compact { collection: key("c"), first }, Vec::new());
            }
            12 if count < 40 => {
                self.model = Model::default();
                self.apply(
                    &self.lazy.command(Action::Administer { collection: key("c"), step: AdminStep::Delete }),
                    Vec::new(),
                );
            }
            12 => self.lazy.records.release_history(&key("c")),
            13 => self.lazy.records.settle(&mut count.into()),
            14 => {
                self.check_pin();
                self.lazy.records.pin(PIN, self.lazy.index).unwrap();
                self.pinned = Some((self.lazy.index, self.model.backup()));
            }
            _ => _ = (0..count / 8).any(|_| self.send_chunk(8 * usize::from(first))),
        }
    }

    /// Returns whether the snapshot is complete, and has replaced its sender.
    fn send_chunk(&mut self, bytes_max: usize) -> bool {
        let Some(chunk) = self.lazy.records.next_chunk(1, bytes_max) else {
            self.lazy.records.begin_bounded_snapshot(1, 1 << 20);
            self.incoming = IncomingSnapshot::default();
            return false;
        };
        let Some(received) = self.incoming.receive(chunk) else { return false };
        self.check_pin();
        self.lazy.records = received;
        true
    }

    fn check_pin(&mut self) {
        let Some((index, expected)) = self.pinned.take() else { return };
        let page = |after: Option<&_>| self.lazy.records.pinned_page((PIN, index), after, &[], 100);
        let pages = core::iter::successors(page(None), |last| page(Some(last.next.as_ref()?)));
        assert_eq!(pages.flat_map(|page| page.entries).collect::<Vec<_>>(), expected);
        self.lazy.records.unpin(PIN.backup);
    }

    fn check_reads(&self, first: u16, count: u16) {
        let [c, eager] = [&self.lazy, &self.eager].map(|log| log.records.collections().get(&key("c")));
        assert_eq!(self.lazy.records.violation().or(self.eager.records.violation()), None);
        assert_eq!((c.len(), c.data_bytes()), (self.model.state.len(), eager.data_bytes()));
        let hashes = [&self.lazy, &self.eager].map(|log| log.records.digest(None, usize::MAX).unwrap().hash);
        assert_eq!(hashes[0], hashes[1]);
        assert!(c.leases().map(|(id, _)| id).eq(self.model.leases.iter().copied()));
        for lease in (1..=3).map(LeaseId) {
            let expected = self.model.state.values().filter(|item| item.lease == lease).map(|item| &item.key);
            assert_eq!(c.lease_key_count(lease), expected.clone().count());
            assert!(c.lease_keys(lease, key("")).eq(expected));
        }
        let earlier =
            self.model.revisions.range(c.compacted()..).rev().take(3).map(|(r, (state, _))| (*r, state));
        for (revision, state) in earlier.chain([(0, &self.model.state)]) {
            let range = RangeQuery {
                revision,
                limit: u64::from(count % 5 * count / 4),
                order: RangeOrder { by: OrderBy::Key, is_descending: first % 2 == 1 },
                projection: if count % 7 == 1 { Projection::Count } else { Projection::All },
                mod_revision: (if count % 3 == 1 { self.lazy.index / 2 } else { 0 }, 0),
                ..RangeQuery::of(span(first / 4, 3 * count))
            };
            check_range(&c, state, &range);
        }
    }

    fn check_events(&self) {
        let c = self.lazy.records.collections().get(&key("c"));
        for (revision, (state, keys)) in self.model.revisions.range(c.compacted()..) {
            let read = c.changes(revision - 1, false, 1).unwrap().pop().unwrap_or_else(|| {
                let mut large = c.large_revision_after(revision - 1).unwrap();
                assert!((0..KEYS).any(|_| c.read_events(&mut large, false, &mut 7).unwrap()));
                large.read
            });
            let events =
                read.events.iter().map(|e| (&e.current.key, e.current.value.as_ref().map(|_| &e.current)));
            assert!(events.eq(keys.iter().map(|key| (key, state.get(key)))));
        }
    }
}

fn check_range(c: &Collection, state: &State, range: &RangeQuery) {
    let mut read = RangePage { next: Some(range.span.from.clone()), ..RangePage::default() };
    while let Some(from) = read.next.take() {
        let rest = RangeQuery { span: KeyRange { from, ..range.span.clone() }, ..range.clone() };
        read.append(c.page(&rest, PageBudget { keys_max: 90, bytes_max: 3000 }).unwrap());
    }
    let present = state.values().filter(|item| range.span.contains(&item.key));
    let matching = present.clone().filter(|item| item.mod_revision >= range.mod_revision.0);
    let expected = RangePage {
        count: to_u64(present.count()),
        matches: to_u64(matching.clone().count()),
        items: if range.projection == Projection::All { matching.cloned().collect() } else { Vec::new() },
        ..RangePage::default()
    };
    for by in [OrderBy::Key, OrderBy::Version, OrderBy::CreateRevision, OrderBy::Value] {
        let sorted = RangeQuery { order: RangeOrder { by, ..range.order }, ..range.clone() };
        assert_eq!(
            RangeResult { revision: 0, ..c.range(&sorted).unwrap() },
            sorted.sort_and_limit(expected.clone())
        );
    }
    if range.revision == 0 {
        let since = range.mod_revision.0;
        let modified = c.modified_since(&range.span, since).filter(|v| v.mod_revision >= since);
        assert_eq!(to_u64(modified.count()), expected.matches);
    }
    assert_eq!(range.sort_and_limit(read), range.sort_and_limit(expected));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    #[ignore = "slow, but in the gate"]
    fn no_result_depends_on_when_a_collection_settles(
        steps in proptest::collection::vec((0..18u8, 0..KEYS, 1..200u16), 1..50)
    ) {
        let (model, incoming) = Default::default();
        let mut run = Run { lazy: TestLog::new(), eager: TestLog::new(), model, incoming, pinned: None };
        for (kind, first, count) in steps {
            run.step(kind, first, count);
            run.check_reads(first, count);
        }
        prop_assert!((0..2000).any(|_| run.send_chunk(4000)));
        run.lazy.records.settle_fully();
        run.check_reads(0, 200);
        run.check_events();

        // Without history, both replicas hold exactly the same.
        for _ in 0..4 {
            run.step(0, 900, 1);
            run.step(11, 0, 0);
        }
        run.lazy.records.settle_fully();
        prop_assert_eq!(run.lazy.records.collections(), run.eager.records.collections());
    }
}
