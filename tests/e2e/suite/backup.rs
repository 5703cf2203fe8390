//! Backups of a ring under transactions and faults, and of the last release.

pub(crate) mod continuous;
pub(crate) mod distant;
pub(crate) mod proof;
pub(crate) mod protected;
mod proxy;
pub(crate) mod scheduled;
pub(crate) mod sign_of_life;
pub(crate) mod standby;
mod unreliable_bucket;

use client::{Client, Data, Value};
use harness::address::loopback;
use harness::binary::scratch;
use harness::poll::{ensure, until};
use harness::process::{Node, READY_WITHIN};
use harness::release::previous_program;
use harness::{Res, Ring, binary, cli};
use proto::etcd::etcdserverpb::SnapshotRequest;
use proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;
use tonic::transport::Endpoint;

const ACCOUNTS: u64 = 40;
const BALANCE: i64 = 1000;
const TELLERS: u64 = 8;
/// Keys of 64 KiB that make a backup last long enough to be hit by a kill.
const BALLAST_KEYS: u64 = 200;
const TIMEOUT: Duration = Duration::from_mins(1);

fn text(error: impl ToString) -> String {
    error.to_string()
}

fn file(name: &str) -> Res<String> {
    Ok(scratch("backups")?.join(name).to_string_lossy().into_owned())
}

async fn connect(nodes: &[Node]) -> Res<Client> {
    Client::builder(nodes.iter().map(Node::endpoint)).deadline(TIMEOUT).connect().await.map_err(text)
}

