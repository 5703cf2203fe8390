//! The state machine of a shared log, which hands out the indexes of its partitions, and the log's identity.
//!
//! The state is a *table* with one *row* for each partition. For example, a partition has logged `Join` at
//! its index 41. `Adopt` sets its row to 41, two parts raise it to 43, and `Release` takes index 44. `Cancel`
//! in place of `Adopt` would have released it at 42.
//!
//! Invariants:
//! 1. A partition's index in the table never decreases, and its row is never removed. So a `Join` is adopted
//!    or cancelled at most once, and a member that applies it late still finds where its own log resumes.
//! 2. An entry takes effect in all its partitions, or in none.
//!
//! Source: `docs/design/shared-logs.md`.

use crate::entry::{Index, Part, SharedOp};
use ring::{NodeRef, PartitionId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A shared log's first index is made of the upper bits of its members' hash, without this many lower ones.
const FIRST_INDEX_SHIFT: u32 = 36;

/// A hash of a set of nodes, whatever their order. Stored logs depend on it, so it must never change.
fn hash(nodes: &[NodeRef]) -> u64 {
    // The finalizer of SplitMix64.
    let mix = |x: u64| {
        let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    };
    nodes.iter().map(|node| mix(node.id.0)).fold(0, u64::wrapping_add)
}

/// The id of the log that the partitions with these members share.
pub fn log_id(nodes: &[NodeRef]) -> PartitionId {
    PartitionId::of_shared_log(hash(nodes))
}

/// The index of that log's only membership. Every message carries it, so it extends the id by further bits of
/// the hash, and two sets of nodes with the same id never take each other's votes.
pub(crate) fn membership_index(nodes: &[NodeRef]) -> Index {
    (hash(nodes) >> FIRST_INDEX_SHIFT) + 1
}

/// Where a partition stands in a shared log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRow {
    /// The partition's last index that this log has adopted or decided.
    pub index: Index,
    /// Whether this log decides the next index too. If not, `index` is that of the partition's release.
    pub is_joined: bool,
}

/// The partitions that a shared log has, or has had.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedTable(BTreeMap<PartitionId, TableRow>);

impl FromIterator<(PartitionId, TableRow)> for SharedTable {
    fn from_iter<I: IntoIterator<Item = (PartitionId, TableRow)>>(rows: I) -> SharedTable {
        SharedTable(rows.into_iter().collect())
    }
}

impl SharedTable {
    /// A partition's row. One that has never joined counts as released at index 0.
    #[inline]
    pub fn row(&self, id: PartitionId) -> TableRow {
        self.0.get(&id).copied().unwrap_or_default()
    }

    /// All rows, in the order of their partitions.
    pub fn rows(&self) -> impl ExactSizeIterator<Item = (PartitionId, TableRow)> {
        self.0.iter().map(|(id, row)| (*id, *row))
    }

    /// The partitions that have not been released.
    pub fn joined(&self) -> impl Iterator<Item = PartitionId> {
        self.rows().filter(|(_, row)| row.is_joined).map(|(id, _)| id)
    }

    /// Applies a decided entry that is not stale. Returns false, and changes nothing, if one of its parts
    /// does not have its partition's next index.
    pub fn apply<C>(&mut self, op: &SharedOp<C>) -> bool {
        match op {
            SharedOp::Parts(parts) => return self.apply_parts(parts),
            SharedOp::Adopt(joins) => {
                for (id, join) in joins {
                    self.end_join(*id, *join, TableRow { index: *join, is_joined: true });
                }
            }
            SharedOp::Cancel(joins) => {
                for (id, join) in joins {
                    self.end_join(*id, *join, TableRow { index: join.saturating_add(1), is_joined: false });
                }
            }
            SharedOp::Release(ids) => {
                for id in ids {
                    if let Some(row) = self.0.get_mut(id).filter(|row| row.is_joined) {
                        *row = TableRow { index: row.index.saturating_add(1), is_joined: false };
                    }
                }
            }
        }
        true
    }

    /// Gives a partition this row, unless its `Join` at the index `join` is adopted or cancelled already.
    fn end_join(&mut self, id: PartitionId, join: Index, row: TableRow) {
        if self.row(id).index < join {
            self.0.insert(id, row);
        }
    }

    fn apply_parts<C>(&mut self, parts: &[Part<C>]) -> bool {
        let continues = |part: &Part<C>| match self.0.get_mut(&part.partition) {
            Some(row) if row.is_joined && row.index.checked_add(1) == Some(part.index) => {
                row.index = part.index;
                true
            }
            Some(_) | None => false,
        };
        let applied = parts.iter().map(continues).take_while(|continues| *continues).count();
        // One part has a wrong index, so the parts before it are undone (invariant 2).
        if applied < parts.len() {
            for part in &parts[..applied] {
                self.0.entry(part.partition).and_modify(|row| row.index -= 1);
            }
        }
        applied == parts.len()
    }
}
