//! Chains of backups: the position that files store, and what nodes exchange for a base or a delta.
//!
//! Invariant: the encoding of a position never changes within one [`POSITION_FORMAT`], and any bytes can be
//! decoded without a panic.
//!
//! Source: `docs/design/cuts.md`, "Deltas".

use paxos::Index;
use ring::{NodeRef, PartitionId, RingId};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use store::backup::PinId;
use store::chain::{DeltaCursor, PartitionMark, PartitionProgress};
use store::delta::BackupChange;
use store::recovery::recovery_id;

/// The first byte of a position.
pub const POSITION_FORMAT: u8 = 1;
/// An upper bound of what a message encodes for one partition.
const PARTITION_BYTES: usize = 80;

/// Where each partition of a ring stood at a cut. The server gets its encoding as a `CutPosition`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainPosition {
    /// The ring.
    pub ring: RingId,
    /// A hash of the last restore of each partition.
    pub restores: u64,
    /// The latest repair of a replica that each leader knew of at the chain's base. A repair corrects the
    /// values of a replica that has diverged, but not their versions, so no delta would have the corrections.
    pub repairs: BTreeSet<u64>,
    /// The index, version and watermark of each partition, in order.
    pub marks: Vec<PartitionMark>,
}

/// What follows the format's byte, in `postcard`. Neighbouring partitions have similar numbers, so it stores
/// their differences, which are short as variable-length integers.
#[derive(Serialize, Deserialize)]
struct StoredPosition {
    ring: RingId,
    restores: u64,
    repairs: Vec<u64>,
    /// For each partition: its index minus that of the previous partition, the same for its version offset,
    /// and its version minus its watermark. The *version offset* is the version minus the index.
    marks: Vec<(i64, i64, u64)>,
}

impl ChainPosition {
    /// The position of a ring whose partitions have reported this, in order.
    pub fn of(ring: RingId, partitions: &[PartitionProgress], repairs: BTreeSet<u64>) -> ChainPosition {
        let mut hasher = Sha256::new();
        for progress in partitions {
            progress.restore.fields().into_iter().for_each(|number| hasher.update(number.to_le_bytes()));
        }
        let restores = hasher.finalize().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        ChainPosition { ring, restores, repairs, marks: partitions.iter().map(|p| p.mark).collect() }
    }

    /// Whether the ring has reached `later` from here by its logs alone: without a restore, a forced recovery
    /// or a repair.
    pub fn leads_to(&self, later: &ChainPosition) -> bool {
        let continues = |(mark, later): (&PartitionMark, &PartitionMark)| {
            mark.index <= later.index
                && mark.version <= later.version
                && recovery_id(mark.index) == recovery_id(later.index)
        };
        // Every repair that `later` reports must have been known at the base.
        (self.ring, self.restores, self.marks.len()) == (later.ring, later.restores, later.marks.len())
            && later.repairs.is_subset(&self.repairs)
            && self.marks.iter().zip(&later.marks).all(continues)
    }

    /// The bytes for a file.
    pub fn encode(&self) -> Vec<u8> {
        let (mut last_index, mut last_offset) = (0, 0);
        let differences = self.marks.iter().map(|mark| {
            let offset = mark.version.wrapping_sub(mark.index);
            (
                mark.index.wrapping_sub(core::mem::replace(&mut last_index, mark.index)).cast_signed(),
                offset.wrapping_sub(core::mem::replace(&mut last_offset, offset)).cast_signed(),
                mark.version.saturating_sub(mark.watermark),
            )
        });
        let stored = StoredPosition {
            ring: self.ring,
            restores: self.restores,
            repairs: self.repairs.iter().copied().collect(),
            marks: differences.collect(),
        };
        postcard::serialize_with_flavor(&stored, vec![POSITION_FORMAT]).expect("numbers have an encoding")
    }

    /// Returns `None` if the bytes are no position, or one of another format.
    pub fn decode(bytes: &[u8]) -> Option<ChainPosition> {
        let (stored, rest): (StoredPosition, _) =
            postcard::take_from_bytes(bytes.strip_prefix(&[POSITION_FORMAT])?).ok()?;
        let (mut index, mut offset): (Index, Index) = (0, 0);
        let marks = stored.marks.into_iter().map(|(index_step, offset_step, locked)| {
            (index, offset) =
                (index.wrapping_add_signed(index_step), offset.wrapping_add_signed(offset_step));
            // The offset is negative after a forced recovery, which raises the index above the version.
            let version = index.wrapping_add(offset);
            Some(PartitionMark { index, version, watermark: version.checked_sub(locked)? })
        });
        let (marks, repairs) = (marks.collect::<Option<_>>()?, stored.repairs.into_iter().collect());
        rest.is_empty().then_some(ChainPosition {
            ring: stored.ring,
            restores: stored.restores,
            repairs,
            marks,
        })
    }
}

/// What one node has pinned and confirmed for a base or a delta.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainPins {
    /// The partitions.
    pub partitions: Vec<(PartitionId, PartitionProgress)>,
    /// Identifies the latest repair of any replica that the node knows of.
    pub repair: Option<u64>,
}

impl ChainPins {
    pub(crate) fn wire_bytes(&self) -> usize {
        PARTITION_BYTES * (1 + self.partitions.len())
    }
}

