//! Finds and deletes the *extra keys* of `import --delete`, which the ring has under the selected prefixes,
//! but the backup does not. They are listed twice: for the *preview* that the user confirms, and to delete
//! them.
//!
//! In the collection of Consul's API, a key has up to four *records*: the value under the key itself, and its
//! flags, its lock and its lock delay under `KEY\0KIND` (`consul_keys::layout`).
//!
//! Invariants:
//! 1. A key is deleted only if the preview has counted it, and only on the condition that it still has the
//!    version that the preview saw.
//! 2. A key with a lease is never deleted, because that could take a lock from its holder.
//! 3. A Consul key is deleted together with its flags, and not while a session holds it.

use super::batch::read_one;
use super::consul_flags::is_valid_key;
use super::counts::Counts;
use super::key_versions::{KeyVersions, KeyVersionsBuilder};
use super::live_ttls::LiveTtlsBuilder;
use super::prefixes::Prefixes;
use crate::bulk::lister::Lister;
use crate::bulk::listing::Expiry;
use crate::bulk::plain::{self, PAUSE, TRIES_MAX};
use crate::bulk::reader::{Item, Reader};
use crate::bulk::writer::{Write, Writer};
use crate::client_error::diagnose;
use crate::options::ClientOptions;
use client::{Client, Error};
use consul_keys::layout::Kind;
use errors::{Diagnostic, key_text};
use std::collections::VecDeque;
use std::mem::take;
use store::Key;
use tokio::time::Instant;

/// Limits on one deletion. That of a collection is within the limits of an etcd transaction.
const PLAIN_KEYS_MAX: usize = 500;
const COLLECTION_KEYS_MAX: usize = 100;
const KEY_BYTES_MAX: usize = 64 << 10;

/// A key of the ring.
struct LiveKey {
    name: Vec<u8>,
    version: u64,
    has_lease: bool,
    /// Whether it has a TTL or a lease that writing it would remove. A key that a Consul session holds keeps
    /// its lease.
    expires: bool,
    /// When its TTL ends, if it is a plain key.
    deadline: Option<Instant>,
    /// The version of the record with its Consul flags, or 0 if it has none.
    flags_version: u64,
}

/// Lists the keys with one prefix.
enum LiveKeys<'a> {
    Plain(Box<Lister>, VecDeque<LiveKey>),
    Collection(Reader<'a>),
    Consul(Reader<'a>),
}

async fn next_item(reader: &mut Reader<'_>) -> Result<Option<LiveKey>, Diagnostic> {
    reader.peek().await?;
    let live = |item: Item| LiveKey {
        name: item.key,
        version: item.changed,
        has_lease: item.lease != 0,
        expires: item.lease != 0,
        deadline: None,
        flags_version: 0,
    };
    Ok(reader.take().map(live))
}

/// The other records of a Consul key directly follow it.
async fn next_consul_key(reader: &mut Reader<'_>) -> Result<Option<LiveKey>, Diagnostic> {
    while let Some(mut key) = next_item(reader).await? {
        // Such a record belongs to a session, or has outlived its key.
        if key.name.contains(&0) {
            continue;
        }
        let start = [&key.name[..], b"\0"].concat();
        while reader.peek().await?.is_some_and(|next| next.starts_with(&start))
            && let Some(record) = reader.take()
        {
            match Kind::split(&Key::new(&record.key)) {
                Some((_, Kind::Meta)) => key.flags_version = record.changed,
                Some((_, Kind::Lock)) => (key.has_lease, key.expires) = (true, false),
                Some((_, Kind::Value | Kind::Delay)) | None => {}
            }
        }
        return Ok(Some(key));
    }
    Ok(None)
}

impl LiveKeys<'_> {
    async fn next(&mut self) -> Result<Option<LiveKey>, Diagnostic> {
        match self {
            LiveKeys::Collection(reader) => next_item(reader).await,
            LiveKeys::Consul(reader) => next_consul_key(reader).await,
            LiveKeys::Plain(lister, page) => {
                while page.is_empty()
                    && let Some(range) = lister.next_range().await?
                {
                    page.extend(range.into_iter().map(|(name, listed)| LiveKey {
                        name: name.into_bytes(),
                        version: listed.version,
                        has_lease: false,
                        expires: matches!(listed.expiry, Expiry::At(_)),
                        deadline: if let Expiry::At(at) = listed.expiry { Some(at) } else { None },
                        flags_version: 0,
                    }));
                }
                Ok(page.pop_front())
            }
        }
    }
}

