//! The three members, and the steps that they take in any order.
//!
//! There are no messages. A step reads another member's state instead, and the states only grow, so a late
//! message acts like a step that is taken late. A vote is synced together with everything before it. Whatever
//! a member merely learns stays unsynced until then.

use super::member::{Command, Health, Log, Member, Mirror, Op, PARTITIONS, Replica, Row, Stored};
use super::verdict::{ONE_COMMAND, SPARES_MAJORITY};
use super::{Rule, Scenario};
use crate::search::cases;
use core::hash::{Hash, Hasher};

pub(super) const MEMBERS: [usize; 3] = [0, 1, 2];
pub(super) const QUORUM: usize = 2;

/// How often each of these may still happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    pub(super) puts: u8,
    pub(super) transfers: u8,
    pub(super) joins: u8,
    pub(super) releases: u8,
    pub(super) elections: u8,
    pub(super) crashes: u8,
    pub(super) damages: u8,
    pub(super) recoveries: u8,
}

/// A step of one member. A `u8` is a partition, and a `usize` is another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// It and a voter decide the next entry of a partition's own log: the one that either has accepted, or
    /// else this one. Only it knows so far.
    Decide(u8, usize, Option<Command>),
    /// It learns a partition's next entry from another replica.
    CatchUp(u8),
    Repair(u8),

    /// It becomes the leader of the shared log, with this voter's promise.
    Campaign(usize),
    Propose(Command),
    /// It proposes this for the `Join` at the given index.
    Adopt(u8, u8),
    Cancel(u8, u8),
    Release(u8),
    /// It accepts the next entry of this leader.
    Accept(usize),
    /// It learns that its next entry of the shared log is decided, and applies it.
    Learn,
    /// It skips to this member's table.
    Install(usize),
    Sync,

    Crash,
    Damage(u8),
    /// It is gone for good.
    Lose,
    Recover {
        cuts_shared_log: bool,
    },
    /// The operator sends it the command.
    Salvage,
    /// It reopens a partition's own log, which `Rule::OnlyReleaseReopens` forbids.
    TimeOut(u8),
}

pub(super) type Step = (usize, Action);

cases! {
    AdoptedAgain,
    JoinIsLearntAfterItsCancellation,
    TableAwaitsData,
    TableSuppliesRelease,
    CrashForgetsJoin,
    CrashForgetsRelease,
    ElectionDropsHandover,
    PartIsRefused,
    RepairFromOlder,
    RepairAwaitsParts,
    SalvageKeepsUndecidedPart,
    SalvageLeavesOnePartition,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct World {
    pub(super) members: [Member; 3],
    pub(super) budget: Budget,
    /// The entries of each partition that any member has ever known as decided. Their writes count as
    /// acknowledged.
    pub(super) decided: [Log<Command>; 2],
    first_table: [Row; 2],
    /// Whether a member has lost synced entries. The partitions must serve again, but nothing else holds.
    pub(super) is_recovered: bool,
    /// Whether the operator has accepted that joint entries may be applied in part.
    pub(super) may_split: bool,
    /// A property that the last step has violated.
    pub(super) violated: Option<&'static str>,
}

/// The members are alike, so worlds that differ only in their order count as one.
impl Hash for World {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let mut members = self.members.each_ref();
        members.sort_unstable();
        (members, self.budget, self.decided, self.is_recovered, self.may_split, self.violated).hash(state);
    }
}

impl World {
    /// Member 0 leads the shared log. There is a world for each choice of the members that can crash.
    pub(super) fn initial(scenario: Scenario) -> Vec<World> {
        let mut now = Stored::default();
        for partition in usize::from(!scenario.begins_joined)..PARTITIONS.len() {
            now.replicas[partition].log.push(Command::Join);
            now.table[partition] = Row { index: 1, is_joined: true };
        }
        let crashing = if scenario.budget.crashes > 0 { scenario.crashing } else { 0 };
        let world = |first: usize| {
            let can_crash = |member| (first..first + crashing).contains(&member);
            let mut members =
                MEMBERS.map(|m| Member { now, disk: can_crash(m).then_some(now), ..Member::default() });
            members[0].is_leader = true;
            members[0].mirrors =
                now.table.map(|row| if row.is_joined { Mirror::Leads } else { Mirror::Follows });
            let decided = now.replicas.map(|replica| replica.log);
            World {
                members,
                budget: scenario.budget,
                decided,
                first_table: now.table,
                is_recovered: false,
                may_split: false,
                violated: None,
            }
        };
        let firsts = if (1..MEMBERS.len()).contains(&crashing) { 0..2 } else { 0..1 };
        firsts.map(world).collect()
    }

