//! `kvnode copy`: keys and typed values from one ring into another while both serve.

use harness::grpc::{Grpc, by_grpc};
use harness::load::{Client, Load, WriteOutcome};
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::release::previous_program;
use harness::{Res, Ring, cli};
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest};
use proto::etcd::mvccpb::KeyValue;
use proto::v1::HeldRequest;
use proto::v1::cluster_client::ClusterClient;
use serde_json::Value;
use std::thread::sleep;
use std::time::Duration;
use tonic::Status;
use tonic::transport::Channel;

/// Keys with string values, in addition to those of [`TYPED`].
const KEYS: u64 = 1500;
/// A value of each type, as JSON.
const TYPED: [(&str, &str); 8] = [
    ("string", "\"\u{fc}ber \\\"all\\\"\""),
    ("bytes", "{\"$bytes\":\"AAH/\"}"),
    ("integer", "123456789012345678901234567890"),
    ("double", "-1.5e300"),
    ("bool", "true"),
    ("null", "null"),
    ("list", "[1,[],{\"a\":null}]"),
    ("object", "{\"limit\":5,\"names\":[\"x\",\"y\"]}"),
];

fn copy(from: &Node, to: &Node, more: &[&str]) -> Res<Value> {
    let (from, to) = (from.endpoint(), to.endpoint());
    cli::json(&[&["copy", "--from", &from, "--to", &to], more].concat())
}

/// Copied, skipped, changed, removed and differing keys are as expected.
fn counts(summary: &Value, expected: [u64; 5]) -> Res<()> {
    let names = ["copied", "skipped", "changed", "removed", "differing"];
    let found = names.map(|n| summary[n].as_u64().unwrap_or(u64::MAX));
    ensure(found == expected, || format!("{names:?} are {found:?}, not {expected:?}: {summary}"))
}

fn put(ring: &mut Grpc, key: &str, value: &str) -> Res<()> {
    match ring.put(key, value) {
        WriteOutcome::Done => Ok(()),
        WriteOutcome::NotDone(why) | WriteOutcome::Unknown(why) => Err(format!("put {key}: {why}")),
    }
}

fn typed_values_are_there(to: &Node) -> Res<()> {
    for (kind, value) in TYPED {
        let found = cli::json(&["get", "--endpoint", &to.endpoint(), &format!("typed {kind}")])?;
        let expected: Value = serde_json::from_str(value).map_err(|e| format!("{value}: {e}"))?;
        ensure(found["type"] == kind && found["value"] == expected, || format!("{kind}: {found}"))?;
    }
    Ok(())
}

/// From a ring of the present version.
pub(crate) fn same_version() -> Res<()> {
    let (source, target) = (Ring::processes(3).start_nodes()?, Ring::processes_from(12, 1).start_nodes()?);
    let (from, to) = (&source[1], &target[0]);
    let (mut at_source, mut at_target) = (Grpc::new(&from.endpoint())?, Grpc::new(&to.endpoint())?);
    for (kind, value) in TYPED {
        let written =
            cli::run(&["put", "--json", &format!("typed {kind}"), value, "--endpoint", &from.endpoint()])?;
        ensure(written.code == Some(0), || format!("put of a {kind}: {written:?}"))?;
    }
    (0..KEYS).try_for_each(|i| put(&mut at_source, &format!("key {i}"), &i.to_string()))?;
    let all = KEYS + 8;
    counts(&copy(from, to, &[])?, [all, 0, 0, 0, 0])?;
    typed_values_are_there(to)?;
    // As after an interruption: nothing is copied twice.
    counts(&copy(from, to, &[])?, [0, all, 0, 0, 0])?;

    put(&mut at_source, "key 7", "new at the source")?;
    put(&mut at_target, "key 8", "new at the destination")?;
    counts(&copy(from, to, &[])?, [0, all - 2, 0, 0, 2])?;
    ensure(at_target.get("key 8")?.as_deref() == Some("new at the destination"), || {
        "written over".to_owned()
    })?;
    counts(&copy(from, to, &["--overwrite"])?, [2, all - 2, 0, 0, 0])?;
    ensure(at_target.get("key 8")?.as_deref() == Some("8"), || "the source's value is missing".to_owned())?;

    // Both rings serve during the copy, and concurrent writes are copied too.
    let endpoints: Vec<String> = source.iter().map(Node::endpoint).collect();
    let load = Load::start("busy", &by_grpc(), &endpoints, 4, 50);
    sleep(Duration::from_millis(300));
    let busy = copy(from, to, &["--overwrite"])?;
    let mut written = load.finish()?;
    copy(from, to, &["--overwrite"])?;
    println!("{} writes at the source meanwhile; {busy}", written.writes());
    written.verify(&by_grpc(), &[to.endpoint()])?;
    let last = copy(from, to, &[])?;
    ensure(last["copied"] == 0 && last["differing"] == 0, || format!("the last run found more: {last}"))
}

