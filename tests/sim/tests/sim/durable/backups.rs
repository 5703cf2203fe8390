//! A backup is one instant of the whole ring, or it fails.

use super::support::{back_up, backup_step, edit, empty_ring, populate, put_item, read_backup, restore};
use core::time::Duration;
use dht::Config;
use messages::api::backup::{BackupError, BackupReply, BackupRequest};
use messages::api::{TxOutcome, TxRequest};
use messages::tx::Step;
use messages::{Reply, Request, RequestId};
use sim::hosts::{Hosts, durable_config, get};
use sim::network::{NetworkConditions, address};
use sim::rng::{RngStream, SimRng};
use std::assert_matches;
use store::backup::BackupEntry;
use store::collection::{KeyRange, Op, RangeEnd, Txn};
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

const ACCOUNTS: u64 = 40;
const BALANCE: i64 = 100;

fn account(number: u64) -> String {
    format!("account {number}")
}

fn number(value: &Value) -> i64 {
    (-5000..5000).find(|n| Value::int(*n) == *value).expect("the value is a small number")
}

fn set(key: &str, number: i64) -> Request {
    let change = Change::Put { value: Value::int(number), condition: Condition::Always };
    Request::Change { key: Key::new(key.as_bytes()), change }
}

fn pinned_bytes(h: &Hosts, host: u16) -> usize {
    h.node(host).partitions().map(|p| p.records.pinned_bytes()).sum()
}

/// A power cut during a backup.
#[derive(Clone, Copy)]
struct PowerCut {
    host: u16,
    after_ms: u64,
    /// Whether that time counts from when all partitions are pinned, instead of from the request.
    is_after_pins: bool,
}

/// Clients that transfer money, and one that writes increasing numbers to two keys in turn.
struct Bank {
    draw: SimRng,
    transfers: Vec<RequestId>,
    commits: usize,
    counter_write: Option<RequestId>,
    /// The last number that was acknowledged. Even ones go to one key, and odd ones to the other.
    counter: i64,
}

impl Bank {
    fn open(h: &mut Hosts, seed: u64) -> Bank {
        let keys = (0..ACCOUNTS).map(|i| (account(i), BALANCE));
        for (key, number) in keys.chain([("counter 0".to_owned(), 0), ("counter 1".to_owned(), 1)]) {
            assert_matches!(h.call(1, set(&key, number)), Reply::Changed { .. });
        }
        let draw = SimRng::new(seed, RngStream::Nemesis);
        Bank { draw, transfers: Vec::new(), commits: 0, counter_write: None, counter: 1 }
    }

    /// Replaces the finished requests with new ones, and lets a millisecond pass.
    fn run(&mut self, h: &mut Hosts) {
        self.transfers.retain(|id| {
            let reply = h.take(*id);
            let is_commit = matches!(&reply, Some(Some(Reply::Transacted(r))) if matches!(r.outcome, TxOutcome::Committed(_)));
            self.commits += usize::from(is_commit);
            reply.is_none()
        });
        let hosts: Vec<u16> = (1..=5).filter(|host| h.is_running(*host)).collect();
        while self.transfers.len() < 6 {
            let from = self.draw.below(ACCOUNTS);
            let to = (from + 1 + self.draw.below(ACCOUNTS - 1)) % ACCOUNTS;
            let step = |(number, by)| Step {
                key: Key::new(account(number).as_bytes()),
                change: Some(Change::AddOnNumber { by: Value::int(by) }),
            };
            let request = TxRequest {
                steps: [(from, -1), (to, 1)].map(step).into(),
                commit: true,
                ..TxRequest::default()
            };
            let host = self.draw.pick(&hosts).expect("a host runs");
            self.transfers.push(h.submit(host, Request::Transact(Box::new(request))));
        }
        if let Some(reply) = self.counter_write.map_or(Some(None), |id| h.take(id)) {
            self.counter += i64::from(matches!(reply, Some(Reply::Changed { .. })));
            let next = self.counter + 1;
            self.counter_write = Some(h.submit(1, set(&format!("counter {}", next % 2), next)));
        }
        h.advance_ms(1);
    }

