//! The points in time to which a ring can be restored: its full backups and its deltas, in their true order.
//!
//! A ring numbers its attempts at full backups. A chain is identified by that *sequence number* of its base,
//! and a delta's name also has the number of the latest `attempt` at its time. A *listing* has the names and
//! sizes of a destination's files.
//!
//! Invariants:
//! 1. Only listings are read.
//! 2. A delta after a missing link is still a point. So a restore of it fails and names that link, and never
//!    takes an earlier one.

use crate::deltas::{self, Delta, ListedChain};
use crate::listing::{Listing, StoredBackup};
use crate::name::{BackupName, DeltaName, ForkMark, ring_prefix, tag};
use crate::storage::Storage;
use errors::Diagnostic;
use ring::RingId;
use std::collections::BTreeMap;

/// How many chains are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Only those that can hold the last point up to the wanted time.
    Point,
    /// The newest ones, up to about 50,000 deltas of each ring, to show which ranges of time can be restored.
    Ranges,
}

/// A file that a point needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredChainLink {
    /// Its name, or a description if that is lost.
    pub name: String,
    /// The Unix time of its instant, unless its name is lost.
    pub time_s: Option<u64>,
    /// Its size, unless it is missing.
    pub bytes: Option<u64>,
}

/// What a chain can restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainSummary {
    /// The ring that it holds.
    pub ring: RingId,
    /// The name of its base, or a description if that is missing.
    pub base: String,
    /// The times of the base, and of the last point before any missing link. `None` if the base is missing.
    pub range_s: Option<(u64, u64)>,
    /// The number of deltas in that range.
    pub deltas: u32,
    /// Their size.
    pub delta_bytes: u64,
    /// The time of its newest delta, even if a link before that is missing.
    pub last_time_s: u64,
    /// The first link that is missing.
    pub missing: Option<String>,
    /// The time from which on its points are of two copies of the ring.
    pub forked_from_s: Option<u64>,
}

/// The full backups of a destination, and the deltas of some of them.
#[derive(Debug, Default)]
pub struct Points {
    all: Vec<StoredBackup>,
    chains: BTreeMap<(RingId, u64), Chain>,
    has_older: bool,
}

#[derive(Debug)]
struct Chain {
    listed: ListedChain,
    /// The full backups with its sequence number, each with its size.
    bases: Vec<(BackupName, u64)>,
    forked_from_s: Option<u64>,
}

impl Points {
    /// What a restore chooses from: the points of one ring or of all, up to about the time `at_ms`. It also
    /// returns their listing.
    pub fn for_restore(
        storage: &dyn Storage,
        ring: Option<RingId>,
        at_ms: Option<u64>,
    ) -> Result<(Points, Listing), Diagnostic> {
        let listing = Listing::read(storage, None)?;
        let points =
            Points::read(storage, &listing, listing.restorable(storage)?, ring, at_ms, Reach::Point)?;
        Ok((points, listing))
    }

