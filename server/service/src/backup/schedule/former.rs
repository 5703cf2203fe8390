//! Keeps a new ring from serving as empty while its destination has the backups of a former one.
//!
//! A node looks into the destination when it starts, because the core must know at once whether a ring that
//! it creates is closed.
//!
//! Invariant: without an operator, a new ring is opened only after a listing of the destination has shown no
//! backup.

use super::record::sentence;
use super::worker::Worker;
use crate::Api;
use config::backup::Location;
use core::time::Duration;
use destination::listing::Listing;
use destination::pace::Supervision;
use errors::Diagnostic;
use proto::error::ApiError;
use proto::v1;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// How long the destination may delay a node's start.
const LOOK_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const OPEN_ATTEMPTS_MAX: u32 = 30;
/// The transient errors of a ring that is still forming.
const PASSING: [&errors::Code; 5] = [
    errors::NO_QUORUM,
    errors::OUTCOME_UNKNOWN,
    errors::NODE_BUSY,
    errors::NODE_NOT_READY,
    errors::BACKUP_INTERRUPTED,
];
/// A listing that blocks for this long counts as failed.
const STUCK_AFTER: Duration = Duration::from_mins(1);

/// What a starting node knows about the backups in its destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormerBackups {
    /// It has none, or the node has no destination.
    Absent,
    /// It has some.
    Present,
    /// It could not be read in time.
    Unknown,
}

async fn has_backups(worker: &mut Worker, location: &Location) -> Result<bool, Diagnostic> {
    let own = location.clone();
    let list = move |_: &Supervision| {
        let storage = destination::open(&own, &config::environment()?)?;
        Ok(!Listing::read(&*storage, None)?.restorable(&*storage)?.is_empty())
    };
    worker.run(location, list).await
}

impl FormerBackups {
    /// Lists a destination.
    pub async fn look(location: &Location) -> FormerBackups {
        match timeout(LOOK_TIMEOUT, has_backups(&mut Worker::default(), location)).await {
            Ok(Ok(false)) => FormerBackups::Absent,
            Ok(Ok(true)) => FormerBackups::Present,
            Ok(Err(_)) | Err(_) => FormerBackups::Unknown,
        }
    }

    /// Follows up at the node that has created the ring: says why the ring is closed, or opens it if there is
    /// nothing to restore.
    pub async fn settle(self, api: Api) {
        let Some(settings) = &api.info.settings.backup else { return };
        let (destination, mut worker) = (&settings.location, Worker::new(STUCK_AFTER));
        let (mut found, mut has_warned) = (self, false);
        // The ring stays closed until a listing succeeds, however long that takes (see the invariant).
        while found == FormerBackups::Unknown {
            let listed = has_backups(&mut worker, destination).await;
            // An operator may have opened the ring, or begun a restore, in the meantime.
            if !api.is_closed_and_empty().await {
                return;
            }
            match listed {
                Ok(true) => found = FormerBackups::Present,
                Ok(false) => return api.open_for_lack_of_backups(destination).await,
                Err(error) => {
                    if !core::mem::replace(&mut has_warned, true) {
                        let fix = "repair the destination, or run 'kvnode open' to start without data";
                        warn!(
                            fix,
                            "the new ring stays closed until it can look for backups: {}",
                            sentence(&error)
                        );
                    }
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
        if found == FormerBackups::Present {
            let fix = "run 'kvnode restore' with that destination, or 'kvnode open' to start without data";
            warn!(%destination, fix, "the new ring awaits a restore, because the destination has backups");
        }
    }
}

impl Api {
    /// Whether the ring awaits a restore that has not begun.
    async fn is_closed_and_empty(&self) -> bool {
        self.node_status()
            .await
            .is_ok_and(|status| status.availability.awaits_restore && !status.availability.is_restore_begun)
    }

    async fn open_for_lack_of_backups(&self, destination: &Location) {
        let mut result = self.open_without_data().await;
        for _ in 1..OPEN_ATTEMPTS_MAX {
            // Any other error means that an operator has taken over.
            if !result.as_ref().is_err_and(|error| PASSING.contains(&error.diagnostic().code)) {
                break;
            }
            sleep(RETRY_INTERVAL).await;
            result = self.open_without_data().await;
        }
        match result {
            Ok(()) => {
                info!(%destination, "opened the new ring, because the destination has no backup to restore")
            }
            Err(error) => {
                warn!(fix = "run 'kvnode open'", "cannot open the new ring: {}", error.diagnostic().message)
            }
        }
    }

    /// Does what `kvnode open` does: a restore that loads nothing. Versions start from the clock, as in any
    /// new ring, so that none of a former ring is issued again.
    async fn open_without_data(&self) -> Result<(), ApiError> {
        let first_version =
            store::first_version::VersionScale::Short.version_at(telemetry::moment::Moment::now().unix_ms());
        let begun =
            self.begin_restore(v1::BeginRestoreRequest { first_version, ..Default::default() }).await?;
        self.finish_restore(v1::FinishRestoreRequest { restore: begun.restore }).await
    }
}
