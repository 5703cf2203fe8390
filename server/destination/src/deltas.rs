//! The deltas in a destination, as their names show them. They are listed by chain, because a write-once
//! bucket holds millions.
//!
//! Each name has a *tag*, which is a short hash of the name of the link before it, so the deltas of a base
//! form a tree. A ring continues only the link that it has recorded. The tree of one ring is therefore a
//! single path, with dead ends beside it:
//!
//! ```text
//! base ── 1 ── 2 ── 3 (term 2) ── 4 (term 2)
//!              └─── 3 (term 1), a dead end of the node that was superseded
//! ```
//!
//! Any other shape is the work of two copies of the ring. The *term* rises whenever another node takes over
//! the writing of deltas.

use crate::name::{DeltaName, delta_prefix, tag};
use crate::storage::{FILES_MAX, PARTIAL_SUFFIX, RECEIPT_SUFFIX, Storage, too_many_files};
use core::ops::Range;
use errors::Diagnostic;
use ring::RingId;
use std::collections::{BTreeMap, BTreeSet};

/// [`newest`] lists the chains of this many bases at a time. They have fewer than `FILES_MAX` files, even at
/// their longest.
const BASES_PER_LISTING: usize = 4;
/// Before that, it lists so many of the newest chains one by one. A versioned bucket keeps a *delete marker*
/// for each deleted file, and some servers end a listing early after many of those. So one that began in a
/// deleted chain could hide the newest points.
const SINGLE_LISTINGS: usize = 8;
/// The listings that cover the bases of several days, at one base in 15 minutes.
const LISTINGS_MAX: usize = 128;
/// No further listing begins once so many deltas were found.
const LISTED_DELTAS_MAX: usize = 50_000;
/// [`first`] looks past this many files that only begin like a delta's name.
const STRANGERS_MAX: usize = 100;

/// The files that exist for one name.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DeltaFiles {
    /// The size of the delta itself.
    pub(crate) bytes: Option<u64>,
    pub(crate) has_receipt: bool,
    /// Whether `NAME.partial` exists, which shows that an upload was begun.
    pub(crate) has_marker: bool,
}

/// A delta that was verified.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delta {
    pub(crate) name: DeltaName,
    /// `None` if only its receipt is left.
    pub(crate) bytes: Option<u64>,
    /// Whether a published delta follows it.
    pub(crate) is_continued: bool,
    tag: u32,
}

/// The deltas whose base has one sequence number.
#[derive(Debug, Default)]
pub(crate) struct ListedChain {
    pub(crate) files: BTreeMap<DeltaName, DeltaFiles>,
    /// In the order of their names.
    pub(crate) published: Vec<Delta>,
}

impl ListedChain {
    fn new(files: BTreeMap<DeltaName, DeltaFiles>) -> ListedChain {
        let (mut published, mut parents) = (Vec::new(), BTreeSet::new());
        for (name, found) in files.iter().rev() {
            let tag = tag(name);
            let is_continued = parents.contains(&(name.number, tag));
            // A successor proves that a delta was verified, even if a replica of the bucket lacks its
            // receipt.
            if found.has_receipt || is_continued {
                parents.insert((name.number - 1, name.parent));
                published.push(Delta { name: *name, bytes: found.bytes, is_continued, tag });
            }
        }
        published.reverse();
        ListedChain { files, published }
    }

    fn numbered(&self, number: u32) -> &[Delta] {
        let start = self.published.partition_point(|delta| delta.name.number < number);
        &self.published[start..self.published.partition_point(|delta| delta.name.number <= number)]
    }

    /// Of the deltas with one number, the one that the ring went on from, or will.
    pub(crate) fn survivor(&self, number: u32) -> Option<&Delta> {
        self.numbered(number).iter().max_by_key(|delta| (delta.is_continued, delta.name))
    }

    /// The deltas from number 1 to `last`. `None` stands for one of which not even the name is left.
    pub(crate) fn path(&self, last: DeltaName) -> Vec<Option<DeltaName>> {
        let mut path = vec![Some(last)];
        for number in (1..last.number).rev() {
            let found = match path[path.len() - 1] {
                Some(next) => self.numbered(number).iter().find(|delta| delta.tag == next.parent),
                // The chain is broken anyway. This only finds the last point that is whole.
                None => self.survivor(number),
            };
            path.push(found.map(|delta| delta.name));
        }
        path.reverse();
        path
    }

    /// The number from which on the deltas are of two copies of the ring.
    pub(crate) fn forked_from(&self) -> Option<u32> {
        self.published.chunk_by(|a, b| a.name.number == b.name.number).find_map(|rivals| {
            let first = rivals[0].name;
            // Two deltas of the previous number were both continued, so the fork began there.
            if rivals.iter().any(|delta| delta.name.parent != first.parent) {
                return Some((first.number - 1).max(1));
            }
            // A delta that is continued was recorded, so a later term of the same ring would have started
            // after it.
            let recorded = rivals.iter().find(|delta| delta.is_continued)?;
            rivals.iter().any(|delta| delta.name.term > recorded.name.term).then_some(first.number)
        })
    }
}

