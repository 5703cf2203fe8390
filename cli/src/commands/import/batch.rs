//! Imports a batch of records: reads their keys, and writes those that need it on the condition that they
//! have not changed since.
//!
//! A record whose write conflicts or has an unknown outcome goes through the same steps again.
//!
//! Plain keys that are expected to be new are written first, on the condition that they are absent. Only the
//! others are then read.

use super::consul_flags::{self, SideRecords};
use super::counts::Counts;
use super::key_versions::KeyVersions;
use super::live_ttls::LiveTtls;
use crate::bulk::plain::{self, PAUSE, TRIES_MAX};
use crate::bulk::reader::Item;
use crate::bulk::writer::{Write, Writer};
use crate::client_error::diagnose;
use crate::transfer::Record;
use client::{Client, Edit, EditOutcome, Entry, Error, Operation, Outcome, Range, Span, Value};
use errors::Diagnostic;
use proto::etcd::etcdserverpb::RangeRequest;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone)]
pub(super) struct Policy {
    pub(super) overwrites: bool,
    pub(super) is_dry_run: bool,
    /// With `--delete`, the versions of the file's keys in the ring, or 0 for absent ones. A dry run, the
    /// *preview*, records them. Any other run writes only the keys that still have them.
    pub(super) previewed: Option<Arc<KeyVersions>>,
    /// With `--delete`, the file's keys that have a TTL or a lease in the ring.
    pub(super) expiring: Option<Arc<LiveTtls>>,
}

impl Policy {
    /// Whether this version of a record's key is known to expire at another time than the record. The preview
    /// collects the TTLs, so after it they are known only for keys that have not changed since.
    fn has_other_ttl(&self, record: &Record, version: u64) -> bool {
        (self.is_dry_run || !self.has_changed(&record.key, version))
            && self.expiring.as_ref().is_some_and(|live| live.differs(record, version))
    }

    /// Whether the preview has seen another version of a key.
    fn has_changed(&self, key: &[u8], version: u64) -> bool {
        self.previewed.as_ref().is_some_and(|previewed| previewed.get(key) != Some(version))
    }
}

struct Task {
    line: u64,
    record: Record,
    /// The version that the last write was to replace, 0 if the key was absent. `None` if no write may have
    /// been applied.
    replaces: Option<u64>,
    /// The records in which the ring keeps the key's Consul flags and lock. Empty unless `record` has flags.
    side_records: SideRecords,
}

impl Task {
    fn key(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.record.key)
    }

    fn failed(&self, report: Diagnostic) -> Diagnostic {
        Diagnostic { cause: format!("line {}: {}", self.line, report.cause), ..report }
            .with("line", self.line)
    }
}

/// Records of one key space, whose keys are either all UTF-8 or all binary.
#[derive(Default)]
pub(super) struct Batch {
    tasks: Vec<Task>,
    bytes: usize,
}

fn data_bytes(record: &Record) -> usize {
    record.key.len() + record.value.as_bytes().len()
}

fn has_text_key(record: &Record) -> bool {
    str::from_utf8(&record.key).is_ok()
}

impl Batch {
    pub(super) fn len(&self) -> usize {
        self.tasks.len()
    }

