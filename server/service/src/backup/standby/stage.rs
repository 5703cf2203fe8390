//! Turns a delta or a full backup into the changes of a stage, and sends those to the partitions. All calls
//! block.
//!
//! A full backup does not say what was deleted, and a delta may say so only by listing all that is left in a
//! *scope*, such as one collection. So the standby's own data is scanned for the entries that the file lacks.
//! The entries of one side go into a set of `Fingerprints`, which is sealed, and `mark` then tells whether it
//! has an entry of the other side, and notes that.
//!
//! Invariant: a deletion that follows from what the standby holds is sent only after all puts are staged. The
//! first change of an entry counts, so such a deletion never undoes a put.

use super::fingerprints::Fingerprints;
use super::{now_ms, unexpected_reply};
use crate::Api;
use backup::{FileError, Header, Reader};
use destination::pace::Supervision;
use errors::Diagnostic;
use messages::api::standby::{StandbyReply, StandbyRequest};
use messages::compat::{Capability, Level};
use ring::{PartitionId, Partitions};
use runtime::budget::Class;
use std::collections::{BTreeSet, VecDeque};
use store::Key;
use store::backup::{BackupEntry, BackupPosition};
use store::delta::{BackupChange, ListedScope};
use store::standby::{EXPIRY_MARK, StagedChange, StandbyStep};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Changes are sent together up to this size. Each counts as at least `CHANGE_BYTES_MIN`, because a replica's
/// work depends on their number.
const BATCH_BYTES: usize = 2 << 20;
const CHANGE_BYTES_MIN: usize = 128;
const SENT_BATCHES_MAX: usize = 2;
/// A batch is held three times: for a repetition, as a request, and in messages to other nodes.
const BATCH_COPIES: usize = 3;
/// So many partitions are read at once.
const PAGES_PER_READ: usize = 8;

/// The ring as the follower's thread uses it. `supervision.step()` shows that the thread is not stuck, and
/// fails once its work is cancelled.
pub(super) struct RingAccess<'a> {
    pub(super) api: Api,
    pub(super) runtime: Handle,
    pub(super) supervision: &'a Supervision,
}

impl RingAccess<'_> {
    /// Runs on the runtime, because a timer that is polled on this thread would panic if the runtime shut
    /// down meanwhile.
    fn start<T, F>(&self, work: impl FnOnce(Api) -> F) -> JoinHandle<Result<T, Diagnostic>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Diagnostic>> + Send + 'static,
    {
        self.runtime.spawn(work(self.api.clone()))
    }

    fn wait<T>(&self, task: JoinHandle<Result<T, Diagnostic>>) -> Result<T, Diagnostic> {
        let result = self.runtime.block_on(task).map_err(|_| superseded())?;
        self.supervision.step().and(result)
    }

    pub(super) fn call<T, F>(&self, work: impl FnOnce(Api) -> F) -> Result<T, Diagnostic>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Diagnostic>> + Send + 'static,
    {
        self.supervision.step()?;
        self.wait(self.start(work))
    }

    /// Returns the number of partitions that have refused the step.
    pub(super) fn step(&self, stage: u64, step: StandbyStep) -> Result<usize, Diagnostic> {
        self.call(move |api| async move { api.take_standby_step(stage, step).await })
    }

    /// Visits every entry of some partitions. The next pages are read while the last ones are visited.
    fn scan(
        &self,
        mut unread: impl Iterator<Item = PartitionId>,
        mut visit: impl FnMut(BackupEntry) -> Result<(), Diagnostic>,
    ) -> Result<(), Diagnostic> {
        let mut wanted: Vec<(PartitionId, Option<BackupPosition>)> = Vec::new();
        let mut entries: Vec<BackupEntry> = Vec::new();
        loop {
            wanted.extend(unread.by_ref().take(PAGES_PER_READ - wanted.len()).map(|id| (id, None)));
            let request = (!wanted.is_empty()).then(|| StandbyRequest::Read(core::mem::take(&mut wanted)));
            let reading =
                request.map(|request| self.start(move |api| async move { api.ask_standby(request).await }));
            entries.drain(..).try_for_each(&mut visit)?;
            let Some(reading) = reading else { return Ok(()) };
            let reply = self.wait(reading)?;
            let StandbyReply::Pages(pages) = reply else { return Err(unexpected_reply(reply)) };
            for (id, page) in pages {
                entries.extend(page.entries);
                wanted.extend(page.next.map(|next| (id, Some(next))));
            }
        }
    }
}

