//! A transaction within one shared log is one entry.

use super::txn_support::{add, call, change, commit, delete, get, is_committed, is_conflict, name};
use super::txn_support::{once, one_call, open, point, value, with_id};
use core::time::Duration;
use dht::Config;
use messages::api::{TxOutcome, TxRequest};
use messages::commit::PointRequest;
use messages::message::PartitionOp;
use messages::tx::{Step, TxLog};
use messages::{Failure, Message, Reply, Request, RequestId};
use sim::hosts::{Hosts, PARTITIONS};
use sim::network::NetworkConditions;
use std::assert_matches;
use store::{Action, Change, Command, Condition, RecordRef, Value};

const DELAY: Duration = Duration::from_millis(2);

fn transfer() -> Vec<Step> {
    vec![add("a", -1), add("b", 1)]
}

/// The same transfer in a form that the leader does not evaluate, so that it locks both keys.
fn locking_transfer() -> Vec<Step> {
    vec![add("a", -2), add("a", 1), add("b", 1)]
}

fn warmed(mut h: Hosts) -> Hosts {
    h.until("one log is shared", |h| {
        (1..=3).all(|host| {
            h.node(host).partitions().all(|p| p.log.shared_log().is_some() && p.log.leader().is_some())
        })
    });
    h.cluster.network().set_conditions(NetworkConditions::reliable(DELAY));
    (1..=3).for_each(|host| commit(&mut h, host, one_call(vec![add("a", 0), add("b", 0)])));
    h.advance_ms(1000);
    assert_eq!(counts(&mut h), (3, 0));
    h
}

fn config() -> Config {
    Config { partitions: PARTITIONS, shares_logs: true, ..Config::default() }
}

fn ring() -> Hosts {
    warmed(Hosts::with(1, config()).formed(3))
}

/// The joint entries and the declined commits of all running nodes.
fn counts(h: &mut Hosts) -> (u64, u64) {
    let running: Vec<u16> = (1..=3).filter(|host| h.is_running(*host)).collect();
    let totals = running.into_iter().map(|host| h.stats(host).totals);
    totals.fold((0, 0), |sum, totals| (sum.0 + totals.joint_entries, sum.1 + totals.joint_declines))
}

fn submit(h: &mut Hosts, host: u16, request: TxRequest) -> RequestId {
    h.submit(host, Request::Transact(Box::new(request)))
}

/// Checks that no node has applied one half of a transfer, unless the other half is in a lock.
fn assert_whole(h: &Hosts) {
    for host in (1..=3).filter(|host| h.is_running(*host)) {
        let replicas = || h.node(host).partitions().map(|p| &p.records);
        let balance = |key| {
            replicas().find_map(|records| records.lookup(&name(key)).record.and_then(RecordRef::to_value))
        };
        let (Some(a), Some(b)) = (balance("a"), balance("b")) else { continue };
        let is_whole = (0..1000).any(|moved| a == Value::int(-moved) && b == Value::int(moved));
        assert!(is_whole || !replicas().all(store::Records::has_no_locks), "host {host} has {a:?} and {b:?}");
    }
}

/// Waits for the replies of these requests, and checks the nodes after every event.
fn replies(h: &mut Hosts, requests: Vec<RequestId>) -> Vec<Option<Reply>> {
    let reply = |id| loop {
        if let Some(reply) = h.take(id) {
            break reply;
        }
        h.step();
        assert_whole(h);
    };
    requests.into_iter().map(reply).collect()
}

#[test]
fn transfers_between_hot_keys_share_one_round_and_get_their_own_results() {
    let mut h = ring();
    let one_way = Duration::from_millis(40);
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_micros(2)));
    h.delay(&[1, 2, 3], one_way);
    let began = h.cluster.now();
    let requests = (1..=3).cycle().take(60).map(|host| submit(&mut h, host, one_call(transfer()))).collect();
    let mut outcomes = Vec::new();
    for reply in replies(&mut h, requests) {
        let Some(Reply::Transacted(response)) = reply else { panic!("{reply:?}") };
        let Reply::Changed { version, value: Some(balance) } = &response.results[1] else {
            panic!("{response:?}")
        };
        outcomes.push((*version, balance.clone()));
    }
    assert!(h.cluster.now().since(began) < one_way * 5, "{:?}", h.cluster.now().since(began));
    outcomes.sort();
    assert!(outcomes.iter().map(|(_, balance)| balance.clone()).eq((1..=60).map(Value::int)), "{outcomes:?}");
    let (version, balance) = outcomes.pop().unwrap();
    assert_eq!(h.call(2, sim::hosts::get("b")), Reply::Value { value: Some(balance), version });
    assert_eq!(counts(&mut h), (63, 0));
}

