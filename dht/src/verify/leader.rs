//! Schedules the comparisons of the partitions that this node leads.
//!
//! A *cycle* compares each of them once. It consists of *rounds*, each of which sends every member one request, for one
//! slice of a large partition or for many small partitions.

use super::alarms::Alarms;
use super::comparison::{Comparison, can_compare};
use super::member::SLICES_MAX;
use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use messages::verify::{ComparisonState, Divergence, StateSlice, VerifyMessage};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeMap;

/// The pause between rounds while an operator waits, or a replica that differs may still be serving.
const URGENT_PAUSE: Duration = Duration::from_millis(2);
/// How long that pace outlasts its cause.
const URGENT_FOR: Duration = Duration::from_secs(5);
/// Between cycles, newly led partitions are looked for after this many pauses.
const IDLE_PAUSES: u32 = 10;
/// The size limit of a request with several slices, which travels in the control lane.
const REQUEST_BYTES_MAX: usize = 2 << 10;

#[derive(Debug)]
struct HashRound {
    id: u64,
    partitions: Vec<PartitionId>,
    /// The members that have not answered, each with the partitions of its request.
    awaited: BTreeMap<NodeId, Vec<PartitionId>>,
    hashes: BTreeMap<(PartitionId, NodeId), u32>,
}

/// The comparisons that this node leads.
#[derive(Debug, Default)]
pub(super) struct Comparisons {
    running: BTreeMap<PartitionId, Comparison>,
    /// The start and the result of each partition's last comparison. `Pending` means that a repair has to be confirmed.
    results: BTreeMap<PartitionId, (Time, ComparisonState)>,
    cycle_began: Time,
    /// The next round continues after this partition, so that a large one does not delay the others.
    last_asked: Option<PartitionId>,
    round: Option<HashRound>,
    urgent_until: Time,
    /// The end of the open round, or else the start of the next.
    due: Option<Time>,
}

impl Comparisons {
    fn state_since(&self, id: PartitionId, since: Time) -> ComparisonState {
        self.results
            .get(&id)
            .filter(|(began, _)| *began >= since)
            .map_or(ComparisonState::Pending, |result| result.1)
    }

    /// Hurries to compare every partition whose last comparison began before `since`, and returns the progress.
    pub(super) fn demand(
        &mut self,
        ctx: &Context,
        replicas: &Replicas,
        since: Time,
    ) -> Vec<(PartitionId, ComparisonState)> {
        if self.round.is_none() && (since > self.cycle_began || self.running.is_empty()) {
            self.due = Some(ctx.now);
        }
        (self.cycle_began, self.urgent_until) = (self.cycle_began.max(since), ctx.now + URGENT_FOR);
        replicas
            .iter()
            .filter(|p| p.log.is_serving())
            .map(|p| (p.id, self.state_since(p.id, since)))
            .collect()
    }

    pub(super) fn on_hashes(&mut self, ctx: &Context, from: NodeId, id: u64, hashes: Vec<Option<u32>>) {
        let Some(round) = self.round.as_mut().filter(|round| round.id == id) else { return };
        let asked = round.awaited.remove(&from).unwrap_or_default();
        round.hashes.extend(asked.into_iter().zip(hashes).filter_map(|(id, hash)| Some(((id, from), hash?))));
        if round.awaited.is_empty() {
            self.due = Some(ctx.now);
        }
    }

