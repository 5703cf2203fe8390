//! Every schedule of two coordinators on two partitions of a shared log, with the store's own planning and
//! state machine.
//!
//! The other model has no undecided entries. A joint entry acts there like both phases without a step in
//! between, which is one of its schedules. This one shows that the real entry acts so while the log before it
//! is undecided.
//!
//! Each transfer moves its amount from the key in partition 0, which decides, to that in partition 1.

use ring::{NodeId, PartitionId};
use rustc_hash::FxHashSet;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use store::records::joint::{LedPartition, Obstacle, plan_joint_entry};
use store::transaction::access::{Access, Accesses, KeyAccess, LockMode};
use store::transaction::joint::{JointCommit, JointOutcome, JointTicket};
use store::transaction::once::{OnceConclusion, OnceTicket};
use store::{
    Action, Change, Command, CommandResult, CommitId, CommitSessionId, Index, Key, ObservedState, Records,
    SessionSeq, TxId, Value,
};

/// The amounts of the two transfers, which are also their commit ids.
const AMOUNTS: [i64; 2] = [1, 10];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// The leader evaluates on its records and its undecided entries.
    SeesUndecided,
    /// An entry is skipped if one before it was lost with its leader.
    SkipsAfterLoss,
    /// All parts are one entry.
    PartsAreOneEntry,
    DenialIsLogged,
    DeclineIsLogged,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Joint,
    Prepare,
    Conclude,
    Finish { commits: bool },
    Fence,
    Done,
}

/// What happens at most once, at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The undecided entries are lost, and their coordinators send them again.
    Depose,
    /// The first coordinator's request for a joint entry arrives once more.
    Duplicate,
    Forget,
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    /// The second coordinator's amount and first stage. The first one sends the first transfer for a joint
    /// entry.
    other: (i64, Stage),
    /// Whether the transfers have read their keys.
    has_read: bool,
    fault: Fault,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Send(usize),
    Decide,
    Fault,
}

#[derive(Debug)]
struct Coordinator {
    amount: i64,
    stage: Stage,
    is_waiting: bool,
}

#[derive(Debug)]
struct Entry {
    parts: Vec<(usize, Command)>,
    /// The coordinator that gets the result of the first part if it is still in this stage.
    answers: Option<(usize, Stage)>,
}

struct World {
    scenario: Scenario,
    broken: Option<Rule>,
    records: [Records; 2],
    applied: [Index; 2],
    undecided: VecDeque<Entry>,
    coordinators: [Coordinator; 2],
    has_fault_happened: bool,
    /// The amounts, each with whether it was reported as committed or as denied.
    reports: BTreeSet<(i64, bool)>,
}

struct Led<'a>(&'a World, usize);

impl Led<'_> {
    fn commands(&self) -> impl Iterator<Item = &Command> {
        let parts = self.0.undecided.iter().flat_map(|entry| &entry.parts);
        parts.filter(|(partition, _)| *partition == self.1).map(|(_, command)| command)
    }
}

impl LedPartition for Led<'_> {
    fn records(&self) -> &Records {
        &self.0.records[self.1]
    }

    fn last(&self) -> Index {
        self.0.applied[self.1] + ring::to_u64(self.commands().count())
    }

    fn undecided(&self) -> impl Iterator<Item = (Index, &Command)> {
        let seen = if self.0.has(Rule::SeesUndecided) { usize::MAX } else { 0 };
        (self.0.applied[self.1] + 1..).zip(self.commands()).take(seen)
    }

    fn is_promised(&self, _: &Key, _: LockMode) -> bool {
        false
    }
}

fn key() -> Key {
    Key::new(b"key")
}

/// The operation of a coordinator in a stage. Its sessions were opened by the first two entries of each
/// partition.
fn seq(coordinator: usize, stage: Stage) -> SessionSeq {
    SessionSeq {
        session: ring::to_u64(coordinator) + 1,
        seq: if stage == Stage::Joint { 1 } else { 2 },
        acked_up_to: 0,
    }
}