#[test]
fn of_commits_that_have_read_the_same_versions_one_is_applied() {
    let mut h = ring();
    let log = open(&mut h, vec![get("a"), get("b")]);
    let requests =
        (1..=3).map(|host| submit(&mut h, host, with_id(host.into(), log.clone(), transfer()))).collect();
    let replies: Vec<Reply> = replies(&mut h, requests).into_iter().flatten().collect();
    let count = |is_kind: fn(&Reply) -> bool| replies.iter().filter(|reply| is_kind(reply)).count();
    assert_eq!((count(is_committed), count(is_conflict), counts(&mut h)), (1, 2, (6, 0)), "{replies:?}");
}

#[test]
fn a_joint_entry_follows_the_earlier_proposals_of_a_partition_that_it_only_reads() {
    let mut h = ring();
    let [leader, ..] = h.roles();
    let keys: Vec<String> = (0..100).map(|number| format!("key {number}")).collect();
    keys.iter().for_each(|key| h.write(leader, key));
    h.advance_ms(500);
    let transaction = Request::Transact(Box::new(one_call(vec![add("a", 1), get("b")])));
    let requests = keys.iter().map(|key| sim::hosts::put(key)).chain([transaction]);
    let node = h.at(leader);
    h.cluster.request_together(node, requests).expect("no invariant is violated");

    let read =
        h.node(leader).partitions().find(|p| p.records.lookup(&name("b")).record.is_some()).unwrap().id;
    let proposed = |h: &Hosts| -> Vec<(bool, bool)> {
        let entries = h.node(leader).shared_logs().flat_map(|shared| shared.log.undecided());
        let parts = entries.flat_map(|(_, entry)| entry.parts());
        parts
            .map(|part| (matches!(part.entry.command(), Some(Command::Joint(_))), part.partition == read))
            .collect()
    };
    h.step_until("the writes are proposed", |h| !proposed(h).is_empty());
    let parts = proposed(&h);
    let joint = parts.iter().position(|(is_joint, _)| *is_joint).expect("one flush has them all");
    assert!(parts.iter().rposition(|(_, is_read)| *is_read).is_some_and(|last| last < joint), "{parts:?}");
}

#[test]
fn a_failed_condition_writes_nothing_and_names_its_key() {
    let mut h = ring();
    let create = change("b", Change::Put { value: Value::int(7), condition: Condition::Absent });
    let reply = call(&mut h, 2, one_call(vec![add("a", 5), create]));
    assert_matches!(&reply, Reply::Transacted(t) if t.outcome == TxOutcome::Failed(name("b")));
    assert_eq!((value(&mut h, "a"), counts(&mut h)), (Some(Value::int(0)), (4, 0)));
}

#[test]
fn joint_commits_keep_their_places_among_locks_and_single_writes() {
    let mut h = ring();
    let mut requests = Vec::new();
    for host in (1..=3).cycle().take(30) {
        requests.push(submit(&mut h, host, one_call(locking_transfer())));
        requests.push(submit(&mut h, host, one_call(transfer())));
        let change = Change::AddOnNumber { by: Value::int(0) };
        requests.push(h.submit(host, Request::Change { key: name("b"), change }));
        h.advance_ms(1);
    }
    let is_done = |reply: &Reply| is_committed(reply) || matches!(reply, Reply::Changed { .. });
    let replies = replies(&mut h, requests);
    assert!(replies.iter().all(|reply| reply.as_ref().is_some_and(is_done)), "{replies:?}");
    assert_eq!((value(&mut h, "b"), counts(&mut h)), (Some(Value::int(60)), (33, 0)));
}

