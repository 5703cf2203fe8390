//! Runs in which something was found that is mended: each is run again.

use sim::{Profile, Scenario, Settings, run_nodes};

/// Seeds of swarms, with the number of nodes.
const SEEDS: [(u64, u8); 10] = [
    // A part of Chord's ring that was cut off never heard of the others again.
    (40_002_870, 7),
    (40_003_774, 11),
    // Answers that were held up by a pause made the wait before elections minutes long.
    (41_000_852, 2),
    (41_000_888, 3),
    (41_002_341, 12),
    // A filling that had stopped kept another one from beginning.
    (41_004_996, 4),
    // A newcomer left for good, though an entry that was decided later had named it as a member.
    (44_000_323, 5),
    (44_000_487, 10),
    // A lookup found nobody but a node that left, and partitions went to and fro between it and its successor.
    (4257, 7),
    // Two members that left made the third the only one, which had died unnoticed.
    (8811, 3),
];

#[test]
fn what_was_mended_stays_mended() {
    for (seed, nodes) in SEEDS {
        let s = Settings::draw(seed, Profile::Swarm, Scenario::Load, nodes, 400);
        let violation = run_nodes(&s, false).violation;
        assert_eq!(violation.map(|v| v.to_string()), None, "{}", s.replay_command());
    }
}

#[test]
fn who_follows_changes_is_told_nothing_older_than_was_known() {
    let s = Settings::draw(70_002, Profile::Swarm, Scenario::Collections, 3, 400);
    let violation = run_nodes(&s, false).violation;
    assert_eq!(violation.map(|v| v.to_string()), None, "{}", s.replay_command());
}
