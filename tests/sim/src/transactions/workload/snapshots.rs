//! A snapshot counts as a read-only transaction that ends when it is opened, however late its keys are read.

use super::{PendingTx, TxClients};
use crate::transactions::history::ObservedOutcome;
use crate::transactions::values::{decode_writes, read_of};
use messages::cut::ClientSnapshotReply;
use messages::sweep::{SweepQuery, SweepTarget};
use messages::{Reply, Request};
use std::collections::BTreeMap;
use store::collection::PageBudget;

/// More than all keys of the workload.
const BUDGET: PageBudget = PageBudget { keys_max: 1000, bytes_max: 1 << 20 };

impl TxClients {
    pub(super) fn on_snapshot_reply(
        &mut self,
        mut open: PendingTx,
        reply: Option<Reply>,
        at: u64,
    ) -> Option<(PendingTx, Request)> {
        match (reply, open.txn.completed) {
            (Some(Reply::ClientSnapshot(ClientSnapshotReply::Opened(id))), _) => {
                open.txn.completed = Some(at);
                open.keys.sort();
                let target = SweepTarget::Keys(open.keys.clone());
                Some((
                    open,
                    Request::Sweep(Box::new(SweepQuery { snapshot: Some(id), target, budget: BUDGET })),
                ))
            }
            (Some(Reply::Swept(swept)), Some(opened_at)) => {
                let (page, mut seen) = (swept.page, BTreeMap::new());
                for key in open.keys.iter().filter(|key| page.next.as_ref().is_none_or(|next| *key < next)) {
                    let item = page.found.iter().map(|found| &found.item).find(|item| item.key == *key);
                    let value = item.and_then(|item| item.value.as_ref());
                    seen.extend(value.map(|value| (key.clone(), decode_writes(key, value).1)));
                    open.txn.reads.push(read_of(key, value, item.map_or(0, |item| item.mod_revision)));
                }
                if page.next.is_none() {
                    self.add_up(&open, &seen);
                }
                self.end(open, ObservedOutcome::Committed, opened_at)
            }
            (_, _) => self.end(open, ObservedOutcome::Aborted, at),
        }
    }
}
