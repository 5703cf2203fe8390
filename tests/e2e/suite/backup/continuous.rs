//! `--backup-continuous` with a real S3 server.

use super::proxy::{S3Fault, S3Proxy};
use super::scheduled::{eventually, kvnode};
use super::{ACCOUNTS, BALANCE, TELLERS, connect, teller, text, total};
use client::{Client, Data, Value};
use harness::address::loopback;
use harness::poll::ensure;
use harness::process::{Node, READY_WITHIN};
use harness::release::previous_program;
use harness::s3::S3;
use harness::{Res, Ring, cli};
use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const DESTINATION: &str = "s3://backups/bank";
const FLAGS: [&str; 5] = ["--backup-to", DESTINATION, "--backup-continuous", "--backup-every", "1s"];
const OUTAGE_S: u64 = 120;
const POINTS: usize = 20;
const VAULT: &str = "vault";

/// Moves money from the accounts into a collection until it is dropped.
async fn saver(kv: Client) {
    for n in 0..u64::MAX {
        let deposit = kv.transaction(|tx| async move {
            tx.add_on_number(&format!("account/{}", n % ACCOUNTS), &Value::int(-1)).await?;
            tx.collection(VAULT).add_on_number("savings", &Value::int(1)).await
        });
        drop(deposit.await);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn savings(kv: &Client) -> Res<i64> {
    let entry = kv.transaction(|tx| async move { tx.collection(VAULT).get("savings").await });
    match entry.await.map_err(text)?.map(|entry| entry.value.decode()) {
        Some(Data::Int(amount)) => i64::try_from(amount).map_err(text),
        _ => Ok(0),
    }
}

fn unsaved_s(node: &Node) -> Res<u64> {
    let status = cli::json(&["status", "--endpoint", &node.endpoint()])?;
    status["unsaved_seconds"].as_u64().ok_or_else(|| status.to_string())
}

/// Waits until every node says that all writes before this call are saved.
fn wait_saved(nodes: &[Node]) -> Res<()> {
    let since = Instant::now();
    nodes.iter().try_for_each(|node| {
        eventually("the writes are saved", || {
            let (elapsed_s, unsaved_s) = (since.elapsed().as_secs(), unsaved_s(node)?);
            ensure(unsaved_s + 1 < elapsed_s, || format!("{unsaved_s} s are not saved"))
        })
    })
}

fn wait_settled(nodes: &[Node]) -> Res<()> {
    for node in nodes {
        node.wait_members(nodes.len(), READY_WITHIN)?;
        node.wait_fully_replicated()?;
    }
    wait_saved(nodes)
}

/// Restores a point into a new ring, and checks the total. Returns the point's savings, and the ring's only
/// node.
fn restore(runtime: &Runtime, env: &[(&str, &str)], point: &[&str]) -> Res<(i64, Node)> {
    let node = Ring::at(&[loopback(20)]).start_node()?;
    let restored = kvnode(env, &[&["restore", DESTINATION, "--endpoint", &node.endpoint()], point].concat())?;
    let kv = runtime.block_on(connect(std::slice::from_ref(&node)))?;
    let (in_accounts, savings) = (runtime.block_on(total(&kv))?, runtime.block_on(savings(&kv))?);
    println!("{}: {in_accounts} in accounts, {savings} in savings", restored["time"]);
    let is_whole = in_accounts + savings == BALANCE * i64::try_from(ACCOUNTS).map_err(text)?;
    ensure(is_whole, || format!("the total is wrong in {restored}")).map(|()| (savings, node))
}

/// A memory-only ring grows, shrinks, loses its bucket and is then destroyed, all under transfers.
pub(crate) fn disaster() -> Res<()> {
    let (runtime, s3) = (Runtime::new().map_err(text)?, S3::start(loopback(9))?);
    let (env, proxy) = (s3.env(), S3Proxy::start(s3.addr())?);
    let of_node = [&env[..], &[("AWS_ENDPOINT_URL", &*proxy.url)]].concat();
    let mut nodes = Ring::processes(3).flags(&FLAGS).env(&of_node).start_nodes()?;
    let kv = runtime.block_on(connect(&nodes))?;
    for n in 0..ACCOUNTS {
        runtime.block_on(kv.put(&format!("account/{n}"), Value::int(BALANCE))).map_err(text)?;
    }
    wait_saved(&nodes)?;
    let (began, transfers) = (Instant::now(), Arc::new(AtomicU64::new(0)));
    let mut tasks = vec![runtime.spawn(saver(kv.clone()))];
    tasks.extend((0..TELLERS / 2).map(|n| runtime.spawn(teller(kv.clone(), n, Arc::clone(&transfers)))));

    for last in [5, 6] {
        let mut node = Ring::single(loopback(last)).flags(&FLAGS).env(&of_node).join(&[nodes[0].ip()])?;
        node.wait_ready()?;
        nodes.push(node);
        wait_settled(&nodes)?;
    }
    nodes.remove(0).leave()?;
    wait_settled(&nodes)?;
    nodes.remove(0).kill()?;
    wait_settled(&nodes)?;

    let outage_began = Instant::now();
    proxy.set(Some(("", "", S3Fault::Refuse(503, "ServiceUnavailable"))));
    std::thread::sleep(Duration::from_secs(OUTAGE_S));
    for node in &nodes {
        let unsaved_s = unsaved_s(node)?;
        ensure(unsaved_s + 5 >= OUTAGE_S, || format!("without a bucket, only {unsaved_s} s are unsaved"))?;
    }
    proxy.set(None);
    let outage_ended = Instant::now();
    cli::put(&nodes[0].endpoint(), "last", "saved")?;
    wait_settled(&nodes)?;
    nodes.into_iter().try_for_each(Node::kill)?;
    tasks.iter().for_each(tokio::task::JoinHandle::abort);
    let ended = Instant::now();
    println!("{} transfers in {:.0?}", transfers.load(Ordering::Relaxed), ended - began);

    let (_, newest) = restore(&runtime, &env, &[])?;
    ensure(cli::get(&newest.endpoint(), "last")? == "saved", || "the last write is lost".to_owned())?;
    drop(newest);
    let (before, mut distinct) = (outage_began - began, BTreeSet::new());
    for _ in 0..POINTS {
        let offset = (before + (ended - outage_ended)).mul_f64(rand::random());
        let point = if offset < before { began + offset } else { outage_ended + (offset - before) };
        distinct.insert(restore(&runtime, &env, &["--at", &format!("{}s", point.elapsed().as_secs())])?.0);
    }
    ensure(distinct.len() >= POINTS / 4, || format!("the points have only the savings {distinct:?}"))
}

/// The previous release restores the chain.
pub(crate) fn previous_release() -> Res<()> {
    let s3 = S3::start(loopback(9))?;
    let (env, source) = (s3.env(), Ring::processes(1).flags(&FLAGS).env(&s3.env()).start_nodes()?);
    for key in ["in the base", "in a delta"] {
        cli::put(&source[0].endpoint(), key, "v")?;
        wait_saved(&source)?;
    }
    drop(source);
    ensure(kvnode(&env, &["backup", "verify", DESTINATION])?["keys"] == 2, || "a key is lost".to_owned())?;

    let program = previous_program()?;
    let target = Ring::processes(1).program(&program).start_node()?;
    let mut restore = Command::new(&program);
    harness::daemon::output(
        restore.args(["restore", DESTINATION, "--endpoint", &target.endpoint()]).envs(env),
    )?;
    cli::get(&target.endpoint(), "in the base")?;
    cli::get(&target.endpoint(), "in a delta").map(drop)
}
