//! Demotes a ring: closes it to clients and saves its last writes, so that a standby can take over. It also
//! undoes that.
//!
//! The current step is in the `StandbyRecord` of the ring's own collection. Each step is recorded before the
//! next begins, so any node can finish a demotion that was interrupted.
//!
//! - `Closing`: each partition logs a *fence*, after which it applies no client's write.
//! - `Saving`: the last backup is taken.
//! - `Marking`: an empty file in the destination *marks* the end of the ring's tenure. `Done` follows.
//!
//! A ring is *replaced* if another, its *successor*, has begun a later tenure (`destination::line`). It then
//! waits in the step `Replaced` after `Closing`, until an operator demotes it.
//!
//! Invariants:
//! 1. The last backup begins after every partition has logged its fence, so it has every acknowledged write.
//! 2. A ring whose end may be marked opens again only after it has marked a later tenure.
//! 3. A ring that was replaced keeps its data until an operator demotes it.
//!
//! Source: `docs/design/standby.md`, "Demotion".

use super::{POLL_INTERVAL, Unchanged, unexpected_reply};
use crate::Api;
use crate::backup::role::{Demotion, DemotionStep, Promotion, StandbyRecord};
use crate::backup::schedule::last_save::pausing_writes;
use crate::backup::schedule::tenure;
use crate::backup::schedule::worker::Worker;
use crate::backup::{backup_error, diagnostic};
use crate::ring_collection::{RecordWrite, RingRecords};
use auth::{Caller, Permission};
use core::time::Duration;
use destination::line::Tenure;
use errors::Diagnostic;
use messages::api::backup::BackupError;
use messages::api::standby::{StandbyReply, StandbyRequest};
use messages::compat::Capability;
use proto::error::ApiError;
use proto::v1;
use store::restore::RestoreState;
use tokio::time::sleep;
use tracing::{debug, info, warn};

/// Another node goes on with a demotion whose record has not changed for this long.
const TAKEOVER_AFTER: Duration = Duration::from_secs(3);
/// Bounds the loops over steps. A step is repeated if another node has changed a record first.
const STEPS_MAX: u32 = 40;

fn refusal(cause: impl Into<String>, fix: &str) -> Diagnostic {
    Diagnostic::new(errors::NOT_DEMOTABLE, "the ring was not demoted", cause, fix)
}

fn busy() -> Diagnostic {
    diagnostic(crate::error::failure(&messages::Failure::Busy, ""))
}

/// Adds to an error that the ring is closed.
fn unfinished(error: Diagnostic, is_replaced: bool) -> Diagnostic {
    let way_out = match is_replaced {
        true => "a restart without --backup-to gives up the writes that only this ring has",
        false => "'kvnode demote --undo' opens the ring again",
    };
    Diagnostic {
        message: "the demotion is unfinished, and the ring stays closed to clients".to_owned(),
        cause: format!("{}: {}", error.message, error.cause),
        fix: format!("{}; the nodes keep trying, and {way_out}", error.fix),
        ..error
    }
}

/// Finishes the demotions that other nodes have left. It never returns.
pub(super) async fn finish_abandoned(api: &Api) {
    let (mut seen, mut worker, mut is_reported) = (Unchanged::new(), Worker::default(), false);
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(records) = api.ring_collection.copy() else { continue };
        let age = seen.age(&records, StandbyRecord::KEY);
        let Some(demotion) = StandbyRecord::stored(&records).and_then(|record| record.demotion) else {
            is_reported = false;
            continue;
        };
        if !demotion.step.is_final() && age >= TAKEOVER_AFTER {
            let result = api.complete_demotion(&mut worker).await;
            if let (Err(error), false) = (&result, is_reported) {
                warn!(
                    code = error.code.code,
                    "cannot finish the demotion: {}",
                    super::report::sentence(error)
                );
            }
            (seen, is_reported) = (Unchanged::new(), result.is_err());
        } else if demotion.step.is_final()
            && api.node_status().await.is_ok_and(|status| status.availability.closure.is_none())
        {
            // This node has no replica that would show it the fence, so it asks the partitions.
            _ = api.ask_standby(StandbyRequest::Inspect).await;
        }
    }
}

