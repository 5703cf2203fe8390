//! What a partition can tell about the ranges of plain keys that transactions have listed.
//!
//! Such a transaction, a *listing* for short, takes effect when it holds all its locks and begins to check
//! its ranges, which is earlier than its decision. So no read may skip its write intents. It marks itself
//! with a shared lock on `LISTING_FLAG`, in each partition where it may write, and in its decision partition.
//!
//! Source: `docs/design/transactions.md`, "Listing plain keys".

use super::{Records, TxStatus};
use crate::collection::KeyRange;
use crate::key::{Key, LISTING_FLAG};
use crate::record::Index;
use crate::transaction::commit_id::ReadPoint;
use crate::transaction::{Intent, TxId};
use ring::PartitionId;

impl Records {
    /// The holders of locks here that have listed plain keys.
    fn listing_holders(&self) -> impl Iterator<Item = TxId> {
        let holders = self.tx_state.as_ref().and_then(|state| state.shared.get(&Key::new(LISTING_FLAG)));
        holders.into_iter().flatten().copied()
    }

    /// Whether this holder of locks has listed plain keys.
    pub fn is_listing(&self, tx: TxId) -> bool {
        let holder = self.tx_state.as_ref().and_then(|state| state.holders.get(&tx));
        holder.is_some_and(|holder| holder.shared.contains(&Key::new(LISTING_FLAG)))
    }

    /// The listings with locks here whose decision partition is this one, `own`, and which are not decided
    /// yet.
    pub fn undecided_listings(&self, own: PartitionId) -> impl Iterator<Item = TxId> {
        self.listing_holders()
            .filter(move |tx| tx.partition == own && self.tx_status(tx) == TxStatus::Pending)
    }

    /// The keys of a range that have a write intent, each with its transaction.
    pub fn intents_in<'a>(&'a self, span: &KeyRange) -> impl Iterator<Item = (&'a Key, TxId)> + use<'a> {
        self.locks_in(span).filter(|(_, lock)| lock.intent != Intent::Keep).map(|(key, lock)| (key, lock.tx))
    }

    /// The plain keys that have changed since a read point, up to the last log entry `index`. `None` if that
    /// is not known.
    pub fn changes_since(
        &self,
        since: ReadPoint,
        index: Index,
    ) -> Option<impl Iterator<Item = &Key> + use<'_>> {
        let now = self.read_point(index);
        // A read point has only a version, so its log index is computed from the distance to the current
        // version. If the versions have jumped ahead meanwhile, this yields an earlier index, which is safe.
        let read_at = index.checked_sub(now.version.checked_sub(since.version)?)?;
        let is_complete = since.recovery_id == now.recovery_id && read_at >= self.change_log.floor();
        // Most partitions have no new entry, and a search of their change logs would miss the CPU's cache.
        let changes = (read_at < index).then(|| self.change_log.after(read_at));
        is_complete.then(|| changes.into_iter().flatten().map(|(_, key)| key))
    }
}
