//! Replicas in states that only rare schedules reach.

use crate::partition::Partition;
use paxos::shared::{SharedTable, TableRow, log_id};
use paxos::{Ballot, Index, LogSnapshot, LogUpdate, Membership, Replica};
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
