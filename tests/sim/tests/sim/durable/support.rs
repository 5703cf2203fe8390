//! Rings, requests and disk inspection that the schedules share.

use dht::{Config, Replay};
use messages::api::backup::{BackupError, BackupReply, BackupRequest};
use messages::stale::{StaleTarget, Staleness};
use messages::storage::NodeRecord;
use messages::{Failure, Reply, Request, RequestId};
use ring::NodeId;
use sim::Machine;
use sim::hosts::{Hosts, durable_config};
use sim::mutant::MutantNode;
use sim::mutation;
use sim::volume::DATA_DIR;
use std::assert_matches;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::DataDir;
use store::backup::BackupEntry;
use store::collection::{Op, Put, Txn};
use store::restore::RestoreId;
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

pub(crate) const ALL: [u16; 3] = [1, 2, 3];

/// One partition, so that a script knows each node's role.
pub(crate) fn config() -> Config {
    Config { partitions: 1, ..durable_config() }
}

/// An empty cluster with [`config`].
pub(crate) fn hosts() -> Hosts {
    Hosts::with(1, config())
}

/// Runs a schedule on a partition's own log, and then on a shared one.
pub(crate) fn on_both_logs(schedule: impl Fn(Hosts)) {
    for shares_logs in [false, true] {
        schedule(Hosts::with(1, Config { shares_logs, ..config() }));
    }
}

/// Inspects the log in which a host votes for partition 0, which may be a shared one.
pub(crate) trait VotingLog {
    fn voting_log(&self, host: u16) -> &paxos::Replica<store::Command>;
}

impl<M: Machine> VotingLog for Hosts<M> {
    fn voting_log(&self, host: u16) -> &paxos::Replica<store::Command> {
        let own = self.log(host);
        let mut shared_logs = self.node(host).core().into_iter().flat_map(dht::DhtNode::shared_logs);
        shared_logs.find(|shared| Some(shared.id) == own.shared_log()).map_or(own, |shared| &shared.log)
    }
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
    assert_detects_with(Config { shares_logs: false, ..config() }, name, text, schedule);
}

