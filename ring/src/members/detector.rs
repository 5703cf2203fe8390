//! Timing of the failure detector: when to ping, probe indirectly, suspect a member and declare it dead.
//!
//! A *direct probe* is a ping, and an *indirect probe* asks another member, a relay, to ping. A member is
//! *being probed* from the first unanswered ping until any message comes from it. But only an answer ends the
//! probing of a member that this node neither pings regularly (*monitors*, see `probing`) nor reaches through
//! a relay (`detours`). Its *silence* counts from the last contact, but from at most three of the detector's
//! steps before probing began, so a member is never suspected for a period in which it was not pinged.
//!
//! With the default settings and a round trip of 10 ms, a member is suspected after 530 ms of silence, or 280
//! ms after its connection broke. It is declared dead after 930 ms of silence.
//!
//! Invariants:
//! 1. A member is suspected only after unanswered direct probes, and unanswered indirect probes if there is
//!    a relay. Only a suspected member is declared dead.
//! 2. Time in which this node was stalled does not count as a member's silence.
//! 3. Only an answer proves that a member is alive. Its other messages delay a suspicion for a bounded time,
//!    and a large one for as long as it takes to arrive.
//! 4. The configured timeouts are those of a round trip of zero. Each grows by a few round trips to the
//!    member.
//!
//! Source: Das, Gupta, Motivala 2002, SWIM; Dadgar, Phillips, Currey 2018, Lifeguard (local health).

use super::condition::Contact;
use super::round_trip::{ROUND_TRIP_ASSUMED, for_retries};
use crate::backoff::Backoff;
use crate::time::Time;
use core::time::Duration;

/// The settings of the member table and its failure detector.
#[derive(Clone, Debug)]
pub struct DetectorConfig {
    /// A member is pinged after this much silence. Unanswered pings are retried up to five times as often.
    pub ping_interval: Duration,
    /// Silence after which a member is suspected.
    pub suspect_after: Duration,
    /// Silence after which a suspected member is declared dead.
    pub dead_after: Duration,
    /// One dead member is pinged per interval, so that one that is back learns that it must refute its death.
    pub dead_probe_interval: Duration,
    /// The interval of anti-entropy with one random member.
    pub digest_interval: Duration,
    /// The number of relays asked for an indirect probe, per direct probe.
    pub indirect_probes: usize,
    /// Maximum number of updates piggybacked on one message.
    pub updates_per_message_max: usize,
    /// The number of random members contacted per round while an urgent update is queued.
    pub fanout: usize,
    /// In rings of up to this size, every member is monitored.
    pub monitor_all_max: usize,
    /// In larger rings, the number of neighbours monitored on each side.
    pub neighbours_per_side: usize,
    /// Maximum number of entries in one reply to a digest.
    pub table_members_max: usize,
    /// Maximum number of entries in the member table.
    pub members_max: usize,
    /// Maximum number of concurrent probes relayed for other members.
    pub relays_max: usize,
    /// How long the entry of a member that is dead or has left is kept. It is gossiped only during the first
    /// half of this time.
    pub forget_after: Duration,
}

impl Default for DetectorConfig {
    fn default() -> DetectorConfig {
        DetectorConfig {
            ping_interval: Duration::from_millis(250),
            suspect_after: Duration::from_millis(500),
            dead_after: Duration::from_millis(900),
            dead_probe_interval: Duration::from_millis(200),
            digest_interval: Duration::from_secs(1),
            indirect_probes: 2,
            updates_per_message_max: 16,
            fanout: 3,
            monitor_all_max: 12,
            neighbours_per_side: 3,
            table_members_max: 256,
            members_max: 4096,
            relays_max: 256,
            forget_after: Duration::from_hours(1),
        }
    }
}

impl DetectorConfig {
    /// A monitored member is pinged at least this often, even if it keeps sending.
    pub(super) fn answer_interval(&self) -> Duration {
        self.suspect_after * 9 / 4
    }

    /// How long a member's messages count as contact while a ping is unanswered.
    pub(super) fn answer_timeout(&self) -> Duration {
        self.suspect_after * 3
    }

    /// The detector's tick interval while it is probing a member.
    pub(super) fn step(&self) -> Duration {
        (self.ping_interval / 5).max(Duration::from_millis(1))
    }
}

/// How much longer a member may be silent because of its round trip: one for the answer, and two for TCP to
/// notice and repair a loss.
pub(super) fn allowance(round_trip: Option<Duration>) -> Duration {
    round_trip.unwrap_or(ROUND_TRIP_ASSUMED) * 3
}

