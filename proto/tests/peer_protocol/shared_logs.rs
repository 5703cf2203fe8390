//! The messages of shared logs, which protocol 10 adds.

use crate::samples::node;
use messages::Message;
use messages::options::Options;
use messages::shared_log::{Report, SharedLogMessage};
use paxos::shared::{TableRow, log_id};
use paxos::{Ballot, Entry, EntryPayload, Part, PaxosBody, PaxosMessage, Replica, SharedOp};
use ring::PartitionId;
use std::sync::Arc;
use store::Command;

pub(crate) fn all() -> Vec<(String, Message)> {
    let (nodes, partition) = (vec![node(2), node(3)], PartitionId(7));
    let (log, snapshot) = (log_id(&nodes), Replica::<Command>::shared_by(nodes).snapshot());
    let decided = |partition, command| {
        let entries = [Arc::new(Entry { created_by: Ballot::default(), command })].into_iter().collect();
        let body = PaxosBody::Decided { after: 4, entries, chosen: 5 };
        Message::Log { partition, message: PaxosMessage { membership: 1, body } }
    };
    let entry = |op| decided(log, EntryPayload::Shared(op));
    let message = |body| Message::SharedLog { options: Options(()), log, body: Box::new(body) };
    let report = Report { joins: vec![(partition, 5)], unusable: vec![PartitionId(8)], is_unwilling: true };
    let table = [(partition, TableRow { index: 6, is_joined: true })].into_iter().collect();
    let samples = [
        ("join", decided(partition, EntryPayload::Join)),
        ("parts", entry(SharedOp::Parts(vec![Part::new(partition, 6, Command::KeepFirstRevision)]))),
        ("adopt", entry(SharedOp::Adopt(vec![(partition, 5)]))),
        ("cancel", entry(SharedOp::Cancel(vec![(partition, 5)]))),
        ("release", entry(SharedOp::Release(vec![partition]))),
        ("invitation-request", message(SharedLogMessage::InvitationRequest)),
        ("invitation", message(SharedLogMessage::Invitation)),
        ("report", message(SharedLogMessage::Report(report))),
        ("snapshot-request", message(SharedLogMessage::SnapshotRequest)),
        ("snapshot", message(SharedLogMessage::Snapshot(snapshot, table))),
    ];
    samples.into_iter().map(|(label, message)| (label.to_owned(), message)).collect()
}
