//! Pins the flag of a transaction that lists plain keys, and a leader's abort of it, of feature level 8.

use super::line;
use crate::key::LISTING_FLAG;
use crate::testing::{SESSION, TestLog};
use crate::transaction::access::{Access, Accesses, KeyAccess};
use crate::{Action, Command, Key, ObservedState, TxId};
use ring::PartitionId;

#[test]
fn the_flag_and_the_abort_keep_their_bytes_and_their_effects() {
    let (mut log, key) = (TestLog::new(), Key::new(LISTING_FLAG));
    let tx = TxId { partition: PartitionId(4), session: SESSION, seq: 7 };
    let mut text = line("flag", &key);
    let keys = vec![KeyAccess { key, seen: ObservedState::Any, access: Access::Read, wants_value: false }];
    let accesses = Box::new(Accesses { keys, started_us: 5, clock_us: 6, value_bytes_max: 7 });
    log.execute(Action::Prepare { tx, accesses });
    let undecided = |log: &TestLog| Vec::from_iter(log.records.undecided_listings(tx.partition));
    assert_eq!(undecided(&log), [tx]);
    let abort = Command::Abort { tx };
    text += &line("abort", &(&abort, log.apply(&abort)));
    assert!(undecided(&log).is_empty() && log.records.is_listing(tx));
    assert!(text == include_str!("listings.txt"), "these differ from their golden bytes:\n{text}");
}
