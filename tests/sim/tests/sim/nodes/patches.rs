//! Patches of one document from many clients: applied exactly once.

use core::time::Duration;
use dht::Config;
use messages::api::backup::BackupRequest;
use messages::api::standby::StandbyRequest;
use messages::compat::Level;
use messages::{Failure, Reply, Request};
use paxos::EntryPayload;
use sim::hosts::{Hosts, durable_config, get};
use sim::levels::LevelChecker;
use sim::network::NetworkConditions;
use std::assert_matches;
use store::patch::{COPIED_BYTES_MAX, Patch};
use store::{Action, Change, Command, Condition, Data, Key, Value};

fn object<const N: usize>(members: [(&str, Data); N]) -> Data {
    Data::Object(members.map(|(name, data)| (name.to_owned(), data)).into())
}

fn change(change: Change) -> Request {
    Request::Change { key: Key::new(b"document"), change }
}

fn patch(patch: Patch) -> Request {
    change(Change::Patch { patch, condition: Condition::Always })
}

fn merge(name: &str, data: Data) -> Request {
    patch(Patch::Merge(Value::encode(&object([(name, data)]))))
}

/// An operation that appends to the member "list": `add` of a value, or `copy` of a path.
fn append(op: &str, operand: (&str, Data)) -> Request {
    let text = |text: &str| Data::String(text.to_owned());
    let operation = object([("op", text(op)), ("path", text("/list/-")), operand]);
    patch(Patch::Operations(Value::encode(&Data::List(vec![operation]))))
}

#[test]
fn appends_are_applied_once_through_lost_messages_and_a_power_cut_at_the_leader() {
    for seed in crate::sample(1..6) {
        let mut h = Hosts::with(seed, Config { partitions: 1, ..durable_config() }).formed_durable(3);
        assert_matches!(h.call(1, merge("list", Data::List(Vec::new()))), Reply::Changed { .. });
        let [leader, a, b] = h.roles();
        let reliable = NetworkConditions::reliable(Duration::from_millis(1));
        let lossy = NetworkConditions {
            loss_per_mille: 150,
            duplicate_per_mille: 300,
            is_ordered: false,
            ..reliable
        };
        h.cluster.network().set_conditions(lossy);
        let mut requests = Vec::new();
        for n in 0..64 {
            requests.push(
                h.submit(if n % 2 == 0 { a } else { b }, append("add", ("value", Data::Int(n.into())))),
            );
            h.advance_ms(20);
            if n == 40 {
                h.cut_power(leader);
            }
        }
        h.cluster.network().set_conditions(reliable);
        h.restart(&[leader]);
        for id in requests {
            assert_matches!(h.reply(id), Some(Reply::Changed { .. }), "seed {seed}");
        }
        h.advance_ms(1000);
        h.cut_all_power();
        h.restart(&[1, 2, 3]);
        assert!(h.has(leader, "document"));
        let Reply::Value { value: Some(value), .. } = h.call(leader, get("document")) else {
            panic!("it is lost")
        };
        let Data::Object(members) = value.decode() else { panic!("it is no object") };
        let Data::List(list) = &members["list"] else { panic!("it has no list") };
        assert!(list.len() == 64 && (0..64).all(|n: i32| list.contains(&Data::Int(n.into()))), "{list:?}");
    }
}

#[test]
fn a_patch_keeps_the_time_of_expiry() {
    let mut h = Hosts::ring(1, 3);
    let value = Value::encode(&object([]));
    h.call(1, change(Change::PutFor { value, condition: Condition::Always, ttl_ms: 10_000 }));
    h.advance_ms(8000);
    assert_matches!(h.call(2, merge("a", Data::Bool(true))), Reply::Changed { .. });
    h.advance_ms(1000);
    assert!(h.has(3, "document"));
    h.advance_ms(3000);
    assert!(!h.has(3, "document"));
}

#[test]
fn concurrent_copies_stay_within_the_memory_limit() {
    let memory_bytes_max = 8 * COPIED_BYTES_MAX;
    let mut h = Hosts::with(1, Config { partitions: 1, memory_bytes_max, ..Config::default() }).formed(3);
    h.call(1, merge("list", Data::List(vec![Data::Bytes(vec![0; COPIED_BYTES_MAX - 100])])));
    let copy = || append("copy", ("from", Data::String("/list/0".to_owned())));
    let requests: Vec<_> = (0..32).map(|_| h.submit(1, copy())).collect();
    let replies: Vec<_> = requests.into_iter().map(|id| h.reply(id)).collect();
    assert!(replies.iter().any(|reply| matches!(reply, Some(Reply::Changed { .. }))));
    assert!(replies.contains(&Some(Reply::Failed(Failure::Full))));
    assert!(h.replica(1).is_some_and(|p| p.records.bytes() <= memory_bytes_max));
}

#[test]
fn the_simulator_rejects_a_command_that_is_proposed_below_its_level() {
    let mut h = Hosts::with(1, Config { partitions: 1, ..Config::default() }).formed(3);
    h.write(1, "session");
    let ([leader, ..], ring) = (h.roles(), h.cluster.ring().expect("a ring"));
    let passes =
        |h: &Hosts, level| LevelChecker::default().check(ring, level, h.node(leader).partitions()).is_ok();
    h.submit(1, Request::Backup(Box::new(BackupRequest::Standby(StandbyRequest::Demote(1)))));
    h.step_until("the fence of a demotion is proposed", |h| {
        let mut entries = h.node(leader).partitions().flat_map(|p| p.log.undecided());
        entries.any(|(_, entry)| {
            matches!(
                &entry.command,
                EntryPayload::Apply(Command::Execute { action: Action::Restore { .. }, .. })
            )
        })
    });
    assert!(!passes(&h, Level::OLDEST) && passes(&h, Level::NEWEST));
}