/// Makes gRPC calls to a node.
fn calls<T>(node: &Node, calls: impl AsyncFnOnce(Channel) -> Result<T, Status>) -> Res<T> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|e| e.to_string())?;
    runtime.block_on(async {
        let endpoint =
            Channel::from_shared(format!("http://{}", node.endpoint())).map_err(|e| e.to_string())?;
        calls(endpoint.connect().await.map_err(|e| e.to_string())?).await.map_err(|e| e.to_string())
    })
}

const LEASE: i64 = 7;
const LEASE_WITHOUT_KEYS: i64 = 8;
const LEASE_TTL_S: i64 = 3600;
/// Keys that [`populate`] writes.
const POPULATED_KEYS: u64 = 6 + 150 + 150 + 2;

/// Writes every kind of data: plain keys with and without a TTL, a collection, and etcd keys that are binary,
/// typed or leased.
fn populate(node: &Node) -> Res<()> {
    for args in [
        &["plain", "v"][..],
        &["session", "ann", "--ttl", "1h"],
        &["mail/1", "v", "--collection", "jobs"],
        &["a\u{fffd}", "v", "--collection", "jobs"],
        &["typed", "--json", "[1,2]", "--collection", "etcd"],
        &["\u{e9}", "--json", "5", "--collection", "etcd"],
    ] {
        cli::json(&[&["put", "--endpoint", &node.endpoint()], args].concat())?;
    }
    calls(node, async |channel| {
        for id in [LEASE, LEASE_WITHOUT_KEYS] {
            LeaseClient::new(channel.clone()).lease_grant(LeaseGrantRequest { ttl: LEASE_TTL_S, id }).await?;
        }
        let text = (0..150).map(|i| (format!("key {i}").into_bytes(), 0));
        let binary = (0..150).map(|i| (vec![0x80 + i % 100, 0xff, i], 0));
        // The holder of a lock comes before its waiter by revision, though not by name.
        let lock = [(b"lock/z".to_vec(), LEASE), (b"lock/a".to_vec(), LEASE)];
        for (key, lease) in text.chain(binary).chain(lock) {
            let put =
                PutRequest { value: key.clone().into(), key: key.into(), lease, ..PutRequest::default() };
            KvClient::new(channel.clone()).put(put).await?;
        }
        Ok(())
    })
}

fn etcd_keys(node: &Node) -> Res<Vec<KeyValue>> {
    let all = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..RangeRequest::default() };
    calls(node, async |channel| Ok(KvClient::new(channel).range(all).await?.into_inner().kvs))
}

/// The remaining TTL of a plain key at a lone node.
fn ttl_ms(node: &Node, key: &str) -> Res<Option<u64>> {
    let (first_position, last_position) = ("0".to_owned(), "f".repeat(32));
    let request = HeldRequest { prefix: key.to_owned(), first_position, last_position, keys_max: 1 };
    let held =
        calls(node, async |channel| Ok(ClusterClient::new(channel).held(request).await?.into_inner()))?;
    held.keys.first().map(|k| k.ttl_milliseconds).ok_or_else(|| format!("{key} is missing"))
}