    /// Takes a backup at host 1, and checks it.
    fn back_up(&mut self, h: &mut Hosts, fault: Option<PowerCut>) -> Result<Vec<BackupEntry>, BackupError> {
        let (counter_before, mut millis) = (self.counter, 0);
        let mut run = |bank: &mut Bank, h: &mut Hosts, is_pinned: bool| {
            if let Some(cut) = fault.filter(|cut| is_pinned || !cut.is_after_pins) {
                if millis == cut.after_ms {
                    h.cut_power(cut.host);
                }
                millis += 1;
            }
            bank.run(h);
        };
        let id = h.submit(1, Request::Backup(Box::new(BackupRequest::Begin)));
        let begun = loop {
            match h.take(id) {
                None => run(self, h, false),
                Some(Some(Reply::Backup(result))) => break (*result)?,
                other => panic!("a backup began with {other:?}"),
            }
        };
        let counter_after = self.counter + 1;
        let entries = read_backup(h, 1, begun, |h| (0..5).for_each(|_| run(self, h, true)))?;
        let numbers = |prefix: &str| -> Vec<i64> {
            let matching =
                entries.iter().filter(|e| e.routing_key().as_bytes().starts_with(prefix.as_bytes()));
            matching.map(|e| if let BackupEntry::Key { value, .. } = e { number(value) } else { 0 }).collect()
        };
        let (balances, counters) = (numbers("account"), numbers("counter"));
        assert_eq!((balances.len(), balances.iter().sum()), (40, 40 * BALANCE), "a transaction is torn");
        assert_eq!(counters[0].abs_diff(counters[1]), 1, "the backup is of no instant");
        assert!(
            (counter_before..=counter_after).contains(&counters[0].max(counters[1])),
            "the backup is stale"
        );
        Ok(entries)
    }
}

#[test]
#[ignore = "slow"]
fn backups_under_transfers_and_power_cuts_restore_to_the_exact_total() {
    let (mut successes, mut failures, mut commits) = (0, 0, 0);
    for seed in 1..=6 {
        let mut h = empty_ring(seed, 5, 3);
        let mut bank = Bank::open(&mut h, seed);
        let mut last = None;
        for round in 0..8 {
            let reliable = NetworkConditions::reliable(Duration::from_millis(1));
            let duplicate_per_mille = if seed % 2 == 0 { 50 } else { 0 };
            h.cluster.network().set_conditions(NetworkConditions { duplicate_per_mille, ..reliable });
            (0..30).for_each(|_| bank.run(&mut h));
            let victim = bank.draw.pick(&[2, 3, 4, 5]).expect("there is a choice");
            let fault = (round % 2 == 1).then(|| PowerCut {
                host: victim,
                after_ms: bank.draw.below(25),
                is_after_pins: round % 4 == 3,
            });
            match bank.back_up(&mut h, fault) {
                Ok(entries) => (successes, last) = (successes + 1, Some(entries)),
                Err(error) => {
                    assert!(fault.is_some(), "seed {seed}, round {round}: {error:?} without a fault");
                    failures += 1;
                }
            }
            if !h.is_running(victim) {
                h.restart(&[victim]);
                h.advance_ms(3000);
            }
        }
        commits += bank.commits;
        let mut restored = empty_ring(seed, 2, 1);
        restore(&mut restored, 2, &last.expect("a backup has succeeded"));
        let balance = |i| match restored.call(1, get(&account(i))) {
            Reply::Value { value: Some(value), .. } => number(&value),
            other => panic!("an account is {other:?}"),
        };
        assert_eq!((0..ACCOUNTS).map(balance).sum::<i64>(), 40 * BALANCE);
    }
    assert!(successes > 24 && failures > 0 && commits > 500, "{successes}, {failures}, {commits}");
}

