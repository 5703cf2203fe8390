//! A first write opens its client session and is applied once. Sessions are closed even if no leader could
//! close them when their gateway's process ended.

use dht::Config;
use messages::message::PartitionOp;
use messages::{Failure, Message, Reply, Request};
use ring::NodeId;
use sim::hosts::{Hosts, durable_config, get};
use std::assert_matches;
use store::{Change, Key, Value};

const ALL: [u16; 3] = [1, 2, 3];
/// Longer than it takes until a dead node counts as gone, and than the interval between searches for
/// abandoned sessions.
const GONE_MS: u64 = 35_000;

fn has_session(h: &Hosts, host: u16, gateway: NodeId) -> bool {
    let replica = h.replica(host).expect("the host has a replica");
    replica.records.sessions().iter().any(|(_, session)| session.gateway == gateway)
}

#[test]
fn a_session_that_is_opened_after_its_gateway_has_restarted_is_closed() {
    let mut h = Hosts::with(1, Config { partitions: 1, ..durable_config() }).formed_durable(3);
    h.advance_ms(GONE_MS);
    let [leader, follower, _] = h.roles();
    let gateway = h.at(follower);
    h.write(leader, "first");
    h.mute(&[leader], &ALL, "Accept");
    h.put(follower, "second");
    h.until("the session is proposed", |h| h.log(leader).undecided().count() > 0);
    h.restart(&[follower]);
    h.advance_ms(200);
    assert!(!has_session(&h, leader, gateway));
    h.heal();
    h.until("the session is opened", |h| has_session(h, leader, gateway));
    h.until("the session is closed", |h| !has_session(h, leader, gateway));
}

#[test]
fn a_memory_only_leader_closes_the_sessions_of_a_gateway_that_died_before_its_election() {
    let mut h = Hosts::with(1, Config { partitions: 1, ..Config::default() }).formed(3);
    h.advance_ms(3000);
    let [leader, one, other] = h.roles();
    let gateway = h.at(leader);
    h.write(leader, "first");
    h.mute(&ALL, &ALL, "Prepare");
    h.crash(leader);
    h.advance_ms(GONE_MS);
    assert!(!h.leads(one) && !h.leads(other) && has_session(&h, one, gateway));
    h.heal();
    h.until("the session is closed", |h| !has_session(h, one, gateway));
}

/// Three members, and host 4 as a gateway that has not written yet.
fn with_gateway() -> Hosts {
    let mut h = Hosts::with(1, Config { partitions: 1, ..Config::default() }).formed(3);
    h.start_gateway(4, &[1]);
    h.advance_ms(3000);
    h
}

fn increment() -> Request {
    Request::Change { key: Key::new(b"n"), change: Change::AddOnNumber { by: Value::int(1) } }
}

fn assert_count(h: &mut Hosts, host: u16, count: i64) {
    let reply = h.call(host, get("n"));
    assert_matches!(&reply, Reply::Value { value, .. } if *value == Some(Value::int(count)));
}

/// Pauses host 4 until its session is closed.
fn pause_gateway(h: &mut Hosts) {
    let (gateway, [leader, ..]) = (h.at(4), h.roles());
    assert!(has_session(h, leader, gateway));
    h.cluster.pause(gateway);
    h.until("the session is closed", |h| !has_session(h, leader, gateway));
}

#[test]
fn a_late_copy_of_a_first_write_is_not_applied_after_its_session_was_closed() {
    for has_gateway_returned in [false, true] {
        let mut h = with_gateway();
        let late = h.hold(&[4], &ALL, |m| matches!(m, Message::Attempt { attempt: 1, .. }));
        assert_matches!(h.call(4, increment()), Reply::Changed { .. });
        pause_gateway(&mut h);
        if has_gateway_returned {
            h.cluster.resume(h.at(4)).expect("no invariant is violated");
            h.advance_ms(3000);
            assert_matches!(h.call(4, increment()), Reply::Changed { .. });
        }
        let [leader, ..] = h.roles();
        let before = h.log(leader).chosen();
        h.cluster.release(late);
        h.advance_ms(500);
        assert!(h.log(leader).chosen() >= before + 2, "the copies have reached the log");
        assert_count(&mut h, 1, 1 + i64::from(has_gateway_returned));
    }
}

