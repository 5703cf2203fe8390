//! The steps of a copy from etcd, the *source*, into a ring, the *destination*. The *first pass* copies the
//! keys at one revision. The source's later changes are then applied from a watch. The *cut-over* ends the
//! copy after the source's writers have stopped: it applies the last changes, compares both ends, and
//! prepares the destination for the clients.
//!
//! `Destination` collects writes into batches. The bool of its `push` is true for a deletion, and false for a
//! put.
//!
//! Invariant: *queue entries*, the keys by which locks and elections queue, are created one by one in their
//! original order, because their create revisions decide who is next.

use super::super::progress;
use super::changes::Changes;
use super::compare::{Comparison, Pair};
use super::connection::{ALL, Connection};
use super::destination::Destination;
use super::diagnostics::diverged;
use super::leases::Leases;
use errors::Diagnostic;
use indicatif::ProgressBar;
use proto::etcd::etcdserverpb::RangeRequest;
use proto::etcd::mvccpb::event::EventType;
use proto::etcd::mvccpb::{Event, KeyValue};
use std::time::Duration;
use tokio::time::timeout;

/// A watch that owes events and is silent for this long is reopened, up to this many times.
const SILENCE_MAX: Duration = Duration::from_secs(15);
const REOPENINGS_MAX: usize = 4;

#[derive(Clone, Copy)]
pub(super) struct Options {
    pub(super) overwrites: bool,
    pub(super) shows_progress: bool,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Report {
    /// Keys of the first pass: written, already equal, and deleted because the source lacks them.
    pub(super) copied: usize,
    pub(super) skipped: usize,
    pub(super) removed: usize,
    /// Events that were applied after the first pass.
    pub(super) changed: usize,
    /// Keys that the cut-over has found equal at both ends, and leases that it has handed over.
    pub(super) verified: usize,
    pub(super) leases: usize,
    /// The last revision of the source that was applied, and the destination's revision at the end.
    pub(super) source_revision: i64,
    pub(super) revision: i64,
    /// Whether nothing but the end of leases changed the source during the cut-over.
    pub(super) is_settled: bool,
}

pub(super) struct Mirror {
    source: Connection,
    destination: Destination,
    leases: Leases,
    changes: Changes,
    options: Options,
    report: Report,
}

/// Whether a key is named after its lease, as in the lock and election recipes of etcd's clients.
fn is_queue_entry(kv: &KeyValue) -> bool {
    let names = || [format!("{:x}", kv.lease), kv.lease.to_string()];
    kv.lease != 0 && names().iter().any(|name| kv.key.ends_with(name.as_bytes()))
}

fn not_empty(difference: String) -> Diagnostic {
    Diagnostic::new(
        errors::COPY_DIVERGED,
        "the destination has other data than the source",
        difference,
        "copy into a ring without etcd keys; or pass --overwrite, which replaces such keys and deletes those that the source lacks",
    )
}

impl Mirror {
    /// Makes the destination equal to the source at one revision.
    pub(super) async fn start(
        source: Connection,
        destination: Connection,
        collection: &str,
        options: Options,
    ) -> Result<Mirror, Diagnostic> {
        let leases = Leases::new(&source, &destination);
        let revision = source.revision().await?;
        if options.overwrites {
            // An earlier run may have left leases, which must not expire during this one.
            leases.adopt().await?;
        } else {
            // Before anything is written, every key of the destination must equal the source's.
            let mut comparison = Comparison::new(&source, revision, &destination);
            while !comparison.is_past_destination().await?
                && let Some(pair) = comparison.next().await?
            {
                if !matches!(pair, Pair::OnlyAtSource(_)) {
                    pair.difference().map_or(Ok(()), |difference| Err(not_empty(difference)))?;
                }
            }
        }
        let mut destination = Destination::open(destination, collection).await?;
        // Clients must never see the revision fall when they move.
        destination.raise_above(revision).await?;
        // With the revision 0, no lease is revoked: the first pass has to delete its keys first.
        leases.sync(0).await?;
        // The first pass reads at the revision after which this watch begins. It needs no previous values.
        let changes = Changes::after(&source, source.revision().await?, false);
        let mut mirror = Mirror { source, destination, leases, changes, options, report: Report::default() };
        mirror.first_pass().await?;
        Ok(mirror)
    }

    /// The source's revision that the destination equals.
    pub(super) fn applied(&self) -> i64 {
        self.changes.delivered()
    }

    /// A comparison at the applied revision, and a progress bar for the source's keys.
    async fn comparison(&self, unit: &'static str) -> Result<(Comparison, ProgressBar), Diagnostic> {
        let revision = self.applied();
        let all = RangeRequest {
            key: ALL.into(),
            range_end: ALL.into(),
            revision,
            count_only: true,
            ..RangeRequest::default()
        };
        let keys = self.source.range(all).await?.count.unsigned_abs();
        Ok((
            Comparison::new(&self.source, revision, &self.destination.connection),
            self.options.bar(keys, unit),
        ))
    }