impl World {
    fn new(scenario: Scenario, broken: Option<Rule>) -> World {
        let coordinators = [(AMOUNTS[0], Stage::Joint), scenario.other];
        let mut world = World {
            scenario,
            broken,
            records: Default::default(),
            applied: [0; 2],
            undecided: VecDeque::new(),
            coordinators: coordinators.map(|(amount, stage)| Coordinator {
                amount,
                stage,
                is_waiting: false,
            }),
            has_fault_happened: false,
            reports: BTreeSet::new(),
        };
        for partition in 0..2 {
            for nonce in 0..3 {
                world.apply(partition, &Command::OpenSession { gateway: NodeId(1), nonce });
            }
            let change = Change::AddOnNumber { by: Value::int(0) };
            let action = Action::Change { key: key(), change, value_bytes_max: 9 };
            world.apply(partition, &Command::Execute { seq: seq(2, Stage::Joint), action });
        }
        world
    }

    fn has(&self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    fn apply(&mut self, partition: usize, command: &Command) -> CommandResult {
        self.applied[partition] += 1;
        self.records[partition].apply(self.applied[partition], command)
    }

    fn accesses(&self, by: i64) -> Accesses {
        let seen = if self.scenario.has_read { ObservedState::Version(4) } else { ObservedState::Any };
        let access = Access::Update(Change::AddOnNumber { by: Value::int(by) });
        let keys = vec![KeyAccess { key: key(), seen, access, wants_value: true }];
        Accesses { keys, started_us: 1, clock_us: 1, value_bytes_max: 9 }
    }

    fn ticket(&self, amount: i64) -> OnceTicket {
        let id = CommitId { session: CommitSessionId(1), seq: amount.unsigned_abs() };
        OnceTicket { id, point: self.records[0].read_point(4) }
    }

    /// Returns whether the step was possible.
    fn take(&mut self, step: Step) -> bool {
        match step {
            Step::Send(c) => !self.coordinators[c].is_waiting && self.send(c),
            Step::Decide => self.undecided.pop_front().map(|entry| self.decide(entry)).is_some(),
            Step::Fault => !core::mem::replace(&mut self.has_fault_happened, true) && self.cause_fault(),
        }
    }

    fn send(&mut self, c: usize) -> bool {
        let Coordinator { amount, stage, .. } = self.coordinators[c];
        let (seq, ticket) = (seq(c, stage), self.ticket(amount));
        let tx = TxId { partition: PartitionId(0), session: seq.session, seq: seq.seq };
        let execute = |action| Command::Execute { seq, action };
        let part = match stage {
            Stage::Joint => return self.send_jointly(c),
            Stage::Done => return false,
            Stage::Prepare if !self.records[1].has_no_locks() => return false,
            Stage::Prepare => (1, execute(Action::Prepare { tx, accesses: Box::new(self.accesses(amount)) })),
            Stage::Conclude => {
                let (participants, accesses) = (Vec::new().into(), self.accesses(-amount));
                let conclusion =
                    OnceConclusion { ticket, tx: Some(tx), participants, accesses, collection: None };
                (0, execute(Action::ConcludeOnce(Box::new(conclusion))))
            }
            Stage::Finish { commits } => (1, Command::FinishTx { tx, commits }),
            Stage::Fence => (0, execute(Action::FenceOnce(ticket))),
        };
        self.propose(c, stage, vec![part]);
        true
    }

    fn propose(&mut self, c: usize, stage: Stage, parts: Vec<(usize, Command)>) {
        self.coordinators[c].is_waiting |= self.coordinators[c].stage == stage;
        self.undecided.push_back(Entry { parts, answers: Some((c, stage)) });
    }

    fn send_jointly(&mut self, c: usize) -> bool {
        let (amount, seq) = (self.coordinators[c].amount, seq(c, Stage::Joint));
        let participants =
            vec![(PartitionId(0), self.accesses(-amount)), (PartitionId(1), self.accesses(amount))];
        // A transfer that has only one coordinator needs no id, and then only its session keeps it from being
        // applied twice.
        let has_id = c == 1 || self.scenario.other.0 == amount;
        let commit =
            JointCommit { ticket: has_id.then(|| JointTicket::WithPoint(self.ticket(amount))), participants };
        let parts = match plan_joint_entry((PartitionId(0), seq), &commit, &[Led(self, 0), Led(self, 1)], 1) {
            Ok(parts) => parts,
            Err(Obstacle::Wait) => return false,
            Err(Obstacle::Decline) if !self.has(Rule::DeclineIsLogged) => {
                self.on_result(c, Stage::Joint, &CommandResult::Aborted);
                return true;
            }
            Err(Obstacle::Decline) => {
                let action = Action::ConcludeJointly(Arc::default());
                self.propose(c, Stage::Joint, vec![(0, Command::Execute { seq, action })]);
                return true;
            }
        };
        if let Some(JointOutcome::Conflict(keys)) =
            parts[0].1.verdict.as_ref().map(|verdict| &verdict.outcome)
            && !self.has(Rule::DenialIsLogged)
        {
            self.on_result(c, Stage::Joint, &CommandResult::Conflict(keys.clone()));
            return true;
        }
        let mut parts: Vec<_> =
            parts.into_iter().map(|(id, part)| (id.index(), Command::Joint(Box::new(part)))).collect();
        let rest = if self.has(Rule::PartsAreOneEntry) { Vec::new() } else { parts.split_off(1) };
        self.propose(c, Stage::Joint, parts);
        if !rest.is_empty() {
            self.undecided.push_back(Entry { parts: rest, answers: None });
        }
        true
    }

    fn decide(&mut self, entry: Entry) {
        let results: Vec<_> =
            entry.parts.iter().map(|(partition, command)| self.apply(*partition, command)).collect();
        if let Some((c, stage)) = entry.answers {
            self.on_result(c, stage, &results[0]);
        }
    }

    fn on_result(&mut self, c: usize, stage: Stage, result: &CommandResult) {
        let coordinator = &mut self.coordinators[c];
        if coordinator.stage != stage {
            return;
        }
        let is_applied = result.evaluated().is_some();
        let is_committed = is_applied || *result == CommandResult::Committed;
        if stage != Stage::Prepare && (is_committed || matches!(result, CommandResult::Conflict(_))) {
            self.reports.insert((coordinator.amount, is_committed));
        }
        coordinator.is_waiting = false;
        coordinator.stage = match stage {
            Stage::Joint if *result == CommandResult::Aborted => Stage::Prepare,
            Stage::Prepare if matches!(result, CommandResult::Locked(_)) => Stage::Prepare,
            Stage::Prepare if is_applied => Stage::Conclude,
            Stage::Prepare => Stage::Fence,
            Stage::Conclude => Stage::Finish { commits: is_applied },
            Stage::Joint | Stage::Finish { .. } | Stage::Fence | Stage::Done => Stage::Done,
        };
    }

    fn cause_fault(&mut self) -> bool {
        match self.scenario.fault {
            Fault::Duplicate => return self.send_jointly(0),
            Fault::Forget => {
                let parts = vec![(0, Command::ForgetCommits { up_to: Index::MAX })];
                self.undecided.push_back(Entry { parts, answers: None });
            }
            Fault::Depose => {
                let lost = if self.has(Rule::SkipsAfterLoss) { usize::MAX } else { 1 };
                for entry in self.undecided.drain(..lost.min(self.undecided.len())) {
                    if let Some((c, _)) = entry.answers {
                        self.coordinators[c].is_waiting = false;
                    }
                }
            }
        }
        true
    }

    /// The property that does not hold, if any. `is_final` says that only the fault can still happen.
    fn violation(&self, is_final: bool) -> Option<&'static str> {
        let [from, to] =
            self.records.each_ref().map(|records| records.lookup(&key()).record.unwrap().to_value().unwrap());
        let Some(moved) = [0, 1, 10, 11].into_iter().find(|sum| from == Value::int(-sum)) else {
            return Some("each transfer is applied at most once");
        };
        let is_applied = |amount| moved / amount % 10 == 1;
        if self.records.iter().any(|records| records.violation().is_some()) {
            Some("the store keeps its invariants")
        } else if self.records[1].has_no_locks() && to != Value::int(moved) {
            Some("no replica has half of a transfer")
        } else if self.reports.iter().any(|(amount, is_committed)| is_applied(*amount) != *is_committed) {
            Some("every report is true")
        } else if moved == 0 && !self.reports.is_empty() && self.scenario.other.1 != Stage::Fence {
            Some("a conflict is reported only with a transfer that is applied")
        } else if self.scenario.has_read && moved == 11 {
            Some("only one transfer commits on the same reads")
        } else if is_final && self.coordinators.iter().any(|coordinator| coordinator.stage != Stage::Done) {
            Some("every coordinator ends")
        } else {
            None
        }
    }

