//! Hashes the state that all replicas of a partition must share, one bounded slice at a time. The leader
//! compares these hashes to find a replica that bad memory or a bug has changed.
//!
//! The state is written as one ordered sequence of *items*, in *sections* of one kind each. An item has a
//! name, which is a key and three numbers (`id`), and contents, which are further numbers and a value.
//! `NO_KEY`, `NO_ID` and `NO_VALUE` fill the unused parts. A *cursor* names an item, and a *slice* is the
//! items from a cursor on that fit a budget. If the hashes of a slice differ, a *listing* of its items shows
//! where.
//!
//! Most of this file is one function for each section.
//!
//! These parts are left out, because they depend on when a replica received its snapshot or on how much
//! memory it has: the contents of cached results, the order of events within a revision, compacted history
//! that is not purged yet, and the revisions that follow from the moment at which an emptied collection was
//! dropped.
//!
//! Invariants:
//! 1. At one log index, the same cursor and size give the same hash and the same next cursor at every
//!    replica.
//! 2. The hashes are part of the peer protocol. State that a later release adds must be hashed only where it
//!    exists.
//!
//! Source: `docs/design/comparison.md`.

#[cfg(test)]
mod tests;

use crate::collection::Collection;
use crate::digest_writer::{DigestCursor, DigestWriter, ItemState, NO_ID, NO_KEY, NO_VALUE, SliceEnd};
use crate::key::Key;
use crate::records::Records;
use crate::transaction::commit_ids::CommitIds;
use crate::transaction::{CommitId, CommitSessionId, Decision, Intent, TxId};
use core::ops::Bound;
use ring::{PartitionId, to_u64};
use serde::{Deserialize, Serialize};

/// The hash of one slice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest {
    /// The CRC-32 of its items.
    pub hash: u32,
    /// Where the next slice begins, unless this one is the last.
    pub next: Option<Box<DigestCursor>>,
}

/// The items of one slice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// The name and the contents of each.
    pub items: Vec<(DigestCursor, ItemState)>,
    /// Where the next slice begins, unless this one is the last.
    pub next: Option<Box<DigestCursor>>,
}

impl Listing {
    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        let items = self.items.iter().map(|(name, state)| name.wire_bytes() + state.wire_bytes());
        items.chain(self.next.iter().map(|next| next.wire_bytes())).sum()
    }
}

/// An error is no failure. It ends the slice early, because the budget is used up or the work would take too
/// long.
type Written = Result<(), SliceEnd>;
/// Writes the items of one kind from a cursor on.
type Section<T> = fn(&T, &DigestCursor, &mut DigestWriter) -> Written;

/// The sections, in order. The position in this list is [`DigestCursor::section`], so new ones go at the end
/// (invariant 2).
const SECTIONS: [Section<Records>; 16] = [
    partition,
    sessions,
    locks,
    decisions,
    |records, from, to| commits(&records.commits, from, to),
    ttls,
    holders,
    shared_locks,
    expired_keys,
    plain_keys,
    |records, from, to| collections(records, from, to, Collection::digest_header),
    |records, from, to| collections(records, from, to, Collection::digest_leases),
    |records, from, to| collections(records, from, to, Collection::digest_versions),
    commits_with_points,
    |records, from, to| records.history.digest_rules(from, to),
    |records, from, to| records.history.digest_events(from, to),
];

/// What the items of each section are, as reports name them.
const KINDS: [&str; SECTIONS.len()] = [
    "partition",
    "session",
    "lock",
    "decision",
    "commit",
    "ttl",
    "lock_holder",
    "shared_lock",
    "expired_key",
    "key",
    "collection",
    "lease",
    "collection_key",
    "commit",
    "history_rule",
    "history_event",
];

impl DigestCursor {
    /// The kind of the item that it names.
    pub fn kind(&self) -> &'static str {
        KINDS.get(usize::from(self.section)).unwrap_or(&"unknown")
    }

    /// The version of the plain key, or the revision of the collection's key, that it names.
    pub fn version(&self, state: &ItemState) -> Option<u64> {
        match self.kind() {
            "key" => Some(state.first_field),
            "collection_key" => Some(self.id[0]),
            _ => None,
        }
    }
}

