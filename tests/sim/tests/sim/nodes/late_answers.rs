//! Messages that arrive seconds late must not make an answer outdated. Schedules with a mutation run with and
//! without it.

use super::sweeps::in_snapshot;
use super::txn_support::{change, get, is_committed, one_call, put};
use core::time::Duration;
use dht::Config;
use dht::partition::Partition;
use messages::api::TxRequest;
use messages::cut::{ClientSnapshotReply, ClientSnapshotRequest, ClientSnapshotTerms};
use messages::message::{AttemptResult, PartitionOp};
use messages::scan::ScanSpace;
use messages::tx::Step;
use messages::{Message, Reply, Request, RequestId};
use paxos::PaxosBody;
use ring::PartitionId;
use sim::consumer::ConsumerCounts;
use sim::hosts::{Hosts, PARTITIONS};
use sim::mutant::MutantNode;
use sim::workload::keys_in;
use sim::{Machine, mutation};
use std::assert_matches;
use store::{Action, Change, CollectionEdit, Condition, Key, LeaseId, TxId, TxStatus, Value};

const ALL: [u16; 4] = [1, 2, 3, 4];
const OLD: i64 = 1;
const NEW: i64 = 2;

fn config() -> Config {
    Config { partitions: PARTITIONS, ..Config::default() }
}

fn mutated(config: Config, name: &str) -> Hosts<MutantNode> {
    Hosts::with_mutation(1, config, mutation::find(name).expect("the mutation exists"))
}

/// Three nodes, each of which leads the partitions that it should.
fn ring<M: Machine>(hosts: Hosts<M>) -> Hosts<M> {
    let mut h = hosts.with_own_logs().formed(3);
    h.advance_ms(5000);
    h
}

/// A partition that a host leads, and one of its keys with this prefix.
fn key_at<M: Machine>(h: &Hosts<M>, host: u16, prefix: &str) -> (PartitionId, String) {
    let id = h.node(host).partitions().find(|p| p.log.is_serving()).expect("every host leads").id;
    let key = keys_in(&config(), id, prefix.to_owned()).next().expect("there are many");
    (id, String::from_utf8_lossy(key.as_bytes()).into_owned())
}

fn replica<M: Machine>(h: &Hosts<M>, host: u16, id: PartitionId) -> &Partition {
    h.node(host).partitions().find(|p| p.id == id).expect("it is a member")
}

fn holder<M: Machine>(h: &Hosts<M>, host: u16, id: PartitionId) -> Option<TxId> {
    replica(h, host, id).records.lock_holders().pop_first()
}

fn transact(request: TxRequest) -> Request {
    Request::Transact(Box::new(request))
}

fn write(keys: &[&str], value: i64) -> Request {
    transact(one_call(keys.iter().map(|key| put(key, Value::int(value))).collect()))
}

fn value<M: Machine>(h: &mut Hosts<M>, read: RequestId) -> Option<Value> {
    let reply = h.reply(read);
    let Some(Reply::Value { value, .. }) = reply else { panic!("{reply:?}") };
    value
}

fn read<M: Machine>(h: &mut Hosts<M>, host: u16, key: &str) -> Option<Value> {
    let id = h.submit(host, sim::hosts::get(key));
    value(h, id)
}

fn is_finish(message: &Message) -> bool {
    matches!(message, Message::Attempt { op: PartitionOp::FinishTx(..), .. })
}

fn is_conclusion(message: &Message) -> bool {
    matches!(message, Message::Attempt { op: PartitionOp::Execute(_, Action::Conclude(_)), .. })
}

/// Host 1 asks about a write intent, and is deposed. The question arrives when the commit is finished and its
/// decision is dropped.
fn read_past_a_forgotten_decision<M: Machine>(hosts: Hosts<M>) -> Option<Value> {
    let mut h = ring(hosts);
    let ((decider, first), (locked, key), (_, other)) =
        (key_at(&h, 2, "a"), key_at(&h, 1, "b"), key_at(&h, 3, "c"));
    assert!(is_committed(&h.call(2, write(&[&key], OLD))));
    h.hold(&ALL, &[1], is_finish);
    assert!(is_committed(&h.call(2, write(&[&first, &key], NEW))));
    let tx = holder(&h, 1, locked).expect("the key is still locked");

    let questions = h.hold(&[1], &ALL, |message| matches!(message, Message::Attempt { .. }));
    let late = h.submit(1, sim::hosts::get(&key));
    h.advance_ms(100);
    h.cluster.pause(h.at(1));
    h.hold(&ALL, &[1], |message| !matches!(message, Message::AttemptReply { .. }));
    h.until("a new leader has released the lock", |h| {
        [2, 3].iter().all(|host| holder(h, *host, locked).is_none())
    });
    h.advance_ms(100);
    assert!(is_committed(&h.call(2, write(&[&first, &other], NEW))));
    assert_eq!(replica(&h, 2, decider).records.tx_status(&tx), TxStatus::Aborted, "the decision is dropped");

    h.cluster.release(questions);
    h.advance_ms(100);
    assert!(h.take(late).is_none() && replica(&h, 1, locked).log.is_serving());
    h.cluster.resume(h.at(1)).expect("no invariant is violated");
    h.advance_ms(50);
    h.heal();
    value(&mut h, late)
}

