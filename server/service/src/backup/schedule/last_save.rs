//! Saves the last writes of a ring that is being demoted, so that its standby gets them, and pauses its
//! backups.
//!
//! The nodes coordinate through two records in the ring's own collection: `ScheduleRecord` for full backups,
//! and `ChainRecord` for the deltas of a *continuous* backup.

use super::UNSAVED_MAX;
use super::chain_record::{ChainRecord, FAILURES_PER_TURN};
use super::claim::{Claim, superseded};
use super::record::ScheduleRecord;
use super::stop::REQUEST_KEY;
use crate::Api;
use crate::backup::diagnostic;
use crate::ring_collection::{RecordWrite, RingRecords};
use config::backup::BackupSettings;
use destination::save::Occasion;
use destination::storage::unusable;
use errors::Diagnostic;
use store::Key;

/// The writes that end the turns for deltas and full backups, and the chain. The next backup is a base, and
/// is due at once.
pub(in crate::backup) fn pausing_writes(records: &RingRecords) -> Vec<RecordWrite> {
    vec![ScheduleRecord::read(records).paused().to_write(), ChainRecord::read(records).paused().to_write()]
}

/// Why the backups fail, if a record that was written after `revision` says that they do. An older failure
/// does not count, because its cause may be gone.
fn failure_since(revision: u64, records: &RingRecords, settings: &BackupSettings) -> Option<String> {
    let is_new = |key| records.get(key).is_some_and(|record| record.revision > revision);
    let (schedule, chain) = (ScheduleRecord::read(records), ChainRecord::read(records));
    // If there is a chain to continue, the next backup is a delta. Its error counts only after several
    // failures in a row. Otherwise the next backup is a base, and one failure counts.
    if chain.link_to_continue(&schedule, &settings.location).is_some() {
        return (is_new(ChainRecord::KEY) && chain.failures >= FAILURES_PER_TURN).then_some(chain.error);
    }
    let has_failed = is_new(ScheduleRecord::KEY) && !schedule.is_running && schedule.failures > 0;
    if has_failed { schedule.failure.map(|last| last.error) } else { None }
}

impl Api {
    /// Whether a small delta is all that the destination lacks, and nothing suggests that it would fail.
    pub(in crate::backup) fn is_nearly_saved(
        &self,
        records: &RingRecords,
        settings: &BackupSettings,
    ) -> bool {
        let (view, chain) = (&self.administration.backups, ChainRecord::read(records));
        chain.link_to_continue(&ScheduleRecord::read(records), &settings.location).is_some()
            // Some node has the turn to take deltas.
            && chain.is_held
            && chain.failures == 0
            && !view.has_problem()
            && view.unsaved().is_some_and(|unsaved| unsaved < UNSAVED_MAX)
    }

    /// Returns the name of a file in the destination that has every write which was acknowledged before this
    /// call. It waits for that without a timeout, but returns an error once the backups fail.
    pub(in crate::backup) async fn save_all_writes(
        &self,
        settings: &BackupSettings,
    ) -> Result<String, Diagnostic> {
        // Without deltas, this takes a full backup.
        if !settings.is_continuous {
            let answer = self.administration.backups.requests.add(Occasion::Request)?;
            let path = answer.await.map_err(|_| superseded())??.file;
            return Ok(path.rsplit('/').next().unwrap_or_default().to_owned());
        }
        // Writing this key, whose value does not matter, asks the node that takes the deltas to save all
        // earlier writes. A stopping node does the same (`stop`). `own` is the revision of this request.
        let request = RecordWrite { key: Key::new(REQUEST_KEY), bytes: Some(Vec::new()) };
        let own = self.ring_collection.write(&self.collections, vec![request]).await.map_err(diagnostic)?;
        let mut changes = self.ring_collection.subscribe(b"backup/");
        loop {
            let records = changes.next().await.records;
            let chain = ChainRecord::read(&records);
            // `answered` is the revision of the last request whose earlier writes are saved.
            if let (true, Some(link)) = (chain.answered >= Some(own), chain.saved_link()) {
                return Ok(link.file());
            } else if let Some(cause) = failure_since(own, &records, settings) {
                return Err(unusable("save to", &settings.location, cause, "repair the destination"));
            }
        }
    }
}
