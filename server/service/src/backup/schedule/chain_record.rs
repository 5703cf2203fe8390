//! The state of a continuous backup, as the ring stores it, and the choice of the next full backup. The
//! golden files `chain.json` and `chain-damaged.json` fix its form.
//!
//! Here the *holder* is the node that has the turn for deltas. It rewrites this record after every delta, and
//! after every check that found no change. A chain is *broken* if it cannot be continued, and *damaged* if it
//! cannot even be restored up to its end. Each write keeps the holder's claim, and tells all nodes how much
//! is saved.
//!
//! Invariants:
//! 1. A chain is continued only from a link that the ring has recorded. A copy of the ring may have written
//!    any other.
//! 2. A chain that was found broken is never continued.
//! 3. Nothing of a chain that was found damaged counts as saved.

use super::claim::{Claim, RENEW_INTERVAL, deference};
use super::record::{RETRY, SENTENCE_CHARS_MAX, ScheduleRecord};
use config::backup::{BackupSettings, Location};
use core::time::Duration;
use destination::chain::ChainLinkId;
use errors::Diagnostic;
use serde::{Deserialize, Serialize};

/// How often a chain gets a new base, or the base of an idle ring is read again, if nothing asks for that
/// sooner.
pub(super) const BASE_INTERVAL_MAX: Duration = Duration::from_hours(24);
/// After this many failures in a row, the holder lets another node try, and `status` reports the error.
pub(super) const FAILURES_PER_TURN: u32 = 3;
/// How much later than expected a write of the record may arrive, before another node takes over.
const CLAIM_SLACK: Duration = Duration::from_secs(4);

/// Damage is reported for so many intervals between deltas, even if a new chain has replaced the damaged one.
/// The new chain has been checked twice by then.
const INTERVALS_PER_DAMAGE: u32 = 60;

/// A chain that cannot be restored up to its end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Damage {
    /// The sequence number of its base.
    pub(super) sequence: u64,
    /// When it was found, by the holder's clock.
    time_ms: u64,
    pub(super) cause: String,
}

/// How soon a chain needs a new base.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum BaseNeed {
    /// After `BASE_INTERVAL_MAX`.
    #[default]
    Daily,
    /// When `--backup-every` has passed.
    Due,
    /// At once, because the chain will soon take no more deltas.
    Urgent,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ChainRecord {
    /// It rises with each claim.
    pub(super) term: u64,
    /// The peer address of the node that has or had the turn.
    pub(super) node: String,
    /// Whether that node still has the turn, as far as it has said.
    pub(super) is_held: bool,
    /// The destination of the node that has or had the turn.
    location: String,
    /// The [`ChainLinkId`] of the last published link.
    link: String,
    base_need: BaseNeed,
    /// The sequence number of the last chain that was found broken.
    broken_sequence: Option<u64>,
    /// The chains that have broken since the last success without recent damage.
    breaks: u32,
    /// The Unix time up to which all writes are saved, by the holder's clock. 0 if there is none.
    pub(super) saved_time_ms: u64,
    /// The time from `saved_time_ms` to the write of this record.
    pub(super) lag_ms: u64,
    /// The deltas that have failed since the last success, and the last error.
    pub(super) failures: u32,
    pub(super) error: String,
    /// The warning about two copies of the ring in one destination; empty if there is no fork.
    pub(super) fork: String,
    /// The last damage, while it is recent or no new chain has begun.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) damage: Option<Damage>,
    /// Why the holder cannot check that a restore would find the chain; empty if it can.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) doubt: String,
    /// The revision of the last [request of a stopping node](super::stop) whose earlier writes are saved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) answered: Option<u64>,
}

/// What the schedule does when the next full backup is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FullBackup {
    /// A backup that no delta follows.
    Ordinary,
    /// A backup that begins a new chain.
    Base,
    /// It reads this base again, and takes another only if it is damaged.
    CheckBase(ChainLinkId),
}

