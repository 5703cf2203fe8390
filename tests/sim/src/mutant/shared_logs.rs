//! Mutations of the shared logs: of the steps by which a partition joins and leaves one, and of catching up
//! with one.

use super::{MutantNode, Rule};
use messages::Message;
use messages::shared_log::SharedLogMessage;
use paxos::shared::TableRow;
use paxos::{Ballot, Entries, Entry, EntryPayload, PaxosBody, PaxosMessage, SharedOp};
use ring::NodeRef;
use std::sync::Arc;

impl MutantNode {
    pub(super) fn mutate_for_shared_logs(&mut self, from: NodeRef, message: &mut Message) {
        if self.rule == Rule::JoinsReported
            && let Message::SharedLog { log, body, .. } = &*message
            && matches!(**body, SharedLogMessage::Report(_))
        {
            let shared = self.node.shared_logs().filter(|shared| shared.id == *log);
            let others = shared.flat_map(|shared| &shared.log.members().nodes).filter(|node| **node != from);
            self.injected_inbound.extend(others.map(|node| (*node, message.clone())));
        }
        match message {
            Message::SharedLog { body, .. } if self.rule == Rule::ReportsHeeded => {
                if let SharedLogMessage::Report(report) = &mut **body {
                    report.joins.clear();
                }
            }
            Message::Log { partition, message } if self.rule == Rule::OwnLogResumed => {
                let released = TableRow { index: message.membership, is_joined: false };
                if matches!(message.body, PaxosBody::Prepare { .. })
                    && released.index > 0
                    && self.node.shared_logs().any(|shared| shared.table.row(*partition) == released)
                {
                    message.body = PaxosBody::CatchUpHint { chosen: 0, truncated: 0 };
                }
            }
            Message::SharedLog { body, .. } => {
                let SharedLogMessage::Snapshot(_, table) = &mut **body else { return };
                if self.rule == Rule::ReleasesRemembered {
                    *table = table.rows().filter(|(_, row)| row.is_joined).collect();
                } else if self.rule == Rule::SkipAwaitsData {
                    let reached = |id| self.partition(id).map_or(0, |p| p.log.chosen());
                    let lowered = |(id, row): (_, TableRow)| {
                        (id, TableRow { index: row.index.min(reached(id)), ..row })
                    };
                    *table = table.rows().map(lowered).collect();
                }
            }
            Message::Log {
                message: PaxosMessage { body: PaxosBody::Accept { entries, .. }, .. }, ..
            } if self.rule == Rule::PartsWhole => {
                for entry in entries.iter_mut().filter(|entry| entry.parts().len() > 1) {
                    if let EntryPayload::Shared(SharedOp::Parts(parts)) = &mut Arc::make_mut(entry).command {
                        parts.pop();
                    }
                }
            }
            _ => {}
        }
    }

    /// Resumes the own log of each joined partition that has lost its leader, as a timeout would.
    pub(super) fn reopen_leaderless(&mut self) {
        if self.rule != Rule::ReleaseLogged {
            return;
        }
        for p in self.node.partitions().filter(|p| {
            p.log.shared_log().is_some() && p.log.leader().is_none() && p.log.chosen() > p.log.members().index
        }) {
            let (members, after) = (p.log.members(), p.log.chosen());
            let Some(from) = members.nodes.iter().find(|node| node.id != self.me.id) else { continue };
            let release = Entry {
                created_by: Ballot::SHARED,
                command: EntryPayload::Reconfigure(members.nodes.clone()),
            };
            let body = PaxosBody::Decided {
                after,
                entries: Entries::from_iter([Arc::new(release)]),
                chosen: after + 1,
            };
            let message = PaxosMessage { membership: members.index, body };
            self.injected_inbound.push_back((*from, Message::Log { partition: p.id, message }));
        }
    }
}