#[test]
fn a_joint_commit_gets_the_keys_of_a_stuck_coordinator() {
    let mut h = ring();
    let [leader, stuck, other] = h.roles();
    h.hold(&[stuck], &[leader], |message| {
        matches!(message, Message::Attempt { op: PartitionOp::Execute(_, Action::Conclude(_)), .. })
    });
    submit(&mut h, stuck, one_call(locking_transfer()));
    h.advance_ms(200);
    assert!(!h.node(leader).partitions().all(|p| p.records.has_no_locks()));
    commit(&mut h, other, one_call(transfer()));
    assert_eq!((value(&mut h, "b"), counts(&mut h)), (Some(Value::int(1)), (4, 0)));
}

#[test]
fn sendings_of_one_id_are_applied_once_although_the_later_ones_take_two_phases() {
    let mut h = ring();
    let with_point = once(1, point(&mut h, PointRequest::new(name("elsewhere"), false)), transfer(), None);
    for request in [with_point, with_id(2, TxLog::default(), transfer())] {
        let requests = (1..=3).map(|host| submit(&mut h, host, request.clone())).collect();
        let replies = replies(&mut h, requests);
        assert!(replies.iter().all(|reply| reply.as_ref().is_some_and(is_committed)), "{replies:?}");
        h.advance_ms(500);
    }
    assert_eq!((value(&mut h, "b"), counts(&mut h)), (Some(Value::int(2)), (5, 4)));
}

#[test]
fn the_leader_may_lose_its_power_at_any_step_of_a_chain_of_entries() {
    let mut h = warmed(Hosts::with_sync_latency(1, config(), DELAY / 2).formed_durable(3));
    let mut moved = 0;
    for steps in (0..24).step_by(3) {
        let [leader, gateway, _] = h.roles();
        let before = counts(&mut h).0;
        commit(&mut h, gateway, one_call(vec![add("a", 0), add("b", 0)]));
        assert_eq!(counts(&mut h).0, before + 1, "the log is shared in each round");
        let mut requests = Vec::new();
        for step in 0..steps.max(1) {
            requests.push(submit(&mut h, gateway, one_call(transfer())));
            (0..=step % 3).for_each(|_| h.step());
        }
        h.cut_power(leader);
        let replies = replies(&mut h, requests);
        assert!(replies.iter().all(|reply| reply.as_ref().is_some_and(is_committed)), "{replies:?}");
        moved += i64::try_from(replies.len()).unwrap();
        h.restart(&[leader]);
        assert_whole(&h);
        h.until("the ring is whole", |h| h.is_fully_replicated(3));
        h.advance_ms(3000);
        assert_eq!(
            [value(&mut h, "a"), value(&mut h, "b")],
            [Some(Value::int(-moved)), Some(Value::int(moved))]
        );
    }
}

#[test]
fn a_ttl_of_a_joint_entry_runs_through_later_additions() {
    let mut h = ring();
    let expiring = |key| {
        change(key, Change::PutFor { value: Value::int(0), condition: Condition::Always, ttl_ms: 2000 })
    };
    let requests = vec![
        submit(&mut h, 1, one_call(vec![expiring("a"), expiring("b")])),
        submit(&mut h, 1, one_call(transfer())),
    ];
    replies(&mut h, requests);
    h.advance_ms(1500);
    assert_eq!(value(&mut h, "b"), Some(Value::int(1)));
    h.advance_ms(1500);
    assert_eq!((value(&mut h, "a"), value(&mut h, "b"), counts(&mut h)), (None, None, (5, 0)));
}

#[test]
fn a_full_ring_refuses_a_joint_commit_that_adds_data_but_not_one_that_deletes() {
    let mut h = ring();
    h.cluster.set_memory_taken(true);
    h.advance_ms(1000);
    assert_eq!(call(&mut h, 2, one_call(transfer())), Reply::Failed(Failure::Full));
    commit(&mut h, 2, one_call(vec![delete("a"), delete("b")]));
    assert_eq!((value(&mut h, "a"), value(&mut h, "b")), (None, None));
}
