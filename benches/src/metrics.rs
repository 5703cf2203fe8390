//! Reads the Prometheus metrics of kvnode and etcd.

use harness::poll::{ensure, until};
use harness::{Res, Ring, http};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::task::block_in_place;

const TIMEOUT: Duration = Duration::from_secs(30);
/// A ring has settled if nothing moves for this long.
pub const QUIET: Duration = Duration::from_secs(2);
/// How long a new ring may take to settle.
pub const SETTLE_TIMEOUT: Duration = Duration::from_mins(2);
/// Partitions that have not joined a shared log after this much quiet keep their own, as with
/// `--shared-logs=false`.
const JOINS_WITHIN: Duration = Duration::from_secs(10);
const JOINED: &str = "kvnode_partitions_joined";

/// One scrape of a server.
#[derive(Debug)]
pub struct Metrics(String);

impl Metrics {
    /// Scrapes a server. It blocks, and must not be called inside a runtime.
    pub fn scrape(addr: SocketAddr) -> Res<Metrics> {
        http::open(addr, "/metrics", None, TIMEOUT)?.text().map(Metrics)
    }

    /// The sum of all series of a metric.
    pub fn sum(&self, name: &str) -> Res<f64> {
        let series = self
            .0
            .lines()
            .filter_map(|line| line.strip_prefix(name))
            .filter(|rest| rest.starts_with([' ', '{']));
        let values = series.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|sum, value| sum + value).ok_or_else(|| format!("there is no metric {name}"))
    }
}

/// The sum of each metric over these servers. A series that a server does not have yet counts as 0.
pub fn sums<const N: usize>(addrs: &[SocketAddr], names: [&str; N]) -> Res<[f64; N]> {
    let all: Vec<Metrics> = addrs.iter().copied().map(Metrics::scrape).collect::<Res<_>>()?;
    Ok(names.map(|name| all.iter().filter_map(|metrics| metrics.sum(name).ok()).sum()))
}

/// Waits until no replica or leader moves among these nodes of a healthy ring, and its partitions have joined
/// their shared logs. It says so if some keep their own. It blocks, also inside a runtime.
pub fn wait_settled(addrs: &[SocketAddr], timeout: Duration) -> Res<()> {
    let names = [
        "kvnode_partitions_misplaced",
        JOINED,
        r#"kvnode_replicas{state="active"}"#,
        "kvnode_elections_won_total",
        "kvnode_snapshots_sent_total",
    ];
    let mut changed_at = Instant::now();
    let check = || {
        let before = sums(addrs, names)?;
        std::thread::sleep(QUIET);
        let after @ [misplaced, joined, replicas, ..] = sums(addrs, names)?;
        if after != before || misplaced > 0.0 {
            changed_at = Instant::now();
            return Err(format!("{names:?} are {after:?}"));
        }
        // 0.9 has neither shared logs nor their metric.
        if joined < replicas && Metrics::scrape(addrs[0])?.sum(JOINED).is_ok() {
            let finding = format!("only {joined} of {replicas} replicas use a shared log");
            ensure(changed_at.elapsed() >= JOINS_WITHIN, || finding.clone())?;
            eprintln!("In the ring of {}, {finding}.", addrs[0]);
        }
        Ok(())
    };
    block_in_place(|| until("the ring settles", timeout, check))
}

/// Returns a new ring once it has [settled](wait_settled), and can be measured.
pub fn settled(ring: Ring) -> Res<Ring> {
    wait_settled(&ring.client_addrs(), SETTLE_TIMEOUT).map(|()| ring)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sum_has_the_series_of_exactly_one_metric() {
        let metrics = Metrics("# HELP a 7\na{b=\"c d\"} 1\na{b=\"e\"} 2e+03\na_max 5\n".to_owned());
        assert_eq!((metrics.sum("a"), metrics.sum("a_max")), (Ok(2001.0), Ok(5.0)));
        assert!(metrics.sum("a_m").is_err());
    }
}