impl Records {
    /// Hashes about `bytes_max` of the state, from a cursor or from its start. Returns `None` if that would
    /// take too long, because much compacted history has yet to be purged.
    pub fn digest(&self, from: Option<&DigestCursor>, bytes_max: usize) -> Option<Digest> {
        let mut to = DigestWriter::new(bytes_max);
        let next = match self.write_slice(from, &mut to) {
            Ok(()) => None,
            Err(SliceEnd::Full(next)) => Some(next),
            Err(SliceEnd::GivenUp) => return None,
        };
        Some(Digest { hash: to.finish(next.is_some()), next })
    }

    /// Lists the items that [`Records::digest`] hashes.
    pub fn list(&self, from: Option<&DigestCursor>, bytes_max: usize) -> Option<Listing> {
        let mut to = DigestWriter::new(bytes_max);
        to.listed = Some(Vec::new());
        let next = match self.write_slice(from, &mut to) {
            Ok(()) => None,
            Err(SliceEnd::Full(next)) => Some(next),
            Err(SliceEnd::GivenUp) => return None,
        };
        Some(Listing { items: to.listed?, next })
    }

    /// Writes items until the state or the slice ends.
    fn write_slice(&self, from: Option<&DigestCursor>, to: &mut DigestWriter) -> Written {
        let start = DigestCursor::default();
        let from = from.unwrap_or(&start);
        for (section, write) in (0..).zip(SECTIONS).skip(from.section.into()) {
            to.section = section;
            // The cursor is within one section, and the later ones are written from their start.
            write(self, if section == from.section { from } else { &start }, to)?;
        }
        Ok(())
    }
}

fn tx_numbers(tx: &TxId) -> [u64; 3] {
    [tx.partition.0.into(), tx.session, tx.seq]
}

/// Writes one item with the state that belongs to the partition as a whole.
fn partition(records: &Records, _: &DigestCursor, to: &mut DigestWriter) -> Written {
    let horizon = records.tx_state.as_ref().map(|tx_state| tx_state.horizon).unwrap_or_default();
    let mut fields = vec![records.removed, records.versioning.version_offset, records.clock_us()];
    fields.extend([horizon.ids, horizon.repeated_ids, horizon.last_repetition]);
    fields.extend(records.versioning.restore.fields());
    fields.push(to_u64(records.placement_override.len()));
    fields.extend(records.placement_override.iter().map(|node| node.0));
    fields.extend(records.key_ages.iter().flat_map(|age| [age.up_to, age.age_ms]));
    fields.extend(records.sessions.spent_names.iter().flat_map(|spent| spent.fields()));
    to.item(NO_KEY, NO_ID, &fields, NO_VALUE)
}

/// The client sessions, by which retried writes are applied only once. Of a cached result, only the sequence
/// number is hashed.
fn sessions(records: &Records, from: &DigestCursor, to: &mut DigestWriter) -> Written {
    for (index, session) in records.sessions.iter().filter(|(index, _)| *index >= from.id[0]) {
        let mut fields = vec![session.gateway.0, session.nonce, session.acked_up_to];
        fields.extend(session.results.iter().map(|(seq, _)| *seq));
        to.item(NO_KEY, [index, 0, 0], &fields, NO_VALUE)?;
    }
    Ok(())
}

/// The exclusive locks of transactions, each with the write that it holds for the commit.
fn locks(records: &Records, from: &DigestCursor, to: &mut DigestWriter) -> Written {
    for (key, lock) in records.locks.range::<Key, _>(&from.key..) {
        let (kind, ttl_ms) = match lock.intent {
            Intent::Keep => (0, 0),
            Intent::Delete => (1, 0),
            Intent::Put(_) => (2, 0),
            Intent::PutFor(_, ttl_ms) => (3, ttl_ms),
            Intent::PutKeepingTtl(_) => (4, 0),
        };
        let value = lock.intent.value().map_or(&[][..], |value| value.as_bytes());
        to.item(key.as_bytes(), tx_numbers(&lock.tx), &[lock.version, kind, ttl_ms], value)?;
    }
    Ok(())
}

