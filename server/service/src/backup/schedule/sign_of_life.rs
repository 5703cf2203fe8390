//! Writes the [sign of life](destination::sign_of_life) after each delta, and renews that of an idle ring. It
//! is a small file that names the newest chain link, and tells a standby that its source still runs.
//!
//! The writer has its own thread and connection, so a write that hangs delays neither a delta nor the renewal
//! of this node's turn for backups. Of the signs that become due meanwhile, only the latest is written.

use super::Schedule;
use super::chain_record::ChainRecord;
use super::claim::Claim;
use super::worker::Worker;
use config::backup::Location;
use core::time::Duration;
use destination::chain::ChainLinkId;
use destination::pace::Supervision;
use destination::sign_of_life::{HourlyWriter, INTERVALS_PER_RENEWAL, SignOfLife};
use destination::storage::Storage;
use errors::Diagnostic;
use messages::compat::Level;
use parking_lot::Mutex;
use ring::RingId;
use std::sync::mpsc::{self, Receiver, Sender};
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::debug;

/// After this long, the destination is opened again, which reads its credentials again.
const OPEN_TIME_MAX: Duration = Duration::from_mins(15);

/// A sign that is due.
#[derive(Debug)]
struct DueSign {
    ring: RingId,
    link: ChainLinkId,
    time_ms: u64,
    /// Dropping it closes the channel that `Signs::announce` has returned. `None` for a renewal.
    _waiter: Option<Sender<()>>,
}

/// Passes the signs of new deltas to the writer.
#[derive(Debug, Default)]
pub(super) struct Signs {
    latest: Mutex<Option<DueSign>>,
    arrived: Notify,
}

impl Signs {
    /// Asks the writer for the sign of a new link. The returned channel closes when that write has ended, or
    /// a later sign has replaced it.
    pub(super) fn announce(&self, ring: RingId, link: ChainLinkId, time_ms: u64) -> Receiver<()> {
        let (waiter, ended) = mpsc::channel();
        *self.latest.lock() = Some(DueSign { ring, link, time_ms, _waiter: Some(waiter) });
        self.arrived.notify_one();
        ended
    }

    async fn next(&self) -> DueSign {
        loop {
            self.arrived.notified().await;
            if let Some(due) = self.latest.lock().take() {
                return due;
            }
        }
    }
}

/// What the thread keeps from one sign to the next.
#[derive(Default)]
struct Writer {
    hourly: HourlyWriter,
    /// The destination, and when it was opened. `None` at first, and after an error.
    open: Option<(Box<dyn Storage + Send>, Instant)>,
}

impl Writer {
    fn write(
        &mut self,
        location: &Location,
        ring: RingId,
        sign: &SignOfLife,
        level: Level,
    ) -> Result<(), Diagnostic> {
        let (storage, opened_at) = match self.open.take() {
            Some((storage, opened_at)) if opened_at.elapsed() < OPEN_TIME_MAX => (storage, opened_at),
            Some(_) | None => {
                (destination::open_sendable(location, &config::environment()?)?, Instant::now())
            }
        };
        // Each hour has its own file from level 8 on. Earlier releases know only a single file.
        if level.includes(Level::L8) {
            self.hourly.write(&*storage, ring, sign)?;
        } else {
            sign.write_single(&*storage, ring)?;
        }
        self.open = Some((storage, opened_at));
        Ok(())
    }
}

impl Schedule<'_> {
    /// The writer's loop, which never returns. It writes each sign that is announced, and otherwise that of
    /// the link which the ring has recorded.
    pub(super) async fn renew_sign_of_life(&self) {
        let (mut worker, mut writer) = (Worker::default(), Writer::default());
        let (mut written, mut renew_at) = (None, Instant::now());
        let interval = self.settings.delta_interval();
        loop {
            let due = tokio::select! {
                biased;
                due = self.api.administration.backups.signs.next() => due,
                due = self.recorded_sign(written, renew_at) => due,
            };
            let Ok(status) = self.api.node_status().await else { continue };
            let (location, ring) = (self.settings.location.clone(), due.ring);
            let sign = SignOfLife { link: due.link.file(), time_ms: due.time_ms, interval };
            let level = status.durability.feature_level;
            let write = move |_: &Supervision| {
                let result = writer.write(&location, ring, &sign, level);
                Ok((writer, result))
            };
            let ended = worker.run(&self.settings.location, write).await;
            let result;
            // The writer was moved to the worker's thread, so it is lost if that thread hangs or does not
            // start.
            (writer, result) = ended.unwrap_or_else(|stuck| (Writer::default(), Err(stuck)));
            if let Err(error) = result {
                debug!(cause = error.cause, "cannot write the sign of life");
            }
            // A failed write is not repeated. The next link or renewal makes up for it.
            (written, renew_at) = (Some(due.link), Instant::now() + interval * INTERVALS_PER_RENEWAL);
        }
    }

    /// Waits until this node holds the turn, and either `renew_at` has passed or the ring has recorded a link
    /// after the `written` one, such as a new base.
    async fn recorded_sign(&self, written: Option<ChainLinkId>, renew_at: Instant) -> DueSign {
        let place = |link: ChainLinkId| (link.sequence(), link.number());
        loop {
            let (_, ring, records) = self.next_poll().await;
            let is_holding = *self.api.administration.backups.is_holding.borrow();
            let record = ChainRecord::read(&records);
            let (true, Some(link)) = (is_holding, record.saved_link()) else { continue };
            if Some(place(link)) > written.map(place) || Instant::now() >= renew_at {
                return DueSign { ring, link, time_ms: record.saved_time_ms, _waiter: None };
            }
        }
    }
}
