//! The latency of a lone call in two builds. Each build's own `kvnode bench` calls its own ring, so both
//! clients count too.

use benches::metrics::settled;
use benches::report::{median, rounded};
use harness::binary::{kvnode, scratch};
use harness::daemon::output;
use harness::poll::ensure;
use harness::{Res, Ring};
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The name of each operation in the output of `kvnode bench`, and the `--ratio` that selects it.
const OPERATIONS: [(&str, &str); 2] = [("writes", "0"), ("reads", "1")];

struct Build<'a> {
    program: &'a Path,
    ring: Ring,
}

impl Build<'_> {
    /// Starts a durable ring, and writes keys through every node, which opens the nodes' client sessions.
    fn start(program: &Path, first_host: u8) -> Res<Build<'_>> {
        let ring = Ring::processes_from(first_host, 3).program(program).start_durable(&scratch("calls")?)?;
        let build = Build { program, ring: settled(ring)? };
        output(build.bench(Duration::from_secs(1)).args(["--clients", "16"]))?;
        Ok(build)
    }

    /// With `--route`, every call takes the same path, wherever the ring has placed its leaders.
    fn bench(&self, time: Duration) -> Command {
        let mut command = Command::new(self.program);
        command.args(["bench", "--route", "--connections", "1", "-o", "json"]);
        command.args(["--endpoint", &self.ring.endpoints().join(",")]);
        command.args(["--duration", &format!("{}ms", time.as_millis())]);
        command
    }

    fn median_latency_us(&self, (name, ratio): (&str, &str), time: Duration) -> Res<f64> {
        let text = output(self.bench(time).args(["--clients", "1", "--ratio", ratio]))?;
        let result: Value = serde_json::from_str(&text).map_err(|e| format!("kvnode bench: {e}: {text}"))?;
        let stats = &result[name];
        ensure(stats["first_error"].is_null(), || format!("lone {name} have failed: {stats}"))?;
        stats["latency_us"]["p50"].as_f64().ok_or_else(|| format!("kvnode bench has no latency: {text}"))
    }
}

pub(super) fn compare(baseline: &Path, rounds: u32, time: Duration) -> Res<()> {
    let builds = [Build::start(kvnode()?, 12)?, Build::start(baseline, 22)?];
    println!(
        "| one call in flight | p50, µs | the baseline's | ratio | lowest | highest |\n|---|--:|--:|--:|--:|--:|"
    );
    for operation @ (name, _) in OPERATIONS {
        let mut latencies = [Vec::new(), Vec::new()];
        for round in 0..rounds {
            for side in if round.is_multiple_of(2) { [0, 1] } else { [1, 0] } {
                latencies[side].push(builds[side].median_latency_us(operation, time)?);
            }
        }
        let ratios: Vec<f64> =
            latencies[0].iter().zip(&latencies[1]).map(|(own, other)| own / other).collect();
        let [lowest, highest] = [f64::min, f64::max].map(|pick| ratios.iter().copied().fold(f64::NAN, pick));
        let [own, other] = latencies.map(|all| rounded(median(all)));
        println!("| {name} | {own} | {other} | {:.2} | {lowest:.2} | {highest:.2} |", median(ratios));
    }
    Ok(())
}
