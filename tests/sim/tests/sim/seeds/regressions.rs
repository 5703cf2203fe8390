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

/// Seeds of durable rings, with the number of nodes.
const DURABLE_SEEDS: [(u64, Profile, Scenario, u8, Storage); 5] = [
    // An idle node kept the WAL that an aborted snapshot transfer had pinned.
    (34, Profile::All, Scenario::Collections, 3, Storage::Durable),
    // A session that was opened after its gateway had restarted was never closed.
    (127, Profile::Swarm, Scenario::Load, 7, Storage::Durable),
    // The unused ends of segments did not count towards the length of the WAL.
    (11_916, Profile::Swarm, Scenario::Collections, 12, Storage::Durable),
    // A checkpoint in tiny chunks was mostly padding.
    (11_733, Profile::Swarm, Scenario::Load, 5, Storage::Upgrade),
    // The simulator injected a bootstrap fault into the liveness phase of a short run.
    (600_832, Profile::Swarm, Scenario::Hot, 9, Storage::Durable),
];

#[test]
fn durable_regression_seeds_pass() {
    for (seed, profile, scenario, nodes, storage) in DURABLE_SEEDS {
        let s = Settings::draw(seed, profile, scenario, nodes, 400).with_storage(storage);
        let violation = run_nodes(&s, false).violation;
        assert_eq!(violation.map(|v| v.to_string()), None, "{}", s.replay_command());
    }
}

/// Seeds of the liveness mode, with the number of nodes.
const LIVENESS_SEEDS: [(u64, u8, Storage); 4] = [
    // An attempt waited for three round trips of a link that had congested and then broken.
    (74, 7, Storage::Upgrade),
    // So did the search for a relay.
    (178, 3, Storage::Upgrade),
    // A distant node that could no longer send stayed ready, because its round trip was allowed for twice.
    (548, 3, Storage::Upgrade),
    // A snapshot that a node of an older release had rejected was sent again for ever.
    (533, 4, Storage::Upgrade),
];

#[test]
fn a_node_that_turns_deaf_after_congestion_is_soon_unready() {
    let s = Settings::draw(3029, Profile::All, Scenario::Transactions, 3, 400);
    let s = s.with_storage(Storage::Upgrade).with_liveness(4);
    let violation = run_nodes(&s, false).violation;
    assert_eq!(violation.map(|v| v.to_string()), None, "{}", s.replay_command());
}

#[test]
fn liveness_regression_seeds_pass() {
    for (seed, nodes, storage) in LIVENESS_SEEDS {
        let s = Settings::draw(seed, Profile::All, Scenario::Load, nodes, 400);
        let s = s.with_storage(storage).with_liveness(4);
        let violation = run_nodes(&s, false).violation;
        assert_eq!(violation.map(|v| v.to_string()), None, "{}", s.replay_command());
    }
}
