//! Measurements, and the table that compares kvnode's with those of other systems.

use crate::closed_loop::LoadResult;
use crate::usage::{CpuClock, ThreadTimes};
use harness::Res;
use std::time::Duration;

/// The figures of one system under one workload.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Figures {
    /// Successful operations per second.
    pub per_second: f64,
    /// The median latency of a call.
    pub p50_ms: f64,
    /// The 99th percentile of a call's latency.
    pub p99_ms: f64,
    /// User and system time of all servers per successful operation.
    pub cpu_us: f64,
    /// The same of the busiest thread, which limits the throughput on a machine with enough cores.
    pub busiest_thread_us: f64,
}

/// Runs `load` for a quarter of `time` to warm up, and then measures it. Each call has `operations`
/// operations.
pub async fn measure(
    pids: &[u32],
    operations: u32,
    time: Duration,
    load: impl AsyncFn(Duration) -> LoadResult,
) -> Res<Figures> {
    let clock = CpuClock::new()?;
    load(time / 4).await;
    let (before, threads_before) = (clock.cpu_time(pids)?, ThreadTimes::read(pids)?);
    let result = load(time).await;
    let used = clock.cpu_time(pids)?.saturating_sub(before);
    let busiest = ThreadTimes::read(pids)?.since(&threads_before).max().unwrap_or_default();
    if let Some(reason) = &result.reason {
        eprintln!("{} calls failed, for example: {reason}", result.failed);
    }
    if result.done == 0 {
        return Err("no call succeeded".to_owned());
    }
    let micros_each =
        |time: Duration| time.as_secs_f64() * 1e6 / f64::from(result.done) / f64::from(operations);
    Ok(Figures {
        per_second: result.per_second() * f64::from(operations),
        p50_ms: result.latency(500).as_secs_f64() * 1e3,
        p99_ms: result.latency(990).as_secs_f64() * 1e3,
        cpu_us: micros_each(used),
        busiest_thread_us: micros_each(busiest),
    })
}

/// Runs two loads at once. They take turns at starting first, so that the order favours neither.
pub async fn side_by_side<T, F: Future<Output = Res<T>>>(round: u32, own: F, other: F) -> Res<[T; 2]> {
    if round.is_multiple_of(2) {
        tokio::try_join!(own, other).map(|(own, other)| [own, other])
    } else {
        tokio::try_join!(other, own).map(|(other, own)| [own, other])
    }
}

/// The median, or NaN of nothing.
pub fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all.get(all.len() / 2).copied().unwrap_or(f64::NAN)
}

/// All rounds of a benchmark.
#[derive(Debug, Default)]
pub struct Report {
    rounds: Vec<(&'static str, &'static str, Figures)>,
}

impl Report {
    /// Adds a round, and shows it as progress on standard error.
    pub fn add(&mut self, workload: &'static str, system: &'static str, figures: Figures) {
        eprintln!("{system:<8} {workload:<42} {}", cells(Some(figures)));
        self.rounds.push((workload, system, figures));
    }

    fn rounds_of(&self, workload: &str, system: &str) -> Vec<Figures> {
        self.rounds.iter().filter(|r| (r.0, r.1) == (workload, system)).map(|r| r.2).collect()
    }

    /// The median of the rounds' ratios of a figure. Unlike a ratio of medians, it does not depend on the
    /// machine's changing speed.
    pub fn ratio(
        &self,
        workload: &str,
        system: &str,
        other: &str,
        figure: fn(Figures) -> f64,
    ) -> Option<f64> {
        let pairs = self.rounds_of(workload, system).into_iter().zip(self.rounds_of(workload, other));
        Some(median(pairs.map(|(own, other)| figure(own) / figure(other)).collect())).filter(|r| !r.is_nan())
    }

    /// The median of each figure over the rounds.
    pub fn figures(&self, workload: &str, system: &str) -> Option<Figures> {
        let rounds = self.rounds_of(workload, system);
        let of = |figure: fn(&Figures) -> f64| median(rounds.iter().map(figure).collect());
        (!rounds.is_empty()).then(|| Figures {
            per_second: of(|f| f.per_second),
            p50_ms: of(|f| f.p50_ms),
            p99_ms: of(|f| f.p99_ms),
            cpu_us: of(|f| f.cpu_us),
            busiest_thread_us: of(|f| f.busiest_thread_us),
        })
    }

    /// The workloads, in the order of their first rounds.
    pub fn workloads(&self) -> Vec<&'static str> {
        distinct(self.rounds.iter().map(|round| round.0))
    }

    /// The systems, in the order of their first rounds.
    pub fn systems(&self) -> Vec<&'static str> {
        distinct(self.rounds.iter().map(|round| round.1))
    }

    /// A Markdown table with a row for each workload, and four columns for each system.
    pub fn table(&self) -> String {
        let systems = self.systems();
        let mut table = String::from("| workload |");
        for system in &systems {
            table += &format!(" {system}: operations/s | p50, ms | p99, ms | CPU, µs |");
        }
        table += &format!("\n|---|{}\n", "--:|".repeat(4 * systems.len()));
        for workload in self.workloads() {
            let row: Vec<String> =
                systems.iter().map(|system| cells(self.figures(workload, system))).collect();
            table += &format!("| {workload} | {} |\n", row.join(" | "));
        }
        table
    }
}

pub(crate) fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut all = Vec::new();
    for name in names {
        if !all.contains(&name) {
            all.push(name);
        }
    }
    all
}

fn cells(figures: Option<Figures>) -> String {
    let numbers = figures.map(|f| [f.per_second, f.p50_ms, f.p99_ms, f.cpu_us].map(rounded));
    numbers.unwrap_or_default().join(" | ")
}

/// A number with about three significant digits, and commas between thousands.
pub fn rounded(number: f64) -> String {
    match number {
        ..0.995 => format!("{number:.2}"),
        ..99.95 => format!("{number:.1}"),
        ..999.5 => format!("{number:.0}"),
        _ => {
            let unit = 10f64.powf(number.log10().floor() - 2.0);
            let mut digits = format!("{:.0}", (number / unit).round() * unit);
            for at in (1..digits.len()).rev().skip(2).step_by(3) {
                digits.insert(at, ',');
            }
            digits
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_the_medians_of_the_systems_side_by_side() {
        let figures = |cpu_us| Figures {
            per_second: 1_234_567.0,
            p50_ms: 0.254,
            p99_ms: 999.7,
            cpu_us,
            busiest_thread_us: 1.0,
        };
        let mut report = Report::default();
        for cpu_us in [90.0, 10.0, 20.0] {
            report.add("write", "kvnode", figures(cpu_us));
        }
        report.add("write", "etcd", figures(412.3));
        report.add("read", "kvnode", figures(12_345.0));
        assert_eq!(report.ratio("write", "kvnode", "etcd", |f| f.cpu_us), Some(90.0 / 412.3));
        assert_eq!(report.ratio("read", "kvnode", "etcd", |f| f.cpu_us), None);
        let table = report.table();
        assert_eq!(
            table.lines().skip(2).collect::<Vec<_>>(),
            [
                "| write | 1,230,000 | 0.25 | 1,000 | 20.0 | 1,230,000 | 0.25 | 1,000 | 412 |",
                "| read | 1,230,000 | 0.25 | 1,000 | 12,300 |  |  |  |  |"
            ]
        );
    }
}
