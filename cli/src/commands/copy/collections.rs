//! Copies collections, with their leases. Revisions and history stay behind: the destination numbers its own.
//!
//! A pass reads a collection from both rings in key order and writes the differences. So the last pass, which
//! finds none, has verified every value and lease.
//!
//! Invariant: leased keys are created one by one in their original order, because locks and elections queue
//! by create revision.

use super::counts::Counts;
use super::leases::Leases;
use super::quotas;
use crate::bulk::collections::list_patiently;
use crate::bulk::reader::{Item, Reader};
use crate::bulk::writer::{Write, Writer};
use crate::client_error::diagnose;
use client::Client;
use client::v1::{CollectionSummary, ListResponse};
use errors::Diagnostic;
use std::collections::{BTreeMap, BTreeSet};
use store::collection::CollectionQuota;

/// Keys of one batch.
const BATCH_KEYS_MAX: usize = 100;
/// Bytes of one batch, unless it is a single key. Keys are sent twice, and etcd's API takes 1.5 MiB.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// The copy state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyState {
    /// Written by this run, at this revision of the destination.
    Copied(u64),
    /// The destination already had the same value, written at this revision.
    Skipped(u64),
    /// Another client has written or deleted it at the destination.
    Differs,
}

impl KeyState {
    fn revision(self) -> Option<u64> {
        match self {
            KeyState::Copied(revision) | KeyState::Skipped(revision) => Some(revision),
            KeyState::Differs => None,
        }
    }
}

/// What this run knows of one collection.
#[derive(Debug, Default)]
struct CollectionLedger {
    keys: BTreeMap<Vec<u8>, KeyState>,
    /// Keys that were written or deleted again, or appeared after the first pass.
    changed: BTreeSet<Vec<u8>>,
    /// The keys that this run has deleted at the destination, because the source had deleted them.
    removed: usize,
    bytes: usize,
    passes: usize,
    /// The source's revision before the last pass, if that pass found nothing to write. While the source
    /// stays at that revision, the collection needs no further pass.
    verified: Option<u64>,
    /// Whether a pass has left a key at the destination that the source does not have.
    has_extra_keys: bool,
}

impl CollectionLedger {
    /// Compares one key of both rings, and returns the write that is needed. With `overwrites`, the source
    /// also wins over what other clients have written at the destination.
    fn compare(
        &mut self,
        source: Option<Item>,
        destination: Option<Item>,
        overwrites: bool,
    ) -> Option<Write> {
        let key = &source.as_ref().or(destination.as_ref())?.key;
        let state = self.keys.get(key).copied();
        let written_revision = state.and_then(KeyState::revision);
        // A write is conditional on this revision of the destination's key, where 0 means that it is absent.
        let expected = destination.as_ref().map_or(0, |t| t.changed);
        let Some(item) = source else {
            let item = destination?;
            // The source has deleted a key that this run has copied or skipped. Other keys are left to
            // `extra_keys`.
            if written_revision == Some(expected) {
                return Some(Write { item, is_delete: true, expected, ttl: None });
            }
            self.keys.remove(&item.key);
            self.has_extra_keys = true;
            return None;
        };
        let is_equal = |t: &Item| t.value.as_bytes() == item.value.as_bytes() && t.lease == item.lease;
        let state = match destination {
            Some(t) if is_equal(&t) && matches!(state, Some(KeyState::Copied(_))) => {
                KeyState::Copied(expected)
            }
            Some(t) if is_equal(&t) => KeyState::Skipped(expected),
            // The destination has another value, which this run has not seen there before.
            Some(_) if !overwrites && written_revision != Some(expected) => KeyState::Differs,
            // Another client has deleted the copy. A leased key is written again instead, because it may have
            // expired at the destination while its holder was still renewing it at the source.
            None if !overwrites && state.is_some() && item.lease == 0 => KeyState::Differs,
            Some(_) | None => return Some(Write { item, is_delete: false, expected, ttl: None }),
        };
        self.keys.insert(item.key, state);
        None
    }

