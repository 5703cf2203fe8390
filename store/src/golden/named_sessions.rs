//! Pins the command of feature level 5 that opens a named session, its results, and the state that it adds to
//! a snapshot.

use super::line;
use crate::testing::TestLog;
use crate::{Command, SessionName};
use ring::NodeId;

#[test]
fn named_sessions_keep_their_bytes() {
    let (mut log, mut text) = (TestLog::new(), String::new());
    let name = SessionName { session: 3, nonce: 4, generation: 5 };
    let open = Command::OpenNamedSession { gateway: NodeId(2), name };
    for (label, command) in
        [("open", &open), ("close", &Command::CloseSession { session: 3 }), ("spent", &open)]
    {
        text += &line(label, &(command, log.apply(command)));
    }
    log.records.begin_bounded_snapshot(1, 1 << 20);
    text += &line("snapshot", &log.records.next_chunk(1, usize::MAX).unwrap());
    assert!(text == include_str!("named-sessions.txt"), "these differ from their golden bytes:\n{text}");
}
