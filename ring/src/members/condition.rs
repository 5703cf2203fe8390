//! One node's view of a member, and what follows from it: whether the member votes, takes replicas, should
//! lead or is gone.
//!
//! Source: `docs/design/health.md`, "Health".

use super::leadership::Standing;

/// Where a node is in its membership of the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Life {
    /// It is not in the member table.
    Unknown,
    /// It was just admitted, and may not know that yet.
    Admitted,
    /// It has confirmed its join.
    Member,
    /// It is handing over its replicas.
    Leaving,
    /// It has left, or was removed.
    Left,
}

/// What the failure detector has found, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contact {
    /// No answer is missing.
    Answering,
    /// It leaves pings unanswered, or its connection has broken.
    Silent,
    /// It has been silent for longer than any distance explains, or this node has taken its address.
    Overdue,
    /// It is suspected, or declared dead. It may still have operations in flight behind a network partition.
    Lost,
    /// It is declared dead, and has been silent for so long that it is not expected to return.
    Gone,
}

/// The state of a member's disk, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Disk {
    /// It works, or the member has none.
    Ok,
    /// Only its reserve is left.
    Full,
    /// A sync is overdue, but its syncs usually take about that long.
    Slow,
    /// It hangs, or its files are gone.
    Failed,
}

/// How sure a caller has to be that a member votes, from the weakest requirement to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vote {
    /// It is not known to be down. That includes a node that is not in the member table.
    Possibly,
    /// As `Possibly`, and it is not silent.
    Presumably,
    /// It is running, and its disk completes syncs.
    Eventually,
    /// As `Eventually`, and no sync is overdue.
    Now,
    /// As `Now`, and it is not silent.
    Promptly,
    /// As `Promptly`, and it does not avoid leading.
    Reliably,
}

/// How well a member would lead, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaderRank {
    /// No member would lead better.
    Fit,
    /// Another member reports a better *standing*, which ranks healthy members by speed, zone and distance.
    Outranked(Standing),
    /// It lacks CPU time, or only small packets reach it.
    Degraded,
    /// It has just restarted, and may crash again. That interrupts a partition more than a slow leader does.
    Restarted,
    /// Its disk is full, and it has to save the reserve that is left.
    DiskFull,
    /// It is stopping, or its disk is too slow.
    Unwilling,
    /// It is silent or down.
    Unresponsive,
}

/// All that a node knows about the health of one member, which may be the node itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberCondition {
    /// Its membership.
    pub life: Life,
    /// Whether it answers.
    pub contact: Contact,
    /// Its disk.
    pub disk: Disk,
    /// Whether it can never vote again. This is Paxos' own fact, and never follows from a timeout.
    pub is_proved_dead: bool,
    /// Whether it is stopping, or its disk has stalled recently.
    pub avoids_leading: bool,
    /// Whether it has yet to get its replicas up to date, or to learn how far it is from the others.
    pub is_catching_up: bool,
    /// Whether it has restarted recently. That period grows while it keeps restarting.
    pub has_restarted: bool,
    /// Whether [`find_degraded`](super::find_degraded) lists it.
    pub is_degraded: bool,
    /// Its standing, if another member has a better one.
    pub outranked: Option<Standing>,
}

impl MemberCondition {
    /// Whether it is in the ring and not known to be down, so that messages to it are worth sending.
    pub fn is_live(self) -> bool {
        !matches!(self.life, Life::Unknown | Life::Left) && self.votes(Vote::Possibly)
    }

    /// Whether it is live and knows that it is a member, so that it takes requests.
    pub fn has_joined(self) -> bool {
        self.is_live() && self.life != Life::Admitted
    }

    /// Whether it is live and not leaving.
    pub fn stays(self) -> bool {
        self.is_live() && self.life != Life::Leaving
    }

    /// Whether it is live and not overdue, so that its replicas count.
    pub fn is_running(self) -> bool {
        self.is_live() && self.contact < Contact::Overdue
    }

    /// Whether it is live and not even silent.
    pub fn is_responsive(self) -> bool {
        self.is_live() && self.contact == Contact::Answering
    }

    /// Whether it counts towards a quorum.
    pub fn votes(self, how: Vote) -> bool {
        match how {
            Vote::Possibly => !self.is_proved_dead && self.contact < Contact::Lost,
            Vote::Presumably => !self.is_proved_dead && self.contact == Contact::Answering,
            Vote::Eventually => self.is_running() && self.disk <= Disk::Slow,
            Vote::Now => self.is_running() && self.disk <= Disk::Full,
            Vote::Promptly => self.is_responsive() && self.disk <= Disk::Full,
            Vote::Reliably => self.votes(Vote::Promptly) && !self.avoids_leading,
        }
    }

