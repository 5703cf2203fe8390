//! Takes the backups of `--backup-to`. The nodes agree on whose turn it is through one record of the ring's own collection.
//!
//! A node claims an attempt by a conditional write, and rewrites the record while it works. Another node takes over when the record
//! stops changing. Each node measures these times itself, so no two clocks are compared.
//!
//! Invariants:
//! 1. Nothing is written, to the ring or the destination, until the ring has held client data.
//! 2. Each attempt has its own sequence number, and only the latest one can record a result.

mod record;
pub(crate) mod report;
mod request;
mod worker;

use super::ring_records::last_backup_write;
use crate::Api;
use crate::ring_collection::{RecordWrite, RingCollection, RingRecords};
use config::backup::BackupSettings;
use core::time::Duration;
use destination::pace::Supervision;
use destination::save::{AttemptEnd, Occasion};
use errors::Diagnostic;
use messages::api::{NodeStatus, Phase};
use messages::compat::Capability;
use proto::error::ApiError;
use proto::v1::SaveBackupResponse;
use record::{RECORD_KEY, ScheduleRecord, sentence};
use ring::RingId;
use std::sync::Arc;
use store::Key;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};
use worker::{Task, Worker, superseded};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// How often each node checks that it can use the destination, and how often while it cannot.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often a node tries to record its result. After that, the attempt counts as interrupted.
const RECORD_ATTEMPTS_MAX: u32 = 10;

/// Runs until the node stops. It returns at once without `--backup-to`.
pub async fn run(api: Api) {
    let Some(settings) = &api.info.settings.backup else { return };
    let schedule = Schedule { api: &api, settings };
    let both = async { tokio::join!(schedule.check_periodically(), schedule.save_periodically()) };
    api.info.shutdown.run_until_cancelled(both).await;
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

    fn task(&self, ring: RingId, record: ScheduleRecord) -> Task {
        Task { api: self.api.clone(), location: self.settings.location.clone(), ring, record }
    }

    /// Finds a wrong key or a missing mount before it is this node's turn, and also in an empty ring. It only reads.
    async fn check_periodically(&self) {
        let (mut worker, mut next, mut checked_location) = (Worker::default(), Instant::now(), None);
        loop {
            let (_, ring, records) = self.next_poll().await;
            let record = ScheduleRecord::read(&records);
            let location = record.success.as_ref().map(|success| success.location.clone());
            if Instant::now() < next && location == checked_location {
                continue;
            }
            let problem = worker.run(self.task(ring, record), |task, _| task.check()).await.err();
            let pause = if problem.is_some() { RECHECK_INTERVAL } else { CHECK_INTERVAL };
            (next, checked_location) = (Instant::now() + pause.min(self.settings.interval), location);
            self.api.administration.backups.set_problem(problem.as_ref().map(sentence));
        }
    }

    async fn save_periodically(&self) {
        let (mut worker, view) = (Worker::default(), &self.api.administration.backups);
        loop {
            let (status, ring, records) = self.next_poll().await;
            let is_requested = view.requests.is_any_waiting();
            if !status.durability.feature_level.has(Capability::RingCollection)
                || status.availability.awaits_restore
                || !(is_requested || self.api.has_held_data(&records).await.unwrap_or(false))
            {
                continue;
            }
            let (node, seen) = (status.node.addr.to_string(), view.observe(&records));
            let is_due = seen.record_age() >= seen.record.wait(&node, self.settings, view.has_problem());
            if !is_due && (!is_requested || seen.record.is_running) {
                continue;
            }
            // After a restart, the status does not show an unfinished restore at once. A listing fails until its end.
            if seen.record.success.is_none() && self.api.list_keys("", None, 1, None).await.is_err() {
                continue;
            }
            let claim = seen.record.claimed(node, auth::now_s());
            match self.write(&records, vec![claim.to_write()]).await {
                Ok(true) => {
                    // The backup's instant comes after these requests. Later ones wait for the next attempt.
                    let requests = view.requests.take();
                    let result = self.attempt(&mut worker, ring, claim, requests.occasion()).await;
                    requests.answer(&result);
                }
                Ok(false) => {}
                Err(error) => debug!(?error, "cannot claim the next backup"),
            }
        }
    }

    async fn attempt(
        &self,
        worker: &mut Worker,
        ring: RingId,
        claim: ScheduleRecord,
        occasion: Occasion,
    ) -> Result<SaveBackupResponse, Diagnostic> {
        let (began, runtime) = (Instant::now(), tokio::runtime::Handle::current());
        let bytes_estimate = self.ring_bytes().await.unwrap_or(0);
        let save = move |task: Task, supervision: &Supervision| {
            task.save(&runtime, occasion, bytes_estimate, supervision)
        };
        let result = tokio::select! {
            result = worker.run(self.task(ring, claim.clone()), save) => result,
            () = self.renew(&claim) => {
                warn!("another node has taken over the backup");
                return Err(superseded());
            }
        };
        let (saved, mut record) =
            (result.as_ref().map(|end| end.saved.clone()).map_err(Clone::clone), claim.clone());
        let writes = self.conclude(&mut record, result, began.elapsed());
        for _ in 0..RECORD_ATTEMPTS_MAX {
            match self.write_as_holder(&claim, writes.clone()).await {
                Ok(()) | Err(NotWritten::Superseded) => break,
                Err(NotWritten::Failed) => sleep(POLL_INTERVAL).await,
            }
        }
        saved.map(|saved| SaveBackupResponse {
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
        result: Result<AttemptEnd, Diagnostic>,
        duration: Duration,
    ) -> Vec<RecordWrite> {
        let (now_s, location, mut writes) = (auth::now_s(), &self.settings.location, Vec::new());
        (record.is_running, record.time_s) = (false, now_s);
        match result {
            Ok(AttemptEnd { saved, untidy }) => {
                if !saved.is_unchanged {
                    info!(
                        file = location.file(&saved.name.to_string()),
                        bytes = saved.bytes,
                        ?duration,
                        "saved a backup"
                    );
                }
                record.succeed(location, saved, duration, untidy.as_ref().map(sentence));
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

    /// Keeps a claim, and returns when another node has taken over.
    async fn renew(&self, claim: &ScheduleRecord) {
        loop {
            sleep(RENEW_INTERVAL).await;
            if let Err(NotWritten::Superseded) = self.write_as_holder(claim, vec![claim.to_write()]).await {
                return;
            }
        }
    }

    async fn write_as_holder(
        &self,
        claim: &ScheduleRecord,
        writes: Vec<RecordWrite>,
    ) -> Result<(), NotWritten> {
        let records = self.api.ring_collection.sync().await.map_err(|_| NotWritten::Failed)?;
        if ScheduleRecord::read(&records) != *claim {
            return Err(NotWritten::Superseded);
        }
        self.write(&records, writes).await.unwrap_or(false).then_some(()).ok_or(NotWritten::Failed)
    }

    /// Writes if the record is still as in `read`, and returns whether it was.
    async fn write(&self, read: &RingRecords, writes: Vec<RecordWrite>) -> Result<bool, ApiError> {
        let unchanged = [Key::new(RECORD_KEY)];
        Ok(RingCollection::write_if_unchanged(&self.api.collections, read, &unchanged, writes)
            .await?
            .is_some())
    }
}

enum NotWritten {
    Superseded,
    Failed,
}