impl Api {
    /// Closes the ring and saves its last writes, or undoes that. It may be repeated.
    pub async fn demote(&self, request: v1::DemoteRequest) -> Result<v1::DemoteResponse, ApiError> {
        self.handle.caller().authorize(Permission::Write(&[]))?;
        self.handle.caller().authorize(Permission::Administer("demote"))?;
        let node = self.for_errand();
        let asked = request.clone();
        let work = async move {
            if asked.undo { node.undo_demotion(&asked.instead_of).await } else { node.run_demotion().await }
        };
        // The work may take longer than one call. It goes on while the client keeps repeating its call.
        let (errand, patience) =
            (&self.administration.standby.demotion, self.info.settings.core.operation_deadline);
        Ok(errand.attend("demotion", request, patience, work).await?)
    }

    /// The node's own access, which outlasts the call.
    pub(super) fn for_errand(&self) -> Api {
        self.for_call(runtime::budget::Account::of_node(&self.info.budget), Caller::default())
    }

    /// Begins a demotion or continues the recorded one, until it is done. The response's `point` is the file
    /// with the last writes, and `is_unchanged` says that nothing was left to do.
    async fn run_demotion(&self) -> Result<v1::DemoteResponse, Diagnostic> {
        let (mut is_unchanged, mut is_prepared, mut worker) = (true, false, Worker::default());
        let settings = self.info.settings.backup.as_ref();
        for _ in 0..STEPS_MAX {
            let (record, read) = StandbyRecord::sync(self).await?;
            // The ring is a standby already.
            if record.as_ref().is_some_and(StandbyRecord::is_following) {
                return Ok(v1::DemoteResponse { is_unchanged, point: String::new() });
            }
            let Some(demotion) = record.as_ref().and_then(|record| record.demotion.clone()) else {
                self.check_demotable(record.as_ref()).await?;
                let fix = "start every node with the --backup-to that the standby follows";
                let settings = settings.ok_or_else(|| refusal("this node has no --backup-to", fix))?;
                let closure = self.node_status().await.map_err(diagnostic)?.availability.closure;
                // If saving may take long or fail, the ring is saved once while it still serves clients.
                if closure.is_none()
                    && !core::mem::replace(&mut is_prepared, true)
                    && !self.is_nearly_saved(&read, settings)
                {
                    tokio::select! {
                        saved = self.save_all_writes(settings) => {
                            saved.map_err(|error| refusal(format!("{}: {}", error.message, error.cause), &error.fix))?;
                        }
                        () = self.overtaken(StandbyRecord::revision(&read)) => continue,
                    }
                }
                // A node that has just started may not have recorded its successor yet.
                let successor = match closure {
                    Some(_) => self.successor_elsewhere(tenure::of(self.ring_id().await?, &read)).await,
                    None => None,
                };
                is_unchanged = false;
                self.begin_demotion(record, &read, successor).await?;
                continue;
            };
            match demotion.step {
                DemotionStep::Done => return Ok(v1::DemoteResponse { is_unchanged, point: demotion.file }),
                DemotionStep::Replaced => {
                    let step = if settings.is_some() { DemotionStep::Saving } else { DemotionStep::Done };
                    let demotion = Some(Demotion { step, ..demotion });
                    StandbyRecord { demotion, ..record.unwrap_or_default() }
                        .replace(self, &read, Vec::new())
                        .await?;
                }
                DemotionStep::Closing
                | DemotionStep::Saving
                | DemotionStep::Marking
                | DemotionStep::Undoing => {
                    let is_replaced = demotion.successor.is_some();
                    self.complete_demotion(&mut worker)
                        .await
                        .map_err(|error| unfinished(error, is_replaced))?;
                }
            }
            is_unchanged = false;
        }
        Err(busy())
    }

    async fn check_demotable(&self, record: Option<&StandbyRecord>) -> Result<(), Diagnostic> {
        let status = self.node_status().await.map_err(diagnostic)?;
        // A ring with a record is open once its promotion is done, and any other unless it awaits a restore.
        if record.map_or(status.availability.awaits_restore, |record| record.promotion != Promotion::Done) {
            return Err(refusal("it is not open yet", "'kvnode status' shows what it is waiting for"));
        } else if !status.durability.feature_level.has(Capability::Demotion) {
            return Err(diagnostic(backup_error(&BackupError::UpgradeNotFinished)));
        }
        Ok(())
    }

