//! Opens a standby at the last point that it has committed, after it has caught up. A *point* here is the
//! source's state at one chain link. A promotion works even if the destination cannot be read.
//!
//! A promotion first commits no further stage, and checks that all partitions hold the point (`Stopping`). It
//! then opens them (`Opening`). Each step is recorded before the next begins, so any node can finish a
//! promotion that was interrupted. The *follower* is the node that applies the source's backups.
//!
//! Invariants:
//! 1. No partition is opened before all hold the same point.
//! 2. A point that may be of another copy of the source is opened only if the operator has named it.

use super::catch_up::{CaughtUp, refusal, undecided};
use super::record::Wanted;
use super::{now_ms, unexpected_reply};
use crate::Api;
use crate::backup::role::{Point, Promotion, StandbyRecord};
use crate::backup::schedule::tenure;
use crate::backup::schedule::worker::Worker;
use auth::Permission;
use core::time::Duration;
use destination::line::Tenure;
use errors::{Diagnostic, count_text};
use messages::api::standby::{StandbyReply, StandbyRequest};
use proto::error::ApiError;
use proto::v1;
use ring::RingId;
use store::first_version::first_version;
use store::restore::RestoreState;
use store::standby::StandbyStep;
use tokio::time::timeout;
use tracing::{debug, info, warn};

/// A step is repeated if the follower or another promotion has changed the record first.
const STEPS_MAX: u32 = 20;
/// How long it may delay the result to mark the new tenure in the destination. The backup schedule repeats
/// that.
const MARK_TIMEOUT: Duration = Duration::from_secs(1);

/// Fails unless the standby may be opened at the point that it holds now.
fn check_point(point: &Point, caught_up: &CaughtUp, at: &str) -> Result<(), Diagnostic> {
    if let Some(required) = caught_up.required.as_ref().filter(|file| **file != point.file) {
        return Err(refusal(format!("it has moved on from {required} meanwhile"), "repeat the command"));
    } else if point.fork.is_some() && point.file != at {
        return Err(undecided("two copies of its source have saved to the destination".to_owned(), point));
    }
    Ok(())
}

impl Api {
    /// Opens a standby. The work is an *errand*, which outlasts this call, and for which a repeated call
    /// waits.
    pub async fn promote(&self, request: v1::PromoteRequest) -> Result<v1::PromoteResponse, ApiError> {
        self.handle.caller().authorize(Permission::Write(&[]))?;
        self.handle.caller().authorize(Permission::Administer("promote"))?;
        let (node, at) = (self.for_errand(), request.at.clone());
        let work = async move { node.run_promotion(&at).await };
        let (errand, patience) =
            (&self.administration.standby.promotion, self.info.settings.core.operation_deadline);
        Ok(errand.attend("promotion", request.at, patience, work).await?)
    }

    async fn run_promotion(&self, at: &str) -> Result<v1::PromoteResponse, Diagnostic> {
        let record = StandbyRecord::sync(self).await?.0.unwrap_or_default();
        let caught_up = match &record.point {
            Some(held) if record.is_following() => self.catch_up(&record, held, at).await?,
            Some(_) | None => CaughtUp::default(),
        };
        let done = self.complete_promotion(Some((&caught_up, at))).await?;
        Ok(v1::PromoteResponse { shortfall: caught_up.shortfall, ..done })
    }

    /// Takes the steps of a promotion. `asked` has the result of catching up, and the point that the operator
    /// has named, or an empty string. Without it, this only finishes a promotion that has begun.
    pub(super) async fn complete_promotion(
        &self,
        asked: Option<(&CaughtUp, &str)>,
    ) -> Result<v1::PromoteResponse, Diagnostic> {
        // It stays true if there was no step left to take.
        let mut was_open = true;
        for _ in 0..STEPS_MAX {
            let (record, read) = StandbyRecord::sync(self).await?;
            let mut record = record.unwrap_or_default();
            if record.demotion.is_some() {
                let fix = "wait until 'kvnode status' shows that it follows the other site; 'kvnode demote --undo' opens it \
                           with its own data";
                return Err(refusal(
                    "it was demoted or replaced, and holds no point of another ring yet",
                    fix,
                ));
            }
            let Some(point) = record.point.clone() else { return Err(self.without_point().await) };
            debug!(step = ?record.promotion, "the standby is being promoted");
            if let Some(pause) = self.info.settings.standby.as_ref().and_then(|settings| settings.step_pause)
            {
                tokio::time::sleep(pause).await;
            }
            let (ring, mut writes) = (self.ring_id().await?, Vec::new());
            // The next step to record, and the number of partitions that have lost the point.
            let (promotion, lost) = match (record.promotion, asked) {
                (Promotion::NotAsked, Some((caught_up, at))) => {
                    check_point(&point, caught_up, at)?;
                    record.is_complete = caught_up.is_complete;
                    // Withdraws the request that the follower look for new backups at once.
                    writes.push(Wanted::deletion());
                    (Promotion::Stopping, 0)
                }
                (Promotion::Stopping, _) => {
                    // The result is the number of partitions that refuse. If there are any, the promotion is
                    // withdrawn.
                    match self.take_standby_step(point.stage, StandbyStep::Apply).await? {
                        0 => {
                            let source =
                                point.tenure().unwrap_or(Tenure::first(RingId(record.source.unwrap_or(0))));
                            writes.push(tenure::begin(ring, &read, source, point.time_ms));
                            (Promotion::Opening, 0)
                        }
                        lost => (Promotion::NotAsked, lost),
                    }
                }
                (Promotion::Opening, _) => {
                    // The old site closes itself when it finds this mark.
                    let mut worker = Worker::default();
                    let mark = self.mark_tenure(&mut worker, tenure::of(ring, &read), None);
                    tokio::join!(self.open_partitions(&point), timeout(MARK_TIMEOUT, mark)).0?;
                    (Promotion::Done, 0)
                }
                (Promotion::NotAsked | Promotion::Done, _) => {
                    return Ok(v1::PromoteResponse {
                        was_open,
                        source_ring: record.source.map(|id| RingId(id).to_string()).unwrap_or_default(),
                        point: point.file,
                        point_time_ms: point.time_ms,
                        is_complete: record.is_complete,
                        shortfall: String::new(),
                    });
                }
            };
            was_open = false;
            let is_written = StandbyRecord { promotion, ..record }.replace(self, &read, writes).await?;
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
            // A salvage since the last step has emptied a partition, as it could in any open ring, or has set
            // it back.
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
