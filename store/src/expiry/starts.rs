//! What each replica knows, by its own clock, about when the TTLs of plain keys and of TTL leases began.
//!
//! A new leader continues these TTLs from that knowledge, so the time of an election, an outage or a restart
//! counts against them. For example, a replica applies a write with a TTL of 10 s at 3 s, and is elected at
//! 20 s. The key has expired, although no log entry says so. None of this is replicated state.
//!
//! A *step* says by what time the TTLs up to some version had begun (`key_ages`). A leader also logs the ages
//! of keys and the remaining times of leases now and then, and the replica notes when it applied those
//! entries.
//!
//! Invariant: no time is earlier than the event that it stands for. A replica from a snapshot thus counts
//! from its arrival.
//!
//! Source: `docs/design/collections.md`, "Times of expiry".

use crate::admin::AdminStep;
use crate::collection::Lease;
use crate::key_ages::{KeyStarts, signed};
use crate::ttl::KeyAge;
use crate::ttl_starts::TtlStarts;
use crate::{Action, Command, Index, Records};
use ring::Time;
use std::collections::BTreeSet;

/// Bounds the memory of a replica's steps, and their size in a checkpoint of the WAL.
const STEPS_MAX: usize = 256;
/// Older TTLs need no steps of their own, because the ages that the leader logs periodically cover them.
const STEP_AGE_MAX_MS: i64 = 20 * 60_000;

/// The form in which a durable node stores those times: as the milliseconds since each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TtlAges {
    /// Since the TTLs began, by version.
    pub versions: Vec<KeyAge>,
    /// Since the keys' ages were last logged.
    pub keys_logged_ms: u64,
    /// Since the remaining time of a TTL lease was last logged.
    pub leases_logged_ms: u64,
    /// Since the last renewal or restore of a TTL lease.
    pub renewed_ms: u64,
}

/// What a command means for the times of TTLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlEvent {
    /// It may start some.
    Start,
    /// It logs the ages of keys.
    KeysLogged,
    /// It logs the remaining times of TTL leases.
    LeasesLogged,
    /// It renews TTL leases, or restores them with their collection.
    Renewal,
    /// It restores the partition, whose TTLs all start with the last such command.
    Restore,
}

impl TtlEvent {
    /// `None` for a command whose time does not matter.
    #[inline]
    pub fn of(command: &Command) -> Option<TtlEvent> {
        match command {
            Command::Execute { action, .. } => TtlEvent::of_action(action),
            Command::Joint(part) => part.keys_with_ttls().next().map(|_| TtlEvent::Start),
            Command::FinishTx { commits, .. } => commits.then_some(TtlEvent::Start),
            Command::FinishPlaced { .. } => Some(TtlEvent::Start),
            Command::CheckpointKeyAges { .. } => Some(TtlEvent::KeysLogged),
            Command::CheckpointLeases { leases, .. } => {
                let checkpoint = leases.iter().find(|checkpoint| checkpoint.lease.is_for_ttl())?;
                // A command has either only renewals, or only remaining times.
                Some(if checkpoint.remaining_ms.is_some() {
                    TtlEvent::LeasesLogged
                } else {
                    TtlEvent::Renewal
                })
            }
            Command::OpenSession { .. }
            | Command::OpenNamedSession { .. }
            | Command::CloseSession { .. }
            | Command::Abort { .. }
            | Command::ForgetDecision { .. }
            | Command::ForgetCommits { .. }
            | Command::Expire { .. }
            | Command::ExpireLease { .. }
            | Command::ExpireRestore { .. }
            | Command::Compact { .. }
            | Command::OverridePlacement { .. }
            | Command::KeepFirstRevision
            | Command::RaiseVersions { .. }
            | Command::History(_) => None,
        }
    }

    #[inline]
    fn of_action(action: &Action) -> Option<TtlEvent> {
        let grants_ttl_lease =
            || action.edit().is_some_and(|(_, edit)| edit.granted_leases().any(|(id, _)| id.is_for_ttl()));
        if action.may_start_ttl() || grants_ttl_lease() {
            Some(TtlEvent::Start)
        } else if let Some((_, AdminStep::FinishRestore { .. } | AdminStep::FinishKeepingLocks { .. })) =
            action.admin_step()
        {
            Some(TtlEvent::Renewal)
        } else {
            action.restores_partition().then_some(TtlEvent::Restore)
        }
    }
}

/// A time in the unit of [`Records::note_ttl_event`], rounded up.
pub fn event_time_ms(time: Time) -> i64 {
    signed(time.0.div_ceil(1000))
}

fn since_ms(now: Time, time_ms: i64) -> u64 {
    u64::try_from(signed(now.0 / 1000).saturating_sub(time_ms)).unwrap_or(0)
}

impl Records {
    /// Whether it has a key with a TTL, or any lease.
    #[inline]
    pub fn has_ttls(&self) -> bool {
        !self.expiring.is_empty() || self.collections.lease_count() > 0
    }

