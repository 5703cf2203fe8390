//! Saves the last writes before a node stops.
//!
//! A node cannot tell whether the others are about to stop too, and a cut needs them. So each stopping node writes a *request* to the
//! ring, and stays until the holder of the turn for deltas has answered it.
//!
//! Invariants:
//! 1. An answer means that every write that was acknowledged before the request is saved.
//! 2. A destination delays a stop only for a bounded time.

use super::chain_record::ChainRecord;
use super::claim::Claim;
use super::record::ScheduleRecord;
use crate::Api;
use crate::ring_collection::{RecordWrite, RingRecords};
use config::backup::BackupSettings;
use core::time::Duration;
use destination::save::Occasion;
use jiff::Timestamp;
use messages::api::{NodeStatus, Phase};
use proto::error::ApiError;
use store::Key;
use telemetry::moment::Moment;
use tokio::time::timeout;
use tracing::{info, warn};

/// Only its revision matters.
pub(super) const REQUEST_KEY: &[u8] = b"backup/stop";
/// How long saving may delay a stop. Docker allows ten seconds, of which a node with peers needs most for its handover.
const SAVE_TIMEOUT: Duration = Duration::from_secs(4);
const LONE_SAVE_TIMEOUT: Duration = Duration::from_secs(8);
/// After this long, the others take the turn over as they do from a node that has died.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

fn request_in(records: &RingRecords) -> Option<u64> {
    records.get(REQUEST_KEY).map(|record| record.revision)
}

/// The revision of the latest request that this node has seen.
pub(super) fn last_request(api: &Api) -> Option<u64> {
    request_in(&*api.ring_collection.copy()?)
}

/// Completes when this node sees a later request.
pub(super) async fn request_after(api: &Api, seen: Option<u64>) {
    until(api, |records| request_in(records) > seen).await;
}

async fn until(api: &Api, is_done: impl Fn(&RingRecords) -> bool) {
    // It cannot fail: `api` holds the sender.
    _ = api.ring_collection.copies().wait_for(|copy| copy.as_deref().is_some_and(&is_done)).await;
}

/// Whether a full backup that was claimed after `before` has succeeded.
fn has_new_backup(before: &ScheduleRecord, now: &ScheduleRecord) -> bool {
    let is_new =
        now.success != before.success && now.success.as_ref().is_some_and(|last| last.lag().is_some());
    is_new && now.sequence > before.sequence && !now.is_running && now.failures == 0
}

impl Api {
    /// Has the ring save its writes, logs how far that got, and leaves the turn for deltas to the other nodes for good.
    pub async fn save_before_stop(&self) {
        let Some(settings) = &self.info.settings.backup else { return };
        let view = &self.administration.backups;
        if let Ok(Ok(status)) = timeout(RELEASE_TIMEOUT, self.node_status()).await
            && status.phase == Phase::Member
            && crate::backup::standby::is_saving(&status, &self.ring_collection.copy().unwrap_or_default())
        {
            self.save_and_log(settings, &status).await;
        }
        view.stopping.cancel();
        _ = timeout(RELEASE_TIMEOUT, view.is_holding.subscribe().wait_for(|is_holding| !is_holding)).await;
    }

    async fn save_and_log(&self, settings: &BackupSettings, status: &NodeStatus) {
        let is_alone = status.members_alive <= 1;
        let is_continuous = settings.is_continuous;
        let limit = if is_alone { LONE_SAVE_TIMEOUT } else { SAVE_TIMEOUT };
        let began = Moment::now();
        let cause = if status.partitions_without_quorum > 0 {
            "the ring has no quorum".to_owned()
        } else if !is_continuous && !is_alone {
            // Otherwise a rolling restart would begin a full backup at every node.
            return info!(saved_until = self.saved_until(), "the backups are left to the other nodes");
        } else {
            match timeout(
                limit.min(self.info.settings.core.stop_timeout / 2),
                self.save_writes(is_continuous),
            )
            .await
            {
                Ok(Ok(false)) => return,
                Ok(Ok(true)) => {
                    return info!(
                        saved_until = time_text(began),
                        "the backups have every write from before the stop"
                    );
                }
                Ok(Err(error)) => error.diagnostic().message.clone(),
                Err(_) => "saving them takes too long".to_owned(),
            }
        };
        let fix = "before you stop all nodes, run 'kvnode backup --now'";
        warn!(saved_until = self.saved_until(), fix, "the backups may lack the last writes: {cause}");
    }

    /// The time up to which the destination has all writes.
    fn saved_until(&self) -> String {
        let Some(unsaved) = self.administration.backups.unsaved() else { return "never".to_owned() };
        time_text(Moment::now().before(u64::try_from(unsaved.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Returns when all earlier writes are saved, or `false` if there has never been one.
    async fn save_writes(&self, is_continuous: bool) -> Result<bool, ApiError> {
        let records = self.ring_collection.sync().await?;
        if !self.has_held_data(&records).await? && !self.has_contents().await {
            return Ok(false);
        } else if !is_continuous {
            let answer = self.administration.backups.requests.add(Occasion::Request)?;
            answer.await.map_err(|_| super::claim::superseded())??;
            return Ok(true);
        }
        let write = RecordWrite { key: Key::new(REQUEST_KEY), bytes: Some(Vec::new()) };
        let own = self.ring_collection.write(&self.collections, vec![write]).await?;
        let before = ScheduleRecord::read(&records);
        until(self, |records| {
            // The later requests are of nodes that stop at the same time, and whose cut needs this one.
            ChainRecord::read(records).answered >= request_in(records).max(Some(own))
                || has_new_backup(&before, &ScheduleRecord::read(records))
        })
        .await;
        Ok(true)
    }
}

fn time_text(moment: Moment) -> String {
    let time = i64::try_from(moment.unix_ms()).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or_default().to_string()
}
