use super::*;
use crate::admin::AdminStep;
use crate::history::{HistoryStep, Rules, Scope};
use crate::restore::{RestoreStep, stage_id};
use crate::testing::{SESSION, TestLog, blob, key, prepare, put, rule, ticket, tx};
use crate::transaction::access::Conclusion;
use crate::{Change, Condition, ObservedState, SessionName, Value};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use std::assert_matches;
use std::collections::VecDeque;

const ONLY: PartitionId = PartitionId(0);

/// A partition whose entries are applied some time after they are proposed.
struct Leader {
    log: TestLog,
    undecided: VecDeque<Command>,
}

impl LedPartition for Leader {
    fn records(&self) -> &Records {
        &self.log.records
    }

    fn last(&self) -> Index {
        self.log.index + ring::to_u64(self.undecided.len())
    }

    fn undecided(&self) -> impl Iterator<Item = (Index, &Command)> {
        (self.log.index + 1..).zip(&self.undecided)
    }

    fn is_promised(&self, _: &Key, _: LockMode) -> bool {
        false
    }
}

impl Leader {
    fn new() -> Leader {
        Leader { log: TestLog { acks: false, ..TestLog::new() }, undecided: VecDeque::new() }
    }

    fn next_seq(&self) -> SessionSeq {
        SessionSeq { session: SESSION, seq: self.last() + 1, acked_up_to: 0 }
    }

    fn propose(&mut self, action: Action) {
        self.undecided.push_back(Command::Execute { seq: self.next_seq(), action });
    }

    fn plan(
        &self,
        seq: SessionSeq,
        ticket: Option<JointTicket>,
        keys: Vec<KeyAccess>,
    ) -> Result<JointPart, Obstacle> {
        let commit = JointCommit { ticket, participants: vec![(ONLY, accesses(keys))] };
        Ok(plan_joint_entry((ONLY, seq), &commit, core::slice::from_ref(self), 21)?.remove(0).1)
    }

    fn try_access(&self, name: &str, access: Access) -> Result<(), Obstacle> {
        self.plan(self.next_seq(), None, vec![accessed(name, access)]).map(drop)
    }

    fn decide(&mut self) -> Option<CommandResult> {
        let command = self.undecided.pop_front()?;
        Some(self.log.apply(&command))
    }
}

fn accesses(keys: Vec<KeyAccess>) -> Accesses {
    Accesses { keys, started_us: 20, clock_us: 21, value_bytes_max: 1 << 20 }
}

fn accessed(name: &str, access: Access) -> KeyAccess {
    KeyAccess { key: key(name), seen: ObservedState::Any, access, wants_value: true }
}

fn add(by: i64) -> Access {
    Access::Update(Change::Increment { by: Value::int(by), ttl_ms: None })
}

fn access() -> impl Strategy<Value = Access> {
    let condition = prop_oneof![3 => Just(Condition::Always), 1 => Just(Condition::Absent)];
    (0..8, 0..3i64, 1..3u64, condition).prop_map(|(kind, number, ttl_ms, condition)| {
        let value = Value::int(number);
        match kind {
            0 => Access::Read,
            1 => Access::Write(Intent::Delete),
            2 => Access::Write(Intent::PutFor(value, ttl_ms)),
            3 => Access::Write(Intent::PutKeepingTtl(value)),
            4 => Access::Rewrite(value),
            5 => Access::Update(Change::Put { value, condition }),
            6 => Access::Update(Change::SetTtl { ttl_ms: None, condition }),
            _ => add(number),
        }
    })
}

