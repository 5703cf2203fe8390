//! A snapshot counts as a read-only transaction that ends when it is opened, however late its keys are read.

use super::{Next, PendingTx, TxClients};
use crate::transactions::recorded::ObservedOutcome;
use messages::cut::ClientSnapshotReply;
use messages::scan::{At, Scan, ScanSpace, Shows};
use messages::{Reply, Request};
use store::collection::{KeyRange, PageBudget};

/// More than all keys of the workload.
const BUDGET: PageBudget = PageBudget { keys_max: 1000, bytes_max: 1 << 20 };

impl TxClients {
    pub(super) fn on_snapshot_reply(&mut self, mut open: PendingTx, reply: Option<Reply>, at: u64) -> Next {
        match (reply, open.txn.completed) {
            (Some(Reply::ClientSnapshot(ClientSnapshotReply::Opened(id))), _) => {
                open.txn.completed = Some(at);
                open.keys.sort();
                let named = Scan::new(ScanSpace::Named(open.keys.clone()), KeyRange::all(), BUDGET);
                Some((
                    open,
                    Request::ScanKeys(Box::new(Scan { shows: Shows::Values, at: At::Snapshot(id), ..named })),
                ))
            }
            (Some(Reply::Swept(swept)), Some(opened_at)) => {
                let (page, keys) = (swept.page, open.keys.clone());
                for key in keys.iter().filter(|key| page.next.as_ref().is_none_or(|next| *key < next)) {
                    let item = page.found.iter().map(|found| &found.item).find(|item| item.key == *key);
                    let value = item.and_then(|item| item.value.as_ref());
                    open.record_read(key, value, item.map_or(0, |item| item.mod_revision));
                }
                self.add_up(&open);
                self.end(open, ObservedOutcome::Committed, opened_at)
            }
            (_, _) => self.end(open, ObservedOutcome::Aborted, at),
        }
    }
}
