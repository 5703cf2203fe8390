//! Snapshot transfers that stall or are repeated while both nodes keep running.

use super::support::{config, hosts, ring, segments, write_keys};
use dht::Config;
use messages::Message;
use paxos::LogSnapshot;
use ring::PartitionId;
use sim::hosts::Hosts;
use store::Records;

/// The WAL segments that the receiver has filled when its transfer stalls.
const SEGMENTS_RECEIVED: usize = 12;

/// A ring in which host 2 has a part of a snapshot, and receives neither further chunks nor an abort.
fn stalled_transfer() -> Hosts {
    let mut h = ring(Hosts::with(1, Config { snapshot_in_flight_bytes_max: 600, ..config() }), 1);
    write_keys(&mut h, 1, &"long key ".repeat(30), 200);
    h.start_durable(2, &[1]);
    h.step_until("a part has arrived", |h| segments(h, 2).len() >= SEGMENTS_RECEIVED);
    h.cluster
        .network()
        .mute_matching(|m| matches!(m, Message::SnapshotChunk { .. } | Message::SnapshotAbort { .. }));
    h.advance_ms(1000);
    assert_eq!(h.stats(2).snapshots_incoming, 1);
    h
}

#[test]
fn a_receiver_drops_a_stalled_transfer_and_takes_another() {
    let mut h = stalled_transfer();
    h.step_until("the transfer is dropped", |h| h.stats(2).snapshots_incoming == 0);
    assert!(h.replica(2).is_none());
    h.heal();
    h.until("another transfer has finished", |h| h.is_fully_replicated(2));
}

#[test]
fn an_idle_node_frees_the_wal_that_a_dropped_transfer_had_pinned() {
    let mut h = stalled_transfer();
    assert!(segments(&mut h, 2).len() >= SEGMENTS_RECEIVED);
    h.step_until("the transfer is dropped", |h| h.stats(2).snapshots_incoming == 0);
    h.advance_ms(1000);
    let left = segments(&mut h, 2);
    assert!(left.len() <= 3, "{left:?}");
}

#[test]
fn a_snapshot_that_is_silently_dropped_is_replaced_by_a_newer_one() {
    let mut h = ring(hosts(), 1);
    // The receiver answers probes, but takes no snapshot from before the second write.
    h.cluster.network().mute_matching(
        |m| matches!(m, Message::SnapshotChunk { chunk, snapshot: Some(_), .. } if chunk.number == 0 && chunk.records.len() < 2),
    );
    h.start_durable(2, &[1]);
    h.step_until("the snapshot is rejected twice", |h| h.cluster.network().tally().cut >= 2);
    h.write(1, "second");
    assert!(h.replica(2).is_none());
    h.until("a newer snapshot has arrived", |h| h.is_fully_replicated(2));
}

#[test]
fn a_transfer_is_not_taken_for_a_completed_one_of_another_sender_with_the_same_id() {
    let mut h = ring(hosts().with_own_logs(), 3);
    let [first, second, receiver] = h.roles();
    let transfer = u64::MAX;
    let mut records = Records::default();
    records.begin_snapshot(transfer);
    let chunk = records.next_chunk(transfer, 4 << 10).expect("the snapshot has begun");
    assert!(chunk.is_last());
    // A snapshot that is older than the replica completes its transfer, and changes no records.
    let snapshot = Some(LogSnapshot { index: 0, ..h.log(receiver).snapshot() });
    let message = Message::SnapshotChunk { partition: PartitionId(0), transfer, chunk, snapshot };

    let before = h.stats(receiver).totals.snapshots_installed;
    // Only the repetition by the same sender is answered from the completed transfer.
    for (sender, completed) in [(first, 1), (first, 1), (second, 2)] {
        h.inject(sender, receiver, message.clone());
        h.advance_ms(100);
        assert_eq!(h.stats(receiver).totals.snapshots_installed, before + completed);
    }
    assert!(h.has_applied(receiver, "first"));
}
