//! The rules by which a member turns measurements into its [`Standing`](super::Standing).

use crate::ident::NodeId;
use crate::time::Time;
use core::time::Duration;
use std::collections::BTreeSet;

/// How long a cause must last. The others have then reported whether they share it.
pub const ONSET: Duration = Duration::from_secs(3);
const HOLD_DOUBLINGS_MAX: u32 = 7;
/// The hold time starts over after this long without the cause.
const FORGET_AFTER: Duration = Duration::from_secs(3600);

/// A state that begins and ends later than its cause.
#[derive(Debug, Default)]
pub struct Verdict {
    holds: bool,
    /// For how much longer the cause was present than absent, up to [`ONSET`].
    evidence: Duration,
    observed_at: Time,
    doublings: u32,
}

impl Verdict {
    /// Whether it holds now.
    pub fn holds(&self) -> bool {
        self.holds
    }

    /// Makes it hold without waiting for [`ONSET`].
    pub fn impose(&mut self) {
        self.holds = true;
    }

    /// Accounts for the time that has `passed` with or without the cause, and returns whether the verdict holds.
    pub fn update(&mut self, now: Time, passed: Duration, is_observed: bool, first_hold: Duration) -> bool {
        let absent_for = now.since(self.observed_at);
        if is_observed {
            (self.evidence, self.observed_at) = ((self.evidence + passed).min(ONSET), now);
            self.holds |= self.evidence == ONSET;
            return self.holds;
        }
        self.evidence = self.evidence.saturating_sub(passed);
        if self.holds && absent_for >= first_hold * (1 << self.doublings) {
            (self.holds, self.doublings) = (false, (self.doublings + 1).min(HOLD_DOUBLINGS_MAX));
        } else if absent_for >= FORGET_AFTER {
            self.doublings = 0;
        }
        self.holds
    }
}

/// Whether the bottleneck of some full link is at this node. It is at the end that has full links with more members. In a
/// tie it is at the receiver, since the sender's other followers get the same entries.
pub fn is_behind_full_link(me: NodeId, links: &[(NodeId, NodeId)]) -> bool {
    let peers = |id: NodeId| {
        let both_ways = links.iter().flat_map(|(from, to)| [(*from, *to), (*to, *from)]);
        both_ways.filter(|link| link.0 == id).collect::<BTreeSet<_>>().len()
    };
    let own = peers(me);
    links.iter().any(|(from, to)| *from == me && own > peers(*to) || *to == me && own >= peers(*from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_link_is_blamed_on_the_end_that_has_more_of_them() {
        let blamed = |links: &[(u64, u64)]| {
            let links: Vec<_> = links.iter().map(|(from, to)| (NodeId(*from), NodeId(*to))).collect();
            (1..=3).filter(|id| is_behind_full_link(NodeId(*id), &links)).collect::<Vec<_>>()
        };
        assert_eq!(blamed(&[(1, 3)]), [3]);
        assert_eq!(blamed(&[(3, 1), (3, 2)]), [3]);
        assert_eq!(blamed(&[(1, 3), (2, 3), (3, 1)]), [3]);
    }

    #[test]
    fn a_verdict_ignores_a_brief_cause_and_holds_twice_as_long_after_each_recurrence() {
        let (mut verdict, mut now, second) = (Verdict::default(), Time(0), Duration::from_secs(1));
        let held_seconds = [2, 3, 3, 3].map(|cause_seconds| {
            let holds = |nth: &u32| {
                now = now + second;
                verdict.update(now, second, *nth < cause_seconds, second * 15)
            };
            (0..100).filter(holds).count()
        });
        assert_eq!(held_seconds, [0, 15, 30, 60]);
    }
}
