//! Runs the checks of `register`, and derives what the ring should have for its instance: an *entry* in the
//! collection `services` while no check is critical, and a *report* with the state of each check.

use super::registration::Wanted;
use super::thresholds::Thresholds;
use client::Value;
use formats::discovery::Details;
use formats::discovery::records::{Report, ReportedCheck, Status, encode};
use futures_util::future::join_all;
use probe::check::HealthCheck;
use std::io;
use std::time::Duration;
use tls::{Files, MaybeTlsStream};
use tokio::sync::watch;
use tokio::time::sleep;

/// The checks of one instance.
pub(super) struct Monitor<'a> {
    pub(super) checks: &'a [HealthCheck],
    pub(super) thresholds: Thresholds,
    pub(super) interval: Duration,
    /// The certificates for checks that use TLS.
    pub(super) files: &'a Files,
    /// What the entry says about the instance, such as its tags and metadata.
    pub(super) details: Details,
    /// Whether a check with a warning counts as healthy, as it does with `--keep-failing`. Otherwise it is
    /// critical.
    pub(super) has_warnings: bool,
}

/// The value of an instance's report.
pub(super) fn report(details: &Details, checks: Vec<ReportedCheck>) -> Value {
    encode(&Report { tags: details.tags.clone(), meta: details.meta.clone(), checks })
}

/// The output without the body of the response, which may differ each time.
fn summary(output: &str) -> &str {
    output.lines().next().unwrap_or_default()
}

impl Monitor<'_> {
    /// Publishes every change of the entry and of the report, which `wanted` has in that order. It runs
    /// beside the calls to the ring, so that an outage delays no check.
    ///
    /// It publishes `Some(Ok(value))` for a key that should exist, `Some(Err(reason))` for one that should
    /// not, and `None` while that is undecided.
    pub(super) async fn run(&self, wanted: [watch::Sender<Wanted>; 2]) -> ! {
        let mut thresholds = vec![self.thresholds.clone(); self.checks.len()];
        let unknown =
            |check: &HealthCheck| ReportedCheck { url: check.url.clone(), ..ReportedCheck::default() };
        let mut states: Vec<ReportedCheck> = self.checks.iter().map(unknown).collect();
        loop {
            let outcomes =
                join_all(self.checks.iter().map(|check| check.run(self.connect(check), self.interval))).await;
            for ((outcome, thresholds), state) in outcomes.into_iter().zip(&mut thresholds).zip(&mut states) {
                let is_healthy = outcome.status == Status::Passing
                    || outcome.status == Status::Warning && self.has_warnings;
                // `record` is false for a result that contradicts the check's health, until enough such
                // results have come in a row. A result with the same summary is no change.
                if thresholds.record(is_healthy) && summary(&outcome.output) != summary(&state.output) {
                    (state.status, state.output) =
                        (if is_healthy { outcome.status } else { Status::Critical }, outcome.output);
                }
            }
            let entry = match states.iter().find(|state| state.status == Status::Critical) {
                // A check starts as critical, without an output. Until it has a result that counts, the entry
                // is undecided.
                Some(failing) => {
                    (!failing.output.is_empty()).then(|| Err(summary(&failing.output).to_owned()))
                }
                None => Some(Ok(self.details.to_value())),
            };
            for (sender, new) in wanted.iter().zip([entry, Some(Ok(report(&self.details, states.clone())))]) {
                if *sender.borrow() != new {
                    sender.send_replace(new);
                }
            }
            sleep(self.interval).await;
        }
    }

    async fn connect(&self, check: &HealthCheck) -> io::Result<MaybeTlsStream> {
        let socket = net::connect(check.host(), check.port()).await?;
        let Some(alpn) = check.alpn() else { return Ok(MaybeTlsStream::Plain(socket)) };
        let config = self.files.load().and_then(|c| c.to_server(&[alpn])).map_err(io::Error::other)?;
        tls::connect(config, check.host(), socket).await
    }
}