    /// Adds the deltas to the result of [`Listing::restorable`]. It lists those of one ring or of all, up to
    /// about the time `at_ms`.
    pub fn read(
        storage: &dyn Storage,
        listing: &Listing,
        backups: Vec<StoredBackup>,
        ring: Option<RingId>,
        at_ms: Option<u64>,
        reach: Reach,
    ) -> Result<Points, Diagnostic> {
        let (mut points, mut backups) = (Points::default(), backups.into_iter().peekable());
        // A ring stays in its chain until it has recorded a newer base, however many were published. The last
        // point may thus belong to an older base, and the listing goes back until it finds a delta that is
        // early enough.
        let is_admitted = |delta: &Delta| at_ms.is_none_or(|at_ms| delta.name.time_ms <= at_ms);
        let is_enough =
            |chain: &ListedChain| reach == Reach::Point && chain.published.iter().any(is_admitted);
        while let Some(id) = backups.peek().map(|backup| backup.ring) {
            let of_ring: Vec<_> =
                core::iter::from_fn(|| backups.next_if(|backup| backup.ring == id)).collect();
            if ring.is_some_and(|wanted| wanted != id) {
                points.all.extend(of_ring);
                continue;
            }
            let bases: Vec<_> =
                of_ring.iter().filter_map(|b| Some((BackupName::parse(&b.name)?, b.bytes))).collect();
            // A base's name has only whole seconds. One from the second of `at_ms` may count as too late, and
            // still have a delta that is early enough.
            let last = bases.iter().rfind(|(name, _)| at_ms.is_none_or(|at_ms| name.time_s <= at_ms / 1000));
            let sequences: Vec<u64> = bases.iter().map(|(name, _)| name.sequence).collect();
            let (earlier, later) = sequences
                .split_at(sequences.partition_point(|n| last.is_some_and(|(name, _)| *n <= name.sequence)));
            let end = later.first().copied().unwrap_or(u64::MAX);
            let (chains, has_older) = deltas::newest(storage, id, earlier, end, is_enough)?;
            points.has_older |= has_older;
            let mut deltas = Vec::new();
            for (sequence, listed) in chains {
                let bases = bases.iter().filter(|(name, _)| name.sequence == sequence).copied().collect();
                deltas.extend(points_of(&listed, listing));
                points.chains.insert((id, sequence), Chain { listed, bases, forked_from_s: None });
            }
            // A fork that was found among deltas is marked at the number of the next base, which may not
            // exist yet. The newest delta is then within that fork too.
            if let Some((_, newest)) = deltas.last_mut().filter(|_| later.is_empty()) {
                newest.is_forked |= listing.is_forked(id, u64::MAX);
            }
            for (name, _) in deltas.iter().filter(|(_, point)| point.is_forked) {
                points.chains.entry((id, name.sequence)).and_modify(|chain| {
                    chain.forked_from_s.get_or_insert(name.time_s());
                });
            }
            points.all.extend(in_order(of_ring, deltas, listing));
        }
        Ok(points)
    }

    /// Only the chain of one delta, for [`Points::links`]. Returns `None` if the name is not that of a delta.
    pub fn of_delta(storage: &dyn Storage, name: &str) -> Result<Option<Points>, Diagnostic> {
        let Some(DeltaName { ring, sequence, .. }) = DeltaName::parse(name) else { return Ok(None) };
        let (listed, bases) =
            (deltas::of_chain(storage, ring, sequence)?, Listing::bases(storage, ring, sequence)?);
        let chains = [((ring, sequence), Chain { listed, bases, forked_from_s: None })].into();
        Ok(Some(Points { chains, ..Points::default() }))
    }

    /// The full backups and the deltas, by ring and with the oldest first. A delta that is missing has the
    /// size 0.
    pub fn all(&self) -> &[StoredBackup] {
        &self.all
    }

    /// The files that a delta needs by their numbers, from the base to itself. Returns `None` for a full
    /// backup.
    pub fn links(&self, name: &str) -> Option<Vec<StoredChainLink>> {
        let name = DeltaName::parse(name)?;
        let chain = self.chains.get(&(name.ring, name.sequence))?;
        Some(links(&chain.listed, &chain.bases, name))
    }

    /// The files of any point.
    pub fn links_of(&self, point: &StoredBackup) -> Vec<StoredChainLink> {
        let StoredBackup { name, time_s, bytes, .. } = point;
        let full_backup =
            || vec![StoredChainLink { name: name.clone(), time_s: Some(*time_s), bytes: Some(*bytes) }];
        self.links(name).unwrap_or_else(full_backup)
    }

    /// The chains that have deltas, by ring and with the oldest first.
    pub fn chains(&self) -> Vec<ChainSummary> {
        let summary = |chain: &Chain| {
            let last = chain.listed.published.last()?.name;
            let links = links(&chain.listed, &chain.bases, last);
            let (whole, rest) = links.split_at(links.iter().take_while(|link| link.bytes.is_some()).count());
            Some(ChainSummary {
                ring: last.ring,
                base: links[0].name.clone(),
                range_s: whole
                    .first()
                    .zip(whole.last())
                    .and_then(|(first, last)| first.time_s.zip(last.time_s)),
                deltas: u32::try_from(whole.len().saturating_sub(1)).unwrap_or(u32::MAX),
                delta_bytes: whole.iter().skip(1).filter_map(|link| link.bytes).sum(),
                last_time_s: last.time_s(),
                missing: rest.first().map(|link| link.name.clone()),
                forked_from_s: chain.forked_from_s,
            })
        };
        self.chains.values().filter_map(summary).collect()
    }