#[test]
fn a_backup_has_the_state_of_its_beginning_whatever_changes_while_it_is_read() {
    let mut h = empty_ring(1, 3, 3);
    populate(&mut h);
    let expected = back_up(&mut h, 2).expect("an idle ring is backed up");
    assert_eq!(expected.len(), 60 + 1 + 31 + 1);

    let begun = backup_step(&mut h, 2, BackupRequest::Begin).expect("it begins");
    let mut step = 0;
    let actual = read_backup(&mut h, 2, begun, |h| {
        for i in (step..60).step_by(7) {
            let key = Key::new(format!("key {i:03}").as_bytes());
            h.call(3, Request::Change { key, change: Change::Delete { condition: Condition::Always } });
            h.call(3, set(&format!("key {:03}", 59 - i), 5));
            h.call(3, set(&format!("new {i}"), 5));
            h.call(3, put_item("items", &format!("item {:02}", 59 - i)));
        }
        if step == 1 {
            h.call(3, set("expiring", 5));
            edit(h, 3, "items", CollectionEdit::Revoke { lease: LeaseId(7) });
            let span = KeyRange { from: Key::new(b"item 1"), until: RangeEnd::Before(Key::new(b"item 25")) };
            edit(
                h,
                3,
                "items",
                CollectionEdit::Txn(Txn::unconditional(Op::Delete { span, include_previous: false })),
            );
            let revision = super::support::revision(h.call(3, put_item("items", "last")));
            edit(h, 3, "items", CollectionEdit::Compact { revision });
        }
        step += 1;
    });
    assert!(step > 4, "the collection took several pages");
    assert_eq!(actual, Ok(expected));
    h.advance_ms(100);
    assert_eq!([1, 2, 3].map(|host| pinned_bytes(&h, host)), [0; 3]);
}

#[test]
fn large_values_are_read_one_at_a_time() {
    let mut h = empty_ring(1, 3, 3);
    for i in 0..20 {
        let change = Change::Put { value: Value::bytes(&[i; 4000]), condition: Condition::Always };
        h.call(1, Request::Change { key: Key::new(&[b'a' + i]), change });
    }
    let (begun, mut requests) = (backup_step(&mut h, 1, BackupRequest::Begin).expect("it begins"), 0);
    assert_eq!(read_backup(&mut h, 1, begun, |_| requests += 1).map(|all| all.len()), Ok(20));
    assert!(requests >= 20, "{requests} requests");
}

#[test]
fn writes_resume_and_pins_expire_when_the_coordinator_dies() {
    let mut h = empty_ring(1, 5, 3);
    populate(&mut h);
    h.mute(&[1, 2, 3, 4], &[5], "AttemptReply");
    h.submit(5, Request::Backup(Box::new(BackupRequest::Begin)));
    h.advance_ms(10);
    h.cluster.pause(h.at(5));
    h.advance_ms(100);
    let began = h.cluster.now();
    let writes: Vec<RequestId> = (0..20).map(|i| h.put(1, &format!("key {i:03}"))).collect();
    h.advance_ms(50);
    let done = writes.iter().filter(|id| matches!(h.take(**id), Some(Some(Reply::Changed { .. })))).count();
    assert!(done >= 10, "{done} writes in {:?}", h.cluster.now().since(began));
    h.cut_power(5);
    assert!((1..=4).any(|host| pinned_bytes(&h, host) > 0));
    h.advance_ms(91_000);
    assert!((1..=4).all(|host| pinned_bytes(&h, host) == 0));
}