proptest! {
    #[test]
    fn pipelined_joint_entries_have_the_effects_and_results_of_conclusions(
        commits in vec((btree_map("[abc]", (access(), 0..4), 1..3), 0..3), 1..30),
    ) {
        let (mut leader, mut serial) = (Leader::new(), TestLog::new());
        let (mut expected, mut results) = (Vec::new(), Vec::new());
        for (keys, decided) in commits {
            let with_read = |(name, (access, kind)): (String, (Access, i32))| {
                // A read of the applied state may be outdated by the undecided entries.
                let record = leader.records().record(&key(&name));
                let read = record.map_or(ObservedState::Absent(0), |record| ObservedState::Version(record.version));
                KeyAccess { seen: if kind == 0 { read } else { ObservedState::Any }, ..accessed(&name, access) }
            };
            let keys: Vec<KeyAccess> = keys.into_iter().map(with_read).collect();
            let conclusion = Conclusion { tx: None, participants: Vec::new().into(), ticket: None, accesses: accesses(keys.clone()) };
            expected.push(serial.execute(Action::Conclude(Box::new(conclusion))));
            let part = leader.plan(leader.next_seq(), None, keys).unwrap();
            leader.undecided.push_back(Command::Joint(Box::new(part)));
            results.extend((0..decided).filter_map(|_| leader.decide()));
        }
        results.extend(core::iter::from_fn(|| leader.decide()));
        // The version of a missing key is only a lower bound of its next one.
        let summary = |result: &CommandResult| match result.evaluated() {
            Some(Evaluated { point, evaluation, reads, .. }) => {
                let reads: Vec<_> = reads.iter().map(|read| Some((read.version, read.value.clone()?))).collect();
                Ok((*point, *evaluation, reads))
            }
            None => Err(result.clone()),
        };
        prop_assert_eq!(results.iter().map(summary).collect::<Vec<_>>(), expected.iter().map(summary).collect::<Vec<_>>());
        let (joint, serial) = (leader.records(), &serial.records);
        prop_assert!(joint.iter().eq(serial.iter()));
        prop_assert_eq!((&joint.expiring, joint.removed, joint.violation()), (&serial.expiring, serial.removed, None));
    }
}

#[test]
fn a_commit_waits_for_locks_and_for_entries_that_it_cannot_predict() {
    let mut leader = Leader::new();
    leader.propose(put("put", Value::int(1)));
    leader.propose(prepare(1, "written", add(1)));
    leader.propose(prepare(2, "read", Access::Read));
    leader.undecided.push_back(Command::Expire { keys: vec![(key("expired"), 1)] });
    let waits = |leader: &Leader, access: &Access| {
        let names = ["expired", "other", "put", "read", "written"].into_iter();
        names
            .filter(|name| leader.try_access(name, access.clone()) == Err(Obstacle::Wait))
            .collect::<Vec<_>>()
    };
    assert_eq!(waits(&leader, &add(1)), ["expired", "put", "read", "written"]);
    assert_eq!(waits(&leader, &Access::Read), ["expired", "put", "written"]);
    while leader.decide().is_some() {}
    leader.undecided.push_back(Command::FinishTx { tx: tx(1), commits: true });
    assert_eq!(waits(&leader, &add(1)), ["read", "written"]);
    assert_eq!(waits(&leader, &Access::Read), ["written"]);
}

#[test]
fn a_commit_that_has_read_an_overwritten_version_is_denied_although_its_key_is_locked() {
    let mut leader = Leader::new();
    leader.log.execute(put("a", Value::int(1)));
    leader.log.execute(prepare(1, "a", add(1)));
    let outcome = |version| {
        let read = KeyAccess { seen: ObservedState::Version(version), ..accessed("a", add(1)) };
        Ok(leader.plan(leader.next_seq(), None, vec![read])?.verdict.unwrap().outcome)
    };
    assert_eq!(outcome(1), Ok(JointOutcome::Conflict(vec![key("a")])));
    // The second has read the write intent of a transaction that has committed.
    assert_eq!([outcome(2), outcome(3)], [Err(Obstacle::Wait), Err(Obstacle::Wait)]);
}

#[test]
fn a_commit_is_declined_while_its_partition_is_closed_or_its_versions_may_jump() {
    let restore = |step| Action::Restore { id: stage_id(1), step };
    for (action, is_lasting) in [
        (restore(RestoreStep::Begin { first_version: 9 }), true),
        (restore(RestoreStep::Demote), true),
        (Action::RaiseRevision { collection: key("c"), above: 9 }, false),
        (
            Action::Administer { collection: key("c"), step: AdminStep::BeginRestore { first_version: 9 } },
            false,
        ),
    ] {
        let mut leader = Leader::new();
        leader.propose(action.clone());
        assert_eq!(leader.try_access("a", add(1)), Err(Obstacle::Decline), "{action:?}");
        leader.decide();
        assert_eq!(leader.try_access("a", add(1)).is_err(), is_lasting, "{action:?}");
    }
}

#[test]
fn a_commit_that_the_leader_cannot_evaluate_is_declined() {
    let mut leader = Leader::new();
    leader.log.execute(put("large", blob(JOINT_READ_BYTES_MAX)));
    assert_eq!(leader.try_access("large", Access::Read), Err(Obstacle::Decline));
    assert_eq!(leader.try_access("a", Access::Reserve), Err(Obstacle::Decline));
    for names in [["b", "a"], ["a", "a"]] {
        let keys = names.map(|name| accessed(name, add(1))).to_vec();
        assert_eq!(leader.plan(leader.next_seq(), None, keys), Err(Obstacle::Decline));
    }
}