#[test]
fn a_deposed_leader_does_not_take_a_forgotten_commit_for_an_abort() {
    assert_eq!(read_past_a_forgotten_decision(Hosts::with(1, config())), Some(Value::int(NEW)));
    assert_eq!(read_past_a_forgotten_decision(mutated(config(), "abort-applied")), Some(Value::int(OLD)));
}

#[test]
fn a_status_that_was_asked_in_an_earlier_term_does_not_answer_a_later_read() {
    let mut h = ring(Hosts::with(1, config()));
    h.start_gateway(4, &[1]);
    h.until("the gateway has joined", |h| h.cluster.serving().len() == 4);
    let ((_, first), (locked, key)) = (key_at(&h, 2, "a"), key_at(&h, 1, "b"));
    assert!(is_committed(&h.call(4, write(&[&key], OLD))));
    let conclusion = h.hold(&[4], &ALL, is_conclusion);
    h.hold(&[4], &ALL, is_finish);
    let commit = h.submit(4, write(&[&first, &key], NEW));
    h.until("the key is locked", |h| holder(h, 1, locked).is_some());

    let answers =
        h.hold(&ALL, &[1], |m| matches!(m, Message::AttemptReply { result: AttemptResult::TxStatus(_), .. }));
    h.submit(4, sim::hosts::get(&key));
    h.advance_ms(100);
    h.cluster.release(conclusion);
    assert!(h.reply(commit).as_ref().is_some_and(is_committed));
    h.crash(4);

    let isolation = h.isolate(1);
    h.until("host 1 has resigned", |h| !replica(h, 1, locked).log.is_leader());
    h.advance_ms(200);
    h.reconnect(isolation);
    h.until("host 1 leads again", |h| replica(h, 1, locked).log.is_serving());
    let later = h.submit(1, sim::hosts::get(&key));
    h.advance_ms(100);
    assert!(h.take(later).is_none() && holder(&h, 1, locked).is_some());
    h.cluster.release(answers);
    assert_eq!(value(&mut h, later), Some(Value::int(NEW)));
}

/// A transaction has validated a key with a TTL, and its decision is late. Returns whether the key outlives
/// the TTL until then.
fn is_kept_until_the_commit<M: Machine>(h: &mut Hosts<M>) -> bool {
    let ((_, written), (_, key)) = (key_at(h, 2, "a"), key_at(h, 3, "b"));
    let expiring = Change::PutFor { value: Value::int(OLD), condition: Condition::Always, ttl_ms: 500 };
    assert!(is_committed(&h.call(1, transact(one_call(vec![change(&key, expiring)])))));
    let steps: Vec<Step> = vec![get(&key), put(&written, Value::int(NEW))];
    let reply = h.call(1, transact(TxRequest { steps, ..TxRequest::default() }));
    let Reply::Transacted(open) = reply else { panic!("{reply:?}") };
    h.hold(&[1], &ALL, is_conclusion);
    let commit = h.submit(1, transact(TxRequest { log: open.log, ..one_call(Vec::new()) }));
    h.advance_ms(1000);
    // The transaction follows the second read, so it cannot have seen a key that the first one misses.
    let is_kept = read(h, 3, &key).is_some();
    assert_eq!(read(h, 3, &written), None);
    h.heal();
    assert!(h.reply(commit).as_ref().is_some_and(is_committed));
    h.advance_ms(100);
    assert_eq!(read(h, 3, &key), None);
    is_kept
}

#[test]
fn a_key_expires_only_when_the_transaction_that_has_validated_it_is_finished() {
    assert!(is_kept_until_the_commit(&mut ring(Hosts::with(1, config()))));
    assert!(!is_kept_until_the_commit(&mut ring(mutated(config(), "expiry-waits"))));
}

