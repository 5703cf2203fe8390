//! Backs up an idle ring and restores it. Nothing is lost, so the clients' history continues.

use super::{FORM_TIME, HEAL_TIME, Run, TRIES_MAX};
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::transactions::values::collection;
use messages::api::backup::{BackupReply, BackupRequest};
use messages::{Reply, Request};
use std::collections::BTreeSet;
use store::admin::AdminStep;
use store::backup::BackupEntry;
use store::{Change, Condition};

/// No other node has had these addresses.
const NEW_HOSTS: [u16; 3] = [201, 202, 203];
/// Above every version of a run.
const FIRST_VERSION: u64 = 1 << 32;
/// The same if the source has started from the clock of any host.
const ABOVE_ALL_CLOCKS: u64 = 1 << 51;

impl<M: Machine> Run<M> {
    pub(super) fn restore_into_new_ring(&mut self) -> Result<(), Violation> {
        let entries = self.back_up()?;
        for node in self.cluster.processes().map(|p| p.me.id).collect::<Vec<_>>() {
            self.cluster.crash(node);
        }
        for host in NEW_HOSTS {
            self.cluster.start(host, &NEW_HOSTS[..1], host == NEW_HOSTS[0])?;
        }
        self.until(self.settings.scaled(FORM_TIME), "the new ring did not form", |r| {
            r.why_not_converged().is_none()
        })?;
        self.cluster.coverage().count("restore into a new ring");
        self.restore(entries)
    }

    pub(super) fn restore_into_same_ring(&mut self) -> Result<(), Violation> {
        let entries = self.back_up()?;
        let change = Change::Delete { condition: Condition::Always };
        let mut collections = BTreeSet::from([collection()]);
        for entry in &entries {
            if let BackupEntry::Key { key, .. } = entry {
                self.call_until_served(&Request::Change { key: key.clone(), change: change.clone() })?;
            } else if let BackupEntry::Lease { collection, .. } = entry {
                // The clients of lasting faults keep their leases in collections of their own.
                collections.insert(collection.clone());
            }
        }
        for collection in collections {
            self.backup_step(BackupRequest::Administer { collection, step: AdminStep::Delete })?;
        }
        self.cluster.coverage().count("restore into the same ring");
        self.restore(entries)
    }

    /// A backup starts again if a replica moves meanwhile.
    fn back_up(&mut self) -> Result<Vec<BackupEntry>, Violation> {
        for _ in 0..TRIES_MAX {
            let Some(BackupReply::Begun { backup, .. }) = self.backup_step(BackupRequest::Begin)? else {
                continue;
            };
            let mut all = Vec::new();
            while let Some(BackupReply::Entries { entries, is_last, .. }) =
                self.backup_step(BackupRequest::Next { backup })?
            {
                all.extend(entries);
                if is_last {
                    return Ok(all);
                }
            }
        }
        violated("I6", "the healed ring cannot be backed up".to_owned())
    }

    fn restore(&mut self, entries: Vec<BackupEntry>) -> Result<(), Violation> {
        let first_version = self.settings.config.clock_origin_ms.map_or(FIRST_VERSION, |_| ABOVE_ALL_CLOCKS);
        let begin = BackupRequest::BeginRestore { backup: 1, first_version };
        if let Some(BackupReply::RestoreBegun { restore, .. }) = self.backup_step(begin)?
            && self.backup_step(BackupRequest::Load { restore, entries })?.is_some()
            && self.backup_step(BackupRequest::FinishRestore { restore })?.is_some()
        {
            return Ok(());
        }
        violated("I6", "the backup cannot be restored".to_owned())
    }

    fn backup_step(&mut self, step: BackupRequest) -> Result<Option<BackupReply>, Violation> {
        let reply = self.call_until_served(&Request::Backup(Box::new(step)))?;
        Ok(if let Reply::Backup(result) = reply { result.ok() } else { None })
    }

    /// Sends a request to the first node until it does not fail.
    pub(super) fn call_until_served(&mut self, request: &Request) -> Result<Reply, Violation> {
        let end = self.cluster.now() + self.settings.scaled(HEAL_TIME);
        while let Some(node) = self.cluster.serving().first().filter(|_| self.cluster.now() < end) {
            let id = self.call(node.id, request.clone())?;
            while self.awaited.get(&id) == Some(&None) && self.cluster.now() < end {
                self.advance()?;
            }
            match self.take_reply(id).flatten() {
                None | Some(Reply::Failed(_)) => self.sleep(self.settings.config.attempt_timeout)?,
                Some(reply) => return Ok(reply),
            }
        }
        violated("I6", format!("the healed ring does not serve {request:?}"))
    }
}
