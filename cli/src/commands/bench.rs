//! `bench`: the command-line front end of `loadgen`.
//!
//! Invariant: it touches only keys under a random prefix, and deletes them when it ends, fails or gets a
//! signal.

use crate::client_error::diagnose;
use crate::input::usage;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use crate::process::stop_signals;
use clap::Args;
use client::Client;
use errors::{Diagnostic, Exit};
use loadgen::{BenchLoad, LoadStats, OperationStats};
use serde_json::{Value as Json, json};
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Benchmark a running ring.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Its keys start with bench- and a random number, and are deleted at the end.\n\n\
    Examples:\n  kvnode bench --clients 64 --duration 10s\n  \
    kvnode bench --endpoint 10.2.1.3:8000,10.2.1.4:8000 --ratio 0.9 -o json")]
pub(crate) struct Bench {
    /// Number of concurrent clients, each with one operation in flight
    #[arg(long, default_value_t = 64, value_name = "N")]
    clients: u32,
    /// Duration of the measurement
    #[arg(long, default_value = "10s", value_name = "TIME", value_parser = config::duration)]
    duration: Duration,
    /// Fraction of reads, from 0 to 1
    #[arg(long, default_value_t = 0.5, value_name = "RATIO")]
    ratio: f64,
    /// Value size in bytes
    #[arg(long, default_value_t = 128, value_name = "N")]
    value_size: usize,
    /// Number of keys (33 bytes each), accessed uniformly
    #[arg(long, default_value_t = 10_000, value_name = "N")]
    keys: u64,
    /// Connections per endpoint
    #[arg(long, default_value_t = 4, value_name = "N")]
    connections: usize,
    /// Do not write every key before the measurement
    #[arg(long)]
    no_preload: bool,
    /// Discover the members and send each request to its key's leader first
    #[arg(long)]
    route: bool,
    /// Send each operation as a call of its own, instead of combining concurrent ones
    #[arg(long)]
    single_calls: bool,
}

fn stats_json(t: &OperationStats, took: Duration) -> Json {
    let latency: serde_json::Map<String, Json> =
        t.quantiles().into_iter().map(|(n, v)| (n.to_owned(), v.into())).collect();
    json!({
        "done": t.done, "not_done": t.not_done, "unknown": t.unknown,
        "per_second": t.per_second(took), "latency_us": latency,
        "first_error": t.first_error,
    })
}

fn stats_row(t: &OperationStats, name: &str, took: Duration) -> Vec<String> {
    let mut row = vec![name.to_owned(), t.done.to_string(), t.per_second(took).to_string()];
    row.extend(t.quantiles().iter().map(|(_, us)| format!("{us}")));
    row.extend([t.not_done.to_string(), t.unknown.to_string()]);
    row
}

/// Deletes the keys of a run. It lists the keys, because a run may have written only a few of very many.
async fn clear(load: &BenchLoad, clients: &[Client]) -> Result<(), client::Error> {
    let Some(client) = clients.first() else { return Ok(()) };
    // `None` selects the plain keys, and the count of deleted keys is not needed.
    client.keys(None).delete_prefix(&load.prefix, &mut 0).await.map(drop)
}

impl Bench {
    fn check(&self) -> Result<(), Diagnostic> {
        let wrong = |what: &str, cause: String| {
            Err(usage(format!("--{what} is not valid"), cause, "see 'kvnode bench --help'"))
        };
        if !(0.0..=1.0).contains(&self.ratio) {
            return wrong("ratio", format!("{} is not between 0 and 1", self.ratio));
        }
        if self.keys == 0 || self.clients == 0 {
            return wrong(if self.keys == 0 { "keys" } else { "clients" }, "it must be above 0".to_owned());
        }
        Ok(())
    }