async fn next_of_all(listings: &mut Vec<LiveKeys<'_>>) -> Result<Option<LiveKey>, Diagnostic> {
    while let Some(listing) = listings.last_mut() {
        if let Some(key) = listing.next().await? {
            return Ok(Some(key));
        }
        listings.pop();
    }
    Ok(None)
}

/// The extra keys of one collection, or among the plain keys.
pub(super) struct ExtraKeys<'a> {
    pub(super) client: &'a Client,
    pub(super) target: &'a ClientOptions,
    /// `None` stands for the plain keys.
    pub(super) collection: Option<&'a str>,
    pub(super) prefixes: &'a Prefixes,
    pub(super) is_consul: bool,
    /// The backup's keys there.
    pub(super) saved: &'a KeyVersions,
}

impl<'a> ExtraKeys<'a> {
    fn list(&self, prefix: &'a str) -> LiveKeys<'a> {
        let ExtraKeys { client, target, .. } = *self;
        match self.collection {
            Some(name) if self.is_consul => LiveKeys::Consul(Reader::with_prefix(client, name, prefix)),
            Some(name) => LiveKeys::Collection(Reader::with_prefix(client, name, prefix)),
            None => LiveKeys::Plain(Box::new(Lister::new(client, target, prefix)), VecDeque::new()),
        }
    }

    /// The listings of all prefixes, in reverse order because `next_of_all` takes them from the end.
    fn list_all(&self) -> Vec<LiveKeys<'a>> {
        let mut all: Vec<_> = self.prefixes.iter().map(|prefix| self.list(prefix)).collect();
        all.reverse();
        all
    }