/// Like [`assert_detects`], with other settings.
pub(crate) fn assert_detects_with(config: Config, name: &str, text: &str, schedule: fn(Hosts<MutantNode>)) {
    let rule = mutation::find(name).expect("the mutation exists");
    let Err(panic) = catch_unwind(|| schedule(Hosts::with_mutation(1, config, rule))) else {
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

/// Demands that no replica answers a stale read of this key.
pub(crate) fn assert_no_stale_answer(h: &mut Hosts, host: u16, key: &str) {
    let target = Box::new(StaleTarget::Key(Key::new(key.as_bytes())));
    let reply = h.call(host, Request::ReadStale { target, staleness: Staleness::default() });
    assert_matches!(reply, Reply::Failed(Failure::Unavailable { .. }));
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
    assert_matches!(reply, Some(Reply::Changed { .. }), "the write of {key} was answered {reply:?}");
}

/// A write of one key of a collection.
pub(crate) fn put_item(collection: &str, key: &str) -> Request {
    let (key, value) = (Key::new(key.as_bytes()), Some(Value::string("item")));
    let put = Op::Put(Put { key, value, lease: Some(LeaseId(0)), include_previous: false });
    Request::Edit {
        collection: Key::new(collection.as_bytes()),
        edit: CollectionEdit::Txn(Txn::unconditional(put)),
    }
}

/// The revision in the reply to a successful edit.
pub(crate) fn revision(reply: Reply) -> u64 {
    match reply {
        Reply::Edited(edited) => edited.expect("the edit is valid").revision,
        other => panic!("an edit was answered {other:?}"),
    }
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

/// Replaces the WAL of a volume with what `kvnode data recover` makes of this replay.
pub(crate) fn install_recovered(h: &mut Hosts, volume: u16, node: NodeId, replay: Replay) {
    let disk = h.copy(volume);
    let dir = DataDir::open(Arc::new(disk.clone()), Path::new(DATA_DIR)).expect("the directory opens");
    dir.install(node, replay.into_recovered(), 1 << 20).expect("the disk has space");
    drop(dir);
    h.volume(volume).restore(disk.fork());
}

/// Runs until the batch that is on its way to a volume is synced.
pub(crate) fn finish_batch<M: Machine>(h: &mut Hosts<M>, volume: u16) {
    let number = |h: &mut Hosts<M>| h.volume(volume).batch_in_flight().map(|(batch, _)| batch.number);
    let before = number(h);
    h.step_until("the batch is synced", |h| before.is_none() || number(h) != before);
}

pub(crate) fn backup_step(
    h: &mut Hosts,
    host: u16,
    request: BackupRequest,
) -> Result<BackupReply, BackupError> {
    match h.call(host, Request::Backup(Box::new(request))) {
        Reply::Backup(result) => *result,
        other => panic!("a step of a backup was answered {other:?}"),
    }
}

/// Reads a backup that has begun, calling `between` before each request.
pub(crate) fn read_backup(
    h: &mut Hosts,
    host: u16,
    begun: BackupReply,
    mut between: impl FnMut(&mut Hosts),
) -> Result<Vec<BackupEntry>, BackupError> {
    let BackupReply::Begun { backup, version_max, .. } = begun else { panic!("it began with {begun:?}") };
    let mut all = Vec::new();
    loop {
        between(h);
        let BackupReply::Entries { entries, is_last, .. } =
            backup_step(h, host, BackupRequest::Next { backup })?
        else {
            panic!("a backup has no entries")
        };
        assert!(entries.iter().all(|entry| entry.version() <= version_max));
        all.extend(entries);
        if is_last {
            all.sort_by_cached_key(|entry| format!("{entry:?}"));
            return Ok(all);
        }
    }
}

pub(crate) fn back_up(h: &mut Hosts, host: u16) -> Result<Vec<BackupEntry>, BackupError> {
    let begun = backup_step(h, host, BackupRequest::Begin)?;
    read_backup(h, host, begun, |_| ())
}

/// The first version of restored rings.
pub(crate) const FIRST_VERSION: u64 = 1 << 50;

/// Returns the restore, and whether everything is loaded.
pub(crate) fn begin_restore(h: &mut Hosts, host: u16, backup: u64) -> Result<(RestoreId, bool), BackupError> {
    match backup_step(h, host, BackupRequest::BeginRestore { backup, first_version: FIRST_VERSION })? {
        BackupReply::RestoreBegun { restore, is_loaded } => Ok((restore, is_loaded)),
        other => panic!("a restore began with {other:?}"),
    }
}

pub(crate) fn load(
    h: &mut Hosts,
    host: u16,
    restore: RestoreId,
    entries: &[BackupEntry],
) -> Result<(), BackupError> {
    entries.chunks(7).try_for_each(|entries| {
        backup_step(h, host, BackupRequest::Load { restore, entries: entries.to_vec() }).map(drop)
    })
}

pub(crate) fn restore(h: &mut Hosts, host: u16, entries: &[BackupEntry]) {
    let (restore, _) = begin_restore(h, host, 1).expect("the ring is empty");
    load(h, host, restore, entries).expect("it loads");
    backup_step(h, host, BackupRequest::FinishRestore { restore }).expect("it finishes");
}

/// A ring of 32 partitions on hosts 1 to `count`, without data.
pub(crate) fn empty_ring(seed: u64, count: u16, replication_factor: u8) -> Hosts {
    Hosts::with(seed, Config { partitions: 32, replication_factor, ..durable_config() }).formed_durable(count)
}

pub(crate) fn edit(h: &mut Hosts, host: u16, collection: &str, edit: CollectionEdit) -> u64 {
    revision(h.call(host, Request::Edit { collection: Key::new(collection.as_bytes()), edit }))
}

/// Writes plain keys, a key with a TTL, a collection, and a lease with one key.
pub(crate) fn populate(h: &mut Hosts) {
    write_keys(h, 1, "key", 60);
    let change = Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms: 20_000 };
    assert_matches!(h.call(1, Request::Change { key: Key::new(b"expiring"), change }), Reply::Changed { .. });
    (0..40).for_each(|i| _ = revision(h.call(1, put_item("items", &format!("item {:02}", i % 30)))));
    edit(h, 1, "items", CollectionEdit::Grant { lease: LeaseId(7), ttl_s: 20 });
    let put = Put {
        key: Key::new(b"leased"),
        value: Some(Value::int(2)),
        lease: Some(LeaseId(7)),
        include_previous: false,
    };
    edit(h, 1, "items", CollectionEdit::Txn(Txn::unconditional(Op::Put(put))));
}
