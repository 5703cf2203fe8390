//! Rings, requests and disk inspection that the schedules share.

use dht::Config;
use messages::api::NodeStats;
use messages::storage::NodeRecord;
use messages::{Reply, Request, RequestId};
use sim::Machine;
use sim::hosts::{Hosts, durable_config};
use sim::mutation::{self, MutantNode};
use std::panic::catch_unwind;
use std::path::PathBuf;
use store::collection::{Op, Put, Txn};
use store::{Edit, Key, LeaseId, Value};

pub(crate) const ALL: [u16; 3] = [1, 2, 3];

/// One partition, so that a script knows each node's role.
pub(crate) fn config() -> Config {
    Config { partitions: 1, ..durable_config() }
}

/// An empty cluster with [`config`].
pub(crate) fn hosts() -> Hosts {
    Hosts::with(1, config())
}

/// Forms an idle durable ring in which every gateway has a client session.
pub(crate) fn ring<M: Machine>(h: Hosts<M>, count: u16) -> Hosts<M> {
    let mut h = h.formed_durable(count);
    (1..=count).for_each(|host| h.write(host, "first"));
    h.advance_ms(1500);
    h
}

/// Demands that a schedule fails with this text if all nodes have the mutation.
pub(crate) fn assert_detects(name: &str, text: &str, schedule: fn(Hosts<MutantNode>)) {
    let rule = mutation::find(name).expect("the mutation exists");
    let Err(panic) = catch_unwind(|| schedule(Hosts::with_mutation(1, config(), rule))) else {
        panic!("the schedule passes with the mutation {name}")
    };
    let message =
        panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    assert!(message.is_some_and(|m| m.contains(text)), "with {name}, it fails otherwise: {message:?}");
}

/// Writes `count` new keys, and returns them.
pub(crate) fn write_keys<M: Machine>(h: &mut Hosts<M>, host: u16, prefix: &str, count: usize) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|i| format!("{prefix} {i:03}")).collect();
    keys.iter().for_each(|key| h.write(host, key));
    keys
}

pub(crate) fn assert_has_all<M: Machine>(h: &mut Hosts<M>, host: u16, keys: &[String]) {
    for key in keys {
        assert!(h.has(host, key), "{key} is lost");
    }
}

/// Runs until the event that answers a request, so that a fault can follow at the same instant.
pub(crate) fn step_to_reply<M: Machine>(h: &mut Hosts<M>, id: RequestId) -> Option<Reply> {
    loop {
        match h.take(id) {
            Some(reply) => return reply,
            None => h.step(),
        }
    }
}

/// Writes a key, and stops at the instant of the acknowledgement.
pub(crate) fn write_and_stop<M: Machine>(h: &mut Hosts<M>, host: u16, key: &str) {
    let id = h.put(host, key);
    let reply = step_to_reply(h, id);
    assert!(matches!(reply, Some(Reply::Changed { .. })), "the write of {key} was answered {reply:?}");
}

/// A write of one key of a collection.
pub(crate) fn put_item(collection: &str, key: &str) -> Request {
    let (key, value) = (Key::new(key.as_bytes()), Some(Value::string("item")));
    let put = Op::Put(Put { key, value, lease: Some(LeaseId(0)), include_previous: false });
    Request::Edit { collection: Key::new(collection.as_bytes()), edit: Edit::Txn(Txn::unconditional(put)) }
}

/// The revision in the reply to a successful edit.
pub(crate) fn revision(reply: Reply) -> u64 {
    match reply {
        Reply::Edited(edited) => edited.expect("the edit is valid").revision,
        other => panic!("an edit was answered {other:?}"),
    }
}

pub(crate) fn stats<M: Machine>(h: &mut Hosts<M>, host: u16) -> NodeStats {
    let Reply::Stats(stats) = h.call(host, Request::Stats) else { panic!("host {host} has no statistics") };
    *stats
}

/// The WAL segments of a volume, oldest first.
pub(crate) fn segments<M: Machine>(h: &mut Hosts<M>, volume: u16) -> Vec<PathBuf> {
    let files = h.volume(volume).files().into_iter().map(|(path, _)| path);
    files.filter(|path| path.extension().is_some_and(|e| e == "wal")).collect()
}

/// The node's state as its volume has it.
pub(crate) fn node_record<M: Machine>(h: &mut Hosts<M>, volume: u16) -> NodeRecord {
    h.stored(volume).summary().node.expect("the node has stored its state")
}

/// Runs until the batch that is on its way to a volume is synced.
pub(crate) fn finish_batch<M: Machine>(h: &mut Hosts<M>, volume: u16) {
    let number = |h: &mut Hosts<M>| h.volume(volume).batch_in_flight().map(|(batch, _)| batch.number);
    let before = number(h);
    h.step_until("the batch is synced", |h| before.is_none() || number(h) != before);
}
