//! The resources that are sampled during the churn, and how much each may grow.

use super::clients::Clients;
use benches::metrics::Metrics;
use benches::trend::{Level, Tolerance};
use benches::usage::{CpuClock, anonymous_bytes, directory_bytes, megabytes, open_files};
use harness::poll::until;
use harness::{Res, Ring};
use std::time::Duration;

const RESPONDS_WITHIN: Duration = Duration::from_mins(1);
const RESOURCES: [(&str, Tolerance); 4] = [
    ("anonymous memory, MB", Tolerance { level: Level::Median, fraction: 0.03, slack: 2.0 }),
    ("data in memory, MB", Tolerance { level: Level::Median, fraction: 0.05, slack: 0.5 }),
    // The directory grows by whole segments.
    ("directory, MB", Tolerance { level: Level::Peak, fraction: 0.0, slack: 18.0 }),
    ("open files", Tolerance { level: Level::Median, fraction: 0.0, slack: 3.0 }),
];
const CPU_TIME: Tolerance = Tolerance { level: Level::Median, fraction: 0.1, slack: 0.0 };

struct Sample {
    /// Each node's figures, in the order of [`RESOURCES`].
    nodes: Vec<[f64; RESOURCES.len()]>,
    /// The CPU time of all nodes, for each call and relative to that of the clients.
    cpu_ms_per_call: f64,
    cpu_ratio: f64,
}

pub(super) struct Samples {
    clock: CpuClock,
    all: Vec<Sample>,
}

fn measure_node(ring: &Ring, index: usize) -> Res<[f64; RESOURCES.len()]> {
    let (node, directory) = (ring.node(index)?, ring.data_dir(index).ok_or("the node is not durable")?);
    let scrape = || Metrics::scrape(node.client_addr())?.sum("kvnode_memory_bytes");
    let data_bytes =
        until("a scrape", RESPONDS_WITHIN, scrape).map_err(|e| format!("{e}; its log:\n{}", node.log()))?;
    Ok([
        megabytes(anonymous_bytes(node.pid())?),
        data_bytes / 1e6,
        megabytes(directory_bytes(&directory)?),
        f64::from(open_files(node.pid())?),
    ])
}

impl Samples {
    pub(super) fn new() -> Res<Samples> {
        Ok(Samples { clock: CpuClock::new()?, all: Vec::new() })
    }

    /// Measures CPU time for this long, and then the other resources.
    pub(super) fn measure(&mut self, ring: &Ring, clients: &Clients, time: Duration) -> Res<()> {
        let read = || -> Res<_> {
            Ok((
                self.clock.cpu_time(&ring.pids())?,
                self.clock.cpu_time(&[std::process::id()])?,
                clients.calls(),
            ))
        };
        let (nodes_before, clients_before, calls_before) = read()?;
        std::thread::sleep(time);
        let (nodes_after, clients_after, calls_after) = read()?;
        let cpu_time = nodes_after - nodes_before;
        self.all.push(Sample {
            nodes: (0..ring.size()).map(|index| measure_node(ring, index)).collect::<Res<_>>()?,
            cpu_ms_per_call: 1e3 * cpu_time.as_secs_f64() / f64::from(calls_after - calls_before),
            cpu_ratio: cpu_time.div_duration_f64(clients_after - clients_before),
        });
        Ok(())
    }

    /// Describes the latest sample.
    pub(super) fn latest(&self) -> String {
        let Some(sample) = self.all.last() else { return String::new() };
        let of_nodes = |i: usize| sample.nodes.iter().map(|node| node[i]).collect::<Vec<_>>();
        let parts: Vec<_> = RESOURCES
            .iter()
            .enumerate()
            .map(|(i, (name, _))| format!("{name} {:.1?}", of_nodes(i)))
            .collect();
        format!("{}; {:.2} ms per call", parts.join("; "), sample.cpu_ms_per_call)
    }

    /// Prints the table of the quarters, and returns what has grown.
    pub(super) fn judge(&self) -> Vec<String> {
        println!("\n| quarter | 1 | 2 | 3 | 4 |\n|---|--:|--:|--:|--:|");
        let row = |name: &str, tolerance: Tolerance, figure: &dyn Fn(&Sample) -> f64| {
            let series: Vec<f64> = self.all.iter().map(figure).collect();
            let [first, second, third, last] = tolerance.quarters(&series);
            println!("| {name} | {first:.2} | {second:.2} | {third:.2} | {last:.2} |");
            (!tolerance.is_flat(&series)).then(|| format!("{name} has grown from {third:.2} to {last:.2}"))
        };
        let mut faults = Vec::new();
        for (i, (name, tolerance)) in RESOURCES.into_iter().enumerate() {
            for node in 0..self.all[0].nodes.len() {
                faults
                    .extend(row(&format!("node {node}: {name}"), tolerance, &|sample| sample.nodes[node][i]));
            }
        }
        // Other work on the machine makes all code slower, and so also raises the clients' CPU time.
        let per_call = row("CPU time per call, ms", CPU_TIME, &|sample| sample.cpu_ms_per_call);
        let relative = row("CPU time relative to the clients'", CPU_TIME, &|sample| sample.cpu_ratio);
        faults.extend(relative.and(per_call));
        faults
    }
}
