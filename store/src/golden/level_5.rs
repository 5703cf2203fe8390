//! Pins the commands of feature level 5, and the TTLs that they leave.

use super::line;
use crate::patch::Patch;
use crate::testing::{TestLog, change, key, prepare};
use crate::transaction::access::Access;
use crate::{Change, Condition, Data, Value};

#[test]
fn the_commands_and_snapshots_of_level_5_keep_their_bytes() {
    let (mut log, mut text) = (TestLog::new(), String::new());
    let (condition, list) = (Condition::Always, || Value::encode(&Data::List(Vec::new())));
    let kept = |write: Change| change("k", write.keeping_ttl());
    for (label, action) in [
        ("missing", change("k", Change::SetTtl { ttl_ms: Some(1), condition })),
        ("put", kept(Change::Put { value: Value::int(2), condition })),
        ("set-ttl", change("k", Change::SetTtl { ttl_ms: Some(9000), condition: Condition::Version(3) })),
        ("add", kept(Change::AddOnNumber { by: Value::int(4) })),
        ("swap", kept(Change::TestAndSet { old: Value::int(6), new: list() })),
        ("list", kept(Change::AddDelOnList { add: list(), remove: list() })),
        ("patch", kept(Change::Patch { patch: Patch::Merge(Value::int(7)), condition })),
        ("remove-ttl", change("k", Change::SetTtl { ttl_ms: None, condition })),
        ("prepare", prepare(1, "k", Access::Update(Change::AddOnNumber { by: Value::int(1) }.keeping_ttl()))),
    ] {
        let command = log.command(action);
        text += &line(label, &(&command, log.apply(&command), log.records.expiring().get(&key("k"))));
    }
    log.records.begin_bounded_snapshot(1, 1 << 20);
    text += &line("snapshot", &log.records.next_chunk(1, usize::MAX).unwrap());
    assert!(text == include_str!("level-5.txt"), "these differ from their golden bytes:\n{text}");
}
