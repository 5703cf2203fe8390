//! Keeps a partition readable as it was at one instant, for a client's read-only snapshot of the whole
//! cluster.
//!
//! Collections keep their earlier revisions. So only plain keys need the mechanism here, and a collection is
//! simply read at an earlier revision.
//!
//! A pin copies no value at first: the first write to a key after the cut *saves* the key's former state in
//! the pin. For example, if `a` is overwritten and `c` is created after the cut, the pin saves the old `a`
//! and "absent" for `c`. A [`CutView`] reads those two from the pin, and all other keys from the current
//! state. Backups use the same `Pin` type, with `is_of_backup` set.
//!
//! A transaction stores its write in a key's lock before it commits, and another partition may record that it
//! has committed. So the node that coordinates the cut collects each pin's summary, and then has the pins
//! *resolve* their locks: a locked key gets the lock's write if the transaction had committed at the cut.
//!
//! Invariant: after its locks are resolved, a pin gives the same state of each key whenever it is read.
//!
//! Source: `docs/design/cuts.md`, "Snapshots for clients".

use super::{Pin, Records};
use crate::backup::{BackupEntry, BackupPosition, PinId, PinSummary};
use crate::collection::KeyRange;
use crate::collections::is_of_clients;
use crate::key::{Key, compare_in_order, in_order};
use crate::record::{Index, RecordRef};
use crate::transaction::TxId;

/// The memory of a pin that has saved nothing.
pub const PIN_BYTES: usize = size_of::<Pin>();

/// A partition as it was at a cut.
#[derive(Clone, Copy, Debug)]
pub struct CutView<'a> {
    records: &'a Records,
    pin: &'a Pin,
}

impl Records {
    /// Pins the plain keys of the current state, whose last log entry is `index`. [`Records::unpin`] drops
    /// the pin. The summary lists the transactions that hold locks or have committed here, for the node that
    /// coordinates the cut.
    pub fn pin_for_cut(&mut self, cut: u64, index: Index) -> PinSummary {
        // A cut's number takes the place of a backup's. `round` counts the attempts of a backup, and is not
        // used here.
        let mut pin = self.pin_plain_keys(PinId { backup: cut, round: 0 }, index);
        // Only the coordinator needs these lists, so the pin does not keep them.
        let without_lists = PinSummary { locked_by: Vec::new(), commits: Vec::new(), ..pin.summary };
        let summary = core::mem::replace(&mut pin.summary, without_lists);
        self.pins.reserve_exact(1);
        self.pins.push(pin);
        summary
    }

    /// Gives the keys that were locked at the cut the writes of the transactions in `committed`, which must
    /// be sorted. `id` names the cut of a client's snapshot, or a chain link.
    pub fn resolve_cut(&mut self, id: u64, committed: &[TxId]) {
        let Some(pin) = self.pins.iter_mut().find(|pin| pin.is_of_cut(id) || pin.is_of_chain_link(id)) else {
            return;
        };
        for (key, lock) in &pin.locks {
            if committed.binary_search(&lock.tx).is_err() {
                continue;
            }
            let position = BackupPosition::Key(key.clone());
            // The key as the lock's write leaves it, which is `None` for a deletion. It replaces the key's
            // saved state.
            let entry = pin.resolve(&position, &[lock.tx]);
            pin.saved_bytes += entry.as_ref().map_or(0, BackupEntry::wire_bytes);
            pin.saved.insert(position, entry);
        }
        pin.locks.clear();
        if let Some(chain_link) = &mut pin.chain_link {
            chain_link.is_resolved = true;
        }
    }

    /// The state at a cut, if this replica has its pin.
    pub fn at_cut(&self, cut: u64) -> Option<CutView<'_>> {
        self.pins.iter().find(|pin| pin.is_of_cut(cut)).map(|pin| CutView { records: self, pin })
    }

    /// The oldest revision at which a snapshot reads the collections. That is a pin's `version_max`, the
    /// highest revision that the partition could have at the cut.
    pub fn oldest_cut_revision(&self) -> Option<Index> {
        self.pins.iter().filter(|pin| !pin.is_of_backup).map(|pin| pin.summary.version_max).min()
    }

    /// Approximate memory of the pins of snapshots.
    #[inline]
    pub fn cut_bytes(&self) -> usize {
        self.pins.iter().filter(|pin| !pin.is_of_backup).map(|pin| PIN_BYTES + pin.saved_bytes).sum()
    }
}