/// What the first files of some chains say about each name, and whether there may be more.
fn list_files(
    storage: &dyn Storage,
    ring: RingId,
    sequences: Range<u64>,
    files_max: usize,
) -> Result<(BTreeMap<DeltaName, DeltaFiles>, bool), Diagnostic> {
    let (prefix, mut found) = (delta_prefix(ring), BTreeMap::<DeltaName, DeltaFiles>::new());
    // Only numbers of ten digits are in the order of their text.
    let [start, end] =
        [sequences.start, sequences.end].map(|n| format!("{prefix}{:010}", n.min(9_999_999_999)));
    // S3's listings have a start but no end, and would pass all delete markers after the range. For a single
    // chain, a longer prefix avoids that.
    let prefix = if sequences.end == sequences.start.saturating_add(1) { &start } else { &prefix };
    let files = storage.list_range(prefix, &start..&end, files_max)?;
    for (file, bytes) in &files {
        let (receipt, marker) = (file.strip_suffix(RECEIPT_SUFFIX), file.strip_suffix(PARTIAL_SUFFIX));
        let Some(name) = DeltaName::parse(receipt.or(marker).unwrap_or(file)) else { continue };
        let entry = found.entry(name).or_default();
        match (receipt, marker) {
            (Some(_), _) => entry.has_receipt = true,
            (_, Some(_)) => entry.has_marker = true,
            (None, None) => entry.bytes = Some(*bytes),
        }
    }
    Ok((found, files.len() == files_max))
}

/// The name of the oldest delta in some chains, whether it is published or not.
pub(crate) fn first(
    storage: &dyn Storage,
    ring: RingId,
    sequences: Range<u64>,
) -> Result<Option<DeltaName>, Diagnostic> {
    Ok(list_files(storage, ring, sequences, STRANGERS_MAX)?.0.into_keys().next())
}

/// The chains in a range of sequence numbers, as far as `files_max` files reach, and whether there may be
/// more.
pub(crate) fn list_some(
    storage: &dyn Storage,
    ring: RingId,
    sequences: Range<u64>,
    files_max: usize,
) -> Result<(BTreeMap<u64, ListedChain>, bool), Diagnostic> {
    let (mut files, has_more) = list_files(storage, ring, sequences, files_max)?;
    let mut chains = BTreeMap::new();
    while let Some((&last, _)) = files.last_key_value() {
        chains.insert(last.sequence, ListedChain::new(files.split_off(&DeltaName { number: 0, ..last })));
    }
    Ok((chains, has_more))
}

fn list(
    storage: &dyn Storage,
    ring: RingId,
    sequences: Range<u64>,
) -> Result<BTreeMap<u64, ListedChain>, Diagnostic> {
    let (chains, has_more) = list_some(storage, ring, sequences, FILES_MAX)?;
    if has_more { Err(too_many_files(&storage.location())) } else { Ok(chains) }
}

/// All deltas of one chain.
pub(crate) fn of_chain(
    storage: &dyn Storage,
    ring: RingId,
    sequence: u64,
) -> Result<ListedChain, Diagnostic> {
    Ok(list(storage, ring, sequence..sequence.saturating_add(1))?.remove(&sequence).unwrap_or_default())
}

/// The newest chains below the sequence number `end`, and whether older ones may exist. `bases` are the
/// sequence numbers of the full backups below `end`, in order.
///
/// It lists from the newest base backwards, and stops once a chain `is_enough` or no older delta is left.
pub(crate) fn newest(
    storage: &dyn Storage,
    ring: RingId,
    bases: &[u64],
    mut end: u64,
    is_enough: impl Fn(&ListedChain) -> bool,
) -> Result<(BTreeMap<u64, ListedChain>, bool), Diagnostic> {
    let (mut chains, mut deltas, mut oldest) = (BTreeMap::new(), 0, None);
    let (older, recent) = bases.split_at(bases.len().saturating_sub(SINGLE_LISTINGS));
    let batches = recent.rchunks(1).chain(older.rchunks(BASES_PER_LISTING)).take(LISTINGS_MAX);
    for (index, batch) in batches.enumerate() {
        let mut found = list(storage, ring, batch[0]..end)?;
        end = batch[0];
        // The search for the `oldest` chain is slow, because it passes all deleted chains. It is made once,
        // when a listing is empty. The first listing does not count, because the newest base often has no
        // delta yet.
        if found.is_empty() && oldest.is_none() && index > 0 && bases[0] < end {
            oldest = Some(first(storage, ring, 0..end)?.map_or(end, |name| name.sequence));
        }
        deltas += found.values().map(|chain| chain.files.len()).sum::<usize>();
        chains.append(&mut found);
        if oldest.is_some_and(|oldest| end <= oldest) {
            return Ok((chains, false));
        }
        if deltas >= LISTED_DELTAS_MAX || chains.values().any(&is_enough) {
            break;
        }
    }
    Ok((chains, bases.first().is_some_and(|base| *base < end)))
}