    pub(super) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &Replicas, alarms: &mut Alarms) {
        let pause = ctx.config.comparison_pause;
        if ctx.now < *self.due.get_or_insert(ctx.now + pause * IDLE_PAUSES) {
            return;
        }
        let led = |id: &PartitionId| replicas.get(*id).filter(|p| p.log.is_serving());
        self.running.retain(|id, c| led(id).is_some_and(|p| p.log.members().index == c.membership));
        let wait = if let Some(round) = self.round.take() {
            let mut has_retries = false;
            for p in round.partitions.iter().filter_map(led) {
                has_retries |= !self.advance(ctx, alarms, p, &round);
            }
            if ctx.now < self.urgent_until && !has_retries { URGENT_PAUSE } else { pause }
        } else if self.begin_round(ctx, replicas, alarms) {
            ctx.timeout(Timing::Reply) * 2
        } else if ctx.now.since(self.cycle_began) >= ctx.config.comparison_interval {
            self.cycle_began = ctx.now;
            pause
        } else {
            self.results.retain(|id, _| led(id).is_some());
            pause * IDLE_PAUSES
        };
        self.due = Some(ctx.now + wait);
        alarms.maintain(ctx, replicas);
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.due
    }

    /// Asks for the next slices. Returns false if the cycle is complete.
    fn begin_round(&mut self, ctx: &mut Context, replicas: &Replicas, alarms: &mut Alarms) -> bool {
        let (bytes_max, last_asked) = (ctx.config.comparison_slice_bytes, self.last_asked);
        let led = || replicas.iter().filter(|p| p.log.is_serving());
        let in_turn =
            led().filter(|p| Some(p.id) > last_asked).chain(led().filter(|p| Some(p.id) <= last_asked));
        let mut requests: BTreeMap<NodeId, (NodeRef, Vec<StateSlice>)> = BTreeMap::new();
        let (mut partitions, mut state_bytes, mut request_bytes) = (Vec::new(), 0, 0);
        for p in in_turn {
            if self.state_since(p.id, self.cycle_began) != ComparisonState::Pending {
                continue;
            }
            let comparison = self.running.entry(p.id).or_insert_with(|| Comparison::new(ctx, p));
            if comparison.participants().len() < 2 {
                self.conclude(ctx, alarms, p, 0);
                continue;
            }
            let slice = StateSlice { partition: p.id, index: p.log.last(), from: comparison.cursor.clone() };
            request_bytes += slice.size_bytes();
            if request_bytes > REQUEST_BYTES_MAX && !partitions.is_empty() {
                break;
            }
            for node in comparison.participants().filter(|node| can_compare(ctx, node.id)) {
                requests.entry(node.id).or_insert((node, Vec::new())).1.push(slice.clone());
            }
            partitions.push(p.id);
            state_bytes += p.records.bytes();
            if state_bytes >= bytes_max || partitions.len() >= SLICES_MAX {
                break;
            }
        }
        self.last_asked = partitions.last().copied();
        if partitions.is_empty() {
            return false;
        }
        let (id, mut awaited) = (ctx.next_id(), BTreeMap::new());
        for (node, slices) in requests.into_values() {
            awaited.insert(node.id, slices.iter().map(|slice| slice.partition).collect());
            ctx.send(node, VerifyMessage::Hash { round: id, bytes_max, slices }.into());
        }
        self.round = Some(HashRound { id, partitions, awaited, hashes: BTreeMap::new() });
        true
    }

    /// Moves a comparison past the slice of this round. Returns false if the slice has to be repeated.
    fn advance(&mut self, ctx: &mut Context, alarms: &mut Alarms, p: &Partition, round: &HashRound) -> bool {
        let Some(comparison) = self.running.get_mut(&p.id) else { return true };
        // Only the leader's own digest says where the next slice begins, so no hash counts without it.
        let own = p.hashing.digest(ctx.me.id, round.id);
        if !comparison.add(|node| own.and(round.hashes.get(&(p.id, node)).copied())) {
            return false;
        }
        if comparison.is_suspect && !alarms.is_disputed(p.id) {
            self.urgent_until = ctx.now + URGENT_FOR;
        }
        comparison.cursor = own.and_then(|digest| digest.next.clone());
        if comparison.cursor.is_none() {
            if comparison.is_resumed && own.is_some() {
                comparison.restart(ctx, p);
            } else {
                self.conclude(ctx, alarms, p, round.id);
            }
        }
        true
    }

    /// Judges a comparison that has reached its end in this round, or has too few participants to go on.
    fn conclude(&mut self, ctx: &mut Context, alarms: &mut Alarms, p: &Partition, round: u64) {
        let Some(comparison) = self.running.remove(&p.id) else { return };
        let (members, (majority, minority)) = (p.log.members(), comparison.groups());
        let has_majority = majority.len() >= members.quorum();
        if has_majority || !minority.is_empty() {
            alarms.set_disputed(ctx, p.id, !has_majority);
        }
        let state = if members.nodes.len() == 1 {
            ComparisonState::Unreplicated
        } else if majority.len() == members.nodes.len() {
            ctx.totals.partitions_verified += 1;
            ComparisonState::Equal
        } else if minority.is_empty() {
            ComparisonState::Incomplete
        } else if has_majority {
            Alarms::announce(
                ctx,
                &VerifyMessage::Diverged(Divergence { partition: p.id, round, majority, minority }),
            );
            // A replica that keeps diverging must not keep the cycle from ending.
            let is_repeated = self.results.get(&p.id).is_some_and(|last| last.1 == ComparisonState::Pending);
            if is_repeated { ComparisonState::Incomplete } else { ComparisonState::Pending }
        } else {
            ComparisonState::Disputed
        };
        self.results.insert(p.id, (comparison.began, state));
    }
}