    /// The members that are not lost.
    pub(super) fn live(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.iter().filter(|member| !member.is_lost)
    }

    /// The members with an intact replica of the partition.
    pub(super) fn whole(&self, partition: u8) -> impl Iterator<Item = &Stored> + Clone {
        self.live().map(|member| &member.now).filter(move |now| now.replica(partition).is_intact())
    }

    /// Those of them that know its latest membership.
    fn current(&self, partition: u8) -> impl Iterator<Item = &Stored> {
        let membership = move |now: &Stored| now.replica(partition).membership();
        let newest = self.whole(partition).map(membership).max();
        self.whole(partition).filter(move |now| Some(membership(now)) == newest)
    }

    pub(super) fn is_salvaged(&self, partition: u8) -> bool {
        self.live().any(|member| member.now.replica(partition).health == Health::Salvaged)
    }

    /// Whether a member's replica is in step with its shared log, and with any table that this member may
    /// wait to install.
    fn is_in_step(&self, now: &Stored, partition: u8) -> bool {
        let is_awaited = |other: &Member| {
            let (other, has_entries) =
                (&other.now, now.ballot == other.now.ballot && now.shared.end() >= other.now.chosen);
            other.chosen > now.chosen && !has_entries && !now.has_data_for(other, partition)
        };
        now.is_in_step(partition) && !self.live().any(is_awaited)
    }

    /// Whether two members can decide the next entry of the partition's own log.
    pub(super) fn are_own_quorum(&self, partition: u8, pair: [usize; 2]) -> bool {
        let [a, b] = pair.map(|member| self.members[member].now.replica(partition));
        pair[0] != pair[1]
            && pair.iter().all(|member| !self.members[*member].is_lost)
            && (a.log.end(), a.membership()) == (b.log.end(), b.membership())
            && [a, b].iter().all(|replica| replica.is_intact() && !replica.is_joined())
    }
}

/// Uses up one of `left`, if there is one.
fn spend(left: &mut u8) -> bool {
    left.checked_sub(1).map(|rest| *left = rest).is_some()
}

/// Takes steps in a world. A step that is not enabled returns false, and changes nothing.
pub(super) struct Stepper {
    pub(super) world: World,
    broken: Option<Rule>,
    /// The cases that the current step has met.
    cases: Vec<Case>,
}

impl Stepper {
    pub(super) fn new(world: &World, broken: Option<Rule>) -> Stepper {
        Stepper { world: *world, broken, cases: Vec::new() }
    }