    /// Connects one client per endpoint. The load generator assigns them round-robin.
    async fn connect(&self, target: &ClientOptions) -> Result<Vec<Client>, Diagnostic> {
        let mut clients = Vec::new();
        let endpoints = target.endpoints();
        for endpoint in &endpoints {
            let others = endpoints.iter().filter(|e| *e != endpoint);
            let builder = target
                .client([endpoint].into_iter().chain(others).cloned())
                .connections(self.connections)
                .route_to_leader(self.route)
                .plain_calls(self.single_calls);
            clients.push(builder.connect().await.map_err(diagnose)?);
        }
        Ok(clients)
    }

    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        self.check()?;
        let clients = self.connect(target).await?;
        let load = BenchLoad {
            prefix: format!("bench-{:016x}-", rand::random::<u64>()),
            keys: self.keys,
            value_bytes: self.value_size,
            clients: self.clients,
            ratio: self.ratio,
        };
        let (mut signals, stop) = (stop_signals()?, CancellationToken::new());
        let mut measuring = pin!(self.measure(target, &load, &clients, &stop));
        let (measured, signal) = tokio::select! {
            measured = &mut measuring => (measured, None),
            signal = signals.next() => {
                stop.cancel();
                // The writes in flight must end before their keys are deleted.
                (measuring.await, Some(signal))
            }
        };
        let left_behind = tokio::select! {
            cleared = clear(&load, &clients) => cleared.err().map(|e| diagnose(e).message),
            _ = signals.next() => Some("the command got a signal".to_owned()),
        };
        let advice = left_behind.map(|cause| {
            format!(
                "keys of the benchmark may be left ({cause}); to delete them: kvnode del --prefix {}",
                load.prefix
            )
        });
        // A user who is denied the benchmark's writes has left no keys, and needs no advice.
        let mut output = measured.map_err(|report| match &advice {
            Some(advice) if report.code != errors::PERMISSION_DENIED => {
                Diagnostic { fix: format!("{}; {advice}", report.fix), ..report }
            }
            Some(_) | None => report,
        })?;
        output.json["prefix"] = json!(load.prefix);
        output.json["keys_deleted"] = json!(advice.is_none());
        output.exit = match signal {
            Some(signal) => Exit::Command(signal.exit_code()),
            None if advice.is_some() => Exit::Findings,
            None => Exit::Done,
        };
        output.warnings.extend(advice);
        Ok(output)
    }

    /// Writes all keys unless `--no-preload` is given, and runs the load. No write is in flight once this
    /// returns.
    async fn measure(
        &self,
        target: &ClientOptions,
        load: &BenchLoad,
        clients: &[Client],
        stop: &CancellationToken,
    ) -> Result<Output, Diagnostic> {
        if let (Some(first), false) = (clients.first(), self.no_preload) {
            load.prepare(first, stop).await.map_err(diagnose)?;
        }
        let stats = LoadStats::new()?;
        let began = Instant::now();
        load.run(clients, self.duration, &stats, stop).await;
        let took = began.elapsed();
        let [reads, writes] = stats.total()?;
        Ok(self.result(&target.endpoints(), &reads, &writes, took))
    }

    fn result(
        &self,
        endpoints: &[String],
        reads: &OperationStats,
        writes: &OperationStats,
        took: Duration,
    ) -> Output {
        let head = [
            "",
            "DONE",
            "PER SECOND",
            "P50 us",
            "P90 us",
            "P99 us",
            "P99.9 us",
            "MAX us",
            "NOT DONE",
            "UNKNOWN",
        ];
        let table = rows(&head, vec![stats_row(reads, "reads", took), stats_row(writes, "writes", took)]);
        let all = format!(
            "{}, {}, values of {}",
            errors::count_text(self.clients, "client"),
            errors::count_text(self.keys, "key"),
            errors::count_text(self.value_size, "byte")
        );
        let plain = format!("{all}, {:.1} s\n{}", took.as_secs_f64(), crate::output::columns(&table));
        let json = json!({
            "clients": self.clients, "keys": self.keys, "value_size": self.value_size, "ratio": self.ratio,
            "single_calls": self.single_calls, "endpoints": endpoints, "seconds": took.as_secs_f64(),
            "per_second": reads.per_second(took) + writes.per_second(took),
            "reads": stats_json(reads, took), "writes": stats_json(writes, took),
        });
        let mut output = Output::new(plain, json, table);
        let first = reads.first_error.as_ref().or(writes.first_error.as_ref());
        output.notes.extend(first.map(|e| format!("first error: {e}")));
        output
    }
}