    /// Records that the ring is to be closed, unless its record has changed since it was `read`.
    pub(super) async fn begin_demotion(
        &self,
        record: Option<StandbyRecord>,
        read: &RingRecords,
        successor: Option<Tenure>,
    ) -> Result<(), Diagnostic> {
        self.check_demotable(record.as_ref()).await?;
        // The inspection also shows that every partition has a quorum, without which the ring could not be
        // saved.
        let reply = self.ask_standby(StandbyRequest::Inspect).await?;
        let StandbyReply::States { states, .. } = reply else { return Err(unexpected_reply(reply)) };
        if states.iter().any(RestoreState::is_closed) {
            return Err(diagnostic(backup_error(&BackupError::Restoring)));
        }
        let record =
            record.unwrap_or(StandbyRecord { promotion: Promotion::Done, ..StandbyRecord::default() });
        // The demotion's stage is above that of the record and of every partition.
        let stage = states.iter().map(RestoreState::stage).fold(record.stage, u64::max).saturating_add(1);
        let successor = successor.map(|tenure| tenure.to_string());
        let demotion = Some(Demotion { step: DemotionStep::Closing, file: String::new(), successor });
        StandbyRecord { stage, demotion, ..record }.replace(self, read, Vec::new()).await.map(drop)
    }

    /// Opens a demoted ring again, in a new tenure. If the ring has a successor, `instead_of` must name it,
    /// as the ring that the operator gives up.
    async fn undo_demotion(&self, instead_of: &str) -> Result<v1::DemoteResponse, Diagnostic> {
        let (mut is_unchanged, mut worker) = (true, Worker::default());
        for _ in 0..STEPS_MAX {
            let (record, read) = StandbyRecord::sync(self).await?;
            let record =
                record.unwrap_or(StandbyRecord { promotion: Promotion::Done, ..StandbyRecord::default() });
            let Some(demotion) = record.demotion.clone() else {
                if record.promotion == Promotion::Done {
                    return Ok(v1::DemoteResponse { is_unchanged, point: String::new() });
                }
                let (cause, fix) =
                    ("it is a standby of another ring", "demote that ring, and run 'kvnode promote' here");
                return Err(Diagnostic::new(errors::NOT_DEMOTABLE, "the ring was not opened", cause, fix));
            };
            is_unchanged = false;
            if demotion.step == DemotionStep::Undoing {
                self.complete_demotion(&mut worker).await?;
                continue;
            }
            let ring = self.ring_id().await?;
            let successor = self.successor_elsewhere(tenure::of(ring, &read)).await.max(demotion.successor());
            if let Some(other) =
                successor.map(|tenure| tenure.ring).filter(|other| instead_of.parse() != Ok(*other))
            {
                let cause = format!("{other} has replaced it, and has the writes since then");
                let fix = format!(
                    "run 'kvnode demote' to follow that ring; only if it is lost or was a test, add --instead-of {other}, which \
                     closes it"
                );
                return Err(Diagnostic::new(errors::NOT_DEMOTABLE, "the ring was not opened", cause, fix));
            }
            let after_ms = successor.map_or(0, |successor| successor.since_ms);
            let begun = tenure::begin(ring, &read, tenure::of(ring, &read), after_ms);
            let demotion = Some(Demotion { step: DemotionStep::Undoing, ..demotion });
            StandbyRecord { demotion, ..record }.replace(self, &read, vec![begun]).await?;
        }
        Err(busy())
    }

    /// Takes the steps of a demotion, or of its undoing, up to one that is final.
    pub(super) async fn complete_demotion(&self, worker: &mut Worker) -> Result<(), Diagnostic> {
        for _ in 0..STEPS_MAX {
            let (record, read) = StandbyRecord::sync(self).await?;
            let record = record.unwrap_or_default();
            let Some(demotion) = record.demotion.clone().filter(|demotion| !demotion.step.is_final()) else {
                return Ok(());
            };
            debug!(step = ?demotion.step, "the ring is being demoted");
            if let Some(pause) = self.info.settings.standby.as_ref().and_then(|settings| settings.step_pause)
            {
                sleep(pause).await;
            }
            let revision = StandbyRecord::revision(&read);
            let next = tokio::select! {
                next = self.take_demotion_step(worker, record.stage, demotion, &read) => next?,
                () = self.overtaken(revision) => continue,
            };
            self.record_step(StandbyRecord { demotion: next, ..record }, revision).await?;
        }
        Err(busy())
    }

