//! Finds and deletes the extra keys, which the destination has after a copy, but the source does not.
//!
//! A ring does not remember deletions, so a key that the source has deleted since an earlier copy looks like
//! one that a client wrote at the destination.
//!
//! Invariants:
//! 1. A key is extra only if a quorum of the source has shown it to be absent.
//! 2. It is deleted only on the condition that it still has the version with which it was found.
//! 3. A key is *held*, and is never deleted, if it has a lease that the source lacks, other than a TTL lease.
//!    Its holder may still renew it, and deleting it would hand a lock to the next waiter.

use super::collections::CollectionCopier;
use super::keys::KeyCopier;
use super::leases;
use crate::bulk::collections::list_patiently;
use crate::bulk::listing::Listing;
use crate::bulk::plain;
use crate::bulk::reader::Reader;
use crate::bulk::writer::{Write, Writer};
use crate::client_error::diagnose;
use client::{Client, Error, Operation};
use errors::{Diagnostic, key_text};
use formats::lease_ids::ttl_of;
use std::collections::{BTreeMap, BTreeSet};
use store::LeaseId;

/// Limits on one call. They are within those of an etcd transaction.
const BATCH_KEYS_MAX: usize = 100;
const BATCH_BYTES_MAX: usize = 64 << 10;

/// A key of the destination, and its version there.
type Found = (Vec<u8>, u64);

/// Keys by collection, where `None` stands for the plain keys. No list is empty.
type ByCollection = BTreeMap<Option<String>, Vec<Found>>;

#[derive(Debug)]
pub(super) struct ExtraKeys {
    unheld: ByCollection,
    held: ByCollection,
}

/// Splits keys into batches within the limits. A batch's keys are either all UTF-8 or all binary, because
/// binary keys can be written only through etcd's API.
fn batches(keys: &[Found]) -> impl Iterator<Item = &[Found]> {
    let (mut count, mut bytes) = (0, 0);
    keys.chunk_by(move |(last, _), (next, _)| {
        (count, bytes) = (count + 1, bytes + last.len());
        let is_alike = str::from_utf8(last).is_ok() == str::from_utf8(next).is_ok();
        let fits = is_alike && count < BATCH_KEYS_MAX && bytes < BATCH_BYTES_MAX;
        if !fits {
            (count, bytes) = (0, 0);
        }
        fits
    })
}

/// Those of some plain keys that a ring does not have.
async fn absent(ring: &Client, keys: &[Found]) -> Result<Vec<Found>, Error> {
    let mut absent = Vec::new();
    for batch in batches(keys) {
        let gets: Vec<_> =
            batch.iter().map(|(key, _)| Operation::get(&String::from_utf8_lossy(key))).collect();
        for (found, answer) in batch.iter().zip(ring.batch(&gets).await?) {
            let exists = match answer {
                Ok(answer) => answer.value.is_some(),
                Err(Error::NotFound(_)) => false,
                // The partition may have briefly lacked a quorum, or the response may have been too large.
                Err(_) => ring.get(&String::from_utf8_lossy(&found.0)).await?.is_some(),
            };
            absent.extend((!exists).then(|| found.clone()));
        }
    }
    Ok(absent)
}

/// The key to which a record belongs. Consul keeps a key's flags and lock in records that continue its name
/// after a NUL.
fn owner(record: &[u8]) -> &[u8] {
    record.split(|byte| *byte == 0).next().unwrap_or(record)
}

/// The extra keys of a collection: those that are held, and the others.
async fn of_collection(copier: &KeyCopier, name: &str) -> Result<(Vec<Found>, Vec<Found>), Diagnostic> {
    // The IDs of the leases that the source has.
    let mirrored = leases::ids(&copier.from, name).await.map_err(diagnose)?;
    let (mut source, mut destination) = (Reader::new(&copier.from, name), Reader::new(&copier.to, name));
    let (mut extra, mut held) = (Vec::new(), BTreeSet::new());
    while destination.peek().await?.is_some() {
        // This takes the next key from both rings in order. It is extra if only the destination has it.
        let (None, Some(item)) = source.next_beside(&mut destination).await? else { continue };
        if item.lease != 0 && !mirrored.contains(&item.lease) && ttl_of(LeaseId(item.lease)).is_none() {
            held.insert(owner(&item.key).to_vec());
        }
        extra.push((item.key, item.changed));
    }
    Ok(extra.into_iter().partition(|(key, _)| held.contains(owner(key))))
}

