//! The two uses that backups make of the ring's own collection. A backup's header carries its users, roles,
//! index definitions and history rules, which a restore writes back. The collection also stores the time of
//! the last backup.

use crate::Api;
use crate::ring_collection::{HISTORY_PREFIX, INDEX_PREFIX, RecordWrite, RingRecords};
use crate::users::{UserChanges, UserRecords};
use auth::name_prefixes::BACKUP_MARK;
use auth::ring_users::{self, Record, RingUser, Role};
use auth::{Caller, Permission};
use backup::ring_records::{self, SavedRecord};
use bytes::Bytes;
use core::time::Duration;
use errors::Diagnostic;
use messages::api::{NodeStatus, Phase};
use messages::compat::Level;
use proto::error::ApiError;
use proto::v1;
use runtime::budget::{Account, Class};
use runtime::{offload, task};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use store::Key;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Its value is the Unix time in decimal.
const LAST_BACKUP_KEY: &[u8] = b"backup/last";
/// How long recording that time may delay a backup, and loading it may delay the first `status`.
const LAST_BACKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a partial backup, or that of one collection, waits for the current records before it uses this
/// node's copy.
const RECORDS_TIMEOUT: Duration = Duration::from_secs(2);
/// Decoded records take this many times their size, with their copies on the way to the log.
const DECODED_FACTOR: usize = 4;

pub(super) fn last_backup_write(time_s: u64) -> RecordWrite {
    RecordWrite { key: Key::new(LAST_BACKUP_KEY), bytes: Some(time_s.to_string().into()) }
}

pub(super) fn last_backup_deletion() -> RecordWrite {
    RecordWrite { key: Key::new(LAST_BACKUP_KEY), bytes: None }
}

fn malformed(cause: &str) -> Diagnostic {
    let fix = "pass the field 'ring_records' of a backup's header unchanged";
    Diagnostic::new(errors::REQUEST_MALFORMED, "the records are not valid; nothing was changed", cause, fix)
}

/// The records of a header's field whose keys have a prefix, and any error in decoding the field.
fn saved(field: &Bytes, prefix: &[u8]) -> impl Iterator<Item = Result<SavedRecord, Diagnostic>> {
    let all = ring_records::decode(field.clone()).map(|record| record.map_err(|e| malformed(&e.to_string())));
    all.filter(move |record| record.as_ref().map_or(true, |record| record.key.starts_with(prefix)))
}

/// The users or the roles in a header's field, by name. As changes, they are all `Some`, since none is
/// removed.
fn decode_all<R: Record>(field: &Bytes) -> Result<BTreeMap<String, Option<R>>, Diagnostic> {
    let decode = |record: Result<SavedRecord, Diagnostic>| {
        let SavedRecord { key, value } = record?;
        let (name, record) = R::name_in(&key)
            .zip(R::decode(&value))
            .ok_or_else(|| malformed("a user or role is of a later release"))?;
        Ok((name.to_owned(), Some(record)))
    };
    saved(field, R::PREFIX.as_bytes()).map(decode).collect()
}

impl Api {
    /// The current records or, if their partition does not answer, this node's copy of them.
    async fn best_ring_records(&self) -> Option<Arc<RingRecords>> {
        let current = timeout(RECORDS_TIMEOUT, self.ring_collection.sync()).await.ok().and_then(Result::ok);
        current.or_else(|| self.ring_collection.copy())
    }

    /// The header's field with the users, roles, index definitions and rules of the history. A *partial*
    /// backup leaves out unavailable partitions, which may include that of these records. So it settles for
    /// this node's copy, or for an empty field.
    pub(super) async fn ring_records_for_backup(&self, is_partial: bool) -> Result<Bytes, ApiError> {
        // The level is read first, because the users are converted before it is raised.
        let level = self.on_behalf_of(Caller::default()).node_status().await?.durability.feature_level;
        let records = match is_partial {
            true => self.best_ring_records().await,
            false => Some(self.ring_collection.sync().await?),
        };
        let Some(records) = records else { return Ok(Bytes::new()) };
        let encode = move || {
            let all = [ring_users::PREFIX.as_bytes(), INDEX_PREFIX, HISTORY_PREFIX]
                .into_iter()
                .flat_map(|prefix| records.with_prefix(prefix));
            let has_users = records.with_prefix(ring_users::PREFIX.as_bytes()).next().is_some();
            // From level 7 on, a user's prefixes cover only plain keys. The mark tells a restore so.
            let mark = (has_users && level.includes(Level::L7)).then_some((BACKUP_MARK, &[][..]));
            ring_records::encode(all.map(|(key, record)| (key.as_bytes(), record.bytes())).chain(mark))
        };
        let bytes = self.ring_collection.copy().map_or(0, |records| records.bytes());
        Ok(offload::convert_if_large(self.account(), bytes, encode).await)
    }

