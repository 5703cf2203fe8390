//! Takes the backups of `--backup-to`. The nodes agree on whose turn it is through a record of the ring's own
//! collection.
//!
//! This module takes the full backups, `deltas` the changes in between, and `proof` checks that they can be
//! restored. Full backups and deltas each have a turn (`claim`) and a record: `ScheduleRecord` and
//! `ChainRecord`. An *attempt* here is one node's try at a full backup. A node's *view* is what it has seen
//! of those records, and when. It has a *problem* if its last check of the destination has failed, and then
//! *defers*: it leaves a free turn to the other nodes for a while.
//!
//! Invariants:
//! 1. Nothing is written, to the ring or the destination, until the ring has held client data.
//! 2. Each attempt has its own sequence number, and only the latest one can record a result.

mod chain_record;
mod chain_view;
pub(super) mod claim;
mod deltas;
pub mod former;
pub mod inventory;
pub(super) mod last_save;
mod open_chain;
mod proof;
pub(super) mod record;
pub(crate) mod report;
mod request;
mod sign_of_life;
pub mod stop;
mod task;
pub(super) mod tenure;
pub(super) mod worker;

use super::ring_records::last_backup_write;
use super::role::is_saving;
use crate::Api;
use crate::ring_collection::{RecordWrite, RingRecords};
use chain_record::{ChainRecord, FullBackup};
use claim::{Claim, Vacancy, superseded};
use config::backup::BackupSettings;
use core::time::Duration;
use destination::line::Tenure;
use destination::pace::Supervision;
use destination::save::{AttemptEnd, Occasion};
use errors::Diagnostic;
use messages::api::{NodeStatus, Phase};
use proto::error::ApiError;
use proto::v1::SaveBackupResponse;
use record::{ScheduleRecord, sentence};
use ring::RingId;
use std::sync::Arc;
use task::{Attempted, Task};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};
use worker::Worker;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often each node checks that it can use the destination, and how often while it cannot.
const CHECK_INTERVAL: Duration = Duration::from_mins(5);
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A continuous backup is behind if the writes of a longer time are not saved.
const UNSAVED_MAX: Duration = Duration::from_mins(1);

/// Runs until the node stops. Without `--backup-to`, it only follows what the other nodes save.
pub async fn run(api: Api) {
    let take_part = async {
        let Some(settings) = &api.info.settings.backup else { return };
        let schedule = Schedule { api: &api, settings };
        let deltas = async {
            if settings.is_continuous {
                tokio::join!(
                    schedule.save_continuously(),
                    schedule.prove_continuously(),
                    schedule.renew_sign_of_life()
                );
            }
        };
        tokio::join!(
            schedule.check_periodically(),
            schedule.save_periodically(),
            schedule.mark_tenures(),
            deltas
        );
    };
    let both = async { tokio::join!(follow(&api), take_part) };
    api.info.shutdown.run_until_cancelled(both).await;
}

/// Notes when each write of the `ScheduleRecord` or the `ChainRecord` arrives, to measure their ages.
async fn follow(api: &Api) {
    let (mut copies, view) = (api.ring_collection.copies(), &api.administration.backups);
    loop {
        let copy = copies.borrow_and_update().clone();
        if let Some(records) = copy {
            view.chain.observe(&records);
            if records.get(ScheduleRecord::KEY).is_some() {
                view.observe(&records);
            }
        }
        if copies.changed().await.is_err() {
            return;
        }
    }
}

/// The sequence number of the ring's next full backup.
fn next_sequence(records: &RingRecords) -> u64 {
    ScheduleRecord::read(records).sequence.saturating_add(1)
}

/// The destination of the ring's last full backup.
pub(super) fn saved_location(records: &RingRecords) -> Option<String> {
    ScheduleRecord::read(records).success.map(|last| last.location)
}

struct Schedule<'a> {
    api: &'a Api,
    settings: &'a BackupSettings,
}