/// The cut of a base or a delta.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainCut {
    /// The id of its pins.
    pub pin: PinId,
    /// The nodes that have them.
    pub nodes: Vec<(NodeRef, ChainPins)>,
}

/// The id of a chain link's pins. Its bits are those of the cut's id inverted. The two must differ, because
/// these pins outlive the cut's snapshots.
pub fn chain_link_pin(cut: u64) -> PinId {
    PinId { backup: !cut, round: 0 }
}

/// A partition of which a delta is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeltaSource {
    /// The partition.
    pub partition: PartitionId,
    /// The index that its pin must have.
    pub index: Index,
    /// Where it stood at the earlier cut.
    pub since: PartitionMark,
}

/// Asks a node for one page of the changes in some of its pinned partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesRequest {
    /// The pins.
    pub pin: PinId,
    /// The partitions, which are read in this order.
    pub sources: Vec<DeltaSource>,
    /// The end of the previous page, in the first of them.
    pub cursor: DeltaCursor,
}

impl ChangesRequest {
    pub(crate) fn wire_bytes(&self) -> usize {
        PARTITION_BYTES * self.sources.len() + self.cursor.wire_bytes()
    }
}

/// The reply to a [`ChangesRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesPage {
    /// The changes.
    pub changes: Vec<BackupChange>,
    /// How many of the partitions are complete.
    pub completed: u32,
    /// The end of the page, in the next partition.
    pub cursor: DeltaCursor,
}

impl ChangesPage {
    pub(crate) fn wire_bytes(&self) -> usize {
        self.changes.iter().map(BackupChange::wire_bytes).sum::<usize>() + self.cursor.wire_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::recovery::RECOVERY_EPOCH_SHIFT;
    use store::restore::{RestoreId, RestoreState};

    const GOLDEN: &str = "0184868808f6b3e9eaaffd8acfd401010603d00f0000c7018080808080808080800107f8f1ffffffffff0ff5ffffffffffffff7f00";

    fn progress(index: Index, offset: Index, locked: u64, restore: RestoreState) -> PartitionProgress {
        let mark = PartitionMark { index, version: index + offset, watermark: index + offset - locked };
        PartitionProgress { mark, changed: 0, entries: 0, restore }
    }

    fn partitions() -> [PartitionProgress; 3] {
        let restored = RestoreState::Finished(RestoreId { backup: 3, run: 4 });
        [
            progress(1000, 0, 0, RestoreState::None),
            progress(900, 1 << 62, 7, restored),
            progress(1 << RECOVERY_EPOCH_SHIFT, 5, 0, restored),
        ]
    }

    fn position(partitions: &[PartitionProgress]) -> ChainPosition {
        ChainPosition::of(RingId(0x0102_0304), partitions, [6].into())
    }

    #[test]
    fn a_position_keeps_its_bytes() {
        let encoded = position(&partitions()).encode();
        assert_eq!(encoded.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), GOLDEN);
        assert_eq!(ChainPosition::decode(&encoded), Some(position(&partitions())));
    }

    #[test]
    fn the_position_of_a_salvaged_partition_can_be_decoded() {
        let mut partitions = partitions();
        partitions[1].mark = PartitionMark { index: 1 << RECOVERY_EPOCH_SHIFT, version: 9, watermark: 7 };
        let salvaged = position(&partitions);
        assert_eq!(ChainPosition::decode(&salvaged.encode()), Some(salvaged));
    }

    #[test]
    fn damaged_bytes_are_refused_or_give_another_position() {
        let original = position(&partitions());
        let bytes = original.encode();
        let decode = ChainPosition::decode;
        assert!((0..bytes.len()).all(|len| decode(&bytes[..len]).is_none()));
        assert_eq!(decode(&[&bytes[..], &[0]].concat()), None);
        assert_eq!(decode(&[&[POSITION_FORMAT + 1], &bytes[1..]].concat()), None);
        assert_eq!(decode(&[POSITION_FORMAT, 1, 1, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f]), None);
        for (at, bit) in (0..bytes.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1 << bit;
            assert_ne!(decode(&damaged).as_ref(), Some(&original));
        }
    }

    #[test]
    fn a_busy_partition_takes_about_five_bytes() {
        let busy = |n: u64| progress(50_000_000 + n * 7919 % 100_000, 1 << 32, 0, RestoreState::None);
        assert!(position(&Vec::from_iter((0..1024).map(busy))).encode().len() <= 5 * 1024 + 40);
    }

    #[test]
    fn only_further_log_entries_continue_a_position() {
        let since = position(&partitions());
        let leads_to = |first| since.leads_to(&position(&[first, partitions()[1], partitions()[2]]));
        assert!(leads_to(partitions()[0]) && leads_to(progress(2000, 9, 1500, RestoreState::None)));
        assert!(!leads_to(progress(999, 1, 0, RestoreState::None)));
        assert!(!leads_to(progress(1 << RECOVERY_EPOCH_SHIFT, 0, 0, RestoreState::None)));
        assert!(!leads_to(progress(2000, 0, 0, partitions()[1].restore)));
        assert!(!since.leads_to(&ChainPosition { ring: RingId(1), ..since.clone() }));
        assert!(!since.leads_to(&ChainPosition { repairs: [6, 7].into(), ..since.clone() }));
        assert!(since.leads_to(&ChainPosition { repairs: BTreeSet::new(), ..since.clone() }));
    }
}
