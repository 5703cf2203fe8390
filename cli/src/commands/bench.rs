//! `bench`: the command-line front end of `loadgen`.

use crate::client_error::diagnose;
use crate::input::usage;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use clap::Args;
use client::Client;
use errors::Diagnostic;
use loadgen::{BenchLoad, LoadStats, OperationStats};
use serde_json::{Value as Json, json};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Benchmark a running ring.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  kvnode bench --clients 64 --duration 10s\n  \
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
    /// Number of keys (16 bytes each), accessed uniformly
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
                .combine_calls(!self.single_calls);
            clients.push(builder.connect().await.map_err(diagnose)?);
        }
        Ok(clients)
    }

    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        self.check()?;
        let clients = self.connect(target).await?;
        let load = BenchLoad {
            prefix: "bench-".to_owned(),
            keys: self.keys,
            value_bytes: self.value_size,
            clients: self.clients,
            ratio: self.ratio,
        };
        if let (Some(first), false) = (clients.first(), self.no_preload) {
            load.prepare(first).await.map_err(diagnose)?;
        }
        let stats = LoadStats::new()?;
        let began = Instant::now();
        load.run(&clients, self.duration, &stats, &CancellationToken::new()).await;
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
