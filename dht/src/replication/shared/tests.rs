//! Replicas in states that only rare schedules reach.

use crate::partition::Partition;
use crate::replication::Replicas;
use paxos::shared::{SharedTable, TableRow, log_id};
use paxos::{Ballot, Index, LogSnapshot, LogUpdate, Membership, Outbox, ProcessState, Replica};
use ring::{NodeId, NodeRef, PartitionId};
use store::{Command, Records};

const PARTITION: PartitionId = PartitionId(7);

fn nodes() -> Vec<NodeRef> {
    (2..5_u8).map(|n| NodeRef { id: NodeId(n.into()), addr: ([10, 0, 0, n], 7000).into() }).collect()
}

fn ballot(round: u64) -> Ballot {
    Ballot { round, node: NodeId(2) }
}

/// A log without undecided entries that has promised this round.
fn log(snapshot: LogSnapshot, round: u64) -> Replica<Command> {
    let chosen = snapshot.index;
    let mut log = Replica::from_snapshot(snapshot);
    assert!(log.replay(LogUpdate {
        promised: ballot(round),
        chosen,
        chosen_by_all: chosen,
        accepted_up_to: chosen,
        after: chosen,
        entries: Vec::new(),
    }));
    log
}

/// A shared log that is led under this round, and has one partition.
pub(in crate::replication) fn shared_log(round: u64, row: TableRow) -> Partition {
    let members = Membership { index: 1, nodes: nodes() };
    let log = log(LogSnapshot { index: 100, members, led_by: ballot(round) }, round);
    Partition::shared(log_id(&nodes()), log, SharedTable::from_iter([(PARTITION, row)]))
}

/// That partition, which has joined at `join`, and had promised `round` in its own log.
pub(in crate::replication) fn joined(join: Index, chosen: Index, round: u64) -> Partition {
    let members = Membership { index: join, nodes: nodes() };
    let log = log(LogSnapshot { index: chosen, members, led_by: Ballot::SHARED }, round);
    Partition::new(PARTITION, log, Records::default())
}

#[test]
fn a_replica_is_in_step_only_with_exactly_the_parts_that_its_shared_log_has() {
    let is_in_step = |join, chosen, index, is_joined| {
        joined(join, chosen, 1).is_in_step_with(&shared_log(1, TableRow { index, is_joined }))
    };
    assert_eq!([19, 20, 21].map(|chosen| is_in_step(10, chosen, 20, true)), [false, true, false]);
    assert_eq!([18, 19, 20].map(|chosen| is_in_step(10, chosen, 20, false)), [false, true, false]);
    // Only a `Join` after the last release can be adopted.
    assert_eq!([20, 21].map(|join| is_in_step(join, join, 20, false)), [false, true]);
    assert!(!is_in_step(21, 22, 20, false));
}

#[test]
fn a_replica_that_is_out_of_step_ranks_below_the_others_whatever_it_has_promised_in_its_own_log() {
    let recency = |chosen, shared_round| {
        let mut replicas = Replicas::default();
        let shared = shared_log(shared_round, TableRow { index: 20, is_joined: true });
        replicas.all.insert(shared.id, shared);
        let mut replica = joined(10, chosen - 1, 9);
        assert!(replica.decide_part(&paxos::Part::new(PARTITION, chosen, Command::KeepFirstRevision), None));
        replicas.recency(&replica)
    };
    assert!(recency(19, 2) < recency(21, 2) && recency(21, 2) < recency(20, 1));
    assert!(recency(20, 1) < recency(20, 2));
}

#[test]
fn a_partition_takes_a_joint_entry_only_while_it_leads_in_a_shared_log() {
    let can_propose = |replica: Partition| {
        assert!(replica.log.is_serving());
        let mut replicas = Replicas::default();
        replicas.all.insert(PARTITION, replica);
        replicas.can_propose_together(&[PARTITION])
    };
    let (mut process, mut out) = (ProcessState::new(nodes()[0]), Outbox::default());
    let mut own = Replica::bootstrap(vec![process.me]);
    own.campaign(&mut process, &mut out);
    own.replicate(&process, &mut out);
    assert!(!can_propose(Partition::new(PARTITION, own, Records::default())));

    let mut replica = joined(10, 10, 1);
    replica.log.lead_shared(&process, &mut out);
    assert!(can_propose(replica));
}