    fn fingerprint(&self) -> String {
        let states =
            self.records.each_ref().map(|records| (records.digest(None, usize::MAX), records.sessions()));
        format!(
            "{:?}",
            (
                states,
                self.applied,
                &self.undecided,
                &self.coordinators,
                self.has_fault_happened,
                &self.reports
            )
        )
    }
}

/// Returns the number of states, or a violated property with its schedule. `Records` cannot be copied, so
/// each step is replayed.
fn search(scenario: Scenario, broken: Option<Rule>) -> Result<usize, String> {
    let (mut seen, mut open) = (FxHashSet::default(), vec![Vec::new()]);
    while let Some(schedule) = open.pop() {
        let replay = || {
            let mut world = World::new(scenario, broken);
            assert!(schedule.iter().all(|step| world.take(*step)));
            world
        };
        let mut is_final = true;
        for step in [Step::Send(0), Step::Send(1), Step::Decide, Step::Fault] {
            let mut world = replay();
            if world.take(step) {
                is_final &= matches!(step, Step::Fault);
                if seen.insert(world.fingerprint()) {
                    open.push([schedule.as_slice(), &[step]].concat());
                }
            }
        }
        if let Some(property) = replay().violation(is_final) {
            return Err(format!("it is not true that {property}\n  in {scenario:?}\n  after {schedule:?}"));
        }
    }
    Ok(seen.len())
}

