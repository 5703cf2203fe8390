//! A replica's part in the comparison by which a leader finds damaged replicas (see `crate::verify`).
//!
//! The leader asks all members for the hash of one *slice*, which here is a part of the records that begins
//! at a cursor and is bounded in bytes. A *round* numbers one such request. If the hashes differ, the leader
//! asks for a *listing*, which names the slice's items.
//!
//! Writes go on meanwhile, so each request names a log index. For example, a request for index 12 reaches a
//! replica that has applied 10. The replica notes it, and hashes the slice between applying 12 and 13. Had it
//! applied 13 already, it would have no answer.
//!
//! Invariant: a replica remembers only the latest slice that it has hashed. It acts on the outcome of a
//! comparison only if that names this slice's round, so an outdated order to discard the replica has no
//! effect.

use super::Partition;
use messages::verify::StateSlice;
use paxos::Index;
use ring::NodeId;
use store::DigestCursor;
use store::digest::{Digest, Listing};

/// The latest slice that a leader has asked this replica for.
#[derive(Debug, Default)]
pub(crate) struct Hashing {
    /// The log index at which the slice is to be hashed or listed. It is outside the box, because it is read
    /// for each applied entry.
    due: Option<Index>,
    slice: Option<Box<RequestedSlice>>,
}

#[derive(Debug)]
struct RequestedSlice {
    leader: NodeId,
    round: u64,
    /// Where it begins. `None` is the start of the records.
    from: Option<Box<DigestCursor>>,
    bytes_max: usize,
    /// `None` until it is hashed.
    digest: Option<Digest>,
    /// Whether this leader has also asked for the first slice of a comparison. Installing a snapshot resets
    /// `Hashing`, so this is false if the records were replaced in the middle of the comparison.
    has_seen_first: bool,
    /// What the same leader wants listed before it judges the hashes.
    listing: Option<RequestedListing>,
}

#[derive(Debug)]
struct RequestedListing {
    from: Option<Box<DigestCursor>>,
    bytes_max: usize,
    result: Option<Listing>,
}

impl Hashing {
    /// Whether the replica has yet to reach the slice's index.
    pub(crate) fn is_waiting(&self) -> bool {
        self.due.is_some()
    }

    /// The hash of the latest slice, if that is of this round.
    pub(crate) fn digest(&self, leader: NodeId, round: u64) -> Option<&Digest> {
        self.slice.as_ref().filter(|slice| slice.leader == leader && slice.round == round)?.digest.as_ref()
    }

    /// Whether this replica has answered the last `round` of a comparison, and no snapshot has replaced its
    /// records since the first. Only then does the comparison's result say anything about the present
    /// records.
    pub(crate) fn was_compared_whole(&self, leader: NodeId, round: u64) -> bool {
        self.digest(leader, round).is_some() && self.slice.as_ref().is_some_and(|slice| slice.has_seen_first)
    }

    /// Ends a leader's request for a listing, and returns the listing if it is ready.
    pub(crate) fn take_listing(&mut self, leader: NodeId) -> Option<Listing> {
        let requested = self.slice.as_mut().filter(|slice| slice.leader == leader)?.listing.take()?;
        self.due = None;
        requested.result
    }

    /// Where an interrupted comparison would continue, so that this replica can finish it if it becomes the
    /// leader.
    pub(crate) fn next_cursor(&self) -> Option<Box<DigestCursor>> {
        let slice = self.slice.as_ref()?;
        match &slice.digest {
            Some(digest) => digest.next.clone(),
            // This slice was not hashed, so it is still to do.
            None => slice.from.clone(),
        }
    }
}

impl Partition {
    /// Hashes a slice for this replica's leader, now or when its index is applied.
    pub(crate) fn request_hash(&mut self, leader: NodeId, round: u64, slice: StateSlice, bytes_max: usize) {
        let last = self.hashing.slice.as_ref().filter(|last| last.leader == leader);
        let is_repeated = last.is_some_and(|last| last.round >= round);
        // A late request, or one from a deposed leader, would displace the slice that the present leader
        // waits for.
        if is_repeated || self.is_stopped || self.log.leader().is_none_or(|known| known.id != leader) {
            return;
        }
        let requested = RequestedSlice {
            leader,
            round,
            // The first slice of a comparison has no cursor. Later slices inherit the flag.
            has_seen_first: slice.from.is_none() || last.is_some_and(|last| last.has_seen_first),
            from: slice.from,
            bytes_max,
            digest: None,
            listing: None,
        };
        self.hashing = Hashing { due: Some(slice.index), slice: Some(Box::new(requested)) };
        self.hash_if_due(self.log.chosen());
    }

    /// Lists a slice for the leader that has last asked for a hash, now or when its index is applied.
    pub(crate) fn request_listing(
        &mut self,
        leader: NodeId,
        round: u64,
        slice: StateSlice,
        bytes_max: usize,
    ) {
        // A listing has a later round than the hash that it follows, so any other request is outdated.
        let last = self.hashing.slice.as_mut().filter(|last| last.leader == leader && last.round < round);
        let Some(last) = last else { return };
        last.listing = Some(RequestedListing { from: slice.from, bytes_max, result: None });
        self.hashing.due = Some(slice.index);
        self.hash_if_due(self.log.chosen());
    }

    /// Computes the requested hash or listing if its index is reached. It is called between two entries, when
    /// the records result from exactly the entries up to `applied`.
    #[inline]
    pub(super) fn hash_if_due(&mut self, applied: Index) {
        let Some(due) = self.hashing.due.take_if(|due| *due <= applied) else { return };
        // The records are past that index already, so this replica has no answer in this round.
        if due < applied {
            return;
        }
        let Some(slice) = &mut self.hashing.slice else { return };
        match &mut slice.listing {
            Some(listing) => listing.result = self.records.list(listing.from.as_deref(), listing.bytes_max),
            None => slice.digest = self.records.digest(slice.from.as_deref(), slice.bytes_max),
        }
    }
}
