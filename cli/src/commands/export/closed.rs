//! Exports the keys of a node that is closed to clients. Such a node refuses reads, but still takes a
//! *partial* backup, which may lack some partitions. So the export downloads one, and takes the keys from it.

use super::sink::{Sink, temporary_unwritable};
use super::{Counts, Export};
use crate::backups::ttls::now_ms;
use crate::client_error::diagnose;
use crate::partial::Missing;
use crate::transfer::Record;
use backup::{FileError, Reader};
use client::Client;
use errors::Diagnostic;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, Seek, Write};
use std::time::Duration;
use store::LeaseId;
use store::backup::BackupEntry;

fn unreadable(error: FileError) -> Diagnostic {
    error.diagnose("the node's backup")
}

/// Passes each entry of a backup to `visit`, with its time of expiry. Returns what the backup lacks.
fn read(
    mut file: &File,
    mut visit: impl FnMut(BackupEntry, Option<u64>) -> Result<(), Diagnostic>,
) -> Result<Missing, Diagnostic> {
    file.rewind().map_err(|e| temporary_unwritable(&e))?;
    let mut input = BufReader::new(file);
    let mut reader = Reader::open(&mut input, "").map_err(unreadable)?;
    while let Some(block) = reader.next_block().map_err(unreadable)? {
        let entries = block.timed_entries().map_err(|error| error.diagnose("the node's backup"))?;
        entries.into_iter().try_for_each(|(entry, expires_at_ms)| visit(entry, expires_at_ms))?;
    }
    Ok(Missing::of_backup(reader.header()))
}

/// Writes the keys that `export` selects. `why` is the cause of the node's refusal.
pub(super) async fn write(
    client: &Client,
    export: &Export,
    why: &str,
    sink: &mut Sink,
) -> Result<Counts, Diagnostic> {
    let mut file = tempfile::tempfile().map_err(|e| temporary_unwritable(&e))?;
    let mut backup = client.backup_partial().await.map_err(diagnose)?;
    while let Some(chunk) = backup.next().await.map_err(diagnose)? {
        file.write_all(&chunk.data).map_err(|e| temporary_unwritable(&e))?;
    }
    // The file is read twice, because a lease may come after its keys.
    let mut leases = BTreeMap::new();
    let missing = read(&file, |entry, expires_at_ms| {
        if let BackupEntry::Lease { collection, lease, ttl_s } = entry {
            leases.insert((collection, lease), (Duration::from_secs(ttl_s), expires_at_ms));
        }
        Ok(())
    })?;
    // `collections` gets those with an exported key, and `all_collections` every one in the backup.
    let (mut counts, mut collections) = (Counts { missing, ..Counts::default() }, BTreeSet::new());
    let mut all_collections = BTreeSet::<String>::new();
    read(&file, |entry, expires_at_ms| {
        let (collection, key, value, ttl, expires_at_ms) = match entry {
            BackupEntry::Key { key, value, ttl_ms, .. } => {
                (None, key, Some(value), ttl_ms.map(Duration::from_millis), expires_at_ms)
            }
            BackupEntry::Item { collection, item } => {
                let name = String::from_utf8_lossy(collection.as_bytes()).into_owned();
                let (granted, expires_at_ms) =
                    leases.get(&(collection, item.lease)).copied().unwrap_or_default();
                let ttl = (item.lease != LeaseId::NONE).then_some(granted);
                (Some(name), item.key, item.value, ttl, expires_at_ms)
            }
            BackupEntry::Lease { .. } | BackupEntry::Quota { .. } | BackupEntry::KeyQuota { .. } => {
                return Ok(());
            }
        };
        // `--collection` selects one collection, and `--collections` those with a prefix. Either excludes the
        // plain keys.
        let is_covered = match &collection {
            Some(name) => export.covers(name) && export.collection.as_ref().is_none_or(|only| only == name),
            None => export.collection.is_none() && export.collections.is_none(),
        };
        all_collections.extend(collection.clone());
        let is_selected = is_covered && key.as_bytes().starts_with(export.prefix.as_bytes());
        let (Some(value), true) = (value, is_selected) else { return Ok(()) };
        match &collection {
            Some(name) => {
                counts.collection_keys += 1;
                counts.collections += u64::from(collections.insert(name.clone()));
            }
            None => counts.plain_keys += 1,
        }
        // Without a time of expiry, the whole TTL is exported.
        let left = expires_at_ms.map(|at| Duration::from_millis(at.saturating_sub(now_ms())));
        let key = key.as_bytes().to_vec();
        sink.write(Record { collection, key, value, ttl: left.or(ttl), expires_at_ms, flags: None })
    })?;
    // This lets the export notice a `--prefix` that seems to have meant a collection's name.
    for name in all_collections.difference(&collections) {
        export.count_collection(&mut counts, name.clone(), 0);
    }
    counts.warnings.push(format!("these are the keys of a node that is closed to clients, because {why}"));
    Ok(counts)
}