    /// Whether it can store new replicas, and more data in those that it has.
    pub fn takes_replicas(self) -> bool {
        self.is_running() && self.disk == Disk::Ok
    }

    /// Whether it is not live, and yet may be voting behind a network partition.
    pub fn is_missing(self) -> bool {
        !self.is_live() && !self.is_proved_dead
    }

    /// Whether it has left or is dead for good, so that it will not retry its operations.
    pub fn is_gone(self) -> bool {
        self.is_proved_dead || self.life == Life::Left || self.contact == Contact::Gone
    }

    /// Whether a leader of this rank should hand over to the member. Only a leader that is worse than
    /// degraded hands over to a member that is catching up.
    pub fn can_succeed(self, leader: LeaderRank) -> bool {
        self.rank() < leader && (leader > LeaderRank::Degraded || !self.is_catching_up)
    }

    /// The order in which members should lead now, lowest first. The first field makes all ranks up to
    /// `Degraded` equal, so that among those, a member that is catching up comes last. It still precedes the
    /// worse ranks, which would hand over to it.
    pub fn leader_key(self) -> (LeaderRank, bool, LeaderRank) {
        (self.rank().max(LeaderRank::Degraded), self.is_catching_up, self.rank())
    }

    /// How well it would lead once it has caught up.
    pub fn rank(self) -> LeaderRank {
        match self.disk {
            _ if !self.is_responsive() => LeaderRank::Unresponsive,
            _ if self.avoids_leading => LeaderRank::Unwilling,
            Disk::Slow | Disk::Failed => LeaderRank::Unwilling,
            Disk::Full => LeaderRank::DiskFull,
            Disk::Ok if self.has_restarted => LeaderRank::Restarted,
            Disk::Ok if self.is_degraded => LeaderRank::Degraded,
            Disk::Ok => self.outranked.map_or(LeaderRank::Fit, LeaderRank::Outranked),
        }
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_rules_agree_in_every_state() {
    use {Contact::*, Vote::*};
    let state = |n: usize| MemberCondition {
        life: [Life::Member, Life::Admitted, Life::Leaving, Life::Unknown, Life::Left][n / 64 % 5],
        disk: [Disk::Ok, Disk::Full, Disk::Slow, Disk::Failed][n / 320 % 4],
        contact: [Answering, Silent, Overdue, Lost, Gone][n / 1280],
        is_proved_dead: n & 1 > 0,
        avoids_leading: n & 2 > 0,
        is_catching_up: n & 4 > 0,
        has_restarted: n & 8 > 0,
        is_degraded: n & 16 > 0,
        outranked: (n & 32 > 0).then(Standing::default),
    };
    let ladder = |m: MemberCondition| [Reliably, Promptly, Now, Eventually, Possibly].map(|how| m.votes(how));
    let (fit, steps) = (state(0), |m| ladder(m).into_iter().filter(|votes| *votes).count());
    assert!(fit.takes_replicas() && fit.has_joined() && fit.rank() == LeaderRank::Fit);
    let contacts = [Answering, Silent, Overdue, Lost].map(|contact| MemberCondition { contact, ..fit });
    let disks = [Disk::Full, Disk::Slow, Disk::Failed].map(|disk| MemberCondition { disk, ..fit });
    assert_eq!((contacts.map(steps), disks.map(steps)), ([5, 3, 1, 0], [5, 2, 1]));
    for m in (0..5 * 1280).map(state) {
        // In each of these lists, an item implies the next.
        assert!(ladder(m).is_sorted(), "{m:?}");
        assert!([m.is_responsive(), m.votes(Presumably), m.votes(Possibly)].is_sorted(), "{m:?}");
        assert!([m.rank() < LeaderRank::DiskFull, m.takes_replicas(), m.votes(Now)].is_sorted(), "{m:?}");
        assert!([m.votes(Eventually), m.is_running(), m.is_live(), !m.is_gone()].is_sorted(), "{m:?}");
        assert!(m.is_live() || !m.stays() && !m.has_joined(), "{m:?}");
        assert_eq!(m.votes(Reliably), m.rank() < LeaderRank::Unwilling, "{m:?}");
        // Gateways and elections prefer a successor to the leader that hands over to it.
        let mut leaders = (0..1280).map(state).filter(|leader| m.can_succeed(leader.rank()));
        assert!(leaders.all(|leader| m.leader_key() < leader.leader_key()), "{m:?}");
    }
}