/// Moves money between accounts until it is dropped. Each transfer also creates or deletes a receipt for its
/// teller.
async fn teller(kv: Client, teller: u64, transfers: Arc<AtomicU64>) {
    for n in 0..u64::MAX {
        let (from, to) = ((n * 7 + teller) % ACCOUNTS, (n * 11 + teller * 5) % ACCOUNTS);
        let transfer = kv.transaction(|tx| async move {
            tx.add_on_number(&format!("account/{from}"), &Value::int(-3)).await?;
            let receipt = format!("receipt/{teller}");
            let had_receipt = tx.delete(&receipt).await?;
            if !had_receipt {
                tx.put(&receipt, &Value::int(1)).await?;
            }
            tx.add_on_number(&format!("account/{to}"), &Value::int(if had_receipt { 4 } else { 2 })).await
        });
        match transfer.await {
            Ok(_) => drop(transfers.fetch_add(1, Ordering::Relaxed)),
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

async fn total(kv: &Client) -> Res<i64> {
    let accounts = (0..ACCOUNTS).map(|n| format!("account/{n}"));
    let mut total = 0;
    for key in accounts.chain((0..TELLERS).map(|n| format!("receipt/{n}"))) {
        if let Some(Data::Int(amount)) = kv.get(&key).await.map_err(text)?.map(|entry| entry.value.decode()) {
            total += i64::try_from(amount).map_err(text)?;
        }
    }
    Ok(total)
}

/// Each node in turn is killed while backups are taken. Every backup restores to the exact total.
pub(crate) fn bank() -> Res<()> {
    let (runtime, mut nodes) = (Runtime::new().map_err(text)?, Ring::processes(3).start_nodes()?);
    let kv = runtime.block_on(connect(&nodes))?;
    let accounts = (0..ACCOUNTS).map(|n| (format!("account/{n}"), Value::int(BALANCE)));
    for (key, value) in
        accounts.chain((0..BALLAST_KEYS).map(|n| (format!("ballast/{n}"), Value::bytes(&vec![7; 64 << 10]))))
    {
        runtime.block_on(kv.put(&key, value)).map_err(text)?;
    }
    let transfers = Arc::new(AtomicU64::new(0));
    let tellers: Vec<_> =
        (0..TELLERS).map(|n| runtime.spawn(teller(kv.clone(), n, Arc::clone(&transfers)))).collect();
    let endpoints = nodes.iter().map(Node::endpoint).collect::<Vec<_>>().join(",");
    let mut files = Vec::new();
    for round in 0..3 {
        let before = transfers.load(Ordering::Relaxed);
        until("transfers commit", TIMEOUT, || {
            ensure(transfers.load(Ordering::Relaxed) > before + 20, String::new)
        })?;
        let take =
            |path: &str| cli::json(&["backup", path, "--endpoint", &endpoints, "--timeout", "30s"]).map(drop);
        let (calm, hit) = (file(&format!("calm-{round}"))?, file(&format!("hit-{round}"))?);
        let started = std::time::Instant::now();
        take(&calm)?;
        let (victim, delay) = (nodes.remove(0), started.elapsed() * (round + 1) / 5);
        let ip = victim.ip();
        std::thread::scope(|scope| {
            let backup = scope.spawn(|| take(&hit));
            std::thread::sleep(delay);
            victim.kill()?;
            backup.join().map_err(|_| "the backup panicked")?
        })?;
        files.extend([calm, hit]);
        let mut node = Ring::single(ip).join(&[nodes[0].ip()])?;
        node.wait_ready()?;
        nodes.push(node);
        for node in &nodes {
            node.wait_members(3, READY_WITHIN)?;
            node.wait_fully_replicated()?;
        }
    }
    tellers.iter().for_each(tokio::task::JoinHandle::abort);
    drop(nodes);

    for (path, last) in files.iter().zip(10..) {
        let node = Ring::at(&[loopback(last)]).start_node()?;
        let restored = cli::json(&["restore", path, "--endpoint", &node.endpoint()])?;
        let total = runtime.block_on(async { total(&connect(&[node]).await?).await })?;
        println!("{path}: {} keys, total {total}", restored["keys"]);
        ensure(total == BALANCE * i64::try_from(ACCOUNTS).map_err(text)?, || {
            format!("{path} has a total of {total}")
        })?;
        ensure(restored["keys"].as_u64() >= Some(ACCOUNTS + BALLAST_KEYS), || {
            format!("{path} lacks keys: {restored}")
        })?;
    }
    Ok(())
}

/// The bytes that `etcdctl snapshot save` writes.
async fn etcd_snapshot(node: &Node) -> Res<Vec<u8>> {
    let channel = Endpoint::from_shared(format!("http://{}", node.endpoint())).map_err(text)?.connect().await;
    let mut maintenance = MaintenanceClient::new(channel.map_err(text)?);
    let mut chunks = maintenance.snapshot(SnapshotRequest {}).await.map_err(text)?.into_inner();
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.message().await.map_err(text)? {
        bytes.extend(chunk.blob);
    }
    Ok(bytes)
}

/// A snapshot of the last release and one of this release restore to the same keys and revisions.
pub(crate) fn etcd_snapshots() -> Res<()> {
    let runtime = Runtime::new().map_err(text)?;
    for (program, last) in [(previous_program()?.as_path(), 2), (binary::kvnode()?, 4)] {
        let source = Ring::processes_from(last, 1).program(program).start_nodes()?;
        let target = Ring::processes_from(last + 1, 1).start_nodes()?;
        let path = file("snapshot")?;
        runtime.block_on(async {
            let old = connect(&source).await?.collection("etcd");
            let lease = old.grant(Duration::from_mins(10)).await.map_err(text)?;
            let edit =
                client::Edit::new().put("a", &Value::string("x")).put_with("b", &Value::bytes(&[255]), lease);
            old.edit(edit).await.map_err(text)?;
            std::fs::write(&path, etcd_snapshot(&source[0]).await?).map_err(text)?;
            cli::json(&["restore", &path, "--endpoint", &target[0].endpoint()])?;
            let new = connect(&target).await?.collection("etcd");
            let (old, new) = (old.list(client::Span::all()).await, new.list(client::Span::all()).await);
            let (old, new) = (old.map_err(text)?, new.map_err(text)?);
            ensure(old.items == new.items && new.revision > old.revision, || {
                format!("{old:?} became {new:?}")
            })
        })?;
    }
    Ok(())
}
