//! Pins the commands of feature level 2, their effect, and snapshot metadata in parts. Peers exchange these
//! bytes, and data directories hold them. Once released, `golden/level-2.txt` is never regenerated.

mod clock_versions;
mod history;
mod increments;
mod joint_entries;
mod joint_revisions;
mod level_3;
mod level_4;
mod level_5;
mod level_6;
mod listings;
mod named_sessions;
mod places;
mod standby;
mod tenants;

use crate::admin::AdminStep;
use crate::backup::BackupEntry;
use crate::restore::{RestoreId, RestoreStep};
use crate::testing::{TestLog, change, edit, key};
use crate::ttl::{KeyAge, LeaseCheckpoint};
use crate::{
    Action, Change, CollectionEdit, Command, CommitId, CommitSessionId, Condition, IncomingSnapshot, Intent,
    LeaseId, ObservedState, SnapshotChunk, TxId, Value,
};
use ring::{NodeId, PartitionId};
use serde::Serialize;

const GOLDEN: &str = include_str!("golden/level-2.txt");

fn line(label: &str, sample: &impl Serialize) -> String {
    let hex: String = postcard::to_vec(sample).unwrap().iter().map(|b| format!("{b:02x}")).collect();
    format!("{label} {hex}\n")
}

/// The lines of a log with every new command, and of a snapshot with every kind of item and a removal.
fn samples() -> (String, TestLog) {
    let mut log = TestLog::new();
    let restore = |step| Action::Restore { id: RestoreId { backup: 2, run: 3 }, step };
    let begin = log.command(restore(RestoreStep::BeginHigh { first_version: 5 << 60 }));
    log.apply(&begin);
    log.execute(restore(RestoreStep::Finish));
    log.execute(change(
        "k",
        Change::PutFor { value: Value::int(4), condition: Condition::Always, ttl_ms: 9000 },
    ));
    let ages = Command::CheckpointKeyAges {
        ages: vec![KeyAge { up_to: log.records.version_at(log.index), age_ms: 700 }],
    };
    let mut leases = Vec::new();
    for (id, remaining_ms) in [(6, Some(800)), (7, None)] {
        log.execute(edit(CollectionEdit::Grant { lease: LeaseId(id), ttl_s: 60 }));
        leases.push(LeaseCheckpoint {
            lease: LeaseId(id),
            granted: log.records.version_at(log.index),
            remaining_ms,
        });
    }
    let leases = Command::CheckpointLeases { collection: key("c"), leases };
    let tx = TxId { partition: PartitionId(8), session: 9, seq: 10 };
    log.execute(Action::Lock { tx, keys: vec![(key("l"), ObservedState::Any, Intent::Put(Value::int(11)))] });
    let op = Some(CommitId { session: CommitSessionId(12), seq: 13 });
    log.execute(Action::Decide { participants: vec![PartitionId(14)], op });
    for command in [&ages, &leases, &Command::OverridePlacement { members: vec![NodeId(15)] }] {
        log.apply(command);
    }

    let mut text = line("begin-high", &begin) + &line("key-ages", &ages) + &line("leases", &leases);
    log.records.begin_bounded_snapshot(1, 1000);
    text += &line("chunk-0", &log.records.next_chunk(1, usize::MAX).unwrap());
    log.apply(&Command::ForgetCommits { up_to: u64::MAX });
    text += &line("chunk-1", &log.records.next_chunk(1, usize::MAX).unwrap());
    (text, log)
}

/// The lines of each step on a collection with its result, and of a snapshot with a quota and a staged copy.
fn admin_samples() -> String {
    let (mut log, mut text) = (TestLog::new(), String::new());
    let entries = vec![
        BackupEntry::Lease { collection: key("d"), lease: LeaseId(3), ttl_s: 4 },
        BackupEntry::Quota { collection: key("d"), quota_bytes: 5 },
    ];
    for (label, step) in [
        ("begin-restore", AdminStep::BeginRestore { first_version: 100 }),
        ("load", AdminStep::Load { restore: 100, entries }),
        ("finish-restore", AdminStep::FinishRestore { restore: 100, may_overwrite: true }),
        ("delete", AdminStep::Delete),
        ("cancel-restore", AdminStep::CancelRestore { restore: 6 }),
        ("set-quota", AdminStep::SetQuota { quota_bytes: Some(7) }),
        ("begin-again", AdminStep::BeginRestore { first_version: 0 }),
    ] {
        let command = log.command(Action::Administer { collection: key("c"), step });
        text += &line(label, &(&command, log.apply(&command)));
    }
    log.records.begin_bounded_snapshot(1, 1 << 20);
    text + &line("quota-and-staged", &log.records.next_chunk(1, usize::MAX).unwrap())
        + &line("expire-restore", &Command::ExpireRestore { collection: key("c"), restore: 8 })
        + &line("keep-first-revision", &Command::KeepFirstRevision)
}

#[test]
fn the_commands_and_snapshots_of_level_2_keep_their_bytes() {
    let text = samples().0 + &admin_samples();
    assert!(text == GOLDEN, "these differ from their golden bytes:\n{text}");
}

#[test]
fn the_golden_snapshot_has_the_remaining_times() {
    let mut incoming = IncomingSnapshot::default();
    let mut chunks = GOLDEN.lines().filter_map(|line| line.strip_prefix("chunk-")?.split_once(' '));
    let records = chunks.find_map(|(_, hex)| {
        let bytes: Vec<u8> =
            (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
        incoming.receive(postcard::from_bytes::<SnapshotChunk>(&bytes).unwrap())
    });
    let (records, (_, log)) = (records.expect("it is complete"), samples());
    assert_eq!(records.logged_ttl_ms(&key("k")), Some(8300));
    let leases: Vec<_> = records.collections().get(&key("c")).leases().map(|(_, l)| l.remaining_ms).collect();
    assert_eq!(leases, [Some(800), None]);
    assert_eq!((&records.locks, &records.decisions), (&log.records.locks, &log.records.decisions));
    assert_eq!(
        (records.sessions(), records.commits_up_to(), records.violation()),
        (log.records.sessions(), None, None)
    );
}