fn scenarios() -> impl Iterator<Item = Scenario> {
    let others = AMOUNTS
        .into_iter()
        .flat_map(|amount| [Stage::Joint, Stage::Prepare, Stage::Fence].map(|stage| (amount, stage)));
    let faults = |other| [Fault::Depose, Fault::Duplicate, Fault::Forget].map(|fault| (other, fault));
    others
        .flat_map(faults)
        .flat_map(|(other, fault)| [false, true].map(|has_read| Scenario { other, has_read, fault }))
}

#[test]
fn joint_entries_are_atomic_and_applied_once_beside_two_phases() {
    let states: usize =
        scenarios().map(|scenario| search(scenario, None).unwrap_or_else(|text| panic!("{text}"))).sum();
    assert!(states > 1000, "only {states} states");
    println!("{states} states");
}

#[test]
fn removing_any_one_rule_of_joint_entries_breaks_a_property() {
    use Rule::{DeclineIsLogged, DenialIsLogged, PartsAreOneEntry, SeesUndecided, SkipsAfterLoss};
    for rule in [SeesUndecided, SkipsAfterLoss, PartsAreOneEntry, DenialIsLogged, DeclineIsLogged] {
        let found = scenarios().find_map(|scenario| search(scenario, Some(rule)).err());
        println!(
            "without {rule:?}, {}",
            found.unwrap_or_else(|| panic!("the model finds no fault without {rule:?}"))
        );
    }
}