    pub(super) fn has(&self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    fn note(&mut self, case: Case, is_met: bool) {
        if is_met {
            self.cases.push(case);
        }
    }

    /// Calls `visit` with each enabled step, the world after it, and the cases that it has met.
    pub(super) fn for_each_step(mut self, mut visit: impl FnMut(Step, &World, &[Case])) {
        let from = self.world;
        if from.violated.is_some() {
            return;
        }
        let mut actions = vec![Action::Lose, Action::Salvage];
        actions.extend([false, true].map(|cuts_shared_log| Action::Recover { cuts_shared_log }));
        // Until it is needed, a lost member is like a slow one. So the losses come last, and `verdict` goes
        // on from there.
        if from.live().count() == MEMBERS.len() && !PARTITIONS.iter().any(|p| from.is_salvaged(*p)) {
            self.add_actions(&mut actions);
        }
        for step in MEMBERS.into_iter().flat_map(|member| actions.iter().map(move |action| (member, *action)))
        {
            let is_taken = self.take(step);
            if is_taken || !self.cases.is_empty() {
                visit(step, &self.world, &self.cases);
                self.world = from;
                self.cases.clear();
            }
        }
    }

    fn add_actions(&self, actions: &mut Vec<Action>) {
        let Budget { puts, transfers, joins, releases, elections, crashes, damages, .. } = self.world.budget;
        let mut add = |is_allowed: bool, action| actions.extend(is_allowed.then_some(action));
        add(true, Action::Learn);
        add(crashes > 0, Action::Sync);
        add(crashes > 0, Action::Crash);
        add(puts > 0, Action::Propose(Command::Put(puts)));
        add(transfers > 0, Action::Propose(Command::Transfer(transfers)));
        add(releases > 0, Action::Release(0));
        add(!self.has(Rule::OnlyReleaseReopens), Action::TimeOut(0));
        for other in MEMBERS {
            add(true, Action::Accept(other));
            add(true, Action::Install(other));
            add(elections > 0, Action::Campaign(other));
            add(true, Action::Decide(0, other, None));
            add(puts > 0, Action::Decide(0, other, Some(Command::Put(puts))));
            add(joins > 0, Action::Decide(0, other, Some(Command::Join)));
        }
        for partition in PARTITIONS {
            add(true, Action::CatchUp(partition));
            add(true, Action::Repair(partition));
        }
        add(damages > 0, Action::Damage(0));
        for (index, command) in (1..).zip(self.world.decided[0].iter()) {
            add(*command == Command::Join, Action::Adopt(0, index));
            add(*command == Command::Join, Action::Cancel(0, index));
        }
    }

    pub(super) fn take(&mut self, (me, action): Step) -> bool {
        if self.world.members[me].is_lost {
            return false;
        }
        match action {
            Action::Decide(partition, voter, new) => self.decide(partition, [me, voter], new),
            Action::CatchUp(partition) => self.catch_up(me, partition),
            Action::Repair(partition) => self.repair(me, partition),
            Action::Campaign(voter) => self.campaign(me, voter),
            Action::Propose(command) => self.propose_write(me, command),
            Action::Adopt(partition, join) => self.settle_join(me, partition, join, true),
            Action::Cancel(partition, join) => self.settle_join(me, partition, join, false),
            Action::Release(partition) => self.release(me, partition),
            Action::Accept(leader) => self.accept(me, leader),
            Action::Learn => self.learn(me),
            Action::Install(source) => self.install(me, source),
            Action::Sync => {
                let member = &mut self.world.members[me];
                let is_due = member.disk.is_some_and(|disk| disk != member.now);
                member.sync();
                is_due
            }
            Action::Crash => self.crash(me),
            Action::Damage(partition) => self.damage(me, partition),
            Action::Lose => self.lose(me),
            Action::Recover { cuts_shared_log } => self.recover(me, cuts_shared_log),
            Action::Salvage => self.salvage(),
            Action::TimeOut(partition) => {
                let is_joined = self.world.members[me].now.replica(partition).is_joined();
                if is_joined {
                    self.append(me, partition, Command::Release);
                }
                is_joined
            }
        }
    }

    fn replica_mut(&mut self, me: usize, partition: u8) -> &mut Replica {
        &mut self.world.members[me].now.replicas[usize::from(partition)]
    }

    fn set_mirror(&mut self, me: usize, partition: u8, mirror: Mirror) {
        self.world.members[me].mirrors[usize::from(partition)] = mirror;
    }

    /// Records that a log has given a partition's index to a command.
    fn hand_out(&mut self, partition: u8, index: u8, command: Command) {
        let decided = &mut self.world.decided[usize::from(partition)];
        if index == decided.end() + 1 {
            decided.push(command);
        } else if decided.get(usize::from(index - 1)) != Some(&command) {
            self.world.violated = Some(ONE_COMMAND);
        }
    }

    /// Adds a decided entry to a replica.
    fn append(&mut self, me: usize, partition: u8, command: Command) {
        let replica = self.replica_mut(me, partition);
        replica.log.push(command);
        replica.accepted = None;
        let index = replica.log.end();
        self.hand_out(partition, index, command);
        if command == Command::Release {
            self.set_mirror(me, partition, Mirror::Follows);
        }
    }

    /// Resumes the partition's own log if the table has its release as the next entry.
    fn resume(&mut self, me: usize, partition: u8) -> bool {
        let now = &self.world.members[me].now;
        let (replica, row) = (now.replica(partition), now.row(partition));
        let is_next = !row.is_joined
            && row.index == replica.log.end() + 1
            && replica.is_intact()
            && replica.is_joined();
        if is_next {
            self.append(me, partition, Command::Release);
        }
        is_next
    }

    fn spend_on(&mut self, command: Command) {
        let budget = &mut self.world.budget;
        match command {
            Command::Join => budget.joins -= 1,
            Command::Put(_) => budget.puts -= 1,
            Command::Transfer(_) => budget.transfers -= 1,
            Command::Release => {}
        }
    }
}

/// The logs of the partitions.
impl Stepper {
    fn decide(&mut self, partition: u8, pair: [usize; 2], new: Option<Command>) -> bool {
        let recovered =
            pair.iter().find_map(|member| self.world.members[*member].now.replica(partition).accepted);
        let Some(command) = recovered.xor(new) else { return false };
        if !self.world.are_own_quorum(partition, pair) {
            return false;
        }
        if new.is_some() {
            self.spend_on(command);
        }
        for member in pair {
            self.replica_mut(member, partition).accepted = Some(command);
            self.world.members[member].sync();
        }
        self.append(pair[0], partition, command);
        self.resume(pair[0], partition);
        true
    }

