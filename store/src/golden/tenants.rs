//! Pins the quota in keys and the guard of a range, which are of feature level 7.

use super::line;
use crate::admin::AdminStep;
use crate::backup::BackupEntry;
use crate::collection::{CollectionQuota, KeyRange, RangeGuard};
use crate::testing::{TestLog, blob, conclude_once, key, part, put_op, ticket, txn};
use crate::transaction::access::Access;
use crate::transaction::once::{CollectionPart, Guard};
use crate::{Action, IncomingSnapshot};

#[test]
fn a_quota_in_keys_and_the_guard_of_a_range_keep_their_bytes() {
    let (mut log, mut text) = (TestLog::new(), String::new());
    let mut run = |log: &mut TestLog, label: &str, action| {
        let command = log.command(action);
        text += &line(label, &(&command, log.apply(&command)));
    };
    let admin = |step| Action::Administer { collection: key("c"), step };
    log.execute(admin(AdminStep::SetQuota { quota_bytes: Some(900) }));
    let without_key_quota = log.records.digest(None, usize::MAX);
    run(&mut log, "set-key-quota", admin(AdminStep::SetKeyQuota { quota_keys: Some(1) }));
    assert!(log.records.digest(None, usize::MAX) != without_key_quota, "replicas compare the quota");
    for seq in [1, 2] {
        let empty = RangeGuard { span: KeyRange::prefix(b"a"), keys: 0, revision: Some(1) };
        let guards = vec![Guard::Range(Box::new(empty))];
        let part = CollectionPart { guards, ..part(vec![put_op("a", blob(1))]) };
        let commit = conclude_once(ticket(&log, seq), "k", Access::Read, Some(part));
        run(&mut log, &format!("commit-{seq}"), commit);
    }
    run(&mut log, "beyond-quota", txn(vec![put_op("b", blob(1))]));

    let quota = CollectionQuota { bytes: Some(900), keys: Some(1) };
    text += &line("quota", &(quota, BackupEntry::of_quota(&key("c"), quota)));
    log.records.begin_bounded_snapshot(1, 1 << 20);
    let chunk = log.records.next_chunk(1, usize::MAX).unwrap();
    text += &line("snapshot", &chunk);
    let copy = IncomingSnapshot::default().receive(chunk).expect("it is complete");
    assert_eq!(copy.collections().get(&key("c")).quota(), quota);
    assert!(text == include_str!("tenants.txt"), "these differ from their golden bytes:\n{text}");
}
