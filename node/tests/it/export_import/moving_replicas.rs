//! `export`, `copy` and `backup`, while the replicas never stop moving.

use super::{import, numbered_csv, run};
use crate::common::folder::Folder;
use crate::common::launch;
use harness::address::addresses;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const KEYS: u64 = 12_000;
const EXPORT: [&str; 1] = ["export"];

fn sorted_lines(text: &str) -> BTreeSet<String> {
    text.lines().map(|line| line.replace([' ', '\t'], "")).collect()
}

#[test]
#[ignore = "slow"]
fn bulk_commands_finish_while_the_placement_keeps_changing() {
    let ring = launch::new_ring_at(&addresses::<5>()).env(&[("WIRE_TEST_PARTITIONS", "128")]);
    let (nodes, destination, folder) = (ring.start_nodes().unwrap(), launch::node(), Folder::new("moving"));
    launch::wait_fully_replicated(&nodes);
    assert_eq!(import(&nodes[0], &[], numbered_csv(KEYS)).counts(), (0, [KEYS, 0, 0, 0]));
    assert_eq!(run(&nodes[0], &["put", "job", "v", "--collection", "jobs"], b"").code, 0);
    let (expected, backup) =
        (run(&nodes[0], &EXPORT, b"").out, folder.path("all.backup").display().to_string());

    let is_over = AtomicBool::new(false);
    let change_placement = || {
        let rules = ["scattered", "successors"].into_iter().cycle();
        let change = |rule: &&str| {
            std::thread::sleep(Duration::from_millis(300));
            run(&nodes[1], &["placement", rule, "--yes", "--no-wait"], b"").code == 0
        };
        rules.take_while(|_| !is_over.load(Ordering::Relaxed)).filter(change).count()
    };
    let (results, changes) = std::thread::scope(|scope| {
        let changes = scope.spawn(change_placement);
        std::thread::sleep(Duration::from_secs(1));
        let copy = ["copy", "--from", &nodes[0].endpoint(), "--to", &destination.endpoint()];
        let commands = [&EXPORT[..], &["export", "--no-snapshot"], &copy, &["backup", &backup]];
        let results = commands.map(|args| run(&nodes[0], args, b""));
        is_over.store(true, Ordering::Relaxed);
        (results, changes.join().unwrap())
    });

    assert!(changes >= 2, "the placement was changed {changes} times");
    results.iter().for_each(|ran| assert_eq!(ran.code, 0, "{}", ran.err));
    assert!(results[0].out == expected, "the export has {} lines", results[0].out.lines().count());
    // Without a snapshot, the collections come last.
    assert!(sorted_lines(&results[1].out) == sorted_lines(&expected), "{}", results[1].err);
    assert!(run(&destination, &EXPORT, b"").out == expected, "the copy differs");
    assert_eq!(
        run(&destination, &["import", &backup, "--dry-run", "-o", "json"], b"").counts().1,
        [0, 0, KEYS, 0]
    );
}