#[test]
fn a_first_write_whose_reply_was_lost_is_not_repeated_in_a_new_session() {
    // The gateway still retries after its pause.
    let operation_deadline = core::time::Duration::from_secs(50);
    let mut h = Hosts::with(1, Config { partitions: 1, operation_deadline, ..Config::default() }).formed(3);
    h.start_gateway(4, &[1]);
    h.advance_ms(3000);
    h.mute(&ALL, &[4], "AttemptReply");
    let id = h.submit(4, increment());
    h.until("it is applied", |h| ALL.iter().all(|host| h.has_applied(*host, "n")));
    pause_gateway(&mut h);
    h.heal();
    h.cluster.resume(h.at(4)).expect("no invariant is violated");
    assert_matches!(h.reply(id), Some(Reply::Failed(Failure::Unknown { .. })));
    assert_count(&mut h, 1, 1);
    assert_matches!(h.call(4, increment()), Reply::Changed { .. });
    assert_count(&mut h, 1, 2);
}

#[test]
fn first_writes_that_overtake_their_opening_wait_for_it() {
    let mut h = with_gateway();
    let [leader, ..] = h.roles();
    let before = h.log(leader).chosen();
    let opening =
        h.hold(&[4], &ALL, |m| matches!(m, Message::Attempt { op: PartitionOp::OpenNamedSession(_), .. }));
    let ids = [(); 3].map(|()| h.submit(4, increment()));
    h.advance_ms(1000);
    assert_eq!(h.log(leader).chosen(), before + 3, "each was sent once");
    h.cluster.release(opening);
    assert!(ids.iter().all(|id| matches!(h.reply(*id), Some(Reply::Changed { .. }))));
    assert_count(&mut h, 1, 3);
}

#[test]
fn a_first_write_succeeds_if_its_leader_dies_at_any_moment() {
    for steps in 0..24 {
        let mut h = with_gateway();
        let [leader, follower, _] = h.roles();
        let id = h.submit(4, increment());
        (0..steps).for_each(|_| h.step());
        h.crash(leader);
        assert_matches!(h.reply(id), Some(Reply::Changed { .. }), "after {steps} steps");
        assert_count(&mut h, follower, 1);
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_new_gateway_writes_after_more_have_gone_than_a_partition_remembers() {
    let mut h = with_gateway();
    let gateways = i64::try_from(store::sessions::named::CLOSED_GATEWAYS_MAX).expect("small") + 8;
    for _ in 0..gateways {
        assert_matches!(h.call(4, increment()), Reply::Changed { .. });
        let (gone, [leader, ..]) = (h.at(4), h.roles());
        h.start_gateway(4, &[1]);
        h.until("the session is closed", |h| !has_session(h, leader, gone));
        h.advance_ms(500);
    }
    assert_count(&mut h, 1, gateways);
    let [leader, ..] = h.roles();
    let before = h.log(leader).chosen();
    h.write(4, "last");
    assert_eq!(h.log(leader).chosen(), before + 4, "its first generation is refused, and its second is not");
}

/// The first attempt precedes the opening in the log, and the second follows it.
#[test]
fn a_new_leader_does_not_answer_a_write_with_the_refusal_of_its_earlier_attempt() {
    let mut h =
        Hosts::with(1, Config { partitions: 1, ..durable_config() }).with_own_logs().formed_durable(3);
    h.start_gateway(4, &[1]);
    h.advance_ms(5000);
    let [leader, one, other] = h.roles();
    let is_vote = |m: &Message| matches!(m, Message::Log { message, .. } if matches!(message.body, paxos::PaxosBody::Accepted { .. }));
    let opening =
        h.hold(&[4], &ALL, |m| matches!(m, Message::Attempt { op: PartitionOp::OpenNamedSession(_), .. }));
    let (old_votes, new_votes) = (h.hold(&ALL, &[leader], is_vote), h.hold(&ALL, &[one, other], is_vote));
    let replies = h.hold(&[leader], &[4], |m| matches!(m, Message::AttemptReply { .. }));
    let id = h.submit(4, increment());
    h.advance_ms(20);
    h.cluster.release(opening);
    h.advance_ms(20);
    // Only the old leader learns that both entries are decided.
    h.hold(&[leader], &[one, other], |m| matches!(m, Message::Log { .. }));
    h.cluster.release(old_votes);
    h.advance_ms(20);
    (0..8).for_each(|random| h.cluster.suspect_wrongly(h.at(one), random).expect("no invariant is violated"));
    h.until("another member leads", |h| h.log(one).is_leader());
    h.cluster.release(replies);
    h.until("it has proposed the second attempt", |h| h.log(one).undecided().count() == 4);
    h.cluster.release(new_votes);
    assert_matches!(h.reply(id), Some(Reply::Changed { .. }));
    assert_count(&mut h, one, 1);
}