impl Pin {
    fn is_of_cut(&self, cut: u64) -> bool {
        !self.is_of_backup && self.id.backup == cut
    }

    /// Whether it is the pin of this backup, and that backup is a link of a chain.
    fn is_of_chain_link(&self, backup: u64) -> bool {
        self.chain_link.is_some() && self.id.backup == backup
    }
}

/// The record in a pin's saved entry, or `None` if the key was absent at the cut.
fn saved_record(entry: Option<&BackupEntry>) -> Option<RecordRef<'_>> {
    let BackupEntry::Key { value, version, .. } = entry? else { return None };
    Some(RecordRef { version: *version, value: Some(value.into()) })
}

impl<'a> CutView<'a> {
    /// The last log entry of the pinned state.
    pub fn index(self) -> Index {
        self.pin.summary.index
    }

    /// The record of a plain key, if it existed.
    pub fn get(self, key: &Key) -> Option<RecordRef<'a>> {
        match self.pin.saved.get(&BackupPosition::Key(key.clone())) {
            Some(entry) => saved_record(entry.as_ref()),
            // The first change of a key saves it, so this key is unchanged since the cut.
            None => self.records.record(key),
        }
    }

    /// The TTL with which a key was written, if it had one and has changed since the cut.
    pub fn saved_ttl_ms(self, key: &Key) -> Option<u64> {
        let entry = self.pin.saved.get(&BackupPosition::Key(key.clone()))?.as_ref()?;
        if let BackupEntry::Key { ttl_ms, .. } = entry { *ttl_ms } else { None }
    }

    /// The keys of a range whose pinned state may differ from their current one, in order.
    pub fn changed_in(
        self,
        span: &KeyRange,
        is_reversed: bool,
    ) -> impl Iterator<Item = (&'a Key, Option<RecordRef<'a>>)> + use<'a> {
        // This is the first position after all plain keys, and so the end of an unbounded range.
        let after_plain_keys = BackupPosition::Item(Key::new(b""), Key::new(b""));
        let end = span.end().map_or(after_plain_keys, |end| BackupPosition::Key(end.max(span.from.clone())));
        let saved = self.pin.saved.range(BackupPosition::Key(span.from.clone())..end);
        in_order(saved, is_reversed).map_while(|(position, entry)| {
            let BackupPosition::Key(key) = position else { return None };
            Some((key, saved_record(entry.as_ref())))
        })
    }

    /// The plain keys of a range, in order, with their records at the cut. A key that was created later is
    /// yielded with `None` instead of being skipped, so that one call of `next` never passes over many keys.
    pub fn keys_in(
        self,
        span: &KeyRange,
        is_reversed: bool,
    ) -> impl Iterator<Item = (&'a Key, Option<RecordRef<'a>>)> + use<'a> {
        let mut changed = self.changed_in(span, is_reversed).peekable();
        let mut current = self.records.records_in(span, is_reversed).peekable();
        // This merges two ordered lists. If a key is in both, its saved state counts.
        core::iter::from_fn(move || {
            let next_saved = changed.next_if(|(key, _)| {
                current.peek().is_none_or(|(next, _)| compare_in_order(key, next, is_reversed).is_le())
            });
            let Some((saved_key, saved_state)) = next_saved else {
                return current.next().map(|(key, record)| (key, Some(record)));
            };
            current.next_if(|(key, _)| *key == saved_key);
            Some((saved_key, saved_state))
        })
    }

    /// The clients' collections from the name `start` on. Each comes with the revision at which to read it to
    /// see the cut, or with `None` if it is empty and has not changed since the cut. The whole result is
    /// `None` if a collection may have been dropped since.
    pub fn collections_from(
        self,
        start: &Key,
    ) -> Option<impl Iterator<Item = (&'a Key, Option<Index>)> + use<'a>> {
        let collections = &self.records.collections;
        let cut_revision = self.pin.summary.version_max;
        let of_clients = collections.all.range(start.clone()..).filter(|(name, _)| is_of_clients(name));
        // `dropped` is the highest revision of any dropped collection. Such a collection leaves no name
        // behind, so the list could lack one that existed at the cut.
        if collections.dropped > cut_revision {
            return None;
        }
        Some(of_clients.map(move |(name, collection)| {
            let was_empty = collection.is_empty() && collection.revision() <= cut_revision;
            (name, if was_empty { None } else { Some(collection.revision().min(cut_revision)) })
        }))
    }
}