    /// A snapshot acts like several of these steps.
    fn catch_up(&mut self, me: usize, partition: u8) -> bool {
        let replica = self.world.members[me].now.replica(partition);
        let next = |other: &Stored| other.replica(partition).log.get(replica.log.len()).copied();
        let Some(command) = self.world.whole(partition).find_map(next) else { return false };
        if !replica.is_intact() {
            return false;
        }
        self.set_mirror(me, partition, Mirror::Follows);
        self.append(me, partition, command);
        let is_resumed = self.resume(me, partition);
        self.note(Case::JoinIsLearntAfterItsCancellation, is_resumed && command == Command::Join);
        true
    }

    /// A snapshot that is older than the damaged log serves only if that log retains the entries after it. It
    /// retains no part.
    fn repair(&mut self, me: usize, partition: u8) -> bool {
        let replica = *self.world.members[me].now.replica(partition);
        if replica.health != Health::Damaged {
            return false;
        }
        let ends = self.world.whole(partition).map(|other| other.replica(partition).log.end());
        let Some(end) = ends.max() else { return false };
        if replica.has_parts_after(end) {
            self.note(Case::RepairAwaitsParts, true);
            return false;
        }
        self.note(Case::RepairFromOlder, end < replica.log.end());
        self.replica_mut(me, partition).health = Health::Intact;
        self.world.members[me].sync();
        self.resume(me, partition);
        true
    }
}

/// The shared log. A follower takes a new leader's log as a whole, up to its `NewLeader` entry, so no entry
/// is stale.
impl Stepper {
    fn campaign(&mut self, me: usize, voter: usize) -> bool {
        let (own, other) = (self.world.members[me].now, self.world.members[voter].now);
        if me == voter || self.world.members[voter].is_lost || own.shared.is_full() || other.shared.is_full()
        {
            return false;
        }
        spend(&mut self.world.budget.elections);
        let ballot = 1 + self.world.live().map(|member| member.now.promised).max().unwrap_or(0);
        let recency = |now: &Stored| (now.ballot, now.shared.end());
        let mut shared = if recency(&other) > recency(&own) { other.shared } else { own.shared };
        let is_handover = |op: &Op| matches!(op, Op::Adopt(..) | Op::Cancel(..) | Op::Release(_));
        let drops_handover =
            self.world.live().any(|third| third.now.shared.after(shared.end()).iter().any(is_handover));
        self.note(Case::ElectionDropsHandover, drops_handover);
        shared.push(Op::NewLeader(ballot));
        self.world.members[me].now = Stored { shared, ballot, ..own };
        for member in [me, voter] {
            let member = &mut self.world.members[member];
            member.now.promised = ballot;
            member.step_down();
            member.sync();
        }
        self.world.members[me].is_leader = true;
        true
    }