    /// Whether there may be older deltas, which were not listed.
    pub fn has_older(&self) -> bool {
        self.has_older
    }
}

/// The files that `last` needs. `bases` are the backups with its sequence number.
pub(crate) fn links(
    chain: &ListedChain,
    bases: &[(BackupName, u64)],
    last: DeltaName,
) -> Vec<StoredChainLink> {
    let path = chain.path(last);
    // The first delta names its base by a short hash, the `tag`. If that delta's name is lost, any base will
    // do.
    let base = match bases.iter().find(|(name, _)| path[0].is_none_or(|first| first.parent == tag(name))) {
        Some((name, bytes)) => {
            StoredChainLink { name: name.to_string(), time_s: Some(name.time_s), bytes: Some(*bytes) }
        }
        None => {
            let name = format!("{}-{:010}-*.backup", ring_prefix(last.ring), last.sequence);
            StoredChainLink { name, time_s: None, bytes: None }
        }
    };
    let deltas = path.iter().zip(1_u32..).map(|(name, number)| match name {
        Some(name) => StoredChainLink {
            name: name.to_string(),
            time_s: Some(name.time_s()),
            bytes: chain.files.get(name).and_then(|files| files.bytes),
        },
        None => {
            StoredChainLink { name: format!("delta {number} of {}", base.name), time_s: None, bytes: None }
        }
    });
    [base.clone()].into_iter().chain(deltas).collect()
}

/// The deltas of a chain without its dead ends: of those with one number, only the `survivor`, from which the
/// ring went on. In a fork, it is not known which that is, so all stay.
fn points_of(chain: &ListedChain, listing: &Listing) -> Vec<(DeltaName, StoredBackup)> {
    let forked_from = chain.forked_from();
    let point = |&Delta { name, bytes, .. }: &Delta| {
        let is_forked = forked_from.is_some_and(|number| name.number >= number)
            || [name.sequence, name.attempt].iter().any(|sequence| listing.is_forked(name.ring, *sequence));
        if !is_forked && chain.survivor(name.number).is_some_and(|survivor| survivor.name != name) {
            return None;
        }
        let (ring, time_s, bytes) = (name.ring, name.time_s(), bytes.unwrap_or(0));
        Some((
            name,
            StoredBackup {
                name: name.to_string(),
                ring,
                time_s,
                latest_time_ms: name.time_ms,
                bytes,
                is_forked,
            },
        ))
    };
    chain.published.iter().filter_map(point).collect()
}

/// Merges the full backups and the deltas of one ring.
fn in_order(
    backups: Vec<StoredBackup>,
    deltas: Vec<(DeltaName, StoredBackup)>,
    listing: &Listing,
) -> Vec<StoredBackup> {
    let names: Vec<Option<BackupName>> =
        backups.iter().map(|backup| BackupName::parse(&backup.name)).collect();
    let (mut all, mut deltas) = (Vec::new(), deltas.into_iter().peekable());
    for (index, backup) in backups.into_iter().enumerate() {
        // A manual backup has only its time, and stands before the next scheduled one.
        let (is_manual, scheduled) = (names[index].is_none(), names[index..].iter().flatten().next());
        let is_earlier = |delta: &DeltaName| {
            scheduled.is_none_or(|base| precedes(delta, base, listing))
                && (!is_manual || delta.time_s() < backup.time_s)
        };
        while let Some((_, point)) = deltas.next_if(|(name, _)| is_earlier(name)) {
            all.push(point);
        }
        all.push(backup);
    }
    all.extend(deltas.map(|(_, point)| point));
    all
}

/// Whether a delta's instant is before a base's. A chain goes on while the next base is written. Only the
/// deltas of that period, whose `attempt` is the base's number, are ordered by two nodes' clocks.
fn precedes(delta: &DeltaName, base: &BackupName, listing: &Listing) -> bool {
    // The other copy of a ring has its own numbers, and must not hide the one that has taken over.
    let ends_fork = || {
        listing.last_fork_mark(base.ring, base.sequence)
            == Some(ForkMark { sequence: base.sequence, is_start: false })
    };
    delta.sequence < base.sequence
        && ((delta.attempt, delta.time_s()) <= (base.sequence, base.time_s) || ends_fork())
}
