//! The CPU time of an ordered find, relative to an indexed one, and of `usage` with many keys, relative to
//! few.

use benches::closed_loop::LoadResult;
use benches::metrics::settled;
use benches::report::{measure, median, rounded};
use benches::runtime;
use clap::value_parser;
use client::{Client, Condition, Filter, Keys, Listing, Operation, Value, v1};
use harness::binary::scratch;
use harness::{Res, Ring};
use std::fmt::Display;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const DOCUMENTS: u32 = 100_000;
const CUSTOMERS: u32 = 1000;
const NEWEST: u16 = 20;
const FOLDERS: u16 = 100;
/// The prefixes that `usage` measures, with their numbers of keys.
const SIZES: [(&str, u32); 2] = [("few/", 10_000), ("many/", 1_000_000)];
const BATCH_KEYS: u16 = 1000;
const COLLECTION: &str = "shop";

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Length of a round
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Rounds of each measurement; the table has their medians
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..100))]
    rounds: u32,
}

fn text(e: impl Display) -> String {
    e.to_string()
}

async fn preload(
    kv: &Client,
    collection: Option<&str>,
    count: u32,
    entry: impl Fn(u32) -> (String, String),
) -> Res<()> {
    for first in (0..count).step_by(BATCH_KEYS.into()) {
        let put =
            |(key, value): (String, String)| Operation::put(&key, &Value::string(&value), Condition::Always);
        let puts = Vec::from_iter((first..first + u32::from(BATCH_KEYS)).map(&entry).map(put));
        if collection.is_some() {
            kv.keys(collection).commit(&puts).await.map_err(text)?.ok_or("a commit had a conflict")?;
        } else {
            kv.batch(&puts)
                .await
                .map_err(text)?
                .into_iter()
                .try_for_each(|put| put.map(drop))
                .map_err(text)?;
        }
    }
    Ok(())
}

/// The times of creation are in another order than the keys. `buyer` repeats the customer, so that each find
/// has only its own index to choose from.
fn order(number: u32) -> (String, String) {
    let (customer, created) = (number % CUSTOMERS, number.wrapping_mul(0x9e37_79b1));
    let document = format!(
        r#"{{"customer":"c{customer}","buyer":"c{customer}","created":{created},"notes":"{:x<240}"}}"#,
        ""
    );
    (format!("order/{number:06}"), document)
}

/// Reads the first orders of a customer, or the newest. Returns whether every partition used an index.
async fn find(keys: &Keys, customer: u32, is_ordered: bool) -> Res<bool> {
    let filter = Filter::new(if is_ordered { "customer == $c" } else { "buyer == $c" })
        .bind("c", &Value::string(&format!("c{}", customer % CUSTOMERS)));
    let mut listing = Listing::prefix("order/");
    (listing.filter, listing.has_values, listing.limit) = (Some(&filter), true, Some(NEWEST.into()));
    if is_ordered {
        (listing.order_by, listing.is_reversed) = ("created", true);
    }
    let page = keys.page(listing, None).await.map_err(text)?;
    if page.keys.len() != usize::from(NEWEST) {
        return Err(format!("{} documents were found", page.keys.len()));
    }
    Ok(page.plan.scans == 0)
}

async fn usage(keys: &Keys, (prefix, count): (&str, u32)) -> Res<()> {
    let mut listing = Listing::prefix(prefix);
    listing.delimiter = "/";
    let usage = keys.usage(listing).await.map_err(text)?;
    if (usage.folders.len(), usage.total.keys) != (FOLDERS.into(), count.into()) {
        return Err(format!("{:?} in {} folders", usage.total, usage.folders.len()));
    }
    Ok(())
}

/// Prints the CPU time of a call, and of its baseline. `call` gets a running number, and whether it is the
/// baseline.
async fn compare(
    settings: &Settings,
    ring: &Ring,
    label: &str,
    call: impl AsyncFn(u32, bool) -> Res<()>,
) -> Res<()> {
    let (mut own, mut baseline) = (Vec::new(), Vec::new());
    for _ in 0..settings.rounds {
        for (times, is_baseline) in [(&mut own, false), (&mut baseline, true)] {
            let load = async |time: Duration| {
                let (mut result, began) = (LoadResult::default(), Instant::now());
                while began.elapsed() < time {
                    let number = result.done;
                    result.record(call(number, is_baseline)).await;
                }
                result
            };
            times.push(measure(&ring.pids(), 1, Duration::from_secs(settings.seconds), load).await?.cpu_us);
        }
    }
    let (own, baseline) = (median(own), median(baseline));
    println!("| {label} | {} | {} | {:.2} |", rounded(own), rounded(baseline), own / baseline);
    Ok(())
}

async fn compare_all(settings: &Settings) -> Res<()> {
    let ring = settled(Ring::processes(3).start_durable(&scratch("order-and-usage")?)?)?;
    let kv = Client::connect(ring.endpoints()).await.map_err(text)?;
    println!("| CPU time of three durable nodes | µs | baseline, µs | ratio |\n|---|--:|--:|--:|");
    let spaces = [("plain keys", None), ("a collection", Some(COLLECTION))];
    for (space, collection) in spaces {
        preload(&kv, collection, DOCUMENTS, order).await?;
        for field in ["buyer", "customer, created"] {
            let collection = collection.unwrap_or_default().to_owned();
            let index = v1::Index { collection, prefix: "order/".to_owned(), field: field.to_owned() };
            kv.add_index(&index).await.map_err(text)?;
        }
        let keys = kv.keys(collection);
        while !(find(&keys, 0, true).await? && find(&keys, 0, false).await?) {}
        // The followers build the indexes too.
        sleep(Duration::from_secs(3)).await;
        let label =
            format!("the newest {NEWEST} of one customer, over an indexed find of {NEWEST}, in {space}");
        let call = async |number: u32, is_baseline: bool| find(&keys, number, !is_baseline).await.map(drop);
        compare(settings, &ring, &label, call).await?;
    }
    for (space, collection) in spaces {
        for (prefix, count) in SIZES {
            let entry = |number: u32| {
                (format!("{prefix}{:02}/{number:07}", number % u32::from(FOLDERS)), "x".repeat(20))
            };
            preload(&kv, collection, count, entry).await?;
        }
        let (keys, [few, many]) = (kv.keys(collection), SIZES);
        let label = format!("`usage` of {FOLDERS} folders with {} keys, over {}, in {space}", many.1, few.1);
        let call = async |_: u32, is_baseline: bool| usage(&keys, if is_baseline { few } else { many }).await;
        compare(settings, &ring, &label, call).await?;
    }
    Ok(())
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    runtime()?.block_on(compare_all(settings))
}