/// The detector's conclusion about a member that is being probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProbeVerdict {
    /// No conclusion yet.
    Pending,
    /// The member is suspected.
    Suspected,
    /// The member is declared dead.
    Dead,
}

/// The state of probing a member that has not responded yet.
#[derive(Clone, Debug)]
pub(super) struct ProbeState {
    silent_since: Time,
    began: Time,
    disconnected_at: Option<Time>,
    /// Acks for probes below this sequence number are stale.
    pub(super) first_probe: u64,
    /// The round trip to the member, if it is known.
    pub(super) round_trip: Option<Duration>,
    /// When the first unanswered ping was sent, which may be before probing began.
    pub(super) unanswered_since: Option<Time>,
    /// When the last of `pings` was sent.
    pinged_at: Time,
    /// Direct probes sent, without those that followed another too soon for an ack.
    pub(super) pings: u32,
    /// Indirect probes sent.
    pub(super) indirect_pings: u32,
}

/// Each death that is refuted only indirectly doubles the death timeout, up to this many times.
const TIMEOUT_DOUBLINGS_MAX: u32 = 6;

impl ProbeState {
    /// Starts probing, at the first ping after the last contact at `contact_at`.
    pub(super) fn new(config: &DetectorConfig, now: Time, contact_at: Time, first_probe: u64) -> ProbeState {
        let earliest = Time(now.0.saturating_sub(micros(3 * config.step())));
        let silent_since = contact_at.max(earliest);
        ProbeState {
            silent_since,
            began: now,
            disconnected_at: None,
            first_probe,
            round_trip: None,
            unanswered_since: None,
            pinged_at: now,
            pings: 0,
            indirect_pings: 0,
        }
    }

    /// Whether the ack of the last ping may still be on its way. The round trip is also long when many nodes
    /// share a CPU, and retrying earlier would make it longer.
    pub(super) fn is_ack_expected(&self, now: Time) -> bool {
        self.pings > 0 && now.since(self.pinged_at) < for_retries(self.round_trip.unwrap_or_default()) * 5 / 4
    }

    pub(super) fn on_pinged(&mut self, now: Time) {
        if !self.is_ack_expected(now) {
            (self.pings, self.pinged_at) = (self.pings.saturating_add(1), now);
        }
    }

    /// Records a message that is no answer. The silence starts over, and the pings go on. The counts are
    /// lowered, so that a suspicion needs another direct and indirect probe.
    pub(super) fn on_contact(&mut self, now: Time) {
        (self.silent_since, self.disconnected_at) = (now, None);
        (self.pings, self.indirect_pings) = (self.pings.min(1), 0);
    }

    /// Records that the connection broke. Returns false if that was already known.
    pub(super) fn on_disconnect(&mut self, now: Time) -> bool {
        let is_new = self.disconnected_at.is_none();
        self.disconnected_at.get_or_insert(now);
        is_new
    }

    /// How the member is rated while it is not yet suspected. It is `Silent` once its connection has broken,
    /// or two pings are unanswered and the first ack is late. It is `Overdue` once it would be suspected if
    /// its round trip were unknown.
    pub(super) fn contact(&self, config: &DetectorConfig, now: Time) -> Contact {
        // A ping is repeated after at most a second, so a second ping does not show that the first ack is
        // late.
        let is_late = now.since(self.began) >= self.round_trip.unwrap_or_default() * 5 / 4;
        if self.pings >= 2 && now.since(self.silent_since) >= config.suspect_after + allowance(None) {
            Contact::Overdue
        } else if self.pings >= 2 && is_late || self.disconnected_at.is_some() {
            Contact::Silent
        } else {
            Contact::Answering
        }
    }

    /// Whether it is time for indirect probes.
    pub(super) fn is_indirect_probe_due(&self, config: &DetectorConfig, now: Time) -> bool {
        self.disconnected_at.is_some() || now.since(self.began) >= config.step()
    }

    /// Subtracts a local stall from the member's silence. After a long stall, probing starts over.
    pub(super) fn discount_stall(&mut self, config: &DetectorConfig, now: Time, stall: Duration) {
        self.silent_since = (self.silent_since + stall).min(now);
        self.disconnected_at = self.disconnected_at.map(|h| (h + stall).min(now));
        if stall >= config.suspect_after {
            self.silent_since = now;
            (self.pings, self.indirect_pings) = (0, 0);
        }
    }

