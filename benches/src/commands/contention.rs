//! Transactions under contention: hot keys, one transaction over many keys, and totals over all accounts of a
//! bank during concurrent transfers.
//!
//! Starts a ring of processes on this machine. Each hot-key run is repeated with AddOnNumber, which needs no
//! transaction, as a baseline.

use benches::metrics::settled;
use client::{Client, Condition, Data, Error, Operation, Transaction, Value};
use harness::process::Node;
use harness::{Res, Ring};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const CLIENT_DEADLINE: Duration = Duration::from_secs(30);
const LARGE_TRANSACTION_KEYS: u64 = 10_000;
/// Operations per call.
const OPERATIONS_PER_CALL: u64 = 1000;
const ACCOUNTS: u64 = 1000;
const BALANCE: i64 = 100;
const TRANSFER_CLIENTS: u64 = 29;
const AUDITORS: u64 = 3;

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Length of each run
    #[arg(long = "seconds", value_name = "SECONDS", default_value = "5", value_parser = seconds)]
    time: Duration,
    /// Clients of the hot keys
    #[arg(long, default_value_t = 16)]
    clients: u64,
    /// Size of the ring
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=200))]
    nodes: u8,
}

fn seconds(text: &str) -> Result<Duration, std::num::ParseIntError> {
    text.parse().map(Duration::from_secs)
}

fn number(value: Option<&Value>) -> i64 {
    let data = value.map(Value::decode);
    if let Some(Data::Int(i)) = data { i64::try_from(&i).unwrap_or(0) } else { 0 }
}

/// The counters of closed-loop clients.
#[derive(Debug, Default)]
struct ContentionStats {
    done: AtomicU64,
    tried: AtomicU64,
    failed: AtomicU64,
    slowest_us: AtomicU64,
}

impl ContentionStats {
    fn line(&self, what: &str, took: Duration) {
        let load = |n: &AtomicU64| n.load(Ordering::Relaxed);
        let (done, tried, failed) = (load(&self.done), load(&self.tried), load(&self.failed));
        let micros = u128::max(took.as_micros(), 1);
        let retried_per_mille = u128::from(tried.saturating_sub(done)) * 1000 / u128::from(tried.max(1));
        println!(
            "{what:<44} {:>7} per second   {:>3}.{} % retried   slowest {:>9.3?}   {failed} failed",
            u128::from(done) * 1_000_000 / micros,
            retried_per_mille / 10,
            retried_per_mille % 10,
            Duration::from_micros(load(&self.slowest_us)),
        );
    }

    async fn count<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Option<T> {
        let began = Instant::now();
        let result = work.await;
        let us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.slowest_us.fetch_max(us, Ordering::Relaxed);
        (if result.is_ok() { &self.done } else { &self.failed }).fetch_add(1, Ordering::Relaxed);
        result.ok()
    }
}

fn spread(endpoints: &[String], client_index: u64) -> Res<String> {
    let at = usize::try_from(client_index).map_err(|e| e.to_string())? % endpoints.len().max(1);
    endpoints.get(at).cloned().ok_or_else(|| "no node".to_owned())
}

async fn connect(endpoint: String) -> Res<Client> {
    let builder = Client::builder([endpoint]).deadline(CLIENT_DEADLINE).route_to_leader(false);
    builder.connect().await.map_err(|e| e.to_string())
}

fn hot(i: u64) -> String {
    format!("hot-{i}")
}

/// Increments each of the first `keys` hot keys by read-modify-write.
async fn add_to_all(tx: Transaction, keys: u64) -> Result<(), Error> {
    let gets: Vec<Operation> = (0..keys).map(|i| Operation::get(&hot(i))).collect();
    let mut puts = Vec::new();
    for (i, answer) in (0..keys).zip(tx.run(&gets).await?) {
        let n = number(answer.ok().and_then(|a| a.value).as_ref());
        puts.push(Operation::put(&hot(i), &Value::int(n + 1), Condition::Always));
    }
    tx.run(&puts).await?.into_iter().try_for_each(|a| a.map(drop))
}

async fn hot_keys(settings: &Settings, endpoints: &[String], keys: u64, is_transaction: bool) -> Res<()> {
    let (tally, began) = (Arc::new(ContentionStats::default()), Instant::now());
    let first = connect(spread(endpoints, 0)?).await?;
    for i in 0..keys {
        first.put(&hot(i), Value::int(0)).await.map_err(|e| e.to_string())?;
    }
    let mut clients = JoinSet::new();
    for client_index in 0..settings.clients {
        let (kv, tally) = (connect(spread(endpoints, client_index)?).await?, Arc::clone(&tally));
        let until = began + settings.time;
        clients.spawn(async move {
            while Instant::now() < until {
                if is_transaction {
                    let body = |tx| {
                        tally.tried.fetch_add(1, Ordering::Relaxed);
                        add_to_all(tx, keys)
                    };
                    tally.count(kv.transaction(body)).await;
                } else {
                    tally.tried.fetch_add(1, Ordering::Relaxed);
                    let adds: Vec<_> =
                        (0..keys).map(|i| Operation::add_on_number(&hot(i), &Value::int(1))).collect();
                    tally.count(kv.batch(&adds)).await;
                }
            }
        });
    }
    while let Some(ended) = clients.join_next().await {
        ended.map_err(|e| e.to_string())?;
    }
    let method = if is_transaction { "read and written in a transaction" } else { "AddOnNumber" };
    tally.line(&format!("{keys} hot keys, {method}"), began.elapsed());
    let done = i64::try_from(tally.done.load(Ordering::Relaxed)).map_err(|e| e.to_string())?;
    for i in 0..keys {
        let entry = first.get(&hot(i)).await.map_err(|e| e.to_string())?;
        let n = number(entry.as_ref().map(|e| &e.value));
        if n != done && tally.failed.load(Ordering::Relaxed) == 0 {
            return Err(format!("{} is {n} after {done} additions", hot(i)));
        }
    }
    Ok(())
}