impl Claim for ChainRecord {
    const KEY: &[u8] = b"backup/chain";

    fn is_in_force(&self, stored: &ChainRecord) -> bool {
        (self.term, &self.node) == (stored.term, &stored.node)
    }
}

impl ChainRecord {
    /// The link after which the next delta goes. `None` until the ring has a new base.
    pub(super) fn link_to_continue(
        &self,
        schedule: &ScheduleRecord,
        location: &Location,
    ) -> Option<ChainLinkId> {
        let base = schedule.base_at(location);
        // The recorded link is in another destination, so only a base at this one can be continued. Otherwise
        // it is that link, or a newer base, unless its chain is broken (invariant 2).
        if self.location != location.to_string() {
            return base;
        }
        ChainLinkId::to_continue(base, ChainLinkId::parse(&self.link))
            .filter(|id| Some(id.sequence()) > self.broken_sequence)
    }

    /// The link that has all writes up to [`ChainRecord::saved_time_ms`].
    pub(super) fn saved_link(&self) -> Option<ChainLinkId> {
        if self.saved_time_ms == 0 { None } else { ChainLinkId::parse(&self.link) }
    }

    /// How long after the last write of this record `node` claims the turn. `has_problem` says that `node`
    /// cannot use the destination.
    ///
    /// It is the sum of three times. While another node holds the turn, `pause` lets that node's next write
    /// arrive. After a holder has given up, `retry` delays the next try. `deference` lets the nodes go first
    /// that are more likely to succeed than one that has just given up or has a problem.
    pub(super) fn wait(&self, node: &str, settings: &BackupSettings, has_problem: bool) -> Duration {
        let was_last = self.node == node;
        let pause = match self.is_held && !was_last {
            true => settings.delta_interval() + RENEW_INTERVAL + CLAIM_SLACK,
            false => Duration::ZERO,
        };
        let has_given_up = was_last && !self.is_held && self.failures > 0;
        let retry =
            if self.failures > 0 && !self.is_held { self.retry_pause(settings) } else { Duration::ZERO };
        pause + retry + deference(!has_given_up, has_problem)
    }

    /// The pause after a failure. It is short at first, because most are a lost pin or a change of leaders.
    pub(super) fn retry_pause(&self, settings: &BackupSettings) -> Duration {
        Duration::from_secs(self.failures.into()).min(settings.delta_interval())
    }

    /// The record with which `node` takes the turn.
    pub(super) fn claimed(self, node: String, location: &Location) -> ChainRecord {
        let (term, location) = (self.term.saturating_add(1), location.to_string());
        let kept = if self.location == location { self } else { ChainRecord::default() };
        ChainRecord { term, node, is_held: true, location, ..kept }
    }

    /// The record of a ring that was demoted, which has neither a holder nor a chain.
    pub(super) fn paused(&self) -> ChainRecord {
        ChainRecord { term: self.term.saturating_add(1), ..ChainRecord::default() }
    }

    pub(super) fn succeed(
        &mut self,
        link: ChainLinkId,
        base_need: BaseNeed,
        saved_time_ms: u64,
        fork: String,
    ) {
        (self.link, self.base_need) = (link.to_string(), base_need);
        (self.saved_time_ms, self.fork) = (saved_time_ms, fork);
        (self.failures, self.error) = (0, String::new());
        if self.damage.is_none() {
            self.breaks = 0;
        }
    }

    /// After a success, notes the state of the checks, and forgets damage that is old.
    pub(super) fn note_checks(&mut self, doubt: String, settings: &BackupSettings) {
        let (now_ms, reported_for) = (self.saved_time_ms, settings.delta_interval() * INTERVALS_PER_DAMAGE);
        self.damage.take_if(|damage| Duration::from_millis(now_ms.abs_diff(damage.time_ms)) >= reported_for);
        self.doubt = doubt;
    }

