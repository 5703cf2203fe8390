//! Pins the places of transactions, of feature level 8: in a conclusion, a finish and a joint part, and in
//! the decision and the events that those leave in a snapshot and in a digest.

use super::line;
use crate::history::{HistoryStep, Rules, Scope};
use crate::testing::{TestLog, conclude, key, prepare, rule, tx};
use crate::transaction::access::Access;
use crate::transaction::joint::JointPart;
use crate::transaction::places::{Participants, Place, Places, Role};
use crate::{Action, Command, IncomingSnapshot, Intent, Records, Value};
use ring::PartitionId;

const GOLDEN: &str = include_str!("places.txt");

fn samples() -> (String, TestLog) {
    let mut log = TestLog::new();
    let rules = Rules { revision: 9, all: vec![rule(Scope::Keys, "a/")] };
    log.apply(&Command::History(HistoryStep::SetRules(rules)));
    log.apply(&Command::RaiseVersions { first: 1000 });
    let place = |partition, role, index| Place { partition: PartitionId(partition), role, index };
    let places: Places = [place(1, Role::Reads, 2), place(300, Role::Locks, 400)].into_iter().collect();
    let write = || Access::Write(Intent::Put(Value::int(5)));
    log.execute(prepare(1, "a/finished", write()));
    log.execute(prepare(2, "locked", write()));

    let Action::Conclude(mut conclusion) = conclude(Some(tx(3)), None, "a/decided", write()) else {
        unreachable!()
    };
    conclusion.participants = Participants::Placed(places.clone());
    let writes = ["a/1", "a/2", "other"].map(|name| (key(name), Intent::Put(Value::int(6)))).into();
    let part = JointPart { tx: tx(4), writes, verdict: None, places: Some(places.clone()) };
    let mut text = String::new();
    for (label, command) in [
        ("conclusion", log.command(Action::Conclude(conclusion))),
        ("finish", Command::FinishPlaced { tx: tx(1), places }),
        ("joint", Command::Joint(Box::new(part))),
    ] {
        text += &line(label, &(&command, log.apply(&command)));
    }
    text += &line("bytes", &log.records.history().bytes());
    text += &line("digest", &log.records.digest(None, usize::MAX).unwrap().hash);
    log.records.begin_bounded_snapshot(1, 1 << 20);
    text += &line("snapshot", &log.records.next_chunk(1, usize::MAX).unwrap());
    (text, log)
}

/// For each event: its transaction, the number of its places, its watermark, and the events that share those.
fn placed(records: &Records) -> Vec<(u64, usize, u64, u32)> {
    let events = records.history().queues()[0].after(2).unwrap();
    let placed = events.map(|event| event.placed.as_deref().expect("it has places"));
    placed
        .map(|placed| (placed.tx.seq, placed.places.iter().count(), placed.watermark, placed.events))
        .collect()
}

#[test]
fn places_keep_their_bytes_and_their_effect() {
    let (text, log) = samples();
    // The entries 4 and 5 have taken locks, and the conclusion adds its own place.
    assert_eq!(placed(&log.records), [(3, 3, 3, 1), (1, 2, 4, 1), (4, 2, 4, 2), (4, 2, 4, 2)]);
    assert!(text == GOLDEN, "these differ from their golden bytes:\n{text}");
}

#[test]
fn the_golden_snapshot_has_the_places() {
    let hex = GOLDEN.lines().find_map(|line| line.strip_prefix("snapshot ")).expect("it has a snapshot");
    let bytes: Vec<u8> =
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
    let records =
        IncomingSnapshot::default().receive(postcard::from_bytes(&bytes).unwrap()).expect("it is complete");
    let original = samples().1.records;
    assert_eq!((placed(&records), &records.decisions), (placed(&original), &original.decisions));
    assert_eq!(
        (records.digest(None, usize::MAX), records.violation()),
        (original.digest(None, usize::MAX), None)
    );
}
