//! Regression tests: seeds that once exposed a bug.

use sim::{Profile, Scenario, Settings, Storage, run_nodes};

/// Seeds of swarms, with the number of nodes.
const SEEDS: [(u64, u8); 10] = [
    // A partitioned segment of the Chord ring never merged back.
    (40_002_870, 7),
    (40_003_774, 11),
    // Replies delayed by a pause inflated the election delay to minutes.
    (41_000_852, 2),
    (41_000_888, 3),
    (41_002_341, 12),
    // A stalled snapshot transfer blocked another from starting.
    (41_004_996, 4),
    // A learner left for good, although an entry chosen later made it a member.
    (44_000_323, 5),
    (44_000_487, 10),
    // A lookup found only a leaving node, and partitions bounced between it and its successor.
    (4257, 7),
    // Two leaving members made the third the sole member, although it had crashed undetected.
    (8811, 3),
];

#[test]
fn regression_seeds_pass() {
    for (seed, nodes) in SEEDS {
        let s = Settings::draw(seed, Profile::Swarm, Scenario::Load, nodes, 400);
        let violation = run_nodes(&s, false).violation;
        assert_eq!(violation.map(|v| v.to_string()), None, "{}", s.replay_command());
    }
}

#[test]
fn a_watch_reports_no_stale_revision() {
    let s = Settings::draw(70_002, Profile::Swarm, Scenario::Collections, 3, 400);
    let violation = run_nodes(&s, false).violation;
    assert_eq!(violation.map(|v| v.to_string()), None, "{}", s.replay_command());
}

#[test]
fn an_idle_node_frees_the_wal_that_an_aborted_snapshot_transfer_pinned() {
    let s = Settings::draw(34, Profile::All, Scenario::Collections, 3, 400).with_storage(Storage::Durable);
    let violation = run_nodes(&s, false).violation;
    assert_eq!(violation.map(|v| v.to_string()), None, "{}", s.replay_command());
}

#[test]
fn a_session_that_is_opened_after_its_gateway_restarted_is_closed() {
    let s = Settings::draw(127, Profile::Swarm, Scenario::Load, 7, 400).with_storage(Storage::Durable);
    let violation = run_nodes(&s, false).violation;
    assert_eq!(violation.map(|v| v.to_string()), None, "{}", s.replay_command());
}
