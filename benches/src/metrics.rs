//! Reads the Prometheus metrics of kvnode and etcd.

use harness::poll::until;
use harness::{Res, http};
use std::net::SocketAddr;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
/// A ring has settled if nothing moves for this long.
pub const QUIET: Duration = Duration::from_secs(2);
/// How long a new ring may take to settle.
pub const SETTLE_TIMEOUT: Duration = Duration::from_mins(2);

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

/// Waits until no replica or leader moves among these nodes of a healthy ring.
pub fn wait_settled(addrs: &[SocketAddr], timeout: Duration) -> Res<()> {
    let names = ["kvnode_partitions_misplaced", "kvnode_elections_won_total", "kvnode_snapshots_sent_total"];
    until("the ring settles", timeout, || {
        let before = sums(addrs, names)?;
        std::thread::sleep(QUIET);
        let after = sums(addrs, names)?;
        if after == before && after[0] == 0.0 { Ok(()) } else { Err(format!("{names:?} are {after:?}")) }
    })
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
