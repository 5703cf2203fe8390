//! Renews the [sign of life](destination::sign_of_life) of an idle ring. A ring that saves a delta writes it together with that.

use super::Schedule;
use super::chain_record::ChainRecord;
use super::claim::Claim;
use super::worker::Worker;
use destination::pace::Supervision;
use destination::sign_of_life::{INTERVALS_PER_RENEWAL, SignOfLife};
use errors::Diagnostic;
use tokio::time::Instant;
use tracing::debug;

impl Schedule<'_> {
    /// It has its own thread, so that a destination which does not answer never keeps an idle ring from renewing its turn.
    pub(super) async fn renew_sign_of_life(&self) {
        let (mut worker, interval) = (Worker::default(), self.settings.delta_interval());
        let (mut announced, mut due) = (None, Instant::now());
        loop {
            let (_, ring, records) = self.next_poll().await;
            let is_holding = *self.api.administration.backups.is_holding.borrow();
            let record = ChainRecord::read(&records);
            let (true, Some(link)) = (is_holding, record.saved_link()) else { continue };
            let is_new = announced.replace(link) != Some(link);
            if !is_new && Instant::now() < due {
                continue;
            }
            due = Instant::now() + interval * INTERVALS_PER_RENEWAL;
            if is_new && link.number() > 0 {
                continue;
            }
            let sign = SignOfLife { link: link.file(), time_ms: record.saved_time_ms, interval };
            let location = self.settings.location.clone();
            let write = move |_: &Supervision| -> Result<(), Diagnostic> {
                sign.write(&*destination::open(&location, &config::environment()?)?, ring)
            };
            if let Err(error) = worker.run(&self.settings.location, write).await {
                debug!(cause = error.cause, "cannot renew the sign of life");
            }
        }
    }
}
