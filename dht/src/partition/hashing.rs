//! Hashes a slice of the records at the moment when they are at the log index that the leader has named.
//!
//! Invariant: a replica remembers only its latest slice, so a result that rests on an earlier one has no effect.

use super::Partition;
use messages::verify::StateSlice;
use paxos::Index;
use ring::NodeId;
use store::DigestCursor;
use store::digest::Digest;

/// The latest slice that a leader has asked this replica for.
#[derive(Debug, Default)]
pub(crate) struct Hashing {
    /// The index at which it is to be hashed. It is not in the box, because each applied entry reads it.
    due: Option<Index>,
    slice: Option<Box<RequestedSlice>>,
}

#[derive(Debug)]
struct RequestedSlice {
    leader: NodeId,
    round: u64,
    from: Option<Box<DigestCursor>>,
    bytes_max: usize,
    digest: Option<Digest>,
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

    /// Where an interrupted comparison would continue.
    pub(crate) fn next_cursor(&self) -> Option<Box<DigestCursor>> {
        let slice = self.slice.as_ref()?;
        slice.digest.as_ref().map_or(&slice.from, |digest| &digest.next).clone()
    }
}

impl Partition {
    /// Hashes a slice for this replica's leader, now or when its index is applied.
    pub(crate) fn request_hash(&mut self, leader: NodeId, round: u64, slice: StateSlice, bytes_max: usize) {
        let is_repeated =
            self.hashing.slice.as_ref().is_some_and(|last| last.leader == leader && last.round >= round);
        if is_repeated || self.is_stopped || self.log.leader().is_none_or(|known| known.id != leader) {
            return;
        }
        let requested = RequestedSlice { leader, round, from: slice.from, bytes_max, digest: None };
        self.hashing = Hashing { due: Some(slice.index), slice: Some(Box::new(requested)) };
        self.hash_if_due(self.log.chosen());
    }

    /// Called between two entries, when the records result from exactly the entries up to `applied`.
    #[inline]
    pub(super) fn hash_if_due(&mut self, applied: Index) {
        if self.hashing.due.take_if(|due| *due <= applied) == Some(applied)
            && let Some(slice) = &mut self.hashing.slice
        {
            slice.digest = self.records.digest(slice.from.as_deref(), slice.bytes_max);
        }
    }
}