    /// Notes the event of the entry at `index`, which was just applied. Its client had sent it by `time_ms`.
    pub fn note_ttl_event(&mut self, event: TtlEvent, index: Index, time_ms: i64) {
        // The earlier times are void after a restore, and needless without TTLs. If there are TTLs, the call
        // below then starts anew from this entry.
        if event == TtlEvent::Restore || !self.has_ttls() {
            self.forget_ttl_starts();
        }
        self.assume_ttl_starts(index, time_ms);
        let version = self.version_at(index);
        let Some(starts) = &mut self.ttl_starts else { return };
        match event {
            TtlEvent::Start | TtlEvent::Restore => {
                starts.versions.record_at(time_ms, version);
                starts.versions.limit(STEPS_MAX, STEP_AGE_MAX_MS);
            }
            TtlEvent::KeysLogged => starts.keys_logged_ms = time_ms,
            TtlEvent::LeasesLogged => starts.leases_logged_ms = time_ms,
            TtlEvent::Renewal => starts.renewed_ms = starts.renewed_ms.max(time_ms),
        }
    }

    /// Unless more is known, assumes that the entries up to `index` were all written at this time.
    #[inline]
    pub fn assume_ttl_starts(&mut self, index: Index, time_ms: i64) {
        if self.ttl_starts.is_none() && self.has_ttls() {
            self.ttl_starts = Some(Box::new(TtlStarts::at(time_ms, self.version_at(index))));
        }
    }

    /// Forgets all times, because an event has happened at an unknown one.
    pub fn forget_ttl_starts(&mut self) {
        self.ttl_starts = None;
    }

    /// Converts the times to another clock. `convert` must keep their order.
    pub fn convert_ttl_starts(&mut self, convert: impl Fn(i64) -> i64) {
        let Some(starts) = self.ttl_starts.as_deref_mut() else { return };
        starts.versions.convert_times(&convert);
        for time_ms in [&mut starts.keys_logged_ms, &mut starts.leases_logged_ms, &mut starts.renewed_ms] {
            *time_ms = convert(*time_ms);
        }
    }

    /// The times, to be stored with the WAL's checkpoint of these records. `None` if they have no TTL.
    pub fn ttl_ages(&self, now: Time) -> Option<TtlAges> {
        if !self.has_ttls() {
            return None;
        }
        Some(self.ttl_starts.as_ref().map_or_else(TtlAges::default, |starts| TtlAges {
            versions: starts.versions.ages(now, STEPS_MAX),
            keys_logged_ms: since_ms(now, starts.keys_logged_ms),
            leases_logged_ms: since_ms(now, starts.leases_logged_ms),
            renewed_ms: since_ms(now, starts.renewed_ms),
        }))
    }

    /// Takes the times that were stored at `stored_at`, when `index` was the last entry of these records.
    /// Ages that are out of order are not trusted, so all times then count as unknown.
    pub fn load_ttl_ages(&mut self, index: Index, stored_at: Time, ages: &TtlAges) {
        let before = |age_ms| event_time_ms(stored_at).saturating_sub(signed(age_ms));
        let version = self.version_at(index);
        self.ttl_starts = KeyAge::are_ordered(&ages.versions).then(|| {
            Box::new(TtlStarts {
                versions: KeyStarts::resume(stored_at, &ages.versions, version),
                keys_logged_ms: before(ages.keys_logged_ms),
                leases_logged_ms: before(ages.leases_logged_ms),
                renewed_ms: before(ages.renewed_ms),
            })
        });
    }

    /// A lower bound of the age of the key's TTL that a version has started, from the log and from this
    /// replica's times.
    pub fn key_age_ms(&self, now: Time, version: Index) -> u64 {
        let logged_ms = self.logged_age_ms(version);
        let Some(starts) = &self.ttl_starts else { return logged_ms };
        // The age 0 means that the logged ages do not cover the key.
        let since_logged_ms = if logged_ms > 0 { since_ms(now, starts.keys_logged_ms) } else { 0 };
        logged_ms.saturating_add(since_logged_ms).max(starts.versions.age_ms(now, version))
    }

    /// The same for all versions.
    pub(super) fn key_ages_at(&self, now: Time) -> Vec<KeyAge> {
        let own = self.ttl_starts.iter().flat_map(|starts| starts.versions.versions());
        let versions: BTreeSet<Index> = self.key_ages.iter().map(|age| age.up_to).chain(own).collect();
        versions.into_iter().map(|up_to| KeyAge { up_to, age_ms: self.key_age_ms(now, up_to) }).collect()
    }

    /// An upper bound of the time that a TTL lease has left, from the log and from this replica's times.
    pub fn ttl_lease_left_ms(&self, now: Time, lease: &Lease) -> u64 {
        let ttl_ms = lease.ttl_s.saturating_mul(1000);
        let Some(starts) = &self.ttl_starts else { return lease.remaining_ms.unwrap_or(ttl_ms) };
        // A logged time also covers the renewals that a leader of release 0.9 has not logged.
        if let Some(logged_ms) = lease.remaining_ms {
            return logged_ms.saturating_sub(since_ms(now, starts.leases_logged_ms)).min(ttl_ms);
        }
        // Only the last renewal of any TTL lease is known, so it is assumed to be this lease's.
        let age_ms = starts.versions.age_ms(now, lease.granted).min(since_ms(now, starts.renewed_ms));
        ttl_ms.saturating_sub(age_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logged_remaining_time_counts_although_the_grant_is_older_than_the_ttl() {
        let mut starts = TtlStarts::at(0, 5);
        starts.leases_logged_ms = 100_000;
        let mut log = crate::testing::TestLog::new();
        log.records.ttl_starts = Some(Box::new(starts));
        let left_ms =
            |logged_ms| log.records.ttl_lease_left_ms(Time(110_000_000), &Lease::new(5, 60, logged_ms));
        assert_eq!([left_ms(None), left_ms(Some(50_000))], [0, 40_000]);
    }
}