    /// Writes a batch and records its result. A batch that conflicts is left to the next pass.
    async fn flush(&mut self, writer: &mut Writer<'_>, batch: Vec<Write>) -> Result<(), Diagnostic> {
        if batch.is_empty() {
            return Ok(());
        }
        let Some(revision) = writer.apply(&batch).await? else { return Ok(()) };
        for Write { item, is_delete, .. } in batch {
            if self.passes > 0 {
                self.changed.insert(item.key.clone());
            }
            if is_delete {
                self.removed += 1;
                self.keys.remove(&item.key);
            } else {
                self.bytes += item.value.as_bytes().len();
                self.keys.insert(item.key, KeyState::Copied(revision));
            }
        }
        Ok(())
    }
}

/// Copies all collections of a ring.
pub(super) struct CollectionCopier {
    from: Client,
    to: Client,
    overwrites: bool,
    leases: Leases,
    ledgers: BTreeMap<String, CollectionLedger>,
    /// The quotas in the source's last list of collections.
    pub(super) quotas: BTreeMap<String, CollectionQuota>,
    /// Whether the source's last list of collections was complete.
    pub(super) are_all_listed: bool,
}

impl CollectionCopier {
    pub(super) fn new(from: Client, to: Client, overwrites: bool) -> CollectionCopier {
        let (leases, tallies) = (Leases::new(from.clone(), to.clone()), BTreeMap::new());
        CollectionCopier {
            from,
            to,
            overwrites,
            leases,
            ledgers: tallies,
            quotas: BTreeMap::new(),
            are_all_listed: true,
        }
    }

    /// Makes one pass over every collection that may have changed. Returns whether there was nothing to
    /// write.
    pub(super) async fn sync(&mut self) -> Result<bool, Diagnostic> {
        let listed: BTreeMap<String, CollectionSummary> =
            self.list().await?.into_iter().map(|s| (s.name.clone(), s)).collect();
        self.quotas = listed
            .values()
            .map(|s| (s.name.clone(), quotas::of(s)))
            .filter(|(_, quota)| quota.is_set())
            .collect();
        // A collection that was emptied is no longer listed, but its keys are still to be deleted.
        let names: BTreeSet<String> = listed.keys().chain(self.ledgers.keys()).cloned().collect();
        let mut has_converged = true;
        for name in names {
            let (revision, leases) = listed.get(&name).map_or((0, 0), |s| (s.revision, s.leases));
            let mut ledger = self.ledgers.remove(&name).unwrap_or_default();
            // Leases come and go without a new revision.
            let is_verified = ledger.verified == Some(revision) && leases == 0;
            let passed = if is_verified { Ok(true) } else { self.pass(&name, &mut ledger).await };
            ledger.verified = matches!(passed, Ok(true)).then_some(revision);
            ledger.passes += 1;
            self.ledgers.insert(name.clone(), ledger);
            has_converged &= passed.map_err(|r| r.with("collection", name))?;
        }
        Ok(has_converged)
    }

    /// The source's collections. `list_patiently` repeats an incomplete listing a few times.
    async fn list(&mut self) -> Result<Vec<CollectionSummary>, Diagnostic> {
        // A list that is too long stays so: there is no point in waiting for it in every pass.
        let listed = if self.are_all_listed {
            list_patiently(&self.from).await
        } else {
            self.from.list_collections().await
        };
        let ListResponse { collections, is_whole } = listed.map_err(diagnose)?;
        self.are_all_listed = is_whole;
        Ok(collections)
    }

