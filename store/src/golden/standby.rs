//! Pins the steps of a standby and of a demotion, their results, and snapshots with a stage and after a
//! promotion.

use super::line;
use crate::backup::{BackupEntry, BackupPosition};
use crate::collection::CollectionItem;
use crate::restore::{RestoreStep, stage_id};
use crate::standby::{StagedChange, StandbyStep};
use crate::testing::{TestLog, key};
use crate::{Action, LeaseId, Value};

#[test]
fn the_steps_of_a_standby_keep_their_bytes_and_effects() {
    let lock = CollectionItem {
        key: key("l/7"),
        value: Some(Value::int(1)),
        create_revision: 2,
        mod_revision: 3,
        version: 4,
        lease: LeaseId(7),
    };
    let first = [
        BackupEntry::Key { key: key("k"), value: Value::int(5), version: 6, ttl_ms: Some(9000) },
        BackupEntry::Item { collection: key("c"), item: lock },
        BackupEntry::Quota { collection: key("c"), quota_bytes: 800 },
    ];
    let second = vec![
        StagedChange::Put(BackupEntry::Lease { collection: key("c"), lease: LeaseId(7), ttl_s: 8 }),
        StagedChange::Delete(BackupPosition::Quota(key("c"))),
    ];
    let (mut log, mut text) = (TestLog::new(), String::new());
    for (label, stage, step) in [
        ("reset", 1, StandbyStep::Reset { first_version: 100 }),
        ("load", 1, StandbyStep::Stage(first.map(StagedChange::Put).to_vec())),
        ("loaded", 1, StandbyStep::Apply),
        ("begin", 2, StandbyStep::Begin { point: 1, first_version: 200 }),
        ("stage", 2, StandbyStep::Stage(second)),
        ("apply", 2, StandbyStep::Apply),
        ("promote", 2, StandbyStep::Promote { first_version: 300, now_ms: 4000 }),
    ] {
        let command = log.command(Action::Restore { id: stage_id(stage), step: RestoreStep::Standby(step) });
        text += &line(label, &(&command, log.apply(&command)));
        if matches!(label, "stage" | "promote") {
            log.records.begin_bounded_snapshot(1, 1 << 20);
            text += &line("snapshot", &log.records.next_chunk(1, usize::MAX).unwrap());
        }
    }
    assert!(text == include_str!("standby.txt"), "these differ from their golden bytes:\n{text}");
}

#[test]
fn the_steps_of_a_demotion_keep_their_bytes_and_effects() {
    let step = |stage, step| Action::Restore { id: stage_id(stage), step };
    let (mut log, mut text) = (TestLog::new(), String::new());
    for (label, action) in [
        ("demote", step(1, RestoreStep::Demote)),
        ("reopen", step(1, RestoreStep::Reopen)),
        ("late", step(1, RestoreStep::Demote)),
        ("again", step(2, RestoreStep::Demote)),
        ("reset", step(3, RestoreStep::Standby(StandbyStep::Reset { first_version: 100 }))),
    ] {
        let command = log.command(action);
        text += &line(label, &(&command, log.apply(&command), log.records.restore_state()));
    }
    assert!(text == include_str!("demotion.txt"), "these differ from their golden bytes:\n{text}");
}
