//! The state of the schedule of full backups, as the ring stores it. An *attempt* here is one node's try at a
//! full backup, which it begins by claiming this record (`claim`).
//!
//! The golden files `record.json`, `record-keys.json` and `record-base.json` fix its form.

use super::claim::{Claim, deference};
use config::backup::{BackupSettings, Location};
use core::num::NonZeroU64;
use core::time::Duration;
use destination::chain::ChainLinkId;
use destination::name::BackupName;
use destination::save::{KeyCheck, Saved};
use errors::{Diagnostic, count_text};
use ring::backoff::Backoff;
use serde::{Deserialize, Serialize};

/// A claim that was not renewed for this long is taken over.
const CLAIM_TTL: Duration = Duration::from_secs(15);
pub(super) const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_mins(5));
pub(super) const SENTENCE_CHARS_MAX: usize = 2000;

/// An error as the end of a finding.
pub(in crate::backup) fn sentence(error: &Diagnostic) -> String {
    format!("{}: {}; {}", error.message, error.cause, error.fix).chars().take(SENTENCE_CHARS_MAX).collect()
}

/// The latest attempt, the last success and the last failure. Times are Unix times by the clock of the node
/// that wrote them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ScheduleRecord {
    /// The number of the latest attempt, which is part of its file's name. 0 before the first.
    pub(super) sequence: u64,
    /// The peer address of the node that makes or made the attempt.
    pub(super) node: String,
    pub(super) is_running: bool,
    /// When the attempt began, or once it has ended, when it ended.
    pub(super) time_s: u64,
    /// The attempts that have failed since the last success.
    pub(super) failures: u32,
    pub(super) success: Option<LastSuccess>,
    pub(super) failure: Option<LastFailure>,
    /// The recovery id of this record's partition at the last success. Release 0.9 drops it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) recovery_id: Option<u64>,
    /// Whether the ring was demoted, and has made no attempt since.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub(super) is_paused: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LastSuccess {
    pub(super) time_s: u64,
    pub(super) duration_ms: u64,
    pub(super) location: String,
    name: String,
    pub(super) bytes: u64,
    digest: String,
    /// Whether the ring had not changed, so that the attempt kept the previous file.
    is_unchanged: bool,
    /// Why old files could not be deleted.
    untidy: Option<String>,
    /// A digest of the encryption keys that were tried on the ring's backups, and in `undecryptable` the
    /// number of backups that none of them decrypts ([`KeyCheck`]).
    #[serde(skip_serializing_if = "String::is_empty")]
    keys: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    undecryptable: Option<NonZeroU64>,
    /// The backup's [`ChainLinkId`], if it is the base of a chain.
    #[serde(skip_serializing_if = "String::is_empty")]
    base: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LastFailure {
    pub(super) time_s: u64,
    pub(super) node: String,
    pub(super) error: String,
}

impl Claim for ScheduleRecord {
    const KEY: &[u8] = b"backup/schedule";

    fn is_in_force(&self, stored: &ScheduleRecord) -> bool {
        self == stored
    }
}

impl LastSuccess {
    /// The sequence number of its file.
    pub(super) fn sequence(&self) -> Option<u64> {
        BackupName::parse(&self.name).map(|name| name.sequence)
    }

    /// How old the backup's state was at most when the attempt ended. `None` if the attempt took no backup
    /// and only checked that the base is intact (`confirm_base`).
    pub(super) fn lag(&self) -> Option<Duration> {
        (self.base.is_empty() || !self.is_unchanged).then(|| Duration::from_millis(self.duration_ms))
    }
}

impl ScheduleRecord {
    /// How long after the last write of this record `node` claims the next attempt. That is a pause, which is
    /// about `interval` after a success, plus a `deference` that lets better suited nodes go first.
    ///
    /// After a success the same node is preferred, and after a failure the others are. A node that
    /// `has_problem` with the destination goes last.
    pub(super) fn wait(
        &self,
        node: &str,
        settings: &BackupSettings,
        interval: Duration,
        has_problem: bool,
    ) -> Duration {
        let was_last = self.node == node;
        let (pause, is_preferred) = match &self.success {
            _ if self.sequence == 0 || self.is_paused => (Duration::ZERO, true),
            // The node that made the attempt knows that it has ended. The others wait for its claim to
            // expire.
            _ if self.is_running => (if was_last { Duration::ZERO } else { CLAIM_TTL }, true),
            // The last attempt has succeeded. If its node has been given another destination since, that node
            // takes the short pause of the next arm instead, so that the new destination soon has a backup.
            Some(last)
                if self.failures == 0 && (!was_last || last.location == settings.location.to_string()) =>
            {
                // The interval counts from the start of the last backup, but a slow one is followed by a
                // rest.
                (interval.saturating_sub(Duration::from_millis(last.duration_ms)).max(interval / 2), was_last)
            }
            Some(_) | None => {
                (RETRY.delay(self.failures.saturating_sub(1)).min(settings.interval), !was_last)
            }
        };
        pause + deference(is_preferred, has_problem)
    }