    /// The verdict at `now`. The death timeout is doubled `timeout_doublings` times.
    pub(super) fn verdict(
        &self,
        config: &DetectorConfig,
        now: Time,
        is_suspected: bool,
        timeout_doublings: u32,
        has_relays: bool,
    ) -> ProbeVerdict {
        // A member that has never answered and takes no connection gets no benefit of the doubt.
        let round_trip = self.round_trip.or(self.disconnected_at.map(|_| Duration::ZERO));
        // Pings that were unanswered before probing began have used up part of the allowance. At least the
        // allowance for the capped round trip of `for_retries` remains.
        let waited = self.unanswered_since.map_or(Duration::ZERO, |since| self.began.since(since));
        let allowance =
            allowance(round_trip).saturating_sub(waited).max(allowance(round_trip.map(for_retries)));
        let silence = now.since(self.silent_since).saturating_sub(allowance);
        // Invariant 1.
        let is_probed = self.pings >= 2 && (self.indirect_pings >= 1 || !has_relays);
        // A broken connection halves the time until the suspicion.
        let is_disconnected =
            self.disconnected_at.is_some_and(|h| now.since(h) >= config.suspect_after / 2 + allowance);
        let dead_after = Backoff::doubling(config.dead_after, TIMEOUT_DOUBLINGS_MAX).delay(timeout_doublings);
        if !is_probed {
            ProbeVerdict::Pending
        } else if is_suspected && silence >= dead_after {
            ProbeVerdict::Dead
        } else if silence >= config.suspect_after || is_disconnected {
            ProbeVerdict::Suspected
        } else {
            ProbeVerdict::Pending
        }
    }
}

/// A duration in the unit of [`Time`].
pub(super) fn micros(d: Duration) -> u64 {
    u64::try_from(d.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probed_member() -> (DetectorConfig, ProbeState) {
        let config = DetectorConfig::default();
        let mut p = ProbeState::new(&config, Time::from_millis(1000), Time::from_millis(900), 1);
        (p.pings, p.indirect_pings, p.round_trip) = (5, 5, Some(Duration::ZERO));
        (config, p)
    }

    #[test]
    fn silence_counts_from_the_last_contact() {
        let (c, p) = probed_member();
        assert_eq!(p.verdict(&c, Time::from_millis(1399), false, 0, true), ProbeVerdict::Pending);
        assert_eq!(p.verdict(&c, Time::from_millis(1400), false, 0, true), ProbeVerdict::Suspected);
        assert_eq!(p.verdict(&c, Time::from_millis(1800), true, 0, true), ProbeVerdict::Dead);
    }

    #[test]
    fn a_long_or_unknown_round_trip_delays_suspicion() {
        let (c, mut p) = probed_member();
        for (round_trip, at_ms) in [(Some(Duration::from_millis(200)), 2000), (None, 3800)] {
            p.round_trip = round_trip;
            assert_eq!(p.verdict(&c, Time::from_millis(at_ms - 1), false, 0, true), ProbeVerdict::Pending);
            assert_eq!(p.verdict(&c, Time::from_millis(at_ms), true, 0, true), ProbeVerdict::Suspected);
        }
    }

    #[test]
    fn suspicion_requires_an_indirect_probe() {
        let (c, mut p) = probed_member();
        p.indirect_pings = 0;
        assert_eq!(p.verdict(&c, Time::from_millis(9000), false, 0, true), ProbeVerdict::Pending);
        assert_eq!(p.verdict(&c, Time::from_millis(9000), false, 0, false), ProbeVerdict::Suspected);
    }

    #[test]
    fn a_member_is_suspected_before_it_is_declared_dead() {
        let (c, p) = probed_member();
        assert_eq!(p.verdict(&c, Time::from_millis(9000), false, 0, true), ProbeVerdict::Suspected);
    }

    #[test]
    fn a_broken_connection_brings_suspicion_sooner() {
        let (c, mut p) = probed_member();
        p.on_disconnect(Time::from_millis(1000));
        assert_eq!(p.verdict(&c, Time::from_millis(1249), false, 0, true), ProbeVerdict::Pending);
        assert_eq!(p.verdict(&c, Time::from_millis(1250), false, 0, true), ProbeVerdict::Suspected);
    }

    #[test]
    fn a_local_stall_does_not_count_as_silence() {
        let (c, mut p) = probed_member();
        p.discount_stall(&c, Time::from_millis(6000), Duration::from_secs(5));
        assert_eq!(p.verdict(&c, Time::from_millis(6000), true, 0, true), ProbeVerdict::Pending);
        p.pings = 2;
        p.indirect_pings = 2;
        assert_eq!(p.verdict(&c, Time::from_millis(6500), false, 0, true), ProbeVerdict::Suspected);
    }
}
