use super::*;
use crate::message::AttemptResult;
use ring::PartitionId;

const FRAGMENT_BYTES: usize = 4 << 10;
const MIB: usize = 1 << 20;

fn queue() -> SendQueue<usize> {
    SendQueue::new(QueueLimits { bytes_max: 32 * MIB, operation_deadline: Duration::from_secs(5) })
}

fn log(partition: u32) -> Message {
    Message::SnapshotRequest { partition: PartitionId(partition) }
}

fn reply(operation: u64) -> Message {
    Message::AttemptReply { operation, attempt: 1, result: AttemptResult::LeadershipLost }
}

/// A queue with these messages of these sizes, each with its index as the attachment.
fn filled(messages: impl IntoIterator<Item = (Message, usize)>) -> SendQueue<usize> {
    let mut queue = queue();
    for (i, (message, wire_bytes)) in messages.into_iter().enumerate() {
        assert!(queue.push(Time(0), message, wire_bytes, i));
    }
    queue
}

/// Writes everything. Returns the attachments in the order of arrival, each with the bytes written until
/// then.
fn drain(queue: &mut SendQueue<usize>, now: Time) -> Vec<(usize, usize)> {
    let (mut arrived, mut total) = (Vec::new(), 0);
    let mut under_way = PerClass::<Option<MessageBatch<usize>>>::default();
    while let Some(class) = queue.next_class(|_| true) {
        let batch = under_way[class.index()].get_or_insert_with(|| queue.begin(now, class).expect("a batch"));
        let sent = batch.wire_bytes.min(FRAGMENT_BYTES);
        (total, batch.wire_bytes) = (total + sent, batch.wire_bytes - sent);
        queue.advance(now, class, sent, batch.wire_bytes);
        let complete = under_way[class.index()].take_if(|b| b.wire_bytes == 0);
        arrived.extend(complete.into_iter().flat_map(|b| b.messages).map(|m| (m.1, total)));
    }
    assert!(queue.is_empty() && queue.lanes.is_empty() && queue.report(0) == LinkReport::default());
    arrived
}

#[test]
fn smaller_messages_overtake_a_large_one_except_in_its_lane() {
    let ping = Message::IdentityProbe { nonce: 1 };
    let mut queue =
        filled([(log(1), 16 * MIB), (log(1), 100), (log(2), 100_000), (log(3), 100), (ping, 100)]);
    assert_eq!(queue.report(0).backlog_bytes, [100, 100, 100_000, 16 * MIB + 100, 0]);
    let order: Vec<usize> = drain(&mut queue, Time(0)).iter().map(|a| a.0).collect();
    assert_eq!(order, [4, 3, 2, 0, 1]);
}

#[test]
fn snapshots_yield_to_live_traffic_down_to_a_ninth() {
    let live = (0..500).map(|p| (log(p), 10_000)).chain((500..550).map(|p| (log(p), 100_000)));
    let snapshot = (Message::LastCopy { partition: PartitionId(0) }, MIB);
    let arrived = drain(&mut filled([snapshot, (log(999), 5 * MIB)].into_iter().chain(live)), Time(0));
    let (_, total) = arrived.iter().find(|a| a.0 == 0).expect("the snapshot");
    assert!((8 * MIB..=9 * MIB).contains(total), "{total}");
}

#[test]
fn a_queue_that_is_full_of_large_messages_takes_small_ones() {
    let mut queue = filled([(log(1), 20 * MIB), (log(2), 20 * MIB)]);
    assert!(!queue.push(Time(0), log(3), MIB, 2));
    assert!(queue.push(Time(0), log(3), 100, 2));
}

#[test]
fn a_large_answer_is_sent_again_only_if_the_request_cannot_have_crossed_it() {
    let mut queue = filled([(reply(1), MIB), (reply(2), MIB)]);
    assert!(!queue.push(Time::from_millis(3000), reply(1), MIB, 2));
    assert_eq!(drain(&mut queue, Time::from_millis(4000)).len(), 2);
    assert!(!queue.push(Time::from_millis(5000), reply(1), MIB, 2));
    assert!(queue.push(Time::from_millis(6000), reply(1), MIB, 2));
}

#[test]
fn replies_expire_and_entries_do_not() {
    assert_eq!(drain(&mut filled([(reply(1), MIB), (log(1), MIB)]), Time::from_millis(5000)), [(1, MIB)]);
}