#[test]
fn an_operation_gets_a_joint_entry_only_while_its_session_would_apply_it() {
    let plan = |leader: &Leader, seq| leader.plan(seq, None, vec![accessed("a", add(1))]).map(drop);
    let seq = SessionSeq { session: SESSION, seq: 5, acked_up_to: 0 };
    let declined = || Action::ConcludeJointly(Arc::default());
    for ending in [
        Command::Execute { seq, action: declined() },
        Command::Execute { seq: SessionSeq { seq: 6, acked_up_to: 5, ..seq }, action: declined() },
        Command::Joint(Box::new(Leader::new().plan(seq, None, Vec::new()).unwrap())),
        Command::CloseSession { session: SESSION },
    ] {
        let mut leader = Leader::new();
        assert_eq!(plan(&leader, seq), Ok(()));
        leader.undecided.push_back(ending.clone());
        assert_eq!(plan(&leader, seq), Err(Obstacle::Decline), "{ending:?}");
        leader.decide();
        assert_eq!(plan(&leader, seq), Err(Obstacle::Decline), "{ending:?}");
    }
    let (mut leader, named) = (Leader::new(), SessionSeq { session: 77, ..seq });
    let name = SessionName { session: 77, nonce: 2, generation: 1 };
    leader.undecided.push_back(Command::OpenNamedSession { gateway: ring::NodeId(2), name });
    assert_eq!(plan(&leader, named), Err(Obstacle::Wait));
    leader.decide();
    assert_eq!(plan(&leader, named), Ok(()));
}

#[test]
fn a_verdict_is_found_by_a_fence_and_leaves_a_horizon() {
    for (seen, expected) in [
        (ObservedState::Any, CommandResult::Committed),
        (ObservedState::Version(9), CommandResult::Conflict(Vec::new())),
    ] {
        let mut leader = Leader::new();
        let once = ticket(&leader.log, 1);
        let plan = |leader: &Leader| {
            let keys = vec![KeyAccess { seen, ..accessed("a", add(1)) }];
            leader.plan(leader.next_seq(), Some(JointTicket::WithPoint(once)), keys)
        };
        leader.undecided.push_back(Command::Joint(Box::new(plan(&leader).unwrap())));
        assert_eq!(plan(&leader), Err(Obstacle::Decline));
        leader.decide();
        assert_eq!(leader.log.execute(Action::FenceOnce(once)), expected);
        leader.log.apply(&Command::ForgetCommits { up_to: Index::MAX });
        assert_eq!(plan(&leader), Err(Obstacle::Decline));
        assert_eq!(leader.log.execute(Action::FenceOnce(once)), CommandResult::Forgotten);
    }
}

#[test]
fn only_written_partitions_and_the_decision_partition_get_parts_whose_events_share_a_name() {
    let mut leaders = [Leader::new(), Leader::new(), Leader::new(), Leader::new()];
    for leader in &mut leaders {
        leader.log.apply(&Command::History(HistoryStep::SetRules(Rules {
            revision: 1,
            all: vec![rule(Scope::Keys, "")],
        })));
    }
    let keys =
        [vec![accessed("a", add(1))], vec![], vec![accessed("c", Access::Read)], vec![accessed("d", add(2))]];
    let participants = (0..).map(PartitionId).zip(keys.map(accesses)).collect();
    let seq = leaders[1].next_seq();
    let parts =
        plan_joint_entry((PartitionId(1), seq), &JointCommit { ticket: None, participants }, &leaders, 21)
            .unwrap();
    assert_eq!(
        parts.iter().map(|(id, part)| (id.0, part.seq())).collect::<Vec<_>>(),
        [(0, None), (1, Some(seq)), (3, None)]
    );
    let name = TxId { partition: PartitionId(1), session: seq.session, seq: seq.seq };
    for (id, part) in parts.into_iter().filter(|(id, _)| id.0 != 1) {
        let (log, written) = (&mut leaders[id.index()].log, part.writes[0].0.clone());
        log.apply(&Command::Joint(Box::new(part)));
        let event = log.records.history().queue(Scope::Keys, &written).unwrap().oldest();
        assert_matches!(event, Some(event) if event.cause == Cause::Transaction(Some(name)) && event.version == log.index);
    }
}