/// What a consumer of every change meets in that schedule.
fn consume_an_expiry_under_a_lock<M: Machine>(hosts: Hosts<M>) -> Result<ConsumerCounts, String> {
    ring(hosts).with_consumer(&[1, 2, 3], &config(), |h| assert!(is_kept_until_the_commit(h)))
}

#[test]
fn a_consumer_gets_the_expiry_of_a_locked_key_once_and_at_the_end_of_the_lock() {
    let counts = consume_an_expiry_under_a_lock(Hosts::with(1, config())).expect("the consumer is exact");
    assert_eq!(
        [counts.get("expiry under a lock"), counts.get("Applied(Expiry)")],
        [Some(&1); 2],
        "{counts:?}"
    );
    assert!(consume_an_expiry_under_a_lock(mutated(config(), "expiries-delivered")).is_err());
}

/// A leader resumes from a pause, in which it was deposed, and opens a snapshot before it hears from the
/// others.
fn read_the_cut_of_a_deposed_leader<M: Machine>(hosts: Hosts<M>) -> Option<Value> {
    let mut h = ring(hosts);
    let [leader, other, _] = h.roles();
    assert!(is_committed(&h.call(leader, write(&["k"], OLD))));
    assert_eq!(read(&mut h, leader, "k"), Some(Value::int(OLD)));
    h.cluster.pause(h.at(leader));
    h.hold(&ALL, &[leader], |_| true);
    assert!(is_committed(&h.call(other, write(&["k"], NEW))));
    let terms = ClientSnapshotTerms { ttl: Duration::from_mins(1), user: None };
    let opening = h.submit(leader, Request::ClientSnapshot(ClientSnapshotRequest::Open(terms)));
    h.cluster.resume(h.at(leader)).expect("no invariant is violated");
    h.advance_ms(100);
    assert!(h.leads(leader));
    h.heal();
    let Some(Reply::ClientSnapshot(ClientSnapshotReply::Opened(id))) = h.reply(opening) else {
        panic!("no snapshot")
    };
    let reply = h.call(leader, in_snapshot(id, ScanSpace::Named(vec![Key::new(b"k")])));
    let Reply::Swept(mut swept) = reply else { panic!("{reply:?}") };
    swept.page.found.pop()?.item.value
}

#[test]
fn a_deposed_leader_does_not_confirm_a_cut() {
    let config = Config { partitions: 1, ..Config::default() };
    assert_eq!(read_the_cut_of_a_deposed_leader(Hosts::with(1, config.clone())), Some(Value::int(NEW)));
    assert_eq!(read_the_cut_of_a_deposed_leader(mutated(config, "cuts-confirmed")), Some(Value::int(OLD)));
}

#[test]
fn a_listing_has_a_collection_whose_leader_changes_between_two_replies() {
    let mut h = ring(Hosts::with(1, Config { partitions: 1, ..Config::default() }));
    let ([preferred, ..], name) = (h.roles(), Key::new(b"c"));
    let edit = CollectionEdit::Grant { lease: LeaseId(1), ttl_s: 600 };
    assert_matches!(h.call(preferred, Request::Edit { collection: name.clone(), edit }), Reply::Edited(_));
    let isolation = h.isolate(preferred);
    h.advance_ms(1500);
    let [interim, follower, _] = {
        let mut hosts = [1, 2, 3];
        hosts.sort_by_key(|host| (*host == preferred, !h.leads(*host)));
        hosts
    };
    let handover = h.hold(&[interim], &ALL, |message| {
        matches!(message, Message::Log { message, .. } if matches!(message.body, PaxosBody::TransferLeadership))
    });
    h.reconnect(isolation);
    h.advance_ms(5000);
    assert!(h.leads(interim) && h.log(preferred).leader().is_some());

    let request = h.hold(&ALL, &[interim], |message| matches!(message, Message::ListCollections { .. }));
    let listing = h.submit(follower, Request::ListCollections);
    h.advance_ms(50);
    h.cluster.release(handover);
    h.until("the leader has changed", |h| {
        h.leads(preferred) && h.log(interim).leader() == h.log(preferred).leader()
    });
    h.cluster.release(request);
    let Some(Reply::Collections(listing)) = h.reply(listing) else { panic!("no listing") };
    assert!(listing.is_complete);
    assert_eq!(listing.collections.into_iter().map(|c| c.name).collect::<Vec<_>>(), [name]);
}
