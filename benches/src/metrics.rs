//! Reads the Prometheus metrics of kvnode and etcd.

use harness::{Res, http};
use std::net::SocketAddr;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);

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
