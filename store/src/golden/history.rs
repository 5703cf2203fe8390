//! Pins the steps of the history, which need feature level 7, with every kind of event in a snapshot and in a
//! digest.

use super::line;
use crate::admin::AdminStep;
use crate::history::{HistoryStep, Loss, Queue, Rule, Rules, Scope, Trim};
use crate::testing::{TestLog, blob, change, conclude, key, put, put_op, rule, tx, txn};
use crate::transaction::access::Access;
use crate::{Action, Change, Command, Condition, IncomingSnapshot, Intent, Value};

const GOLDEN: &str = include_str!("history.txt");

fn samples() -> (String, TestLog) {
    let mut log = TestLog::new();
    // It holds exactly two of its events, so this also pins what an event counts.
    let small = Rule { bytes_max: 2 * (160 + 3 + 5), ..rule(Scope::Keys, "b/") };
    let all = vec![rule(Scope::Keys, "a/"), small, rule(Scope::Collections, "")];
    let rules = Command::History(HistoryStep::SetRules(Rules { revision: 9, all }));
    let mut text = line("rules", &(&rules, log.apply(&rules)));
    ["a/0", "b/1", "b/2", "b/3"].into_iter().for_each(|name| _ = log.execute(put(name, blob(4))));
    log.execute(put("a/quiet", blob(4)));
    let trim = Trim { queue: 1, up_to: log.index, loss: Loss::Memory, hot_keys: vec![key("a/0")] };
    let trim = Command::History(HistoryStep::Trim(trim));
    text += &line("trim", &(&trim, log.apply(&trim)));
    log.execute(put("a/1", Value::int(1)));
    log.execute(change("a/1", Change::SetTtl { ttl_ms: Some(7), condition: Condition::Always }));
    log.apply(&Command::Expire { keys: vec![(key("a/1"), log.index)] });
    for tx in [None, Some(tx(3))] {
        log.execute(conclude(tx, None, "a/2", Access::Write(Intent::Put(Value::int(2)))));
    }
    log.execute(txn(vec![put_op("item", blob(1))]));
    log.execute(Action::RaiseRevision { collection: key("c"), above: 100 });
    log.execute(Action::Administer { collection: key("c"), step: AdminStep::Delete });
    text += &line("losses", &[Loss::RuleStart, Loss::Age, Loss::Bytes, Loss::Memory, Loss::Restore]);
    text += &line("digest", &log.records.digest(None, usize::MAX).unwrap().hash);
    log.records.begin_bounded_snapshot(1, 1 << 20);
    text += &line("snapshot", &log.records.next_chunk(1, usize::MAX).unwrap());
    (text, log)
}

#[test]
fn the_steps_and_the_events_of_a_history_keep_their_bytes() {
    let (text, log) = samples();
    assert_eq!(log.records.history().queues().iter().map(Queue::len).collect::<Vec<_>>(), [6, 2, 3]);
    assert!(text == GOLDEN, "these differ from their golden bytes:\n{text}");
}

#[test]
fn the_golden_snapshot_has_the_history() {
    let hex = GOLDEN.lines().find_map(|line| line.strip_prefix("snapshot ")).expect("it has a snapshot");
    let bytes: Vec<u8> =
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
    let records =
        IncomingSnapshot::default().receive(postcard::from_bytes(&bytes).unwrap()).expect("it is complete");
    assert_eq!(
        (records.digest(None, usize::MAX), records.violation()),
        (samples().1.records.digest(None, usize::MAX), None)
    );
}