/// The error of a stage that can no longer be committed.
pub(super) fn superseded() -> Diagnostic {
    Diagnostic::new(
        errors::RESTORE_SUPERSEDED,
        "a link was abandoned",
        "another node has taken over, or a partition was salvaged",
        "wait for the next attempt",
    )
}

/// The scopes of which a delta names every entry.
struct Lists {
    scopes: BTreeSet<ListedScope>,
    /// The entries and the collections that the delta names as unchanged.
    kept: Fingerprints,
    kept_collections: Fingerprints,
}

impl Lists {
    /// Whether an entry of the standby is gone, unless the delta puts it. It also marks the entry as present,
    /// so that `add_delta` can tell whether the standby has all kept entries.
    fn omit(&mut self, position: &BackupPosition, source: Partitions) -> bool {
        let owner = position.routing_key();
        let partition = source.locate(owner.as_bytes()).0.0;
        let scope = match position {
            BackupPosition::Key(_) => Some(ListedScope::Keys(partition)),
            BackupPosition::Item(..) => Some(ListedScope::Items(owner.clone())),
            BackupPosition::Lease(..) => Some(ListedScope::Leases(owner.clone())),
            BackupPosition::Quota(_) => None,
        };
        let (name, collection) = (self.kept.of_name(position), self.kept_collections.of_collection(owner));
        if !self.kept.mark(name) && scope.is_some_and(|scope| self.scopes.contains(&scope)) {
            return true;
        }
        // Otherwise it is gone only with its whole collection: the delta lists its partition's collections,
        // but not this one.
        !matches!(position, BackupPosition::Key(_))
            && self.scopes.contains(&ListedScope::Collections(partition))
            && !self.kept_collections.mark(collection)
    }

    /// The standby's partitions that can hold an entry of these scopes.
    fn partitions(&self, source: Partitions, own: Partitions) -> BTreeSet<PartitionId> {
        let home = |name: &Key| own.locate(name.as_bytes()).0;
        let mut partitions = BTreeSet::new();
        for scope in &self.scopes {
            partitions.insert(match scope {
                ListedScope::Items(name) | ListedScope::Leases(name) => home(name),
                ListedScope::Keys(number) | ListedScope::Collections(number) if source == own => {
                    PartitionId(*number)
                }
                ListedScope::Keys(_) | ListedScope::Collections(_) => return own.all().collect(),
            });
        }
        partitions
    }
}

/// A stage that has begun in every partition.
pub(super) struct Stage<'a> {
    ring: &'a RingAccess<'a>,
    pub(super) number: u64,
    partitions: Partitions,
    /// The file's name for messages, and the Unix time of its cut.
    path: &'a str,
    time_ms: u64,
    /// The ring's feature level, once it was needed.
    level: Option<Level>,
    batch: Vec<StagedChange>,
    batch_bytes: usize,
    sent: VecDeque<JoinHandle<Result<usize, Diagnostic>>>,
}