    /// Compares a collection in both rings, and writes the differences. Returns whether there were none.
    async fn pass(&self, name: &str, ledger: &mut CollectionLedger) -> Result<bool, Diagnostic> {
        self.leases.sync(name).await.map_err(diagnose)?;
        let (mut source, mut destination) = (Reader::new(&self.from, name), Reader::new(&self.to, name));
        let mut writer = Writer::new(&self.to, name);
        let (mut batch, mut bytes, mut leased, mut is_equal) = (Vec::<Write>::new(), 0, Vec::new(), true);
        while source.peek().await?.is_some() || destination.peek().await?.is_some() {
            let (at_source, at_destination) = source.next_beside(&mut destination).await?;
            let Some(write) = ledger.compare(at_source, at_destination, self.overwrites) else { continue };
            is_equal = false;
            if write.item.lease != 0 && !write.is_delete {
                leased.push(write);
                continue;
            }
            // Keys that are not UTF-8 go through etcd's API, so they cannot share a batch with the others.
            let is_text = |w: &Write| w.item.text_key().is_some();
            let is_full = batch.len() >= BATCH_KEYS_MAX || bytes + write.item.data_bytes() > BATCH_BYTES_MAX;
            if is_full || batch.last().is_some_and(|last| is_text(last) != is_text(&write)) {
                ledger.flush(&mut writer, std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
            bytes += write.item.data_bytes();
            batch.push(write);
        }
        ledger.flush(&mut writer, batch).await?;
        leased.sort_by_key(|w| w.item.created);
        for write in leased {
            // This is false if the lease has ended at the source, and the key with it.
            if self.leases.ensure(name, write.item.lease).await.map_err(diagnose)? {
                ledger.flush(&mut writer, vec![write]).await?;
            }
        }
        Ok(is_equal)
    }

    pub(super) fn has_copied(&self, name: &str) -> bool {
        self.ledgers.contains_key(name)
    }

    /// The copied collections in which the destination may have keys that the source does not.
    pub(super) fn with_extra_keys(&self) -> impl Iterator<Item = String> {
        self.ledgers.iter().filter(|(_, ledger)| ledger.has_extra_keys).map(|(name, _)| name.clone())
    }

    /// Adds the collections' key and lease totals to `counts`.
    pub(super) async fn count(&self, counts: &mut Counts) {
        counts.collections = self.ledgers.len();
        counts.leases = self.leases.count().await;
        for (name, ledger) in &self.ledgers {
            counts.changed += ledger.changed.len();
            counts.removed += ledger.removed;
            counts.bytes += u64::try_from(ledger.bytes).unwrap_or(u64::MAX);
            for (key, state) in &ledger.keys {
                match state {
                    KeyState::Copied(_) => counts.copied += 1,
                    KeyState::Skipped(_) => counts.skipped += 1,
                    KeyState::Differs => {
                        counts.differing += 1;
                        counts.first_differing.get_or_insert_with(|| {
                            let key = errors::key_text(&String::from_utf8_lossy(key));
                            format!("\"{key}\" of the collection \"{}\"", errors::key_text(name))
                        });
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::Value;

    fn item(value: &str, lease: i64, changed: u64) -> Option<Item> {
        Some(Item { key: b"k".to_vec(), value: Value::string(value), lease, created: 1, changed })
    }

    /// Whether the key is deleted or put, and the state that it is left in.
    fn compared(
        state: Option<KeyState>,
        source: Option<Item>,
        destination: Option<Item>,
    ) -> (Option<bool>, Option<KeyState>) {
        let mut ledger = CollectionLedger {
            keys: state.map(|s| (b"k".to_vec(), s)).into_iter().collect(),
            ..CollectionLedger::default()
        };
        let write = ledger.compare(source, destination, false);
        (write.map(|w| w.is_delete), ledger.keys.into_values().next())
    }

    #[test]
    fn changes_and_deletes_are_copied_unless_another_client_wrote_the_key() {
        let (written_revision, differs) = (Some(KeyState::Copied(7)), (None, Some(KeyState::Differs)));
        assert_eq!(compared(written_revision, item("new", 0, 2), item("old", 0, 7)).0, Some(false));
        assert_eq!(compared(written_revision, None, item("old", 0, 7)).0, Some(true));
        assert_eq!(compared(written_revision, item("new", 0, 2), item("theirs", 0, 8)), differs);
        assert_eq!(compared(written_revision, item("new", 0, 2), None), differs);
        assert_eq!(compared(written_revision, None, item("theirs", 0, 8)), (None, None));
        assert_eq!(compared(None, None, item("theirs", 0, 8)), (None, None));
    }

    #[test]
    fn a_lease_is_part_of_what_is_verified() {
        assert_eq!(compared(None, item("v", 5, 2), item("v", 5, 9)), (None, Some(KeyState::Skipped(9))));
        assert_eq!(compared(None, item("v", 5, 2), item("v", 0, 9)), (None, Some(KeyState::Differs)));
        assert_eq!(compared(Some(KeyState::Copied(7)), item("v", 5, 2), None).0, Some(false));
    }
}