    fn propose(&mut self, me: usize, op: Op) -> bool {
        let leader = &mut self.world.members[me];
        let can_propose = leader.is_serving() && !leader.now.shared.is_full();
        if can_propose {
            leader.now.shared.push(op);
            leader.sync();
        }
        can_propose
    }

    fn propose_write(&mut self, me: usize, command: Command) -> bool {
        let leader = &self.world.members[me];
        let mut indexes = [0; 2];
        for partition in 0..=u8::from(matches!(command, Command::Transfer(_))) {
            if leader.mirror(partition) != Mirror::Leads {
                return false;
            }
            let proposed = leader.now.undecided().iter().rev().find_map(|op| op.part(partition));
            let last = proposed.map_or(leader.now.replica(partition).log.end(), |(index, _)| index);
            indexes[usize::from(partition)] = last + 1;
        }
        let is_proposed = self.propose(me, Op::Parts(command, indexes));
        if is_proposed {
            self.spend_on(command);
        }
        is_proposed
    }

    /// A report can arrive at any time after its member has synced the `Join`, and a cancellation after the
    /// first report.
    fn settle_join(&mut self, me: usize, partition: u8, join: u8, adopts: bool) -> bool {
        let leader = &self.world.members[me].now;
        let is_settled = |op: &Op| [Op::Adopt(partition, join), Op::Cancel(partition, join)].contains(op);
        if leader.row(partition).index >= join || leader.undecided().iter().any(is_settled) {
            return false;
        }
        let has_reported = |member: &&Member| {
            let synced = if self.has(Rule::ReportAwaitsSync) { member.disk.as_ref() } else { None };
            synced.unwrap_or(&member.now).replica(partition).log.end() >= join
        };
        let reports = self.world.live().filter(has_reported).count();
        if adopts {
            let needed = if self.has(Rule::AdoptAwaitsAll) { MEMBERS.len() } else { QUORUM };
            reports >= needed && self.propose(me, Op::Adopt(partition, join))
        } else {
            reports > 0 && self.has(Rule::JoinIsCancelled) && self.propose(me, Op::Cancel(partition, join))
        }
    }

    fn release(&mut self, me: usize, partition: u8) -> bool {
        let now = &self.world.members[me].now;
        let op = Op::Release(partition);
        if !now.row(partition).is_joined || now.undecided().contains(&op) || !self.propose(me, op) {
            return false;
        }
        spend(&mut self.world.budget.releases);
        if self.world.members[me].mirror(partition) == Mirror::Leads {
            self.set_mirror(me, partition, Mirror::Sealed);
        }
        true
    }

    fn accept(&mut self, me: usize, leader: usize) -> bool {
        let (own, led) = (&self.world.members[me].now, &self.world.members[leader].now);
        if me == leader || !self.world.members[leader].is_leader || led.promised < own.promised {
            return false;
        }
        let kept = if own.ballot == led.ballot { own.shared.end() } else { own.chosen };
        let end = led.term_start().max(kept + u8::from(own.ballot == led.ballot));
        if end > led.shared.end() || !own.agrees_with(led, kept) {
            return false;
        }
        let (shared, ballot) = (led.shared.up_to(end), led.ballot);
        let is_refused = |op: &Op| PARTITIONS.iter().any(|p| op.part(*p).is_some() && own.is_unusable(*p));
        if shared.after(kept.max(led.chosen)).iter().any(is_refused) {
            self.note(Case::PartIsRefused, true);
            return false;
        }
        let member = &mut self.world.members[me];
        (member.now.shared, member.now.ballot, member.now.promised) = (shared, ballot, ballot);
        member.step_down();
        member.sync();
        true
    }

    /// A follower can know a decision before the leader does.
    fn learn(&mut self, me: usize) -> bool {
        let own = &self.world.members[me].now;
        let (index, Some(&op)) = (own.chosen + 1, own.undecided().first()) else { return false };
        let holders =
            || self.world.live().map(|member| &member.now).filter(|other| other.agrees_with(own, index));
        let has_quorum = holders().filter(|other| other.ballot == own.ballot).count() >= QUORUM;
        if !has_quorum && holders().all(|other| other.chosen < index) {
            return false;
        }
        let before = own.table;
        let now = &mut self.world.members[me].now;
        now.chosen = index;
        if !now.apply_to_table(op) {
            self.world.violated = Some(ONE_COMMAND);
            return true;
        }
        for partition in PARTITIONS {
            self.deliver(me, partition, op, before[usize::from(partition)]);
        }
        true
    }

