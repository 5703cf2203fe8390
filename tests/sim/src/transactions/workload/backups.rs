//! A backup counts as a read-only transaction of both kinds of keys that ends when the backup has begun.

use super::{Next, PendingTx, TxClients};
use crate::transactions::recorded::ObservedOutcome;
use crate::transactions::values::is_hold_key;
use messages::api::backup::{BackupReply, BackupRequest};
use messages::{Reply, Request};
use store::backup::BackupEntry;

impl TxClients {
    pub(super) fn on_backup_reply(&mut self, mut open: PendingTx, reply: Option<Reply>, at: u64) -> Next {
        let reply = if let Some(Reply::Backup(result)) = reply { result.ok() } else { None };
        let backup = match (reply, open.backup.zip(open.txn.completed)) {
            (Some(BackupReply::Begun { backup, .. }), _) => {
                (open.backup, open.txn.completed) = (Some(backup), Some(at));
                backup
            }
            (Some(BackupReply::Entries { entries, is_last, .. }), Some((backup, begun_at))) => {
                entries.iter().for_each(|entry| record_entry(&mut open, entry));
                if is_last {
                    // Only the first read of a key counts, so this adds those that the backup lacks.
                    self.keys().iter().for_each(|key| open.record_read(key, None, 0));
                    self.coverage.count("backup under load");
                    self.add_up(&open);
                    return self.end(open, ObservedOutcome::Committed, begun_at);
                }
                backup
            }
            (_, _) => return self.end(open, ObservedOutcome::Aborted, at),
        };
        Some((open, Request::Backup(Box::new(BackupRequest::Next { backup }))))
    }
}

fn record_entry(open: &mut PendingTx, entry: &BackupEntry) {
    if let BackupEntry::Key { key, value, version, .. } = entry {
        open.record_read(key, Some(value), *version);
    } else if let BackupEntry::Item { item, .. } = entry
        && !is_hold_key(&item.key)
    {
        open.record_read(&item.key, item.value.as_ref(), item.mod_revision);
    }
}