#[test]
fn a_backup_that_nobody_reads_ends_before_its_memory_refuses_a_write() {
    let config = Config { partitions: 32, memory_bytes_max: 4 << 20, ..Config::default() };
    let mut h = Hosts::with(1, config).formed(3);
    let overwrite = |h: &mut Hosts, keys: u8, byte: u8| {
        for number in 0..keys {
            let change =
                Change::Put { value: Value::bytes(&vec![byte; 32_000]), condition: Condition::Always };
            let reply = h.call(1, Request::Change { key: Key::new(&[b'k', number]), change });
            assert_matches!(reply, Reply::Changed { .. });
        }
    };
    overwrite(&mut h, 110, 1);
    h.advance_ms(5000);
    for (overwritten, expected) in [(3, Ok(110)), (110, Err(BackupError::Lost))] {
        let begun = backup_step(&mut h, 1, BackupRequest::Begin).expect("it begins");
        overwrite(&mut h, overwritten, overwritten);
        assert_eq!(read_backup(&mut h, 1, begun, |_| ()).map(|all| all.len()), expected);
    }
    assert_eq!(back_up(&mut h, 1).map(|all| all.len()), Ok(110));
}

#[test]
fn a_slow_reader_keeps_its_backup_and_an_idle_one_loses_it() {
    let mut h = empty_ring(1, 3, 3);
    populate(&mut h);
    let begun = backup_step(&mut h, 1, BackupRequest::Begin).expect("it begins");
    assert_eq!(read_backup(&mut h, 1, begun, |h| h.advance_ms(30_000)).map(|all| all.len()), Ok(93));
    let begun = backup_step(&mut h, 1, BackupRequest::Begin).expect("it begins");
    assert_eq!(read_backup(&mut h, 1, begun, |h| h.advance_ms(65_000)), Err(BackupError::Lost));
}

#[test]
fn a_memory_only_ring_with_distant_nodes_is_backed_up_under_writes() {
    let mut h = Hosts::with(1, Config { partitions: 32, ..durable_config() }).formed(5);
    let mut bank = Bank::open(&mut h, 1);
    let links = (1..=5).flat_map(|from| (1..=5).map(move |to| (address(from), address(to))));
    h.cluster.network().clog(links.collect(), Duration::from_millis(40));
    (0..500).for_each(|_| bank.run(&mut h));
    assert_eq!(bank.back_up(&mut h, None).map(|all| all.len()), Ok(42));
}

#[test]
fn a_backup_says_what_is_left_of_each_ttl_even_if_the_key_has_ended_since_the_cut() {
    let mut h = super::support::ring(super::support::hosts(), 3);
    let key = |name: &str| Key::new(name.as_bytes());
    for (name, ttl_ms) in [("deleted", 60_000), ("expired", 5000), ("running", 60_000)] {
        let change = Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms };
        assert_matches!(h.call(1, Request::Change { key: key(name), change }), Reply::Changed { .. });
    }
    let begin = |h: &mut Hosts, host| match backup_step(h, host, BackupRequest::Begin) {
        Ok(BackupReply::Begun { backup, .. }) => (host, backup),
        other => panic!("it began with {other:?}"),
    };
    let read = |h: &mut Hosts, (host, backup)| match backup_step(h, host, BackupRequest::Next { backup }) {
        Ok(BackupReply::Entries { left_ms, .. }) => ["deleted", "expired", "running"]
            .map(|name| left_ms[&store::backup::BackupPosition::Key(key(name))]),
        other => panic!("a page is {other:?}"),
    };
    let delete = |h: &mut Hosts, name| {
        let change = Change::Delete { condition: Condition::Always };
        assert_matches!(h.call(1, Request::Change { key: key(name), change }), Reply::Changed { .. });
    };
    h.advance_ms(2000);
    // The TTL of this key is older than its version.
    let change = Change::AddOnNumber { by: Value::int(1) }.keeping_ttl();
    assert_matches!(h.call(1, Request::Change { key: key("deleted"), change }), Reply::Changed { .. });
    let (first, second) = (begin(&mut h, 1), begin(&mut h, 2));
    delete(&mut h, "deleted");
    h.advance_ms(8000);
    assert!(!h.has(1, "expired"));
    let left_ms = read(&mut h, first);
    assert_matches!(left_ms, [49_000..=50_100, 0, 49_000..=50_000]);

    delete(&mut h, "running");
    h.advance_ms(40_000);
    let left_ms = read(&mut h, second);
    assert_matches!(left_ms, [9000..=10_100, 0, 9000..=10_100]);
}