    /// Passes an entry that the table has applied on to a partition, whose row was `before`.
    fn deliver(&mut self, me: usize, partition: u8, op: Op, before: Row) {
        let now = &self.world.members[me].now;
        let (replica, row) = (*now.replica(partition), now.row(partition));
        if let Some((index, command)) = op.part(partition) {
            self.hand_out(partition, index, command);
            let takes_parts = replica.is_intact() || self.has(Rule::DamagedLogTakesParts);
            if takes_parts && replica.is_joined() && index == replica.log.end() + 1 {
                self.append(me, partition, command);
            }
        } else if !row.is_joined && row != before {
            self.hand_out(partition, row.index, Command::Release);
            self.resume(me, partition);
            if !self.has(Rule::TableKeepsReleases) {
                self.world.members[me].now.table[usize::from(partition)] = Row::default();
            }
        }
        let is_adopted = matches!(op, Op::Adopt(id, _) if id == partition);
        self.note(Case::AdoptedAgain, is_adopted && before.index > 0 && row != before);
        let member = &self.world.members[me];
        if (is_adopted || matches!(op, Op::NewLeader(_)))
            && member.is_serving()
            && replica.is_intact()
            && replica.is_joined()
            && row == (Row { index: replica.log.end(), is_joined: true })
            && !member.now.undecided().contains(&Op::Release(partition))
        {
            self.set_mirror(me, partition, Mirror::Leads);
        }
    }

    fn install(&mut self, me: usize, source: usize) -> bool {
        let (own, offered) = (&self.world.members[me].now, &self.world.members[source].now);
        if offered.chosen <= own.chosen {
            return false;
        }
        if self.has(Rule::SkipAwaitsData) && !PARTITIONS.iter().all(|p| own.has_data_for(offered, *p)) {
            self.note(Case::TableAwaitsData, true);
            return false;
        }
        let Stored { chosen, table, .. } = *offered;
        let shared = if own.agrees_with(offered, chosen) { own.shared } else { offered.shared.up_to(chosen) };
        let member = &mut self.world.members[me];
        (member.now.shared, member.now.chosen, member.now.table) = (shared, chosen, table);
        member.step_down();
        for partition in PARTITIONS {
            let is_resumed = self.resume(me, partition);
            self.note(Case::TableSuppliesRelease, is_resumed);
        }
        true
    }
}

/// The faults.
impl Stepper {
    fn crash(&mut self, me: usize) -> bool {
        let member = &mut self.world.members[me];
        let Some(disk) = member.disk else { return false };
        let lost = core::mem::replace(&mut member.now, disk).replicas[0].log;
        member.step_down();
        let lost = lost.after(disk.replicas[0].log.end());
        self.note(Case::CrashForgetsJoin, lost.contains(&Command::Join));
        self.note(Case::CrashForgetsRelease, lost.contains(&Command::Release));
        spend(&mut self.world.budget.crashes);
        if self.world.budget.crashes == 0 {
            self.end_crashes();
        }
        true
    }

    pub(super) fn end_crashes(&mut self) {
        for member in &mut self.world.members {
            member.disk = None;
        }
    }

    fn damage(&mut self, me: usize, partition: u8) -> bool {
        if !self.world.members[me].now.replica(partition).is_intact() {
            return false;
        }
        spend(&mut self.world.budget.damages);
        self.replica_mut(me, partition).health = Health::Damaged;
        self.set_mirror(me, partition, Mirror::Follows);
        self.world.members[me].sync();
        true
    }

    fn lose(&mut self, me: usize) -> bool {
        if self.world.live().count() == 1 {
            return false;
        }
        self.world.members[me] = Member { is_lost: true, ..Member::default() };
        self.world.budget = Budget { recoveries: self.world.budget.recoveries, ..super::NONE };
        self.end_crashes();
        true
    }

