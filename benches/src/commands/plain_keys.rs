//! What it costs three durable nodes to count plain keys in a transaction, and to deliver whole transactions
//! to a watch.
//!
//! Each is compared with the same work without that guarantee, in turns. CPU times leave out the nodes' idle
//! use.

use super::watches::{delay_ms, in_parallel, receive, row};
use super::width::meter::{Meter, Round};
use benches::{durable_ring, runtime, value};
use clap::value_parser;
use client::{Client, Condition, Error, Listing, Operation, Transaction, Value, WatchChanges, v1};
use harness::binary::scratch;
use harness::poll::ensure;
use harness::{Res, Ring};
use std::fmt::Display;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

/// The keys that a transaction counts.
const BOOKED: u32 = 10;
/// The prefix that has a history, and its number of accounts.
const LEDGER: &str = "ledger/";
const ACCOUNTS: u32 = 1000;
const CROWDED: &str = "crowded/";

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The single transactions of each measurement
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(1..10_000))]
    calls: u32,
    /// The concurrent transfers that a watch follows, or catches up with
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..1_000_000))]
    transfers: u32,
    /// Rounds of each measurement; the table has their medians
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..100))]
    rounds: u32,
}

fn text(e: impl Display) -> String {
    e.to_string()
}

fn shelf(number: u32) -> String {
    format!("booked/{number}/")
}

/// Counts the keys with a prefix, and adds one. Returns their number before that, and the transaction's runs.
async fn book(kv: &Client, prefix: &str, name: u32) -> Res<(u64, u32)> {
    let runs = &AtomicU32::new(0);
    let body = |tx: Transaction| async move {
        runs.fetch_add(1, Ordering::Relaxed);
        let count = tx.count(prefix).await?;
        tx.put(&format!("{prefix}new-{name}"), &value()).await.map(|()| count)
    };
    Ok((kv.transaction(body).await.map_err(text)?, runs.load(Ordering::Relaxed)))
}

/// Counts the keys with a prefix twice, and then reads two accounts and writes them. Returns the count.
async fn count_twice_and_transfer(kv: &Client, prefix: &str, number: u32) -> Result<u64, Error> {
    let (keys, accounts) = (kv.keys(None), &[format!("from/{number}"), format!("to/{number}")]);
    let count = keys.count(Listing::prefix(prefix)).await?.min(keys.count(Listing::prefix(prefix)).await?);
    let body = |tx: Transaction| async move {
        tx.get_many(accounts).await?;
        tx.put(&accounts[0], &Value::int(-1)).await?;
        tx.put(&accounts[1], &Value::int(1)).await.map(|()| count)
    };
    kv.transaction(body).await
}

/// Transfers between two accounts of the ledger in one call, which makes two events.
async fn transfer(kv: Client, number: u32) -> Res<()> {
    let add = |(account, amount): (u32, i64)| {
        Operation::add_on_number(&format!("{LEDGER}{}", account % ACCOUNTS), &Value::int(amount))
    };
    let payee = number + 1 + number * 7 % (ACCOUNTS - 1);
    kv.commit(&[(number, -1), (payee, 1)].map(add)).await.map(drop).map_err(text)
}

fn watch(kv: &Client, is_whole: bool) -> WatchChanges {
    if is_whole { kv.watch_changes(LEDGER).whole_transactions() } else { kv.watch_changes(LEDGER) }
}

/// The nodes' CPU time for each of the `runs` steps of some work, in µs.
async fn cpu_us(meter: &Meter, runs: u32, work: impl Future<Output = Res<()>>) -> Res<f64> {
    let round = Round { runs, profile: None };
    let start = meter.start(&round).await?;
    work.await?;
    Ok(meter.finish(start, &round).await? * 1e3)
}

async fn print_counts(settings: &Settings, kv: &Client, meter: &Meter) -> Res<()> {
    let Settings { calls, rounds, .. } = *settings;
    // A prefix serves only one call, after which it has a key more.
    in_parallel(kv, rounds * calls * BOOKED, |kv, number| async move {
        kv.put(&format!("{}{number}", shelf(number / BOOKED)), value()).await.map(drop).map_err(text)
    })
    .await?;
    let cost = async |first: u32, is_guarded: bool| {
        let work = async {
            for number in first..first + calls {
                let count = if is_guarded {
                    book(kv, &shelf(number), number).await?.0
                } else {
                    count_twice_and_transfer(kv, &shelf(number), number).await.map_err(text)?
                };
                ensure(count == u64::from(BOOKED), || format!("{count} keys were counted"))?;
            }
            Ok(())
        };
        cpu_us(meter, calls, work).await
    };
    let what =
        format!("CPU µs: a transaction that counts {BOOKED} keys and adds one, two counts and a transfer");
    let mut next = 0;
    row(&what, rounds, async || {
        let first = next;
        next += calls;
        let unguarded = cost(first, false).await?;
        Ok([cost(first, true).await?, unguarded])
    })
    .await
}