    /// The record with which `node` begins the next attempt.
    pub(super) fn claimed(mut self, node: String, now_s: u64) -> ScheduleRecord {
        self.time_s = now_s;
        if self.is_running {
            self.fail("the node stopped or was cut off during it; the next attempt has begun".to_owned());
        }
        ScheduleRecord {
            sequence: self.sequence.saturating_add(1),
            node,
            is_running: true,
            is_paused: false,
            ..self
        }
    }

    /// The record of a ring that was demoted. It forgets the last success, so that the next backup is a base.
    pub(super) fn paused(self) -> ScheduleRecord {
        ScheduleRecord {
            sequence: self.sequence,
            recovery_id: self.recovery_id,
            is_paused: true,
            ..ScheduleRecord::default()
        }
    }

    /// Whether a salvage since the last success may have undone writes of this record and of the chain's.
    /// `recovery_id` is the present one of their partition, and is 0 until its first salvage. Without a
    /// stored id, any salvage counts, unless the record has a success, which release 0.9 has then written.
    pub(super) fn is_from_before_salvage(&self, recovery_id: u64) -> bool {
        self.recovery_id.map_or(self.success.is_none() && recovery_id > 0, |known| known != recovery_id)
    }

    pub(super) fn fail(&mut self, error: String) {
        self.failures = self.failures.saturating_add(1);
        self.failure = Some(LastFailure { time_s: self.time_s, node: self.node.clone(), error });
    }

    pub(super) fn succeed(
        &mut self,
        location: &Location,
        saved: Saved,
        base: Option<ChainLinkId>,
        duration: Duration,
        untidy: Option<String>,
    ) {
        let Saved { name, bytes, digest, is_unchanged, key_check } = saved;
        (self.sequence, self.failures) = (self.sequence.max(name.sequence), 0);
        self.success = Some(LastSuccess {
            time_s: self.time_s,
            duration_ms: u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
            location: location.to_string(),
            name: name.to_string(),
            bytes,
            digest,
            is_unchanged,
            untidy,
            keys: key_check.keys,
            undecryptable: NonZeroU64::new(key_check.undecryptable),
            base: base.map(|id| id.to_string()).unwrap_or_default(),
        });
    }

    /// Records that the base of an idle ring is still intact.
    pub(super) fn confirm_base(&mut self) {
        if let Some(last) = &mut self.success {
            (last.time_s, last.is_unchanged) = (self.time_s, true);
        }
    }

    /// The last backup, if it is a base and went to this location.
    pub(super) fn base_at(&self, location: &Location) -> Option<ChainLinkId> {
        ChainLinkId::parse(&self.success.as_ref().filter(|last| last.location == location.to_string())?.base)
    }

    /// What the last success has found wrong with the older backups.
    pub(super) fn warnings(&self) -> Vec<String> {
        let Some(last) = &self.success else { return Vec::new() };
        let untidy = last
            .untidy
            .as_ref()
            .map(|error| format!("old backups or unfinished uploads were not deleted: {error}"));
        let undecryptable = last.undecryptable.map(|count| {
            format!(
                "the secret cannot decrypt {} in {}: append the output of 'kvnode secret backup-keys' for the former secret to the \
                 secret file, or move those backups away",
                count_text(count.get(), "backup"),
                last.location
            )
        });
        untidy.into_iter().chain(undecryptable).collect()
    }

    /// The last backup, if it went to this location.
    pub(super) fn saved_at(&self, location: &Location) -> Option<Saved> {
        let LastSuccess { name, bytes, digest, is_unchanged, keys, undecryptable, .. } =
            self.success.clone().filter(|last| last.location == location.to_string())?;
        let key_check = KeyCheck { keys, undecryptable: undecryptable.map_or(0, NonZeroU64::get) };
        Some(Saved { name: BackupName::parse(&name)?, bytes, digest, is_unchanged, key_check })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rings hold these bytes. Never regenerate the file.
    const GOLDEN: &str = include_str!("record.json");

    #[test]
    fn the_stored_form_does_not_change() {
        for golden in [GOLDEN, include_str!("record-keys.json"), include_str!("record-base.json")] {
            let record: ScheduleRecord = serde_json::from_str(golden).unwrap();
            assert_eq!(record.to_write().bytes.unwrap(), golden.trim_end().as_bytes());
        }
    }

    #[test]
    fn a_node_keeps_its_turn_until_it_fails_or_stops() {
        let settings = BackupSettings {
            location: Location::parse("s3://b/ring").unwrap(),
            interval: Duration::from_mins(15),
            is_continuous: false,
        };
        let nodes = [("10.2.1.3:14195", false), ("other", false), ("without access", true)];
        let waits_s = |record: &ScheduleRecord| {
            nodes.map(|(node, has_problem)| {
                record.wait(node, &settings, settings.interval, has_problem).as_secs()
            })
        };
        let mut record: ScheduleRecord = serde_json::from_str(GOLDEN).unwrap();
        assert_eq!(waits_s(&record), [890, 892, 896]);
        let running = record.clone().claimed(record.node.clone(), 1);
        assert_eq!((waits_s(&running), running.failures), ([0, 15, 19], 0));
        assert_eq!(running.claimed("other".into(), 2).failure.unwrap().node, record.node);
        record.fail(String::new());
        assert_eq!(waits_s(&record), [7, 5, 9]);
    }
}
