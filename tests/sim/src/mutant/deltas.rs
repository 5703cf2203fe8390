//! The mutations of deltas. Each takes away one of the rules by which a partition finds its changes.

use super::{MutantNode, Rule};
use messages::Message;
use messages::backup::{BackupOp, BackupOpResult};
use messages::cut::CutMessage;
use messages::message::{AttemptResult, PartitionOp};
use store::backup::BackupPosition;
use store::delta::{BackupChange, ListedScope};

impl MutantNode {
    pub(super) fn mutate_delta_request(&mut self, message: &mut Message) {
        match message {
            Message::Attempt { op: PartitionOp::Backup(op), .. }
                if self.rule == Rule::WatermarkBelowLocks =>
            {
                if let BackupOp::Changes(request) = &mut **op {
                    request
                        .sources
                        .iter_mut()
                        .for_each(|source| source.since.watermark = source.since.version);
                }
            }
            // Writes are still held back, so these are the locks of the pins.
            Message::Cut(cut)
                if self.rule == Rule::LockedKeysSent && matches!(**cut, CutMessage::Confirm(..)) =>
            {
                let locks = self.node.partitions().flat_map(|p| p.records.locks());
                self.locked_at_cut = locks.map(|(key, _)| key.clone()).collect();
            }
            _ => {}
        }
    }

    pub(super) fn mutate_delta_page(&self, message: &mut Message) {
        let Message::AttemptReply { result: AttemptResult::Backup(result), .. } = message else { return };
        let BackupOpResult::Changes(page) = &mut **result else { return };
        page.changes.retain(|change| match change {
            BackupChange::Delete(BackupPosition::Key(key)) => !self.locked_at_cut.contains(key),
            BackupChange::List(ListedScope::Keys(_)) | BackupChange::Keep(BackupPosition::Key(_)) => {
                self.rule != Rule::NamesListed
            }
            _ => true,
        });
    }
}