    async fn first_pass(&mut self) -> Result<(), Diagnostic> {
        let (mut comparison, bar) = self.comparison("keys").await?;
        let mut queue_entries = Vec::new();
        while let Some(pair) = comparison.next().await? {
            if matches!(pair, Pair::Different(_) | Pair::OnlyAtDestination(_)) && !self.options.overwrites {
                return Err(not_empty(pair.difference().unwrap_or_default()));
            }
            let is_present = !matches!(pair, Pair::OnlyAtSource(_));
            match pair {
                Pair::OnlyAtDestination(kv) => {
                    self.report.removed += 1;
                    // The destination's revision is raised above each pushed one, but this one is not the
                    // source's.
                    self.destination.push(KeyValue { mod_revision: 0, ..kv }, true).await?;
                    continue;
                }
                // Even an equal entry may have another place in its queue, so it is deleted and created
                // again.
                Pair::Equal(kv) | Pair::Different(kv) | Pair::OnlyAtSource(kv) if is_queue_entry(&kv) => {
                    if is_present {
                        self.destination.push(kv.clone(), true).await?;
                    }
                    // The copies release the page that the key is a slice of.
                    queue_entries.push(KeyValue {
                        key: kv.key.to_vec().into(),
                        value: kv.value.to_vec().into(),
                        ..kv
                    });
                    self.report.copied += 1;
                }
                Pair::Equal(kv) => {
                    self.leases.ensure(kv.lease).await?;
                    self.report.skipped += 1;
                }
                Pair::Different(kv) | Pair::OnlyAtSource(kv) => {
                    self.put(kv).await?;
                    self.report.copied += 1;
                }
            }
            bar.inc(1);
        }
        queue_entries.sort_by_key(|kv| kv.create_revision);
        for kv in queue_entries {
            self.put(kv).await?;
        }
        self.destination.flush().await
    }

    async fn put(&mut self, kv: KeyValue) -> Result<(), Diagnostic> {
        self.leases.ensure(kv.lease).await?;
        let needs_own_revision = is_queue_entry(&kv);
        self.destination.push(kv, false).await?;
        if needs_own_revision { self.destination.flush().await } else { Ok(()) }
    }

    /// Waits for changes, which must then be passed to [`Mirror::apply`]. Cancel-safe.
    pub(super) async fn next_events(&mut self) -> Result<Vec<Event>, Diagnostic> {
        self.changes.next().await
    }

    pub(super) async fn apply(&mut self, events: Vec<Event>) -> Result<(), Diagnostic> {
        self.report.changed += events.len();
        for event in events {
            match (event.r#type(), event.kv) {
                (EventType::Put, Some(kv)) => self.put(kv).await?,
                (EventType::Delete, Some(kv)) => self.destination.push(kv, true).await?,
                (_, None) => {}
            }
        }
        self.destination.flush().await
    }

    /// Mirrors leases, and looks for another writer. Returns how many revisions the copy is behind.
    pub(super) async fn maintain(&self) -> Result<i64, Diagnostic> {
        self.leases.sync(self.applied()).await?;
        self.destination.check().await?;
        Ok(self.source.revision().await? - self.applied())
    }

    /// Applies the changes up to the source's current revision. Returns whether all were deletions of leased
    /// keys, which only a watch with previous values shows.
    async fn drain(&mut self) -> Result<bool, Diagnostic> {
        let (revision, mut reopenings, mut is_expiry) = (self.source.revision().await?, 0, true);
        while self.applied() < revision {
            if let Ok(events) = timeout(SILENCE_MAX, self.changes.next()).await {
                let events = events?;
                let was_leased = |event: &Event| event.prev_kv.as_ref().is_some_and(|kv| kv.lease != 0);
                is_expiry &=
                    events.iter().all(|event| event.r#type() == EventType::Delete && was_leased(event));
                self.apply(events).await?;
            } else if reopenings < REOPENINGS_MAX {
                reopenings += 1;
                self.changes.close();
            } else {
                let cause =
                    format!("it is at revision {revision}, but reports no change after {}", self.applied());
                return Err(diverged("the source's watch is stuck", cause));
            }
        }
        Ok(is_expiry)
    }

    /// Fails unless both ends have the same keys and leases, and no other writer has changed the destination.
    async fn verify(&mut self) -> Result<(), Diagnostic> {
        self.destination.check().await?;
        self.leases.verify().await?;
        let (mut comparison, bar) = self.comparison("verified keys").await?;
        while let Some(pair) = comparison.next().await? {
            if let Some(difference) = pair.difference() {
                return Err(diverged("the destination differs from the source", difference));
            }
            self.report.verified += 1;
            bar.inc(1);
        }
        Ok(())
    }

    /// Ends the copy, and returns its report.
    pub(super) async fn cut_over(&mut self) -> Result<Report, Diagnostic> {
        self.drain().await?;
        self.verify().await?;
        // Leases go on expiring after their holders have stopped. Any other change shows that a writer is
        // left. To tell them apart, the new watch includes previous values.
        self.changes = Changes::after(&self.source, self.applied(), true);
        self.report.is_settled = self.drain().await?;
        self.leases.sync(self.applied()).await?;
        self.report.source_revision = self.applied();
        // After the seal, a client that resumes a watch at a revision of the source gets a compaction error.
        // Each lease then gets its full TTL, so that its holder has time to move.
        self.report.revision = self.destination.seal(self.applied()).await?;
        self.report.leases = self.leases.hand_over().await?;
        Ok(self.report)
    }
}

impl Options {
    fn bar(self, total: u64, unit: &'static str) -> ProgressBar {
        if self.shows_progress { progress::counter(total, unit) } else { ProgressBar::hidden() }
    }
}