/// Writes many keys in one transaction, and then reads them in one.
async fn many_keys(endpoints: &[String]) -> Res<()> {
    let kv = connect(spread(endpoints, 0)?).await?;
    let calls = |operation_on: fn(&str) -> Operation| {
        let call = move |c: u64| {
            (c * OPERATIONS_PER_CALL..(c + 1) * OPERATIONS_PER_CALL)
                .map(|i| operation_on(&format!("many-{i}")))
                .collect()
        };
        (0..LARGE_TRANSACTION_KEYS / OPERATIONS_PER_CALL).map(call).collect::<Vec<Vec<Operation>>>()
    };
    let puts = calls(|k| Operation::put(k, &Value::int(1), Condition::Always));
    for (what, calls) in [("written", puts), ("read", calls(Operation::get))] {
        let began = Instant::now();
        let all = kv.transaction(|tx| {
            let calls = calls.clone();
            async move {
                for call in calls {
                    tx.run(&call).await?.into_iter().try_for_each(|a| a.map(drop))?;
                }
                Ok(())
            }
        });
        all.await.map_err(|e| format!("{LARGE_TRANSACTION_KEYS} keys in one transaction: {e}"))?;
        println!("{LARGE_TRANSACTION_KEYS} keys {what} in one transaction: {:.3?}", began.elapsed());
    }
    Ok(())
}

fn account(i: u64) -> String {
    format!("account-{i}")
}

async fn transfer(tx: Transaction, from: u64, to: u64) -> Result<(), Error> {
    let pair = [Operation::get(&account(from)), Operation::get(&account(to))];
    let mut balances = tx.run(&pair).await?.into_iter().map(|a| a.map(|a| number(a.value.as_ref())));
    let put = |i, n| Operation::put(&account(i), &Value::int(n), Condition::Always);
    let a = balances.next().transpose()?.unwrap_or(0);
    let b = balances.next().transpose()?.unwrap_or(0);
    tx.run(&[put(from, a - 1), put(to, b + 1)]).await?.into_iter().try_for_each(|a| a.map(drop))
}

async fn total(tx: Transaction) -> Result<i64, Error> {
    let gets: Vec<Operation> = (0..ACCOUNTS).map(|i| Operation::get(&account(i))).collect();
    tx.run(&gets).await?.into_iter().map(|a| a.map(|a| number(a.value.as_ref()))).sum()
}

async fn bank(settings: &Settings, endpoints: &[String], auditors: u64) -> Res<()> {
    let first = connect(spread(endpoints, 0)?).await?;
    let open: Vec<_> =
        (0..ACCOUNTS).map(|i| Operation::put(&account(i), &Value::int(BALANCE), Condition::Always)).collect();
    first.batch(&open).await.map_err(|e| e.to_string())?;
    let (transfers, totals) = (Arc::new(ContentionStats::default()), Arc::new(ContentionStats::default()));
    let wrong = Arc::new(AtomicU64::new(0));
    let (began, mut clients) = (Instant::now(), JoinSet::new());
    for client_index in 0..TRANSFER_CLIENTS + auditors {
        let kv = connect(spread(endpoints, client_index)?).await?;
        let (transfers, totals, wrong) = (Arc::clone(&transfers), Arc::clone(&totals), Arc::clone(&wrong));
        let until = began + settings.time;
        clients.spawn(async move {
            while Instant::now() < until {
                let from = rand::random_range(0..ACCOUNTS);
                let to = (from + rand::random_range(1..ACCOUNTS)) % ACCOUNTS;
                if client_index < TRANSFER_CLIENTS {
                    let body = |tx| {
                        transfers.tried.fetch_add(1, Ordering::Relaxed);
                        transfer(tx, from, to)
                    };
                    transfers.count(kv.transaction(body)).await;
                } else {
                    let body = |tx| {
                        totals.tried.fetch_add(1, Ordering::Relaxed);
                        total(tx)
                    };
                    let sum = totals.count(kv.transaction(body)).await;
                    let is_wrong =
                        sum.is_some_and(|s| Some(s) != i64::try_from(ACCOUNTS).ok().map(|n| n * BALANCE));
                    wrong.fetch_add(u64::from(is_wrong), Ordering::Relaxed);
                }
            }
        });
    }
    while let Some(ended) = clients.join_next().await {
        ended.map_err(|e| e.to_string())?;
    }
    transfers.line(&format!("transfers by {TRANSFER_CLIENTS} clients, {auditors} auditors"), began.elapsed());
    if auditors > 0 {
        totals.line(&format!("totals over {ACCOUNTS} accounts"), began.elapsed());
    }
    match wrong.load(Ordering::Relaxed) {
        0 => Ok(()),
        n => Err(format!("{n} totals were wrong")),
    }
}

async fn measure(settings: &Settings, endpoints: &[String]) -> Res<()> {
    println!("{} nodes, {} clients, {:?} each", settings.nodes, settings.clients, settings.time);
    for keys in [1, 10] {
        hot_keys(settings, endpoints, keys, true).await?;
        hot_keys(settings, endpoints, keys, false).await?;
    }
    many_keys(endpoints).await?;
    bank(settings, endpoints, 0).await?;
    bank(settings, endpoints, AUDITORS).await
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let nodes = settled(Ring::processes(settings.nodes.into()).start()?)?.into_nodes();
    nodes.iter().try_for_each(Node::wait_fully_replicated)?;
    let endpoints: Vec<String> = nodes.iter().map(Node::endpoint).collect();
    benches::runtime()?.block_on(measure(settings, &endpoints))
}
