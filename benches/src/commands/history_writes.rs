//! What a history costs a write: one that no rule covers, and one that is kept and delivered to a consumer.
//!
//! Two rings of three durable nodes are loaded at once, so that they share the machine's noise.

use benches::closed_loop::{self, BenchWorkload, LoadShape, Servers, preload};
use benches::metrics::settled;
use benches::report::{measure, median, side_by_side};
use benches::runtime;
use clap::value_parser;
use client::{Client, v1};
use harness::binary::scratch;
use harness::{Res, Ring};
use proto::v1::documents_client::DocumentsClient;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const SHAPE: LoadShape = LoadShape { clients: 64, connections: 63, keys: 100_000 };
/// The prefix of the keys that the load writes.
const PREFIX: &str = "key-";
/// How long the consumer may need for the last events.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The program of a release without histories, to compare with
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Length of a round
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Rounds of each measurement; the table has their medians
    #[arg(long, default_value_t = 7, value_parser = value_parser!(u32).range(1..100))]
    rounds: u32,
}

fn text(e: impl Display) -> String {
    e.to_string()
}

struct Side {
    ring: Ring,
    servers: Servers,
    /// The writes that have succeeded since this was last reset.
    written: AtomicU64,
}

impl Side {
    async fn start(first_address: u8, program: Option<&Path>) -> Res<Side> {
        let plan = Ring::processes_from(first_address, 3);
        let plan = if let Some(program) = program { plan.program(program) } else { plan };
        let ring = settled(plan.start_durable(&scratch("history-writes")?)?)?;
        let servers = Servers::connect(ring.client_addrs(), SHAPE.connections, None).await?;
        preload(SHAPE.keys, SHAPE, &servers).await?;
        Ok(Side { ring, servers, written: AtomicU64::new(0) })
    }

    async fn keep_history(&self, prefix: &str) -> Res<()> {
        let kv = Client::connect(self.ring.endpoints()).await.map_err(text)?;
        let rule = v1::HistoryRule { prefix: prefix.to_owned(), ..Default::default() };
        kv.keep_history(&rule).await.map(drop).map_err(text)
    }

    /// The CPU time of its nodes for one write, in µs.
    async fn write_us(&self, time: Duration) -> Res<f64> {
        let load = async |time: Duration| {
            let result = closed_loop::run(BenchWorkload::Write, SHAPE, &self.servers, time).await;
            self.written.fetch_add(result.done.into(), Ordering::Relaxed);
            result
        };
        measure(&self.ring.pids(), 1, time, load).await.map(|figures| figures.cpu_us)
    }
}

/// Prints the row that compares the writes of two rings.
async fn compare(label: &str, own: &Side, other: &Side, settings: &Settings) -> Res<()> {
    let (time, mut rounds) = (Duration::from_secs(settings.seconds), Vec::new());
    for round in 0..settings.rounds {
        rounds.push(side_by_side(round, own.write_us(time), other.write_us(time)).await?);
    }
    let [own_us, other_us] = [0, 1].map(|side| median(rounds.iter().map(|round| round[side]).collect()));
    let mut ratios: Vec<f64> = rounds.iter().map(|[own, other]| own / other).collect();
    ratios.sort_by(f64::total_cmp);
    let (least, most) = (ratios[0], ratios[ratios.len() - 1]);
    println!("| {label} | {own_us:.1} | {other_us:.1} | {:.2} | {least:.2} to {most:.2} |", median(ratios));
    Ok(())
}

/// The same while a consumer follows the first ring. It fails unless the consumer gets every write.
async fn compare_with_consumer(label: &str, own: &Side, other: &Side, settings: &Settings) -> Res<()> {
    let mut documents = DocumentsClient::new(own.servers.channels()[0].clone());
    let request = v1::WatchChangesRequest { prefix: PREFIX.to_owned(), ..Default::default() };
    let mut responses = documents.watch_changes(request).await.map_err(text)?.into_inner();
    // The first response says that the watch has started.
    responses.message().await.map_err(text)?;
    own.written.store(0, Ordering::Relaxed);
    let received = AtomicU64::new(0);
    let consume = async {
        while let Some(response) = responses.message().await.map_err(text)? {
            received.fetch_add(response.events.len().try_into().map_err(text)?, Ordering::Relaxed);
        }
        Res::<!>::Err("the watch has ended".to_owned())
    };
    let write = async {
        compare(label, own, other, settings).await?;
        let (deadline, written) = (Instant::now() + DRAIN_TIMEOUT, own.written.load(Ordering::Relaxed));
        while received.load(Ordering::Relaxed) < written && Instant::now() < deadline {
            sleep(Duration::from_millis(100)).await;
        }
        match received.load(Ordering::Relaxed) {
            events if events == written => Res::Ok(()),
            events => Err(format!("the consumer has received {events} events of {written} writes")),
        }
    };
    tokio::select! {
        ended = consume => ended.map(|never| never),
        done = write => done,
    }
}

async fn compare_all(settings: &Settings) -> Res<()> {
    println!("| write | CPU time, µs | of the other ring, µs | ratio | range of the rounds |");
    println!("|---|--:|--:|--:|--:|");
    if let Some(program) = &settings.baseline {
        let (own, baseline) = (Side::start(2, None).await?, Side::start(12, Some(program)).await?);
        compare("without a rule, over the baseline", &own, &baseline, settings).await?;
    }
    let (own, plain) = (Side::start(2, None).await?, Side::start(12, None).await?);
    own.keep_history("other-").await?;
    compare("beside a rule for other keys, over no rule", &own, &plain, settings).await?;
    own.keep_history(PREFIX).await?;
    compare("with a history, over no rule", &own, &plain, settings).await?;
    compare_with_consumer("with a history and one consumer, over no rule", &own, &plain, settings).await
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    runtime()?.block_on(compare_all(settings))
}
