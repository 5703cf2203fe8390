//! Pins the commands of feature level 4, their results, and the state that they add to a snapshot.

use super::line;
use crate::testing::{TestLog, blob, conclude, key, prepare, put, tx};
use crate::transaction::access::Access;
use crate::transaction::commit_id::{CommitTicket, ReadPoint};
use crate::{Action, Change, Command, CommitId, CommitSessionId, IncomingSnapshot, Intent, Value};

#[test]
fn the_commands_and_snapshots_of_level_4_keep_their_bytes() {
    let (mut log, mut text) = (TestLog::new(), String::new());
    text += &line("counter", &Change::AddOnNumberFor { by: Value::int(6), ttl_ms: 9000 });
    let id = |seq| CommitId { session: CommitSessionId(12), seq };
    let read = Some(ReadPoint { recovery_id: 0, version: 1 });
    let ticket = Some(CommitTicket { id: id(1), read, is_repeated: true });
    let with_ttl = Access::Write(Intent::PutFor(Value::int(4), 9000));
    log.execute(put("large", blob(2000)));
    let expire = Command::Expire { keys: vec![(key("a"), log.index + 1)] };
    for (label, action) in [
        ("conclude", conclude(Some(tx(1)), ticket, "a", with_ttl.clone())),
        ("too-large", conclude(None, None, "large", Access::Read)),
        ("refused", conclude(None, None, "a", Access::Update(Change::AddOnNumber { by: blob(1) }))),
        ("read", prepare(2, "a", Access::Read)),
        ("reserve", prepare(2, "b", Access::Reserve)),
        ("write", prepare(3, "c", with_ttl)),
        ("rewrite", prepare(3, "d", Access::Rewrite(Value::int(5)))),
        ("update", prepare(3, "e", Access::Update(Change::AddOnNumber { by: Value::int(6) }))),
        ("fence", Action::Fence { id: id(2), read }),
        ("forgotten", Action::Fence { id: id(2), read: None }),
    ] {
        let command = log.command(action);
        text += &line(label, &(&command, log.apply(&command)));
    }
    log.execute(put("large", blob(1)));
    log.apply(&expire);
    log.apply(&Command::ForgetCommits { up_to: u64::MAX });
    log.records.begin_bounded_snapshot(1, 1 << 20);
    let chunk = log.records.next_chunk(1, usize::MAX).unwrap();
    text += &line("snapshot", &chunk);
    text += &line("live-txn", &crate::CollectionEdit::LiveTxn(crate::collection::Txn::default()));
    assert!(text == include_str!("level-4.txt"), "these differ from their golden bytes:\n{text}");

    let copy = IncomingSnapshot::default().receive(chunk).expect("it is complete");
    assert!(copy.tx_state.as_ref().is_some_and(|tx_state| tx_state.expired.len() == 1));
    assert_eq!(
        (&copy.tx_state, &copy.locks, copy.bytes()),
        (&log.records.tx_state, &log.records.locks, log.records.bytes())
    );
}