    /// `kvnode data recover` has skipped the last entry of partition 0, or of the shared log. The manual
    /// allows that command only if there is no quorum without this member.
    fn recover(&mut self, me: usize, cuts_shared_log: bool) -> bool {
        let mut now = self.world.members[me].now;
        let replica = &mut now.replicas[0];
        let end = if cuts_shared_log { now.shared.end() } else { replica.log.end() };
        let is_allowed =
            self.world.live().count() == QUORUM && !PARTITIONS.iter().any(|p| self.world.is_salvaged(*p));
        if end == 0 || !is_allowed || !spend(&mut self.world.budget.recoveries) {
            return false;
        }
        if cuts_shared_log {
            (now.shared, now.chosen, now.table) =
                (now.shared.up_to(end - 1), now.chosen.min(end - 1), self.world.first_table);
            for op in &*now.shared.up_to(now.chosen) {
                now.apply_to_table(*op);
            }
        } else {
            (replica.log, replica.accepted) = (replica.log.up_to(end - 1), None);
        }
        self.world.members[me] = Member { now, ..Member::default() };
        (self.world.is_recovered, self.world.may_split) = (true, true);
        self.resume(me, 0);
        true
    }

    /// What the survey of a salvage finds.
    fn can_continue(&self, partition: u8) -> bool {
        let world = &self.world;
        let newest = world.current(partition).next().map(|now| now.replica(partition).membership());
        let is_current = |now: &Stored| Some(now.replica(partition).membership()) == newest;
        let is_in_step = |now: &Stored| world.is_in_step(now, partition);
        let counts =
            |now: &&Stored| is_current(now) || self.has(Rule::SurveyCountsLateMembers) && is_in_step(now);
        world.whole(partition).filter(counts).count() >= QUORUM
            && (world.current(partition).any(is_in_step) || !self.has(Rule::OutOfStepIsSalvaged))
    }

    /// Restarts each partition that cannot continue, from its best replica.
    fn salvage(&mut self) -> bool {
        let before = self.world;
        let are_lost =
            PARTITIONS.map(|partition| !before.is_salvaged(partition) && !self.can_continue(partition));
        if are_lost == [false; 2] {
            return false;
        }
        // A salvage keeps joint entries whole if it restarts all partitions from a survivor that has all its
        // parts from its own shared log.
        let is_level = |member: &Member| PARTITIONS.iter().all(|partition| member.now.is_level(*partition));
        self.world.may_split |= are_lost != [true; 2] || !before.live().all(is_level);
        self.note(Case::SalvageLeavesOnePartition, are_lost != [true; 2]);
        for partition in PARTITIONS.into_iter().filter(|partition| are_lost[usize::from(*partition)]) {
            if before.whole(partition).filter(|now| before.is_in_step(now, partition)).count() >= QUORUM {
                self.world.violated = Some(SPARES_MAJORITY);
            }
            let rank = |now: &&Stored| {
                let replica = now.replica(partition);
                (replica.membership(), before.is_in_step(now, partition), replica.log.end())
            };
            let best = before.whole(partition).max_by_key(rank);
            let log = best.map(|now| self.possibly_decided(now, partition)).unwrap_or_default();
            for member in MEMBERS.into_iter().filter(|member| !before.members[*member].is_lost) {
                *self.replica_mut(member, partition) =
                    Replica { log, accepted: None, health: Health::Salvaged };
                self.set_mirror(member, partition, Mirror::Follows);
            }
        }
        self.world.budget = super::NONE;
        self.end_crashes();
        true
    }

    /// A replica's log, with the undecided entries that a salvage keeps.
    fn possibly_decided(&mut self, now: &Stored, partition: u8) -> Log<Command> {
        let replica = now.replica(partition);
        let mut log = replica.log;
        if let Some(command) = replica.accepted {
            log.push(command);
        }
        if !replica.is_joined() {
            return log;
        }
        for op in now.undecided() {
            match op.part(partition) {
                Some((index, command)) if index == log.end() + 1 => log.push(command),
                None if matches!(op, Op::Adopt(id, _) if *id == partition)
                    && !self.has(Rule::SalvageReadsPastHandovers) =>
                {
                    break;
                }
                Some(_) | None => {}
            }
        }
        self.note(Case::SalvageKeepsUndecidedPart, log.end() > replica.log.end());
        log
    }
}