    /// The header's field with the index definitions of one collection. They come from the node's copy if
    /// their partition has no quorum, because that must not prevent the backup of a collection that has one.
    pub(super) async fn index_records_for_backup(&self, collection: &Key) -> Bytes {
        let Some(records) = self.best_ring_records().await else { return Bytes::new() };
        let is_own = |key: &[u8]| {
            ring_records::index_parts(key).is_some_and(|[name, ..]| name.as_bytes() == collection.as_bytes())
        };
        let all = records.with_prefix(INDEX_PREFIX).map(|(key, record)| (key.as_bytes(), record.bytes()));
        ring_records::encode(all.filter(|(key, _)| is_own(key)))
    }

    /// Writes the users and roles of a backup's header if `r.users` is set, and otherwise its index
    /// definitions and history rules. The empty prefix in the permission stands for all keys.
    pub async fn load_ring_records(
        &self,
        r: v1::LoadRingRecordsRequest,
    ) -> Result<v1::LoadRingRecordsResponse, ApiError> {
        let (field, bytes) = (r.records.clone(), r.records.len());
        self.handle.caller().authorize(Permission::Write(&[]))?;
        self.handle.caller().authorize(Permission::Administer("restore"))?;
        self.account().hold(Class::Requests, DECODED_FACTOR * bytes)?;
        if r.users {
            let decode = move || {
                Ok::<_, Diagnostic>(UserChanges {
                    users: decode_all::<RingUser>(&field)?,
                    roles: decode_all::<Role>(&field)?,
                })
            };
            let changes = offload::convert_if_large(self.account(), bytes, decode).await?;
            let applied = self
                .change_users("restore users", |_: &UserRecords| Ok::<_, ApiError>(changes.clone()))
                .await?;
            return Ok(v1::LoadRingRecordsResponse { applied: Some(applied) });
        }
        let definitions =
            saved(&field, INDEX_PREFIX).map(|record| record.map(|r| (Key::new(&r.key), r.value)));
        let definitions = definitions.collect::<Result<BTreeMap<_, _>, _>>()?;
        if !definitions.is_empty() {
            let write = |(key, value): (Key, Bytes)| RecordWrite { key, bytes: Some(value.into()) };
            self.ring_collection
                .write(&self.collections, definitions.into_iter().map(write).collect())
                .await?;
        }
        let rules = saved(&field, HISTORY_PREFIX).collect::<Result<Vec<_>, _>>()?;
        self.restore_history_rules(&rules).await?;
        Ok(v1::LoadRingRecordsResponse::default())
    }

    /// Records that the caller has stored a backup. The task that it returns stores the time in the ring, if
    /// that is possible.
    pub fn acknowledge_backup(&self) -> Result<JoinHandle<()>, ApiError> {
        self.handle.caller().authorize(Permission::Read(&[]))?;
        self.handle.caller().authorize(Permission::Administer("acknowledge a backup"))?;
        let now_s = auth::now_s();
        self.administration.last_backup_s.store(now_s, Ordering::Relaxed);
        let node = self.for_call(Account::of_node(&self.info.budget), Caller::default());
        Ok(task::spawn(async move {
            if !matches!(timeout(LAST_BACKUP_TIMEOUT, node.store_last_backup(now_s)).await, Ok(Ok(()))) {
                tracing::info!("the ring did not store the time of the backup, so only this node knows it");
            }
        }))
    }

    async fn store_last_backup(&self, now_s: u64) -> Result<(), ApiError> {
        if self.has_held_data(&*self.ring_collection.sync().await?).await? {
            self.ring_collection.write(&self.collections, vec![last_backup_write(now_s)]).await?;
        }
        Ok(())
    }

    /// Whether the ring has or has had data. Until then backups write no record, because that would make an
    /// empty ring count as one with data, which never gives way to another ring.
    pub(super) async fn has_held_data(&self, records: &RingRecords) -> Result<bool, ApiError> {
        Ok(records.has_data() || self.members().await?.iter().any(|member| member.keys > 0))
    }

    /// The age of the last backup that the ring or this node knows of.
    pub(crate) async fn last_backup_age_s(&self, status: &NodeStatus) -> Option<u64> {
        let can_load = status.phase == Phase::Member && status.partitions_without_quorum == 0;
        if can_load && self.ring_collection.copy().is_none() {
            _ = timeout(LAST_BACKUP_TIMEOUT, self.ring_collection.sync()).await;
        }
        let last_s = Some(self.last_backup_s()).filter(|time_s| *time_s > 0)?;
        // The schedule has measured the age of its own last backup. That of any other depends on the wall
        // clock.
        self.administration.backups.age_s(last_s).or(Some(auth::now_s().saturating_sub(last_s)))
    }

    /// The Unix time of the last backup that the ring or this node knows of, or 0 if there is none.
    pub(super) fn last_backup_s(&self) -> u64 {
        let stored = self.ring_collection.copy().and_then(|records| {
            core::str::from_utf8(records.get(LAST_BACKUP_KEY)?.bytes()).ok()?.parse::<u64>().ok()
        });
        stored.unwrap_or(0).max(self.administration.last_backup_s.load(Ordering::Relaxed))
    }
}
