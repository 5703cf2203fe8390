//! The properties of a world. Two of them concern its future, so the world is first *healed*: the members
//! take the steps that the real ones would, without a further fault, until none is left.
//!
//! Healing assumes the worst of truncation: no member has an entry of the shared log that it has applied.

use super::Rule;
use super::member::{Command, Log, Member, Mirror, Op, PARTITIONS, Stored};
use super::world::{Action, MEMBERS, QUORUM, Stepper};

pub(super) const ONE_COMMAND: &str = "each index of a partition has one command";
pub(super) const KEEPS_WRITES: &str = "no acknowledged write is lost while a majority is whole";
pub(super) const READS_ARE_CURRENT: &str = "no read misses a decided write";
pub(super) const SPARES_MAJORITY: &str =
    "a salvage touches no partition of which a majority is whole and in step";
pub(super) const SERVES_AGAIN: &str = "each partition can serve again";
pub(super) const STAYS_WHOLE: &str = "a joint entry is whole, unless a recovery has warned of its loss";

impl Stepper {
    /// The first property that the world violates, now or once it is healed.
    pub(super) fn violation(mut self) -> Option<&'static str> {
        if let Some(property) = self.present_violation() {
            return Some(property);
        }
        self.end_crashes();
        self.heal();
        if self.replace_stuck_leader() {
            self.heal();
        }
        let lacks_majority = |p: &u8| !self.world.is_salvaged(*p) && self.world.whole(*p).count() < QUORUM;
        let may_salvage = self.world.is_recovered || PARTITIONS.iter().any(lacks_majority);
        if may_salvage
            && !self.do_all_serve()
            && MEMBERS.into_iter().any(|me| self.take((me, Action::Salvage)))
        {
            self.heal();
        }
        if let Some(property) = self.present_violation() {
            return Some(property);
        }
        let [Some(first), Some(second)] = PARTITIONS.map(|partition| self.served_log(partition)) else {
            return Some(SERVES_AGAIN);
        };
        let transfers = |log: Log<Command>| {
            log.iter().copied().filter(|command| matches!(command, Command::Transfer(_))).collect::<Vec<_>>()
        };
        (!self.world.may_split && transfers(first) != transfers(second)).then_some(STAYS_WHOLE)
    }

    fn present_violation(&self) -> Option<&'static str> {
        if self.world.is_recovered {
            return None;
        } else if self.world.violated.is_some() {
            return self.world.violated;
        }
        for partition in PARTITIONS.into_iter().filter(|partition| !self.world.is_salvaged(*partition)) {
            let writes =
                self.world.decided[usize::from(partition)].iter().filter(|command| command.is_write());
            let is_held = |write: &Command| {
                let is_part = |op: &Op| op.part(partition).is_some_and(|(_, command)| command == *write);
                let mut replicas = self.world.whole(partition).map(|now| now.replica(partition));
                replicas.any(|replica| replica.log.contains(write) || replica.accepted == Some(*write))
                    || self.world.live().any(|member| member.now.undecided().iter().any(is_part))
            };
            if self.world.whole(partition).count() >= QUORUM && !writes.clone().all(is_held) {
                return Some(KEEPS_WRITES);
            }
            let misses =
                |reader: &Stored| !writes.clone().all(|write| reader.replica(partition).log.contains(write));
            if MEMBERS
                .into_iter()
                .any(|me| self.serves_reads(me, partition) && misses(&self.world.members[me].now))
            {
                return Some(READS_ARE_CURRENT);
            }
        }
        None
    }

    /// Whether the member would answer a read now. In an own log, that is any member that an election could
    /// make current.
    fn serves_reads(&self, me: usize, partition: u8) -> bool {
        let has_no_vote =
            |member: usize| self.world.members[member].now.replica(partition).accepted.is_none();
        let member = &self.world.members[me];
        let is_open = match member.mirror(partition) {
            Mirror::Leads => true,
            Mirror::Sealed => !self.has(Rule::ReleaseEndsReads),
            Mirror::Follows => {
                let is_voter =
                    |other| self.world.are_own_quorum(partition, [me, other]) && has_no_vote(other);
                return has_no_vote(me) && MEMBERS.into_iter().any(is_voter);
            }
        };
        let is_waiting = member.now.undecided().iter().any(|op| op.part(partition).is_some());
        let confirmations =
            self.world.live().filter(|other| other.now.promised == member.now.promised).count();
        is_open && confirmations >= QUORUM && !(is_waiting && self.has(Rule::ReadAwaitsSentParts))
    }

    fn do_all_serve(&self) -> bool {
        PARTITIONS.into_iter().all(|partition| self.served_log(partition).is_some())
    }

    /// The log of a member that answers the partition's reads, and could have its next write decided.
    fn served_log(&self, partition: u8) -> Option<Log<Command>> {
        let log = |member: &Member| member.now.replica(partition).log;
        if self.world.is_salvaged(partition) {
            return self.world.live().next().map(log);
        }
        let serves = |me: &usize| {
            let leader = &self.world.members[*me];
            let votes = |other: &&Member| {
                (other.now.ballot, other.now.shared) == (leader.now.ballot, leader.now.shared)
                    && !other.now.is_unusable(partition)
            };
            self.serves_reads(*me, partition)
                && (leader.mirror(partition) == Mirror::Follows
                    || self.world.live().filter(votes).count() >= QUORUM)
        };
        MEMBERS.into_iter().find(serves).map(|me| log(&self.world.members[me]))
    }

    fn heal(&mut self) {
        while self.world.violated.is_none() || self.world.is_recovered {
            let mut has_moved = false;
            if let Some(leader) = self.leader() {
                for me in MEMBERS {
                    has_moved |= self.follow(me, leader);
                }
                has_moved |= self.lead(leader);
            }
            for (me, partition) in
                MEMBERS.into_iter().flat_map(|me| PARTITIONS.map(|partition| (me, partition)))
            {
                has_moved |= self.take((me, Action::Repair(partition)));
                has_moved |=
                    self.has_cause_to_ask(me, partition) && self.take((me, Action::CatchUp(partition)));
                has_moved |= self.world.members[me].now.replica(partition).accepted.is_some()
                    && MEMBERS
                        .into_iter()
                        .any(|voter| self.take((me, Action::Decide(partition, voter, None))));
            }
            if !has_moved {
                return;
            }
        }
    }

    /// The leader of the shared log. It is elected only if there is none, so that no election hides one that
    /// is stuck.
    fn leader(&mut self) -> Option<usize> {
        let members = &self.world.members;
        let ballot = self.world.live().map(|member| member.now.promised).max()?;
        let leader =
            MEMBERS.into_iter().find(|me| members[*me].is_leader && members[*me].now.promised == ballot);
        if leader.is_some() {
            return leader;
        }
        let me = MEMBERS.into_iter().max_by_key(|me| (!members[*me].is_lost, members[*me].now.chosen))?;
        MEMBERS.into_iter().any(|voter| self.take((me, Action::Campaign(voter)))).then_some(me)
    }

    /// Lets the followers elect one of them, if the leader cannot get its first entry decided.
    fn replace_stuck_leader(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let members = &self.world.members;
        let is_follower = |me: &usize| !members[*me].is_lost && *me != leader;
        let mut followers: Vec<usize> = MEMBERS.into_iter().filter(is_follower).collect();
        followers.sort_by_key(|me| members[*me].now.chosen);
        let [voter, me] = followers[..] else { return false };
        self.has(Rule::StuckMemberCampaigns)
            && !members[leader].is_serving()
            && self.take((me, Action::Campaign(voter)))
    }

    fn follow(&mut self, me: usize, leader: usize) -> bool {
        let (own, led) = (&self.world.members[me].now, &self.world.members[leader].now);
        let kept = if own.ballot == led.ballot { own.shared.end() } else { own.chosen };
        if kept < led.chosen {
            return self.take((me, Action::Install(leader)));
        }
        let mut has_moved = false;
        while self.take((me, Action::Accept(leader))) {
            has_moved = true;
        }
        while me != leader && self.take((me, Action::Learn)) {
            has_moved = true;
        }
        has_moved
    }

    fn lead(&mut self, me: usize) -> bool {
        let mut has_moved = false;
        while self.take((me, Action::Learn)) {
            has_moved = true;
        }
        for partition in PARTITIONS {
            let reported = self.world.whole(partition).filter_map(|now| now.open_join(partition)).max();
            if let Some(join) = reported {
                has_moved |= self.take((me, Action::Adopt(partition, join)))
                    || self.take((me, Action::Cancel(partition, join)));
            }
            let is_unled = self.world.members[me].mirror(partition) == Mirror::Follows;
            let is_reported = self.world.live().any(|member| member.now.is_unusable(partition));
            if is_reported || is_unled && self.has(Rule::UnledIsReleased) {
                has_moved |= self.take((me, Action::Release(partition)));
            }
        }
        has_moved
    }

    /// Whether a replica would learn that another is ahead. Joined ones are silent, unless they wait for a
    /// table or lag behind one.
    fn has_cause_to_ask(&self, me: usize, partition: u8) -> bool {
        let replica = self.world.members[me].now.replica(partition);
        let is_heard =
            |now: &Stored| !now.replica(partition).is_joined() || now.open_join(partition).is_some();
        self.world.whole(partition).any(is_heard)
            || self.world.live().any(|member| !replica.has_reached(member.now.row(partition).index))
    }
}