impl Schedule<'_> {
    /// Waits until this node is a member, and has a copy of the ring's own collection.
    async fn next_poll(&self) -> (NodeStatus, RingId, Arc<RingRecords>) {
        loop {
            sleep(POLL_INTERVAL).await;
            if let Ok(status) = self.api.node_status().await
                && let (Phase::Member, Some(ring)) = (status.phase, status.ring)
                && let Some((records, _)) = self.api.ring_collection.last_known()
            {
                return (status, ring, records);
            }
        }
    }

    fn task(&self, tenure: Tenure, record: ScheduleRecord) -> Task {
        Task {
            api: self.api.clone(),
            location: self.settings.location.clone(),
            ring: tenure.ring,
            tenure,
            record,
        }
    }

    /// Marks the beginning of each of the ring's tenures in the destination, as soon as the ring is open. The
    /// ring that it has replaced closes when it finds that mark, so the mark does not wait for a first
    /// backup.
    async fn mark_tenures(&self) {
        let (mut worker, mut marked) = (Worker::default(), None);
        let mut changes = self.api.ring_collection.subscribe(tenure::KEY);
        loop {
            let (status, ring, records) = self.next_poll().await;
            let tenure = tenure::of(ring, &records);
            // The first tenure of a line has replaced no ring, and needs no mark.
            if tenure == Tenure::first(ring) || marked == Some(tenure) {
                // The wait has a limit, because a promotion by a node of release 0.9 does not write the
                // tenure's record.
                _ = timeout(RECHECK_INTERVAL, changes.next()).await;
            } else if is_saving(&status, &records) {
                match self.api.mark_tenure(&mut worker, tenure, None).await {
                    Ok(()) => marked = Some(tenure),
                    // The next backup fails for the same reason, and reports it.
                    Err(_) => sleep(self.settings.delta_interval()).await,
                }
            }
        }
    }

    /// Checks that this node can use the destination. That finds wrong credentials or a missing mount before
    /// it is this node's turn, and also in an empty ring. It only reads.
    async fn check_periodically(&self) {
        let (mut worker, mut next, mut checked_location) = (Worker::default(), Instant::now(), None);
        loop {
            let (_, ring, records) = self.next_poll().await;
            let record = ScheduleRecord::read(&records);
            let location = record.success.as_ref().map(|success| success.location.clone());
            if Instant::now() < next && location == checked_location {
                continue;
            }
            let task = self.task(tenure::of(ring, &records), record);
            let problem = worker.run(&self.settings.location, move |_| task.check()).await.err();
            let pause = if problem.is_some() { RECHECK_INTERVAL } else { CHECK_INTERVAL };
            (next, checked_location) = (Instant::now() + pause.min(self.settings.interval), location);
            self.api.administration.backups.set_problem(problem.as_ref().map(sentence));
        }
    }

    /// Claims and makes an attempt whenever a full backup is due, or a caller has asked this node for one.
    async fn save_periodically(&self) {
        let (mut worker, view) = (Worker::default(), &self.api.administration.backups);
        let mut vacancy = Vacancy::default();
        loop {
            let (status, ring, records) = self.next_poll().await;
            let is_requested = view.requests.is_any_waiting();
            // A standby saves nothing, nor does a ring that is being restored or was replaced. A request has
            // already been checked for invariant 1.
            if !is_saving(&status, &records)
                || !(is_requested || self.api.has_held_data(&records).await.unwrap_or(false))
            {
                continue;
            }
            let (node, seen) = (status.node.addr.to_string(), view.observe(&records));
            // With deltas, the chain decides when a new base is due, or only a check of the old one.
            let (kind, interval) = match self.settings.is_continuous {
                true => {
                    let is_behind = view.unsaved().is_some_and(|unsaved| unsaved > UNSAVED_MAX);
                    ChainRecord::read(&records).next_full_backup(&seen.record, self.settings, is_behind)
                }
                false => (FullBackup::Ordinary, self.settings.interval),
            };
            let is_due =
                seen.record_age() >= seen.record.wait(&node, self.settings, interval, view.has_problem());
            // A base can become due without a write of the record, so a node with a problem also defers from
            // the moment at which it sees that (`Vacancy`).
            let defers = kind != FullBackup::Ordinary && view.has_problem();
            let is_due = vacancy.may_claim(is_due, defers, Instant::now());
            // A request need not wait until a backup is due, but only until no attempt is running.
            if !is_due && (!is_requested || seen.record.is_running) {
                continue;
            }
            // After a restart, the status does not show an unfinished restore at once. Listing keys fails
            // until the restore has ended.
            let is_in_doubt = seen.record.success.is_none() && status.availability.closure.is_none();
            if is_in_doubt && self.api.first_keys(1).await.is_err() {
                continue;
            }
            let claim = seen.record.claimed(node, auth::now_s());
            if claim::take(self.api, &records, &claim).await {
                // The backup's instant comes after these requests. Later ones wait for the next attempt.
                let requests = view.requests.take();
                let tenure = tenure::of(ring, &records);
                let result = self.attempt(&mut worker, tenure, claim, kind, requests.occasion()).await;
                view.inventory.outdate();
                requests.answer(&result);
            }
        }
    }

    /// Makes the attempt that this node has claimed, renews the claim meanwhile, and records the result.
    async fn attempt(
        &self,
        worker: &mut Worker,
        tenure: Tenure,
        claim: ScheduleRecord,
        kind: FullBackup,
        occasion: Occasion,
    ) -> Result<SaveBackupResponse, Diagnostic> {
        let (began, runtime) = (Instant::now(), tokio::runtime::Handle::current());
        let (bytes_estimate, task) = (self.ring_bytes().await.unwrap_or(0), self.task(tenure, claim.clone()));
        let save =
            move |supervision: &Supervision| task.save(&runtime, kind, occasion, bytes_estimate, supervision);
        let result = tokio::select! {
            result = worker.run(&self.settings.location, save) => result,
            () = claim::renew(self.api, &claim) => {
                warn!("another node has taken over the backup");
                return Err(superseded());
            }
        };
        let (error, mut record) = (result.as_ref().err().cloned(), claim.clone());
        let writes = self.conclude(&mut record, result, began.elapsed());
        // If this fails, the attempt counts as interrupted.
        claim::record(self.api, &claim, || writes.clone()).await;
        error.map_or(Ok(()), Err)?;
        let saved = record.saved_at(&self.settings.location).ok_or_else(superseded)?;
        Ok(SaveBackupResponse {
            file: self.settings.location.file(&saved.name.to_string()),
            bytes: saved.bytes,
            is_unchanged: saved.is_unchanged,
            warnings: record.warnings(),
        })
    }

    /// The memory that one replica of all data takes.
    async fn ring_bytes(&self) -> Result<u64, ApiError> {
        let status = self.api.node_status().await?;
        let replicas = usize::from(status.replication_factor).min(status.members_alive).max(1);
        Ok(self.api.members().await?.iter().map(|member| member.bytes).sum::<u64>() / ring::to_u64(replicas))
    }

    /// Logs the result of an attempt, and returns the writes that record it.
    fn conclude(
        &self,
        record: &mut ScheduleRecord,
        result: Result<Attempted, Diagnostic>,
        duration: Duration,
    ) -> Vec<RecordWrite> {
        let (now_s, location, mut writes) = (auth::now_s(), &self.settings.location, Vec::new());
        (record.is_running, record.time_s) = (false, now_s);
        match result {
            Ok(Attempted::BaseIntact { recovery_id }) => {
                record.recovery_id = Some(recovery_id);
                record.confirm_base();
                writes.push(last_backup_write(now_s));
            }
            Ok(Attempted::Saved { end, base, recovery_id }) => {
                let AttemptEnd { saved, untidy } = *end;
                if !saved.is_unchanged {
                    info!(
                        file = location.file(&saved.name.to_string()),
                        bytes = saved.bytes,
                        ?duration,
                        "saved a backup"
                    );
                }
                record.succeed(location, saved, base, duration, untidy.as_ref().map(sentence));
                record.recovery_id = Some(recovery_id);
                writes.push(last_backup_write(now_s));
            }
            Err(error) if error.code == errors::RESTORE_UNFINISHED => {
                debug!("the backup waits for a restore")
            }
            Err(error) => {
                warn!(code = error.code.code, "the backup failed: {}", sentence(&error));
                record.fail(sentence(&error));
            }
        }
        writes.push(record.to_write());
        writes
    }
}
