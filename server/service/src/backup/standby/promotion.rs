//! Opens a standby at the last point that it has committed. It needs neither the source nor the destination.
//!
//! Each step is recorded before the next begins, so any node can finish a promotion that was interrupted.
//!
//! Invariant: no partition is opened before all hold the same point.

use super::record::{Point, Promotion, StandbyRecord};
use super::{now_ms, unexpected_reply};
use crate::Api;
use auth::{Caller, Permission};
use errors::{Diagnostic, count_text};
use messages::api::standby::{StandbyReply, StandbyRequest};
use proto::error::ApiError;
use proto::v1;
use ring::RingId;
use store::first_version::first_version;
use store::restore::RestoreState;
use store::standby::StandbyStep;
use tracing::{debug, info, warn};

/// A step is repeated if the follower or another promotion has changed the record first.
const STEPS_MAX: u32 = 20;

fn refusal(cause: impl Into<String>, fix: &str) -> Diagnostic {
    Diagnostic::new(errors::NOT_PROMOTABLE, "the ring was not promoted", cause, fix)
}

impl Api {
    /// Opens a standby. It may be repeated.
    pub async fn promote(&self) -> Result<v1::PromoteResponse, ApiError> {
        self.handle.caller().authorize(Permission::Write(&[]))?;
        self.handle.caller().authorize(Permission::Administer("promote"))?;
        Ok(self.on_behalf_of(Caller::default()).complete_promotion(true).await?)
    }

    /// Unless it `may_begin` a promotion, it only finishes one that has begun.
    pub(super) async fn complete_promotion(
        &self,
        may_begin: bool,
    ) -> Result<v1::PromoteResponse, Diagnostic> {
        let mut was_open = true;
        for _ in 0..STEPS_MAX {
            let (record, read) = StandbyRecord::sync(self).await?;
            let record = record.unwrap_or_default();
            let Some(point) = record.point.clone() else { return Err(self.without_point().await) };
            debug!(step = ?record.promotion, "the standby is being promoted");
            if let Some(pause) = self.info.settings.standby.as_ref().and_then(|settings| settings.step_pause)
            {
                tokio::time::sleep(pause).await;
            }
            let (promotion, lost) = match record.promotion {
                Promotion::NotAsked if may_begin => (Promotion::Stopping, 0),
                Promotion::Stopping => match self.take_standby_step(point.stage, StandbyStep::Apply).await? {
                    0 => (Promotion::Opening, 0),
                    lost => (Promotion::NotAsked, lost),
                },
                Promotion::Opening => {
                    self.open_partitions(&point).await?;
                    (Promotion::Done, 0)
                }
                Promotion::NotAsked | Promotion::Done => {
                    let source_ring = record.source.map(|id| RingId(id).to_string()).unwrap_or_default();
                    let Point { file, time_ms, .. } = point;
                    return Ok(v1::PromoteResponse {
                        was_open,
                        source_ring,
                        point: file,
                        point_time_ms: time_ms,
                    });
                }
            };
            was_open = false;
            let is_written = StandbyRecord { promotion, ..record }.replace(self, &read, Vec::new()).await?;
            if is_written && lost > 0 {
                let cause = format!("{} lost their part of its point", count_text(lost, "partition"));
                return Err(refusal(cause, "wait until 'kvnode status' shows that it is loaded again"));
            } else if is_written && promotion == Promotion::Done {
                info!(point = point.file, "the standby was promoted, and serves clients");
            }
        }
        Err(crate::error::failure(&messages::Failure::Busy, "").diagnostic().clone())
    }

    async fn without_point(&self) -> Diagnostic {
        match self.node_status().await.ok().and_then(|status| self.standby_status(&status)) {
            Some(_) => refusal(
                "it holds no whole point of its source yet",
                "'kvnode status' shows what it is waiting for",
            ),
            None => {
                refusal("it is not a standby", "pass a node that was started with --standby-of to --endpoint")
            }
        }
    }

    async fn open_partitions(&self, point: &Point) -> Result<(), Diagnostic> {
        let now_ms = now_ms();
        let promote =
            StandbyStep::Promote { first_version: first_version(point.version_max, now_ms), now_ms };
        if self.take_standby_step(point.stage, promote.clone()).await? > 0 {
            // A salvage since the last step has emptied a partition, as it could in any open ring, or has set it back.
            self.take_standby_step(point.stage, StandbyStep::Apply).await?;
            self.take_standby_step(point.stage, promote).await?;
            let reply = self.ask_standby(StandbyRequest::Inspect).await?;
            let StandbyReply::States { states, .. } = reply else { return Err(unexpected_reply(reply)) };
            if states.iter().any(RestoreState::is_closed) {
                let cause = "a salvage during the promotion has left a partition with an incomplete point";
                return Err(refusal(cause, "restore the source's backups into a new ring"));
            }
        }
        if point.has_former_prefixes
            && let Err(error) = self.convert_prefixes().await
        {
            let fix = "give users who had a collection through a prefix of its name 'kvnode user grant --collection'";
            warn!(
                cause = error.diagnostic().cause,
                fix, "cannot convert the permissions of the source's users"
            );
        }
        Ok(())
    }
}