    /// Like [`ChainRecord::break_at`], for a chain that cannot be restored.
    pub(super) fn lose(&mut self, link: ChainLinkId, why: &Diagnostic, time_ms: u64) {
        let cause: String =
            format!("{}: {}", why.message, why.cause).chars().take(SENTENCE_CHARS_MAX).collect();
        self.break_at(link, cause.clone());
        (self.saved_time_ms, self.doubt) = (0, String::new());
        self.damage = Some(Damage { sequence: link.sequence(), time_ms, cause });
    }

    /// Records a failed delta. Every `FAILURES_PER_TURN` failures in a row, the holder gives up the turn.
    pub(super) fn fail(&mut self, error: String) {
        (self.failures, self.error) = (self.failures.saturating_add(1), error);
        self.is_held = !self.failures.is_multiple_of(FAILURES_PER_TURN);
    }

    /// Ends the chain of this link, and the turn.
    pub(super) fn break_at(&mut self, link: ChainLinkId, error: String) {
        (self.broken_sequence, self.breaks) = (Some(link.sequence()), self.breaks.saturating_add(1));
        (self.is_held, self.error) = (false, error);
    }

    /// The next full backup of a continuous backup, and the time between the last one and it.
    ///
    /// `is_behind` says that writes have been unsaved for too long. If the deltas then fail, full backups
    /// take their place.
    pub(super) fn next_full_backup(
        &self,
        schedule: &ScheduleRecord,
        settings: &BackupSettings,
        is_behind: bool,
    ) -> (FullBackup, Duration) {
        // If every new chain breaks at once, full backups must not run without a pause.
        let soon = RETRY.delay(self.breaks.saturating_sub(1)).min(settings.interval);
        let daily = BASE_INTERVAL_MAX.max(settings.interval);
        let Some(link) = self.link_to_continue(schedule, &settings.location) else {
            // Nodes that name other destinations than the holder would otherwise take bases by turns, without
            // end.
            let is_saved_elsewhere =
                self.is_held && self.location != settings.location.to_string() && !is_behind;
            return (FullBackup::Base, if is_saved_elsewhere { daily } else { soon });
        };
        let base = schedule.base_at(&settings.location);
        // `base_need` is about the recorded link, and does not apply to a newer base.
        let need = if self.link == link.to_string() { self.base_need } else { BaseNeed::Daily };
        match need {
            BaseNeed::Urgent => (FullBackup::Base, soon),
            // A node without --backup-continuous took the last one, and would be the first to take the next.
            BaseNeed::Due if base.is_none() => (FullBackup::Base, soon),
            BaseNeed::Due => (FullBackup::Base, settings.interval),
            BaseNeed::Daily if is_behind && self.failures > 0 => (FullBackup::Base, settings.interval),
            // No delta has followed the base, so the ring is idle.
            BaseNeed::Daily if base == Some(link) => (FullBackup::CheckBase(link), daily),
            BaseNeed::Daily => (FullBackup::Base, daily),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rings hold these bytes. Never regenerate the file.
    const GOLDEN: &str = include_str!("chain.json");
    const HOLDER: &str = "10.2.1.3:14195";

    fn settings() -> BackupSettings {
        let location = Location::parse("s3://b/ring").unwrap();
        BackupSettings { location, interval: Duration::from_mins(15), is_continuous: true }
    }

    /// The records of a ring whose chain has a base and some deltas.
    fn records() -> (ScheduleRecord, ChainRecord) {
        (
            serde_json::from_str(include_str!("record-base.json")).unwrap(),
            serde_json::from_str(GOLDEN).unwrap(),
        )
    }

    #[test]
    fn the_stored_form_does_not_change() {
        assert_eq!(records().1.to_write().bytes.unwrap(), GOLDEN.trim_end().as_bytes());
    }

    #[test]
    fn damage_ends_the_chain_and_is_kept_until_the_next_chain_has_lasted() {
        let ((schedule, mut record), settings) = (records(), settings());
        let link = record.link_to_continue(&schedule, &settings.location).unwrap();
        record.lose(
            link,
            &Diagnostic::new(errors::BACKUP_DAMAGED, "f is damaged", "at byte 9", ""),
            1_000_000,
        );
        assert_eq!((record.link_to_continue(&schedule, &settings.location), record.saved_time_ms), (None, 0));
        let mut after_s = |seconds: u64| {
            record.succeed(link, BaseNeed::Daily, 1_000_000 + seconds * 1000, String::new());
            record.note_checks("no listing".to_owned(), &settings);
            record.clone()
        };
        let recent = after_s(599);
        assert_eq!(
            recent.to_write().bytes.unwrap(),
            include_str!("chain-damaged.json").trim_end().as_bytes()
        );
        assert_eq!((recent.breaks, after_s(600).damage, after_s(610).breaks), (1, None, 0));
    }

    #[test]
    fn a_node_keeps_its_turn_until_it_stops_or_fails_three_times() {
        let waits_s = |record: &ChainRecord| {
            [(HOLDER, false), ("other", false), ("without access", true)]
                .map(|(node, has_problem)| record.wait(node, &settings(), has_problem).as_secs())
        };
        let (_, mut record) = records();
        assert_eq!(waits_s(&record), [0, 17, 21]);
        let is_held = [(); 3].map(|()| {
            record.fail(String::new());
            record.is_held
        });
        assert_eq!((is_held, waits_s(&record)), ([true, true, false], [5, 3, 7]));
        assert!(!record.is_in_force(&record.clone().claimed(HOLDER.into(), &settings().location)));
    }

    #[test]
    fn a_broken_chain_is_not_continued_from_any_of_its_links() {
        let ((schedule, mut record), location) = (records(), settings().location);
        let link = record.link_to_continue(&schedule, &location).unwrap();
        assert!(link.number() > 0 && schedule.base_at(&location).unwrap().sequence() == link.sequence());
        assert_eq!(record.link_to_continue(&schedule, &Location::parse("s3://other").unwrap()), None);
        let pauses_s = [(); 3].map(|()| {
            record.break_at(link, String::new());
            assert_eq!(record.link_to_continue(&schedule, &location), None);
            record.next_full_backup(&schedule, &settings(), false).1.as_secs()
        });
        assert_eq!(pauses_s, [5, 10, 20]);
    }

    #[test]
    fn a_node_with_another_destination_takes_no_base_while_the_chain_goes_on() {
        let (schedule, mut record) = records();
        let other = BackupSettings { location: Location::parse("s3://other").unwrap(), ..settings() };
        record.breaks = 0;
        let pauses_s = [(true, false), (true, true), (false, false)].map(|(is_held, is_behind)| {
            record.is_held = is_held;
            record.next_full_backup(&schedule, &other, is_behind).1.as_secs()
        });
        assert_eq!(pauses_s, [86_400, 5, 5]);
    }

    #[test]
    fn a_full_backup_is_taken_when_the_chain_needs_one_and_an_idle_ring_only_checks_its_base() {
        let (schedule, mut record) = records();
        let (base, delta) =
            (schedule.base_at(&settings().location).unwrap(), ChainLinkId::parse(&record.link).unwrap());
        for (link, need, is_behind, expected) in [
            (base, BaseNeed::Daily, false, (FullBackup::CheckBase(base), 86_400)),
            (base, BaseNeed::Daily, true, (FullBackup::Base, 900)),
            (delta, BaseNeed::Daily, false, (FullBackup::Base, 86_400)),
            (delta, BaseNeed::Due, false, (FullBackup::Base, 900)),
            (delta, BaseNeed::Urgent, false, (FullBackup::Base, 5)),
        ] {
            record.succeed(link, need, 1, String::new());
            record.fail(String::new());
            let (backup, interval) = record.next_full_backup(&schedule, &settings(), is_behind);
            assert_eq!((backup, interval.as_secs()), expected, "{need:?}");
        }
    }
}