    /// The next key of the ring that the backup lacks.
    async fn next(&self, live: &mut Vec<LiveKeys<'_>>) -> Result<Option<LiveKey>, Diagnostic> {
        while let Some(key) = next_of_all(live).await? {
            if self.saved.get(&key.name).is_none() {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Counts the extra keys. Returns those to delete, and the backup's keys that have a TTL or a lease in
    /// the ring.
    pub(super) async fn preview(
        &self,
        counts: &mut Counts,
    ) -> Result<(KeyVersions, LiveTtlsBuilder), Diagnostic> {
        let (mut live, mut planned) = (self.list_all(), KeyVersionsBuilder::default());
        let mut expiring = LiveTtlsBuilder::new();
        while let Some(key) = next_of_all(&mut live).await? {
            if self.saved.get(&key.name).is_some() {
                if key.expires {
                    expiring.add(&key.name, key.version, key.deadline);
                }
            } else if key.has_lease {
                counts.leased += 1;
            } else {
                planned.add(&key.name, key.version);
                counts.deleted += 1;
                counts.prefixes_with_deletions.extend(self.prefixes.find(&key.name));
                counts.deleted_keys.add(&key.name);
            }
        }
        Ok((planned.finish(), expiring))
    }

    /// Deletes those that are as the preview has found them.
    pub(super) async fn delete(&self, planned: &KeyVersions, counts: &mut Counts) -> Result<(), Diagnostic> {
        let keys_max = if self.collection.is_some() { COLLECTION_KEYS_MAX } else { PLAIN_KEYS_MAX };
        let (mut live, mut batch, mut bytes) = (self.list_all(), Vec::new(), 0);
        while let Some(key) = self.next(&mut live).await? {
            match planned.get(&key.name) {
                // The preview has not planned to delete a key with a lease (invariant 2).
                None if key.has_lease => counts.leased += 1,
                Some(version) if version == key.version && !key.has_lease => {
                    bytes += key.name.len();
                    batch.push(key);
                }
                // The key was written or created after the preview (invariant 1).
                Some(_) | None => counts.count_changed(&key.name),
            }
            if batch.len() >= keys_max || bytes >= KEY_BYTES_MAX {
                self.delete_batch(take(&mut batch), counts).await?;
                bytes = 0;
            }
        }
        self.delete_batch(batch, counts).await
    }

    /// Deletes these keys. A key whose deletion was not confirmed is read: it counts as deleted if it is
    /// gone, is tried again if it is unchanged, and otherwise stays.
    async fn delete_batch(&self, mut keys: Vec<LiveKey>, counts: &mut Counts) -> Result<(), Diagnostic> {
        for _ in 0..TRIES_MAX {
            if keys.is_empty() {
                break;
            }
            let unsure = match self.collection {
                Some(name) => self.delete_items(name, take(&mut keys), counts).await?,
                None => self.delete_plain(take(&mut keys), counts).await?,
            };
            for key in unsure {
                match read_one(self.client, self.collection, &key.name).await.map_err(diagnose)? {
                    None => counts.deleted += 1,
                    Some(entry) if entry.version == key.version => keys.push(key),
                    Some(_) => counts.count_changed(&key.name),
                }
            }
            if !keys.is_empty() {
                tokio::time::sleep(PAUSE).await;
            }
        }
        let Some(key) = keys.first() else { return Ok(()) };
        Err(Diagnostic::new(
            errors::OUTCOME_UNKNOWN,
            format!("the key \"{}\" cannot be deleted", key_text(&String::from_utf8_lossy(&key.name))),
            format!("each of {TRIES_MAX} attempts met another client's write or lock, or got no response"),
            "check 'kvnode status', and stop the clients that write these keys",
        ))
    }

    /// Returns the keys whose deletion has conflicted, was refused for now, or has an unknown outcome.
    async fn delete_plain(
        &self,
        keys: Vec<LiveKey>,
        counts: &mut Counts,
    ) -> Result<Vec<LiveKey>, Diagnostic> {
        let deletions: Vec<_> = keys.iter().map(|key| plain::delete(&key.name, key.version)).collect();
        let results =
            plain::write(self.client, &deletions).await.unwrap_or_else(|e| vec![Err(e); keys.len()]);
        let (mut unsure, mut failure) = (Vec::new(), None);
        for (key, result) in keys.into_iter().zip(results) {
            match result {
                Ok(_) => counts.deleted += 1,
                Err(
                    Error::Conflict { .. } | Error::NotFound(_) | Error::Unknown(_) | Error::Unavailable(_),
                ) => unsure.push(key),
                Err(e) => failure = failure.or(Some(e)),
            }
        }
        failure.map_or(Ok(unsure), |e| Err(diagnose(e)))
    }

    /// Like [`ExtraKeys::delete_plain`], for a collection. Keys that are not UTF-8 are deleted through etcd's
    /// API, and so in a transaction of their own. A transaction returns no revision if it has conflicted or
    /// has an unknown outcome.
    async fn delete_items(
        &self,
        name: &str,
        keys: Vec<LiveKey>,
        counts: &mut Counts,
    ) -> Result<Vec<LiveKey>, Diagnostic> {
        let (mut writer, mut unsure) = (Writer::new(self.client, name), Vec::new());
        let (text, binary): (Vec<LiveKey>, _) =
            keys.into_iter().partition(|key| str::from_utf8(&key.name).is_ok());
        for keys in [text, binary].into_iter().filter(|keys| !keys.is_empty()) {
            let writes: Vec<Write> = keys.iter().flat_map(|key| self.deletions(key)).collect();
            match writer.apply(&writes).await? {
                Some(_) => counts.deleted += ring::to_u64(keys.len()),
                None => unsure.extend(keys),
            }
        }
        Ok(unsure)
    }

    /// The deletions of a key's records. For a Consul key they require that its lock record is absent, so
    /// they fail if a session has acquired the key since.
    fn deletions(&self, key: &LiveKey) -> impl Iterator<Item = Write> + use<> {
        let name = Key::new(&key.name);
        let records = [(Kind::Value, key.version), (Kind::Meta, key.flags_version), (Kind::Lock, 0)];
        let count = if self.is_consul && is_valid_key(&key.name) { records.len() } else { 1 };
        let records = records.into_iter().take(count);
        records.map(move |(kind, version)| Write::deletion(kind.of(&name).as_bytes(), version))
    }
}