    /// Completes when this node sees a later revision of the record.
    async fn overtaken(&self, revision: Option<u64>) {
        let mut copies = self.ring_collection.copies();
        _ = copies.wait_for(|copy| copy.as_deref().and_then(StandbyRecord::revision) > revision).await;
    }

    /// Takes one step, and returns the demotion that is to be recorded next; `None` once it is undone.
    async fn take_demotion_step(
        &self,
        worker: &mut Worker,
        stage: u64,
        demotion: Demotion,
        read: &RingRecords,
    ) -> Result<Option<Demotion>, Diagnostic> {
        let fix = "run the command at a node that has it";
        let settings =
            self.info.settings.backup.as_ref().ok_or_else(|| refusal("this node has no --backup-to", fix));
        let own = tenure::of(self.ring_id().await?, read);
        match demotion.step {
            DemotionStep::Closing => {
                self.step_all_partitions(StandbyRequest::Demote(stage)).await?;
                let step =
                    if demotion.successor.is_some() { DemotionStep::Replaced } else { DemotionStep::Saving };
                Ok(Some(Demotion { step, ..demotion }))
            }
            // The destination of a replaced ring may be lost. The operator then gives up its last writes by
            // removing the setting.
            DemotionStep::Saving | DemotionStep::Marking
                if settings.is_err() && demotion.successor.is_some() =>
            {
                Ok(Some(Demotion { step: DemotionStep::Done, ..demotion }))
            }
            DemotionStep::Saving => {
                let file = self.save_all_writes(settings?).await?;
                Ok(Some(Demotion { step: DemotionStep::Marking, file, ..demotion }))
            }
            DemotionStep::Marking => {
                settings?;
                self.mark_tenure(worker, own, Some((demotion.file.clone(), demotion.successor()))).await?;
                Ok(Some(Demotion { step: DemotionStep::Done, ..demotion }))
            }
            DemotionStep::Undoing => {
                // Once the last writes are saved, the end may be marked (invariant 2).
                if !demotion.file.is_empty() {
                    settings?;
                    self.mark_tenure(worker, own, None).await?;
                }
                self.step_all_partitions(StandbyRequest::Reopen(stage)).await?;
                Ok(None)
            }
            DemotionStep::Replaced | DemotionStep::Done => Ok(Some(demotion)),
        }
    }

    async fn step_all_partitions(&self, request: StandbyRequest) -> Result<(), Diagnostic> {
        if self.ask_standby(request).await? == StandbyReply::Done {
            return Ok(());
        }
        Err(refusal(
            "a restore or another demotion has come first",
            "see 'kvnode status', and repeat the command",
        ))
    }

    /// Writes the record, if it is still at `revision`.
    async fn record_step(&self, record: StandbyRecord, revision: Option<u64>) -> Result<(), Diagnostic> {
        let step = record.demotion.as_ref().map(|demotion| demotion.step);
        for _ in 0..STEPS_MAX {
            let (_, read) = StandbyRecord::sync(self).await?;
            if StandbyRecord::revision(&read) != revision {
                return Ok(());
            }
            // These depend on the schedule's records, which its nodes keep renewing.
            let writes: Vec<RecordWrite> =
                if step == Some(DemotionStep::Marking) { pausing_writes(&read) } else { Vec::new() };
            if record.replace_all(self, &read, writes).await? {
                match (&record.demotion, step) {
                    (Some(done), Some(DemotionStep::Done)) => {
                        info!(point = done.file, "the ring was demoted")
                    }
                    (Some(_), Some(DemotionStep::Replaced)) => info!("the replaced ring is fenced"),
                    (None, _) => info!("the demotion was undone, and the ring serves clients"),
                    (Some(_), _) => {}
                }
                return Ok(());
            }
        }
        Err(busy())
    }
}
