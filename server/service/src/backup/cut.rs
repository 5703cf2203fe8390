//! Pins the cut that a backup reads, and builds the header that describes it.
//!
//! Invariant: however a backup ends, the core drops the backup's state, and so releases its pins.

use super::mismatch;
use crate::Api;
use auth::Caller;
use backup::{ChainLinkCut, ExpiryTimes, Header};
use bytes::Bytes;
use messages::api::NodeStatus;
use messages::api::backup::{BackupReply, BackupRequest, CutPosition};
use proto::error::ApiError;
use runtime::task;
use std::collections::BTreeMap;
use store::backup::BackupPosition;
use telemetry::moment::Moment;

/// The most cuts that a chain link takes while users or indexes keep changing.
const CUTS_MAX: usize = 3;
/// The most requests for one cut. Partitions pause after a cut before they allow the next, and between
/// distant nodes that pause can outlast a request.
const REQUESTS_MAX: usize = 6;

/// Repeats a request for as long as it finds no cut, up to [`REQUESTS_MAX`] times.
async fn wait_for_cut<T, F>(mut request: impl FnMut() -> F) -> Result<T, ApiError>
where
    F: Future<Output = Result<T, ApiError>>,
{
    for _ in 1..REQUESTS_MAX {
        let result = request().await;
        if !matches!(&result, Err(error) if error.diagnostic().code == errors::BACKUP_NO_CUT) {
            return result;
        }
    }
    request().await
}

/// Converts the remaining TTLs of a page that has just been read into Unix times of expiry. Any delay since
/// the read makes them later, and never earlier.
pub(super) fn expiry_times(mut left_ms: BTreeMap<BackupPosition, u64>) -> ExpiryTimes {
    let now_ms = Moment::now().unix_ms();
    left_ms.values_mut().for_each(|ms| *ms = ms.saturating_add(now_ms));
    left_ms
}

/// A backup that the core has begun. Dropping it releases its pins.
pub(super) struct PinnedCut {
    /// It has the node's own permissions, because the caller may lose the permission to end the backup.
    node: Api,
    /// The core's id of the backup.
    pub(super) backup: u64,
    pub(super) entries_estimate: u64,
    /// Whether the last page was read, with which the core ends the backup by itself.
    pub(super) is_read: bool,
}

impl PinnedCut {
    pub(super) fn new(api: &Api, backup: u64, entries_estimate: u64) -> PinnedCut {
        PinnedCut { node: api.on_behalf_of(Caller::default()), backup, entries_estimate, is_read: false }
    }
}

impl Drop for PinnedCut {
    fn drop(&mut self) {
        if !self.is_read {
            let (node, backup) = (self.node.clone(), self.backup);
            // If this fails, the backup's state expires.
            task::spawn(async move { drop(node.backup_step(BackupRequest::End { backup }).await) });
        }
    }
}

impl Api {
    /// The header of a backup of the whole ring, whose instant has just been pinned. `version_max` is the
    /// highest version in the cut.
    pub(super) fn header(&self, status: &NodeStatus, version_max: u64, ring_records: Bytes) -> Header {
        Header {
            ring_records,
            time_ms: Moment::now().unix_ms(),
            ring: status.ring.map_or(0, |ring| ring.0),
            version_max,
            release: self.info.version.to_owned(),
            replicas: status.replication_factor.into(),
            ..Header::default()
        }
    }

    /// Pins the cut of a chain link: of the delta from the position `since`, or with `None` of a base. The
    /// header is that of a full backup in both cases.
    ///
    /// The header has the ring's own records, such as users, which are not part of a cut. If they are the
    /// same before and after the cut, they were so at its instant. Otherwise the cut is taken again.
    pub(super) async fn begin_link(
        &self,
        since: Option<CutPosition>,
    ) -> Result<(PinnedCut, Header, ChainLinkCut), ApiError> {
        let status = self.node_status().await?;
        // `false`: a chain link is never partial, so it fails if these records cannot be read.
        let mut before = self.ring_records_for_backup(false).await?;
        let mut cuts = 0;
        loop {
            let (cut, link, version_max) = wait_for_cut(|| self.pin_link(since.clone())).await?;
            let header = self.header(&status, version_max, Bytes::new());
            let after = self.ring_records_for_backup(false).await?;
            cuts += 1;
            // The last cut settles for the records from just after it.
            if after == before || cuts == CUTS_MAX {
                return Ok((cut, Header { ring_records: after, ..header }, link));
            }
            before = after;
        }
    }

    /// Asks the core for one cut. Also returns the highest version in it.
    async fn pin_link(&self, since: Option<CutPosition>) -> Result<(PinnedCut, ChainLinkCut, u64), ApiError> {
        let reply = self.backup_step(BackupRequest::BeginChainLink { since }).await?;
        let BackupReply::ChainLinkBegun {
            backup,
            version_max,
            entries_estimate,
            position,
            partitions,
            founding_replicas,
        } = reply
        else {
            return Err(mismatch(reply));
        };
        let link = ChainLinkCut { position: position.0.into(), partitions, founding_replicas };
        Ok((PinnedCut::new(self, backup, entries_estimate), link, version_max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::backup_error;
    use messages::api::backup::BackupError;

    #[tokio::test]
    async fn a_link_outwaits_the_pause_after_another_cut_but_no_other_error() {
        for (error, failures, expected) in [
            (BackupError::NoConsistentCut, 3, (true, 4)),
            (BackupError::NoConsistentCut, 100, (false, REQUESTS_MAX)),
            (BackupError::PositionInvalid, 3, (false, 1)),
        ] {
            let mut requests = 0_usize;
            let result = wait_for_cut(|| {
                requests += 1;
                core::future::ready(if requests > failures { Ok(()) } else { Err(backup_error(&error)) })
            })
            .await;
            assert_eq!((result.is_ok(), requests), expected);
        }
    }
}
