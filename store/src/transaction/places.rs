//! The places of a transaction, by which a watch puts the transaction's events together again.
//!
//! The coordinator learns each participant's place from the answer to its lock request, and sends the list
//! with the conclusion. The decision partition adds its own place, and keeps the list with the decision. The
//! finishes carry it on, and the events of every part record it. Only a transaction that may write a key with
//! a history has places.
//!
//! Invariants:
//! 1. Every change before a place was committed before the transaction was.
//! 2. Every change of the transaction's keys that precedes the transaction is before the place.
//!
//! Source: `docs/design/watches.md`, "Whole transactions".

use crate::record::Index;
use crate::varint;
use ring::PartitionId;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::Arc;

/// Begins the encoding of [`Participants::Placed`]. No partition has this number.
const PLACED_MARK: u64 = 1 << 32;
/// The most bytes that a number encodes to.
const NUMBER_BYTES: usize = 10;
/// An upper bound of an encoded partition ID.
const PARTITION_BYTES: usize = 8;

/// What a transaction does in one participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It changes nothing there.
    Reads,
    /// The entry at the place applies its changes, if it has any.
    Writes,
    /// It holds exclusive locks from the place on, and a later finish applies its changes, if it has any.
    Locks,
}

/// Where a transaction stands in the log of one participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The participant.
    pub partition: PartitionId,
    /// What the transaction does there.
    pub role: Role,
    /// The index of its last lock request, or of its deciding entry.
    pub index: Index,
}

impl Place {
    /// Its encoding: the partition with the role in the two lowest bits, and then the index.
    fn to_numbers(self) -> [u64; 2] {
        let role = match self.role {
            Role::Reads => 0,
            Role::Writes => 1,
            Role::Locks => 2,
        };
        [u64::from(self.partition.0) << 2 | role, self.index]
    }

    fn from_numbers([head, index]: [u64; 2]) -> Option<Place> {
        let role = match head & 3 {
            0 => Role::Reads,
            1 => Role::Writes,
            2 => Role::Locks,
            _ => return None,
        };
        Some(Place { partition: PartitionId(u32::try_from(head >> 2).ok()?), role, index })
    }
}

/// The places of one transaction. Each of its participants stores all of them, so they are kept encoded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Places(Arc<[u8]>);

impl Places {
    /// The places. A malformed one ends the list.
    pub fn iter(&self) -> impl Iterator<Item = Place> + use<'_> {
        let mut rest = &self.0[..];
        core::iter::from_fn(move || Place::from_numbers([varint::take(&mut rest)?, varint::take(&mut rest)?]))
    }

    /// The list with one more place.
    pub fn and(&self, place: Place) -> Places {
        self.iter().chain([place]).collect()
    }

    /// An upper bound of its encoded size. Replicas discard events by this count, so it must never change.
    pub fn wire_bytes(&self) -> usize {
        NUMBER_BYTES + self.0.len()
    }

    /// The encoded places.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl FromIterator<Place> for Places {
    fn from_iter<I: IntoIterator<Item = Place>>(places: I) -> Places {
        let mut bytes = Vec::with_capacity(32);
        places.into_iter().flat_map(Place::to_numbers).for_each(|number| varint::put(&mut bytes, number));
        Places(bytes.into())
    }
}

/// The partitions of a transaction, in its conclusion and in its decision.
///
/// Release 0.9 has a list of partitions here, and that encoding stays. A list of places begins with a number
/// that is no partition, and needs feature level 8.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Participants {
    /// Only the partitions.
    Unplaced(Vec<PartitionId>),
    /// Their places. A conclusion lacks that of the decision partition.
    Placed(Places),
}

impl Participants {
    /// The partitions.
    pub fn ids(&self) -> Vec<PartitionId> {
        match self {
            Participants::Unplaced(ids) => ids.clone(),
            Participants::Placed(places) => places.iter().map(|place| place.partition).collect(),
        }
    }

    /// Their places, if it has them.
    #[inline]
    pub fn places(&self) -> Option<&Places> {
        if let Participants::Placed(places) = self { Some(places) } else { None }
    }

    /// An upper bound of its encoded size, without its length.
    #[inline]
    pub fn wire_bytes(&self) -> usize {
        match self {
            Participants::Unplaced(ids) => PARTITION_BYTES * ids.len(),
            Participants::Placed(places) => places.wire_bytes(),
        }
    }

    /// The numbers of its encoding.
    pub(crate) fn numbers(&self) -> Vec<u64> {
        match self {
            Participants::Unplaced(ids) => ids.iter().map(|id| id.0.into()).collect(),
            Participants::Placed(places) => {
                [PLACED_MARK].into_iter().chain(places.iter().flat_map(Place::to_numbers)).collect()
            }
        }
    }

    fn from_numbers(numbers: Vec<u64>) -> Option<Participants> {
        let [PLACED_MARK, rest @ ..] = &numbers[..] else {
            return numbers.into_iter().map(|number| u32::try_from(number).ok().map(PartitionId)).collect();
        };
        let (pairs, []) = rest.as_chunks::<2>() else { return None };
        let places: Option<Places> = pairs.iter().copied().map(Place::from_numbers).collect();
        places.map(Participants::Placed)
    }
}

impl From<Vec<PartitionId>> for Participants {
    fn from(ids: Vec<PartitionId>) -> Participants {
        Participants::Unplaced(ids)
    }
}

impl FromIterator<PartitionId> for Participants {
    fn from_iter<I: IntoIterator<Item = PartitionId>>(ids: I) -> Participants {
        Participants::Unplaced(ids.into_iter().collect())
    }
}

impl Serialize for Participants {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Participants::Unplaced(ids) => ids.serialize(serializer),
            Participants::Placed(_) => self.numbers().serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Participants {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Participants, D::Error> {
        Participants::from_numbers(Vec::deserialize(deserializer)?)
            .ok_or_else(|| D::Error::custom("the participants are malformed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn participants_without_places_are_encoded_as_in_the_previous_release() {
        let ids = vec![PartitionId(0), PartitionId(300), PartitionId(u32::MAX)];
        let bytes = postcard::to_vec(&ids).unwrap();
        assert_eq!(postcard::to_vec(&Participants::from(ids.clone())).unwrap(), bytes);
        assert_eq!(postcard::from_bytes(&bytes), Ok(Participants::Unplaced(ids)));
    }

    #[test]
    fn places_survive_their_encoding_and_malformed_ones_are_refused() {
        let all = [(0, Role::Reads, 0), (1023, Role::Writes, 1 << 52), (u32::MAX, Role::Locks, u64::MAX)]
            .map(|(partition, role, index)| Place { partition: PartitionId(partition), role, index });
        let places: Places = all.into_iter().collect();
        assert_eq!(Vec::from_iter(places.iter()), all);
        let participants = Participants::Placed(places);
        let bytes = postcard::to_vec(&participants).unwrap();
        assert!(bytes.len() <= participants.wire_bytes());
        assert_eq!(postcard::from_bytes(&bytes), Ok(participants));
        for numbers in [vec![PLACED_MARK, 4], vec![PLACED_MARK, 3, 1], vec![1, PLACED_MARK]] {
            assert_eq!(Participants::from_numbers(numbers), None);
        }
        assert_eq!(Places([4, 7, 4, 0x80].into()).iter().count(), 1);
    }
}
