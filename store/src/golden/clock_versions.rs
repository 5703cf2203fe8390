//! Pins the commands of feature level 7 that raise versions and keep locks, and a snapshot whose offset is
//! negative.

use super::line;
use crate::admin::AdminStep;
use crate::backup::BackupEntry;
use crate::testing::{TestLog, key};
use crate::{Action, Command, LeaseId};

#[test]
fn raised_versions_and_kept_locks_keep_their_bytes_and_effects() {
    let mut log = TestLog::new();
    let raise = Command::RaiseVersions { first: 1000 };
    let mut text = line("raise", &(&raise, log.apply(&raise)));
    let ended = BackupEntry::Lease { collection: key("c"), lease: LeaseId(7), ttl_s: 8 };
    for (label, step) in [
        ("begin", AdminStep::BeginRestore { first_version: 2000 }),
        ("load", AdminStep::Load { restore: 2000, entries: vec![ended] }),
        ("finish", AdminStep::FinishKeepingLocks { restore: 2000, may_overwrite: true }),
    ] {
        let command = log.command(Action::Administer { collection: key("c"), step });
        text += &line(label, &(&command, log.apply(&command)));
    }
    assert!(log.records.collections().get(&key("c")).lease(LeaseId(7)).unwrap().is_revived());
    log.records.continue_at(1 << 52, 3000);
    assert_eq!(log.records.version_at((1 << 52) + 1), 3001);
    log.records.begin_bounded_snapshot(1, 1 << 20);
    text += &line("snapshot", &log.records.next_chunk(1, usize::MAX).unwrap());
    let mut founding = crate::Records::founding(4000);
    founding.begin_bounded_snapshot(1, 1 << 20);
    text += &line("founding", &founding.next_chunk(1, usize::MAX).unwrap());
    assert!(text == include_str!("clock-versions.txt"), "these differ from their golden bytes:\n{text}");
}
