//! Checks the shared logs of every node after each of its inputs, and makes partitions leave them often.
//!
//! Checks:
//! 1. "one table per index": the members of a shared log have equal tables at equal indexes.
//! 2. "one log per index": no partition's own log decides an index that a shared log has handed out.
//! 3. "whole entries": a replica that was in step with its shared log stays so. It never has a part of an
//!    entry without the others, and its node never skips entries whose effects it lacks.
//! 4. "adoption": a leader proposes to adopt a partition only when all members have decided its `Join`.
//! 5. "feature level": nothing is shared in a ring below the level for it.
//!
//! `sync_rules` checks what is on the disks, and `run::healed` that no partition keeps joining and leaving.
//!
//! Source: `docs/design/shared-logs.md`.

use crate::coverage::Coverage;
use crate::invariants::{Violation, violated};
use dht::DhtNode;
use dht::partition::Partition;
use messages::Message;
use messages::compat::Capability;
use messages::options::Options;
use messages::shared_log::{Report, SharedLogMessage};
use paxos::shared::SharedTable;
use paxos::{Index, PaxosBody, SharedOp};
use ring::{NodeId, PartitionId, RingId};
use std::collections::{BTreeMap, BTreeSet};

/// The tables of this many indexes are kept for each log.
const TABLES_MAX: usize = 256;

/// The state that later checks compare against.
#[derive(Debug, Default)]
pub struct SharedLogChecker {
    tables: BTreeMap<(RingId, PartitionId), BTreeMap<Index, SharedTable>>,
    /// The index of each node's logs at the last check.
    checked: BTreeMap<(NodeId, PartitionId), Index>,
    /// The indexes of partitions that were seen in a table.
    handed_out: BTreeSet<(RingId, PartitionId, Index)>,
    /// The replicas of each node that had all that its shared logs had decided at the last check.
    in_step: BTreeMap<NodeId, BTreeSet<PartitionId>>,
    /// The `Join` entries that each node has decided.
    joins: BTreeSet<(NodeId, PartitionId, Index)>,
    /// How often each partition was released since the last call of `take_releases`.
    releases: BTreeMap<PartitionId, usize>,
    rings_at_level: BTreeSet<RingId>,
    votes: u64,
}

impl SharedLogChecker {
    /// Forgets a process that has died.
    pub fn forget(&mut self, node: NodeId) {
        self.in_step.remove(&node);
    }

    /// Forgets what the logs have decided, because a node has started from a disk that may have lost votes.
    pub fn forget_history(&mut self) {
        self.tables.clear();
        self.handed_out.clear();
    }

    /// How often each partition was released since the last call.
    pub fn take_releases(&mut self) -> BTreeMap<PartitionId, usize> {
        core::mem::take(&mut self.releases)
    }

    /// Checks a node after an input.
    pub fn check(
        &mut self,
        node: NodeId,
        ring: RingId,
        core: &DhtNode,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        if core.feature_level().has(Capability::SharedLogs) {
            self.rings_at_level.insert(ring);
        }
        if core.shared_logs().next().is_none() && !self.in_step.contains_key(&node) {
            return Ok(());
        }
        if !self.rings_at_level.contains(&ring) && core.shared_logs().next().is_some() {
            return violated(
                "feature level",
                format!("{node} has a shared log at level {}", core.feature_level()),
            );
        }
        self.check_replicas(node, ring, core)?;
        core.shared_logs().try_for_each(|shared| self.check_log(node, ring, shared, coverage))
    }

    fn check_replicas(&mut self, node: NodeId, ring: RingId, core: &DhtNode) -> Result<(), Violation> {
        let in_step = self.in_step.entry(node).or_default();
        let mut present = 0;
        for p in core.partitions() {
            let (members, chosen) = (p.log.members().index, p.log.chosen());
            let Some(id) = p.log.shared_log() else {
                in_step.remove(&p.id);
                if members < chosen
                    && let Some((.., index)) =
                        self.handed_out.range((ring, p.id, members + 1)..=(ring, p.id, chosen)).next()
                {
                    return violated(
                        "one log per index",
                        format!("{node} has decided {index} of {} in its own log", p.id),
                    );
                }
                continue;
            };
            self.joins.insert((node, p.id, members));
            let decided =
                core.shared_logs().find(|shared| shared.id == id).map_or(0, |s| s.table.row(p.id).index);
            // A partition can be released, join again and be released again, while a member only learns of
            // the releases.
            if chosen >= decided {
                in_step.insert(p.id);
            } else if in_step.remove(&p.id)
                && core.shared_logs().any(|s| s.id == id && s.table.row(p.id).is_joined)
            {
                return violated(
                    "whole entries",
                    format!("{} at {node} has {chosen}, and {id} has decided {decided}", p.id),
                );
            }
            present += usize::from(in_step.contains(&p.id));
        }
        if present < in_step.len() {
            in_step.retain(|id| core.partitions().any(|p| p.id == *id));
        }
        Ok(())
    }

    fn check_log(
        &mut self,
        node: NodeId,
        ring: RingId,
        shared: &Partition,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        for op in shared.log.undecided_ops() {
            let SharedOp::Adopt(joins) = op else { continue };
            for (id, join) in joins {
                let nodes = &shared.log.members().nodes;
                if let Some(member) = nodes.iter().find(|n| !self.joins.contains(&(n.id, *id, *join))) {
                    return violated(
                        "adoption",
                        format!("{node} adopts {id} at {join}, which {member} has not decided"),
                    );
                }
            }
        }
        let chosen = shared.log.chosen();
        if self.checked.insert((node, shared.id), chosen) == Some(chosen) {
            return Ok(());
        }
        let tables = self.tables.entry((ring, shared.id)).or_default();
        if let Some(known) = tables.get(&chosen) {
            if *known != shared.table {
                let text =
                    format!("{} after {chosen}: {known:?}, and at {node} {:?}", shared.id, shared.table);
                return violated("one table per index", text);
            }
            return Ok(());
        }
        for (id, row) in shared.table.rows() {
            if self.handed_out.insert((ring, id, row.index)) {
                coverage.count(if row.is_joined { "index from a shared log" } else { "partition released" });
                *self.releases.entry(id).or_default() += usize::from(!row.is_joined);
            }
        }
        tables.insert(chosen, shared.table.clone());
        if tables.len() > TABLES_MAX {
            tables.pop_first();
        }
        Ok(())
    }

    /// A report that follows every `interval`-th vote in a shared log, and has its leader release a
    /// partition. Any member may send one at any time.
    pub fn release_request(&mut self, message: &Message, interval: u64, partitions: u32) -> Option<Message> {
        let Message::Log { partition: log, message } = message else { return None };
        if !log.is_shared_log() || !matches!(message.body, PaxosBody::Accepted { .. }) {
            return None;
        }
        self.votes += 1;
        let partition = u32::try_from(self.votes / interval % u64::from(partitions)).ok()?;
        let report = Report { unusable: vec![PartitionId(partition)], ..Report::default() };
        let body = Box::new(SharedLogMessage::Report(report));
        self.votes.is_multiple_of(interval).then_some(Message::SharedLog {
            options: Options(()),
            log: *log,
            body,
        })
    }
}