/// Four writers of another client each create and delete a key of the prefix, without a pause.
async fn print_runs(calls: u32, kv: &Client, other: &Client) -> Res<()> {
    let writes = AtomicU32::new(0);
    let write = async |writer: u32| -> Result<(), Error> {
        let (keys, key) = (other.keys(None), format!("{CROWDED}{writer}"));
        loop {
            keys.put(&key, value(), Condition::Always, None).await?;
            keys.delete(&key, Condition::Always).await?;
            writes.fetch_add(2, Ordering::Relaxed);
        }
    };
    let (mut most, mut sum) = (0, 0);
    let bookings = async {
        for number in 0..calls {
            let (_, runs) = book(kv, CROWDED, number).await?;
            (most, sum) = (most.max(runs), sum + runs);
        }
        Res::Ok(())
    };
    tokio::select! {
        ended = async { tokio::try_join!(write(0), write(1), write(2), write(3)) } => ended.map(drop).map_err(text)?,
        ended = bookings => ended?,
    }
    let [runs, writes] = [sum, writes.load(Ordering::Relaxed)].map(|all| f64::from(all) / f64::from(calls));
    println!(
        "| its runs beside {writes:.1} writes of the prefix for each: the most, the mean | {most} | {runs:.2} | |"
    );
    Ok(())
}

async fn print_watches(settings: &Settings, kv: &Client, meter: &Meter) -> Res<()> {
    let Settings { calls, transfers, rounds } = *settings;
    let events = usize::try_from(2 * transfers).map_err(text)?;
    kv.keep_history(&v1::HistoryRule { prefix: LEDGER.to_owned(), ..Default::default() })
        .await
        .map_err(text)?;
    compare_watches("CPU µs of a transfer and its events", rounds, async |is_whole| {
        let mut watch = watch(kv, is_whole).start().await.map_err(text)?;
        let work = async {
            tokio::try_join!(in_parallel(kv, transfers, transfer), receive(&mut watch, events)).map(drop)
        };
        cpu_us(meter, transfers, work).await
    })
    .await?;
    compare_watches("median ms from a commit to its events", rounds, async |is_whole| {
        let mut watch = watch(kv, is_whole).start().await.map_err(text)?;
        let step =
            async |number| tokio::try_join!(transfer(kv.clone(), number), receive(&mut watch, 2)).map(drop);
        delay_ms(calls, step).await
    })
    .await?;

    let position = watch(kv, false).start().await.map_err(text)?.position().to_vec();
    in_parallel(kv, transfers, transfer).await?;
    let catch_up = async |is_whole| {
        receive(&mut watch(kv, is_whole).resume([&position]).start().await.map_err(text)?, events).await
    };
    compare_watches(&format!("ms to catch up with {transfers} transfers"), rounds, async |is_whole| {
        let began = Instant::now();
        catch_up(is_whole).await.map(|()| began.elapsed().as_secs_f64() * 1e3)
    })
    .await?;
    let cost = async |is_whole| cpu_us(meter, transfers, catch_up(is_whole)).await;
    compare_watches("CPU µs to catch up with a transfer", rounds, cost).await
}

/// Prints a figure of a watch of whole transactions, and of another.
async fn compare_watches(what: &str, rounds: u32, measure: impl AsyncFn(bool) -> Res<f64>) -> Res<()> {
    let what = format!("{what}: a watch of whole transactions, one without");
    row(&what, rounds, async || Ok([measure(true).await?, measure(false).await?])).await
}

async fn measure_all(settings: &Settings, ring: &Ring) -> Res<()> {
    let connect = async || ring.client(0..ring.size()).connect().await.map_err(text);
    let (kv, mut meter) = (connect().await?, Meter::new(ring.pids()));
    meter.measure_idle_use().await?;
    println!("| measurement | first | second | ratio |\n|---|--:|--:|--:|");
    print_counts(settings, &kv, &meter).await?;
    print_runs(settings.calls, &kv, &connect().await?).await?;
    print_watches(settings, &kv, &meter).await
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let ring = durable_ring(&scratch("plain-keys")?, &[])?;
    runtime()?.block_on(measure_all(settings, &ring))
}