    #[cfg(test)]
    pub(super) fn lines(&self) -> impl Iterator<Item = u64> {
        self.tasks.iter().map(|task| task.line)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn accepts(&self, record: &Record, bytes_max: usize) -> bool {
        self.tasks.first().is_none_or(|Task { record: first, .. }| {
            let is_alike =
                first.collection == record.collection && has_text_key(first) == has_text_key(record);
            is_alike && self.bytes + data_bytes(record) <= bytes_max
        })
    }

    pub(super) fn push(&mut self, line: u64, record: Record) {
        self.bytes += data_bytes(&record);
        self.tasks.push(Task { line, record, replaces: None, side_records: SideRecords::default() });
    }

    /// Imports the records in rounds of reading and writing, and adds what happens to each to `counts`.
    pub(super) async fn import(
        self,
        client: &Client,
        policy: &Policy,
        expects_new_keys: bool,
        counts: &mut Counts,
    ) -> Result<(), Diagnostic> {
        let mut tasks = self.tasks;
        let collection = tasks.first().and_then(|task| task.record.collection.clone());
        if expects_new_keys && collection.is_none() && !policy.is_dry_run {
            // A key that the preview has not seen as absent (version 0) is read first.
            let (others, new): (Vec<Task>, _) =
                tasks.into_iter().partition(|task| policy.has_changed(&task.record.key, 0));
            tasks = create_plain(client, new, counts).await;
            tasks.extend(others);
        }
        let mut tries = 0;
        while !tasks.is_empty() && tries < TRIES_MAX {
            let tasks_before = tasks.len();
            let mut present = read_together(client, collection.as_deref(), &tasks).await?.into_iter();
            read_side_records(client, collection.as_deref(), &mut tasks).await?;
            let mut writes = Vec::new();
            for task in tasks {
                let entry = match present.next().flatten() {
                    Some(entry) => entry,
                    None => read_one(client, collection.as_deref(), &task.record.key)
                        .await
                        .map_err(|e| task.failed(diagnose(e)))?,
                };
                writes.extend(plan(task, entry, policy, counts));
            }
            tasks = match &collection {
                _ if writes.is_empty() => writes,
                Some(name) => write_collection(client, name, writes, counts).await?,
                None => write_plain(client, writes, counts).await?,
            };
            if tasks.is_empty() {
                return Ok(());
            }
            // Only a round without progress counts, because a node with a low --requests-max admits only a
            // part of the batch each time.
            tries += usize::from(tasks.len() == tasks_before);
            tokio::time::sleep(PAUSE).await;
        }
        let Some(task) = tasks.first() else { return Ok(()) };
        Err(task.failed(Diagnostic::new(
            errors::OUTCOME_UNKNOWN,
            format!("the key \"{}\" cannot be written", errors::key_text(&task.key())),
            format!("each of {TRIES_MAX} attempts met another client's write or lock, or got no response"),
            "check 'kvnode status', and stop the clients that write these keys",
        )))
    }
}

/// Counts a record that needs no write, and returns one that does.
fn plan(task: Task, present: Option<Entry>, policy: &Policy, counts: &mut Counts) -> Option<Task> {
    let version = present.as_ref().map_or(0, |entry| entry.version);
    let is_equal = present.is_some_and(|entry| is_same(&entry.value, &task.record))
        && task.record.flags.is_none_or(|flags| flags == task.side_records.flags())
        && !policy.has_other_ttl(&task.record, version);
    if policy.is_dry_run
        && let Some(previewed) = &policy.previewed
    {
        previewed.set(&task.record.key, version);
    }
    match task.replaces {
        // An earlier write with an unknown outcome seems to have been applied.
        Some(replaced) if is_equal => counts.count_written(replaced),
        None if is_equal => counts.unchanged += 1,
        _ if policy.has_changed(&task.record.key, version) => counts.count_changed(&task.record.key),
        // The key has another value, which stays without `--overwrite`.
        _ if version != 0 && !policy.overwrites => {
            let first_kept = Some((task.line, errors::key_text(&task.key())));
            counts.add(Counts { kept: 1, first_kept, ..Counts::default() });
        }
        _ if policy.is_dry_run => counts.count_planned(&task.record.key, version),
        _ => return Some(Task { replaces: Some(version), ..task }),
    }
    None
}

/// etcd's API, which carries binary keys, does not tell strings from bytes.
fn is_same(present: &Value, record: &Record) -> bool {
    let is_same_text =
        || present.as_str().map(str::as_bytes).is_some_and(|s| record.value.as_binary() == Some(s));
    *present == record.value || !has_text_key(record) && is_same_text()
}

/// Reads the keys in one call. `Some(None)` is an absent key. A key with `None`, or beyond the end of the
/// result, must be read on its own.
async fn read_together(
    client: &Client,
    collection: Option<&str>,
    tasks: &[Task],
) -> Result<Vec<Option<Option<Entry>>>, Diagnostic> {
    let Some(name) = collection else {
        let gets: Vec<Operation> = tasks.iter().map(|task| Operation::get(&task.key())).collect();
        let entry = |answer: Result<client::Answer, Error>| match answer {
            Ok(a) => Some(a.value.map(|value| Entry { value, version: a.version })),
            Err(Error::NotFound(_)) => Some(None),
            Err(_) => None,
        };
        return Ok(client.batch(&gets).await.map_err(diagnose)?.into_iter().map(entry).collect());
    };
    if !tasks.iter().all(|task| has_text_key(&task.record)) {
        return Ok(Vec::new());
    }
    let reads = tasks.iter().fold(Edit::new(), |edit, task| edit.read(Range::of(Span::key(&task.key()))));
    // If this fails, as when the values are too large for one response, each key is read on its own.
    let results = client.collection(name).edit(reads).await.map(|edited| edited.results).unwrap_or_default();
    let entry = |result| {
        if let EditOutcome::Read(mut page) = result { Some(entry_of(page.items.pop())) } else { None }
    };
    Ok(results.into_iter().map(entry).collect())
}

async fn read_side_records(
    client: &Client,
    collection: Option<&str>,
    tasks: &mut [Task],
) -> Result<(), Diagnostic> {
    let flagged: Vec<&mut Task> = tasks.iter_mut().filter(|task| task.record.flags.is_some()).collect();
    let Some(name) = collection.filter(|_| !flagged.is_empty()) else { return Ok(()) };
    let keys: Vec<&[u8]> = flagged.iter().map(|task| task.record.key.as_slice()).collect();
    let found = consul_flags::read(&client.collection(name), &keys).await.map_err(diagnose)?;
    flagged.into_iter().zip(found).for_each(|(task, records)| task.side_records = records);
    Ok(())
}

fn entry_of(item: Option<client::Item>) -> Option<Entry> {
    item.and_then(|item| Some(Entry { value: item.value?, version: item.changed }))
}

pub(super) async fn read_one(
    client: &Client,
    collection: Option<&str>,
    key: &[u8],
) -> Result<Option<Entry>, Error> {
    if collection.is_none() || str::from_utf8(key).is_ok() {
        return client.keys(collection).get(&String::from_utf8_lossy(key)).await;
    }
    let request = RangeRequest { key: key.to_vec().into(), ..RangeRequest::default() };
    let item = client.etcd_range(request).await?.kvs.first().map(Item::etcd);
    Ok(item.map(|item| Entry { value: item.value, version: item.changed }))
}

/// Writes each plain key on the condition that it has the version to replace, or else that it is absent.
async fn put_plain(client: &Client, tasks: Vec<Task>) -> impl Iterator<Item = (Task, Result<u64, Error>)> {
    let puts: Vec<Operation> = tasks
        .iter()
        .map(|task| plain::put(&task.key(), &task.record.value, task.replaces.unwrap_or(0), task.record.ttl))
        .collect();
    let results = plain::write(client, &puts).await.unwrap_or_else(|e| vec![Err(e); puts.len()]);
    tasks.into_iter().zip(results)
}

/// Creates plain keys that have not been read, and returns the others. No error is final, since the key may
/// need no write.
async fn create_plain(client: &Client, tasks: Vec<Task>, counts: &mut Counts) -> Vec<Task> {
    let mut others = Vec::new();
    for (task, result) in put_plain(client, tasks).await {
        match result {
            Ok(_) => counts.created += 1,
            Err(e) => others.push(Task { replaces: (e.outcome() == Outcome::Unknown).then_some(0), ..task }),
        }
    }
    others
}

/// Writes plain keys, and returns those that must be tried again.
async fn write_plain(
    client: &Client,
    tasks: Vec<Task>,
    counts: &mut Counts,
) -> Result<Vec<Task>, Diagnostic> {
    let (mut again, mut failure) = (Vec::new(), None);
    for (task, result) in put_plain(client, tasks).await {
        match result {
            Ok(_) => counts.count_written(task.replaces.unwrap_or(0)),
            // The conflict may be with an earlier attempt whose outcome was unknown.
            Err(Error::Conflict { .. } | Error::NotFound(_) | Error::Unknown(_)) => again.push(task),
            Err(Error::Unavailable(d))
                if ![errors::MEMORY_FULL.code, errors::QUOTA_EXCEEDED.code].contains(&d.code.as_str()) =>
            {
                again.push(task)
            }
            Err(e) => failure = failure.or_else(|| Some(task.failed(diagnose(e)))),
        }
    }
    failure.map_or(Ok(again), Err)
}

/// Writes keys of a collection in one revision, and returns them if they must be tried again.
async fn write_collection(
    client: &Client,
    name: &str,
    tasks: Vec<Task>,
    counts: &mut Counts,
) -> Result<Vec<Task>, Diagnostic> {
    let mut writes = Vec::new();
    for task in &tasks {
        let Record { key, value, ttl, flags, .. } = task.record.clone();
        // Keys with the same TTL in seconds share a lease.
        let seconds = ttl.map_or(0, |ttl| ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0));
        // A key that a Consul session has locked must keep its lease. The lease 0 means none.
        let (lease, ttl) = match task.side_records.held_lease() {
            Some(held) => (held, None),
            None => (0, (seconds > 0).then(|| Duration::from_secs(seconds))),
        };
        writes.extend(flags.into_iter().flat_map(|flags| task.side_records.writes(&key, flags, lease, ttl)));
        let item = Item { key, value, lease, created: 0, changed: 0 };
        writes.push(Write { item, is_delete: false, expected: task.replaces.unwrap_or(0), ttl });
    }
    let applied = Writer::new(client, name).apply(&writes).await;
    let applied = applied.map_err(|report| {
        let culprit = match report.code {
            code if code == errors::KEY_TOO_LONG => tasks.iter().max_by_key(|t| t.record.key.len()),
            code if code == errors::VALUE_TOO_LONG => {
                tasks.iter().max_by_key(|t| t.record.value.as_bytes().len())
            }
            _ => tasks.first(),
        };
        culprit.map_or(report.clone(), |task| task.failed(report))
    })?;
    // The writes have met a conflict, or their outcome is unknown.
    if applied.is_none() {
        return Ok(tasks);
    }
    tasks.iter().for_each(|task| counts.count_written(task.replaces.unwrap_or(0)));
    Ok(Vec::new())
}