impl<'a> Stage<'a> {
    pub(super) fn new(
        ring: &'a RingAccess<'a>,
        number: u64,
        partitions: Partitions,
        path: &'a str,
        header: &Header,
    ) -> Stage<'a> {
        let (batch, sent) = (Vec::new(), VecDeque::new());
        Stage {
            ring,
            number,
            partitions,
            path,
            time_ms: header.time_ms,
            level: None,
            batch,
            batch_bytes: 0,
            sent,
        }
    }

    fn fingerprints(&self) -> Fingerprints {
        Fingerprints::new(self.ring.api.account().grant(Class::Backups))
    }

    /// Whether all members can turn a lease's time of expiry back into a TTL.
    fn can_time_leases(&mut self) -> Result<bool, Diagnostic> {
        let level = match self.level {
            Some(level) => level,
            None => {
                let status = self
                    .ring
                    .call(|api| async move { api.node_status().await.map_err(|e| e.diagnostic().clone()) });
                status?.durability.feature_level
            }
        };
        Ok(self.level.insert(level).has(Capability::ExpiringLeases))
    }

    fn put(&mut self, mut entry: BackupEntry, expires_at_ms: Option<u64>) -> Result<(), Diagnostic> {
        // A standby stores a Unix time of expiry in place of each TTL, which the promotion converts back.
        // Nothing gets more than its full TTL, whatever the source's clock says.
        if let BackupEntry::Key { ttl_ms: Some(ttl_ms), .. } = &mut entry {
            // Release 0.8 saves only the full TTL.
            let latest_ms = now_ms().saturating_add(*ttl_ms);
            *ttl_ms = expires_at_ms.unwrap_or(self.time_ms.saturating_add(*ttl_ms)).min(latest_ms);
        } else if let (BackupEntry::Lease { ttl_s, .. }, Some(at_ms)) = (&mut entry, expires_at_ms)
            && self.can_time_leases()?
        {
            // The mark says that the other bits are a Unix time in milliseconds, and no TTL in seconds.
            *ttl_s = EXPIRY_MARK | at_ms.min(now_ms().saturating_add(ttl_s.saturating_mul(1000)));
        }
        self.push(StagedChange::Put(entry))
    }

    fn push(&mut self, change: StagedChange) -> Result<(), Diagnostic> {
        self.batch_bytes += change.wire_bytes().max(CHANGE_BYTES_MIN);
        self.batch.push(change);
        if self.batch_bytes >= BATCH_BYTES { self.send(SENT_BATCHES_MAX) } else { Ok(()) }
    }

    /// Sends the batch, and waits until fewer than `unconfirmed_max` are on their way. So `send(1)` waits for
    /// all. It fails if any partition has refused a batch.
    fn send(&mut self, unconfirmed_max: usize) -> Result<(), Diagnostic> {
        if !self.batch.is_empty() {
            let (stage, step) = (self.number, StandbyStep::Stage(core::mem::take(&mut self.batch)));
            let bytes = BATCH_COPIES * core::mem::take(&mut self.batch_bytes);
            self.sent.push_back(self.ring.start(move |api| async move {
                let _memory = api.account().force(Class::Backups, bytes);
                api.take_standby_step(stage, step).await
            }));
        }
        while self.sent.len() >= unconfirmed_max
            && let Some(oldest) = self.sent.pop_front()
        {
            if self.ring.wait(oldest)? > 0 {
                return Err(superseded());
            }
        }
        Ok(())
    }

    /// Stages a full backup. With `is_compared`, it stages only how that differs from what the standby holds.
    pub(super) fn add_full(&mut self, reader: &mut Reader<'_>, is_compared: bool) -> Result<(), Diagnostic> {
        let (ring, path, mut held) = (self.ring, self.path, self.fingerprints());
        if is_compared {
            ring.scan(self.partitions.all(), |entry| held.insert(held.of_entry(&entry)))?;
            held.seal();
        }
        let unreadable = |error: FileError| error.diagnose(path);
        while let Some(block) = reader.next_block().map_err(unreadable)? {
            ring.supervision.step()?;
            for (entry, expires_at_ms) in block.timed_entries().map_err(unreadable)? {
                // A TTL lease is always staged, because its fingerprint does not show that it was renewed.
                if !is_compared || !held.mark(held.of_entry(&entry)) || entry.ttl_lease().is_some() {
                    self.put(entry, expires_at_ms)?;
                }
            }
        }
        self.send(1)?;
        if !held.are_all_marked() {
            ring.scan(self.partitions.all(), |entry| match held.is_marked(held.of_entry(&entry)) {
                true => Ok(()),
                false => self.push(StagedChange::Delete(entry.position())),
            })?;
        }
        self.send(1)
    }

    /// Stages a delta of a ring with these partitions. Returns false if it keeps an entry that the standby
    /// lacks.
    pub(super) fn add_delta(
        &mut self,
        reader: &mut Reader<'_>,
        source: Partitions,
    ) -> Result<bool, Diagnostic> {
        let (ring, path) = (self.ring, self.path);
        let mut lists = Lists {
            scopes: BTreeSet::new(),
            kept: self.fingerprints(),
            kept_collections: self.fingerprints(),
        };
        let unreadable = |error: FileError| error.diagnose(path);
        while let Some(block) = reader.next_block().map_err(unreadable)? {
            ring.supervision.step()?;
            for (change, expires_at_ms) in block.timed_changes(source.count()).map_err(unreadable)? {
                match change {
                    BackupChange::Put(entry) => self.put(entry, expires_at_ms)?,
                    BackupChange::Delete(position) => self.push(StagedChange::Delete(position))?,
                    BackupChange::Keep(position) => lists.kept.insert(lists.kept.of_name(&position))?,
                    BackupChange::KeepCollection(name) => {
                        lists.kept_collections.insert(lists.kept_collections.of_collection(&name))?;
                    }
                    BackupChange::List(scope) => _ = lists.scopes.insert(scope),
                }
            }
        }
        self.send(1)?;
        lists.kept.seal();
        lists.kept_collections.seal();
        ring.scan(lists.partitions(source, self.partitions).into_iter(), |entry| {
            let position = entry.position();
            if lists.omit(&position, source) { self.push(StagedChange::Delete(position)) } else { Ok(()) }
        })?;
        self.send(1)?;
        Ok(lists.kept.are_all_marked())
    }
}