/// Whether each two-phase commit that this partition decides has committed or aborted.
fn decisions(records: &Records, from: &DigestCursor, to: &mut DigestWriter) -> Written {
    let [first_session, first_seq, _] = from.id;
    for ((session, seq), decision) in records.decisions.range((first_session, first_seq)..) {
        let fields = match decision {
            // The last field tells a commit without participants from an abort.
            Decision::Committed(participants) => participants.numbers().into_iter().chain([1]).collect(),
            Decision::Aborted => Vec::new(),
        };
        to.item(NO_KEY, [*session, *seq, 0], &fields, NO_VALUE)?;
    }
    Ok(())
}

/// The remembered IDs of commits, by which a client's retry is recognised.
fn commits(ids: &CommitIds, from: &DigestCursor, to: &mut DigestWriter) -> Written {
    let [session, seq, _] = from.id;
    let first = CommitId { session: CommitSessionId(session), seq };
    for (id, (index, was_committed)) in ids.iter_from(first) {
        to.item(NO_KEY, [id.session.0, id.seq, 0], &[index, u64::from(was_committed)], NO_VALUE)?;
    }
    Ok(())
}

/// The same for the commits that carry a *point*, a log position from before they were first sent. They have
/// their own table.
fn commits_with_points(records: &Records, from: &DigestCursor, to: &mut DigestWriter) -> Written {
    let Some(tx_state) = &records.tx_state else { return Ok(()) };
    commits(&tx_state.once_ids, from, to)
}

/// The plain keys that have a TTL.
fn ttls(records: &Records, from: &DigestCursor, to: &mut DigestWriter) -> Written {
    for (key, (version, ttl_ms)) in records.expiring.range::<Key, _>(&from.key..) {
        to.item(key.as_bytes(), NO_ID, &[*version, *ttl_ms], NO_VALUE)?;
    }
    Ok(())
}

/// The start times of the transactions that hold locks, which are their priorities.
fn holders(records: &Records, from: &DigestCursor, to: &mut DigestWriter) -> Written {
    let Some(tx_state) = &records.tx_state else { return Ok(()) };
    let [partition, session, seq] = from.id;
    let partition = PartitionId(u32::try_from(partition).unwrap_or(u32::MAX));
    for (tx, holder) in tx_state.holders.range(TxId { partition, session, seq }..) {
        to.item(NO_KEY, tx_numbers(tx), &[holder.started_us], NO_VALUE)?;
    }
    Ok(())
}

fn shared_locks(records: &Records, from: &DigestCursor, to: &mut DigestWriter) -> Written {
    let Some(tx_state) = &records.tx_state else { return Ok(()) };
    for (key, holders) in tx_state.shared.range::<Key, _>(&from.key..) {
        let fields: Vec<u64> = holders.iter().flat_map(tx_numbers).collect();
        to.item(key.as_bytes(), NO_ID, &fields, NO_VALUE)?;
    }
    Ok(())
}

/// The plain keys whose TTL has ended while they were locked.
fn expired_keys(records: &Records, from: &DigestCursor, to: &mut DigestWriter) -> Written {
    let Some(tx_state) = &records.tx_state else { return Ok(()) };
    for key in tx_state.expired.range::<Key, _>(&from.key..) {
        to.item(key.as_bytes(), NO_ID, &[], NO_VALUE)?;
    }
    Ok(())
}

fn plain_keys(records: &Records, from: &DigestCursor, to: &mut DigestWriter) -> Written {
    for (key, record) in records.records_from(Bound::Included(&from.key)) {
        let value = record.value.as_ref().map_or(&[][..], |value| value.as_bytes());
        to.item(key.as_bytes(), NO_ID, &[record.version], value)?;
    }
    Ok(())
}

/// Writes one kind of item for each collection.
fn collections(
    records: &Records,
    from: &DigestCursor,
    to: &mut DigestWriter,
    write: Section<Collection>,
) -> Written {
    let start = DigestCursor::default();
    for (name, collection) in records.collections.all.range::<Key, _>(&from.collection..) {
        to.collection = name.clone();
        write(collection, if *name == from.collection { from } else { &start }, to)?;
    }
    Ok(())
}