/// Checks the collections and leases of [`populate`].
fn check_collections(from: &Node, to: &Node) -> Res<()> {
    let (source_keys, found) = (etcd_keys(from)?, etcd_keys(to)?);
    let content = |all: &[KeyValue]| {
        all.iter().map(|kv| (kv.key.clone(), kv.value.clone(), kv.lease)).collect::<Vec<_>>()
    };
    ensure(content(&found) == content(&source_keys), || format!("{found:?}\ninstead of\n{source_keys:?}"))?;
    let created = |key: &str| found.iter().find(|kv| kv.key == key).map(|kv| kv.create_revision);
    ensure(created("lock/z") < created("lock/a"), || "the lock has another holder".to_owned())?;
    for id in [LEASE, LEASE_WITHOUT_KEYS] {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let lease =
            calls(to, async |c| Ok(LeaseClient::new(c).lease_time_to_live(request).await?.into_inner()))?;
        ensure(lease.granted_ttl == LEASE_TTL_S, || format!("lease {id}: {lease:?}"))?;
    }
    for (collection, key, kind) in [
        ("jobs", "mail/1", "string"),
        ("jobs", "a\u{fffd}", "string"),
        ("etcd", "typed", "list"),
        ("etcd", "\u{e9}", "integer"),
    ] {
        let found = cli::json(&["get", key, "--collection", collection, "--endpoint", &to.endpoint()])?;
        ensure(found["type"] == kind, || format!("{key} of {collection}: {found}"))?;
    }
    Ok(())
}

/// Collections, leases and TTLs arrive, are verified by a second run, and follow the source in a third.
pub(crate) fn everything() -> Res<()> {
    let (source, target) = (Ring::processes(3).start_nodes()?, Ring::processes_from(12, 1).start_nodes()?);
    let (from, to) = (&source[1], &target[0]);
    let put =
        |node: &Node, args: &[&str]| cli::json(&[&["put", "--endpoint", &node.endpoint()], args].concat());
    populate(from)?;
    sleep(Duration::from_secs(1));
    let first = copy(from, to, &[])?;
    counts(&first, [POPULATED_KEYS, 0, 0, 0, 0])?;
    ensure(first["leases"] == 2 && first["warnings"] == serde_json::json!([]), || first.to_string())?;
    check_collections(from, to)?;
    let ttls = (ttl_ms(to, "plain")?, ttl_ms(to, "session")?);
    ensure(matches!(ttls, (None, Some(3_400_000..=3_599_500))), || format!("TTLs in ms: {ttls:?}"))?;
    counts(&copy(from, to, &[])?, [0, POPULATED_KEYS, 0, 0, 0])?;

    // Only the TTLs change, and another client writes at the destination.
    put(from, &["session", "ann"])?;
    put(from, &["plain", "v", "--ttl", "1h"])?;
    put(to, &["mail/1", "theirs", "--collection", "jobs"])?;
    counts(&copy(from, to, &[])?, [0, POPULATED_KEYS - 1, 0, 0, 1])?;
    let ttls = (ttl_ms(to, "plain")?, ttl_ms(to, "session")?);
    ensure(matches!(ttls, (Some(_), None)), || format!("TTLs in ms: {ttls:?}"))?;

    put(from, &["brief", "v", "--ttl", "4s", "--collection", "jobs"])?;
    let last = copy(from, to, &["--overwrite"])?;
    ensure(last["copied"].as_u64() >= Some(1) && last["differing"] == 0, || last.to_string())?;
    until("a copied lease expires", Duration::from_secs(20), || {
        let out = cli::run(&["get", "brief", "--collection", "jobs", "--endpoint", &to.endpoint()])?;
        ensure(out.code == Some(3), || format!("{out:?}"))
    })
}

/// From the previous release.
pub(crate) fn last_release() -> Res<()> {
    let (source, target) = (
        Ring::processes(1).program(&previous_program()?).start_nodes()?,
        Ring::processes_from(12, 1).start_nodes()?,
    );
    let (from, to) = (&source[0], &target[0]);
    populate(from)?;
    let out = cli::run(&["copy", "--from", &from.endpoint(), "--to", &to.endpoint()])?;
    ensure(out.code == Some(0), || format!("{out:?}"))?;
    check_collections(from, to)
}