impl ExtraKeys {
    /// Compares the rings, given the plain keys that each has listed last.
    pub(super) async fn find(
        copier: &KeyCopier,
        collections: &CollectionCopier,
        source: &Listing,
        destination: Listing,
    ) -> Result<ExtraKeys, Diagnostic> {
        let unlisted = destination.keys.into_iter().filter(|(key, _)| !source.keys.contains_key(key));
        let unlisted: Vec<Found> = unlisted.map(|(key, listed)| (key.into_bytes(), listed.version)).collect();
        let mut held = ByCollection::new();
        let mut unheld = BTreeMap::from([(None, absent(&copier.from, &unlisted).await.map_err(diagnose)?)]);
        let listed = list_patiently(&copier.to).await.map_err(diagnose)?.collections;
        // A copied collection is compared if the copy has seen signs of extra keys, even if this list lacks
        // it. All other collections of the destination are compared too.
        let others =
            listed.into_iter().map(|summary| summary.name).filter(|name| !collections.has_copied(name));
        for name in Vec::from_iter(collections.with_extra_keys().chain(others)) {
            let (of_holders, others) = of_collection(copier, &name).await?;
            held.insert(Some(name.clone()), of_holders);
            unheld.insert(Some(name), others);
        }
        for all in [&mut unheld, &mut held] {
            all.retain(|_, keys| !keys.is_empty());
        }
        Ok(ExtraKeys { unheld, held })
    }

    pub(super) fn count(&self) -> usize {
        self.deletable() + self.held.values().map(Vec::len).sum::<usize>()
    }

    /// The number of those that are not held.
    pub(super) fn deletable(&self) -> usize {
        self.unheld.values().map(Vec::len).sum()
    }

    /// Names the first of them.
    pub(super) fn first(&self) -> Option<String> {
        let (collection, keys) = self.unheld.first_key_value().or(self.held.first_key_value())?;
        let key = key_text(&String::from_utf8_lossy(&keys.first()?.0));
        Some(match collection {
            Some(name) => format!("\"{key}\" of the collection \"{}\"", key_text(name)),
            None => format!("\"{key}\""),
        })
    }

    /// Deletes those that are not held, and returns all that may be left.
    pub(super) async fn delete(self, to: &Client) -> Result<ExtraKeys, Diagnostic> {
        let mut left = BTreeMap::new();
        for (collection, keys) in self.unheld {
            let mut kept = Vec::new();
            for batch in batches(&keys) {
                kept.extend(match &collection {
                    Some(name) => delete_items(to, name, batch).await?,
                    None => delete_plain(to, batch).await.map_err(diagnose)?,
                });
            }
            left.extend((!kept.is_empty()).then_some((collection, kept)));
        }
        Ok(ExtraKeys { unheld: left, held: self.held })
    }
}

/// Returns the keys that may be left.
async fn delete_plain(to: &Client, keys: &[Found]) -> Result<Vec<Found>, Error> {
    let deletions: Vec<_> = keys.iter().map(|(key, version)| plain::delete(key, *version)).collect();
    let mut left = Vec::new();
    for (found, result) in keys.iter().zip(plain::write(to, &deletions).await?) {
        match result {
            // A conflict with version 0 means that the key no longer exists.
            Ok(_) | Err(Error::NotFound(_) | Error::Conflict { version: 0, .. }) => {}
            Err(Error::Conflict { .. } | Error::Unknown(_)) => left.push(found.clone()),
            Err(e) => return Err(e),
        }
    }
    Ok(left)
}

/// Like [`delete_plain`], in a collection.
async fn delete_items(to: &Client, name: &str, keys: &[Found]) -> Result<Vec<Found>, Diagnostic> {
    let deletion = |(key, version): &Found| Write::deletion(key, *version);
    let (mut writer, mut left) = (Writer::new(to, name), Vec::new());
    if writer.apply(&Vec::from_iter(keys.iter().map(deletion))).await?.is_none() {
        // `None` means a conflict or an unknown outcome. A batch is atomic, so the keys are now deleted
        // singly: one key that has changed must not keep the others.
        for found in keys {
            left.extend(writer.apply(&[deletion(found)]).await?.is_none().then(|| found.clone()));
        }
    }
    Ok(left)
}
