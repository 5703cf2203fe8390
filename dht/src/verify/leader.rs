//! Schedules the comparisons of the partitions that this node leads.
//!
//! A comparison checks that a partition's replicas have the same data (see `verify`). The members hash one
//! slice at a time. Each also says its provenance. The `Judge` then orders repairs, or finds the partition
//! disputed. `Alarms` tells all nodes of either.
//!
//! A *cycle* compares each led partition once. It consists of *rounds*, each of which sends every member one
//! request, for one slice of a large partition or for many small partitions. One round is open at a time, and
//! a pause follows it.
//!
//! For example, a partition has three slices, and one replica differs in the second. Three rounds collect the
//! hashes. Then the *examination* begins: in a fourth round, one member of each group of equal replicas (the
//! *listers*) sends a *listing* of the second slice's items, which shows the keys that differ. Only then is
//! the comparison judged.

use super::alarms::Alarms;
use super::comparison::{Comparison, can_compare};
use super::examination::LISTING_BYTES_MAX;
use super::judge::Judge;
use super::member::SLICES_MAX;
use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use messages::verify::{ComparisonState, Provenance, StateSlice, VerifyMessage};
use paxos::Index;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeMap;
use store::digest::Listing;

/// The pause between rounds while an operator waits, or a replica that differs may still be serving.
const URGENT_PAUSE: Duration = Duration::from_millis(2);
/// How long `URGENT_PAUSE` stays in use after its cause was last seen.
const URGENT_FOR: Duration = Duration::from_secs(5);
/// Between cycles, this node looks for newly led partitions at intervals of this many times
/// `comparison_pause`.
const IDLE_PAUSES: u32 = 10;
/// The size limit of a request with several slices. It is small, because the request shares a queue with
/// urgent control messages.
const REQUEST_BYTES_MAX: usize = 2 << 10;

/// The open round. It collects either hashes or listings.
#[derive(Debug, Default)]
struct ComparisonRound {
    id: u64,
    partitions: Vec<PartitionId>,
    /// The members that have not answered, each with the partitions of its request.
    awaited: BTreeMap<NodeId, Vec<PartitionId>>,
    /// Each replica's hash, and whether that replica is a copy of another one.
    hashes: BTreeMap<(PartitionId, NodeId), (u32, Provenance)>,
    listings: BTreeMap<NodeId, Listing>,
}

/// The requests of a round of hashes, while they are being put together.
#[derive(Debug, Default)]
struct HashRequests {
    /// The slices that each member is to hash.
    by_member: BTreeMap<NodeId, (NodeRef, Vec<StateSlice>)>,
    partitions: Vec<PartitionId>,
    /// The size of those partitions' records.
    state_bytes: usize,
    /// The size of a request that names all of the slices.
    request_bytes: usize,
}

impl HashRequests {
    /// Adds the next slice of a comparison. Returns false instead if the requests would become too large.
    fn try_add(&mut self, ctx: &Context, p: &Partition, comparison: &Comparison) -> bool {
        let slice = StateSlice { partition: p.id, index: p.log.last(), from: comparison.cursor.clone() };
        let request_bytes = self.request_bytes + slice.wire_bytes();
        if request_bytes > REQUEST_BYTES_MAX && !self.partitions.is_empty() {
            return false;
        }
        for node in comparison.participants().filter(|node| can_compare(ctx, node.id)) {
            let (_, slices) = self.by_member.entry(node.id).or_insert((node, Vec::new()));
            slices.push(slice.clone());
        }
        self.partitions.push(p.id);
        self.state_bytes += p.records.bytes();
        self.request_bytes = request_bytes;
        true
    }

    /// Whether the round has about one slice's worth of data, or as many slices as a request may have.
    fn is_full(&self, ctx: &Context) -> bool {
        self.state_bytes >= ctx.config.comparison_slice_bytes || self.partitions.len() >= SLICES_MAX
    }

    /// Sends the requests, and returns the round that awaits their answers.
    fn send(self, ctx: &mut Context) -> ComparisonRound {
        let (id, bytes_max) = (ctx.next_id(), ctx.config.comparison_slice_bytes);
        let mut awaited = BTreeMap::new();
        for (node, slices) in self.by_member.into_values() {
            awaited.insert(node.id, slices.iter().map(|slice| slice.partition).collect());
            ctx.send(node, VerifyMessage::Hash { round: id, bytes_max, slices }.into());
        }
        ComparisonRound { id, partitions: self.partitions, awaited, ..ComparisonRound::default() }
    }
}

#[derive(Debug)]
struct ComparisonResult {
    began: Time,
    /// The log index of the membership that was compared.
    membership: Index,
    /// `Pending` means that another comparison has to follow, for example to check a repair.
    state: ComparisonState,
}

/// The comparisons that this node leads.
#[derive(Debug, Default)]
pub(super) struct Comparisons {
    running: BTreeMap<PartitionId, Comparison>,
    /// The last comparison of each partition.
    results: BTreeMap<PartitionId, ComparisonResult>,
    judge: Judge,
    /// A partition is due if its last comparison began before this time.
    cycle_began: Time,
    /// The next round continues after this partition, so that a large one does not delay the others.
    last_asked: Option<PartitionId>,
    round: Option<ComparisonRound>,
    /// Until then, rounds follow each other with only `URGENT_PAUSE` between them.
    urgent_until: Time,
    /// The end of the open round, or else the start of the next.
    due: Option<Time>,
}

impl Comparisons {
    /// The result of the partition's last comparison, or `Pending` if that began before `since` or had other
    /// members. A new member is a copy that counts as evidence only after a comparison, so it should not wait
    /// for the next cycle.
    fn state_since(&self, p: &Partition, since: Time) -> ComparisonState {
        self.results
            .get(&p.id)
            .filter(|result| result.began >= since && result.membership == p.log.members().index)
            .map_or(ComparisonState::Pending, |result| result.state)
    }

    /// Serves an operator's `kvnode verify`, which calls this repeatedly. Hurries to compare every partition
    /// whose last comparison began before `since`, and returns the state of each.
    pub(super) fn demand(
        &mut self,
        ctx: &Context,
        replicas: &Replicas,
        since: Time,
    ) -> Vec<(PartitionId, ComparisonState)> {
        // Start at once, unless a round is open or a cycle already serves this demand. Otherwise each
        // repeated call would cut short the pause between two rounds.
        if self.round.is_none() && (since > self.cycle_began || self.running.is_empty()) {
            self.due = Some(ctx.now);
        }
        self.cycle_began = self.cycle_began.max(since);
        self.urgent_until = ctx.now + URGENT_FOR;
        replicas.iter().filter(|p| p.log.is_serving()).map(|p| (p.id, self.state_since(p, since))).collect()
    }

    /// Notes that an operator has chosen to keep the replica of `node` in a disputed partition, and has that
    /// compared again. Every member notes the choice, because leadership may move to a replica as soon as it
    /// is replaced.
    pub(super) fn on_choice(&mut self, ctx: &Context, replicas: &Replicas, id: PartitionId, node: NodeId) {
        if let Some(p) = replicas.get(id) {
            self.judge.choose(ctx, p, node);
            self.results.remove(&id);
        }
    }

    /// Handles a member's hashes, which are in the order of its request. `dependent` lists the replicas that
    /// may be copies.
    pub(super) fn on_hashes(
        &mut self,
        ctx: &Context,
        from: NodeId,
        round_id: u64,
        hashes: Vec<Option<u32>>,
        dependent: &[(PartitionId, Provenance)],
    ) {
        let Some((round, asked)) = self.on_answer(ctx, from, round_id) else { return };
        for (partition, hash) in asked.into_iter().zip(hashes) {
            let Some(hash) = hash else { continue };
            let provenance = match dependent.iter().find(|(other, _)| *other == partition) {
                Some((_, provenance)) => *provenance,
                None => Provenance::Independent,
            };
            round.hashes.insert((partition, from), (hash, provenance));
        }
    }

    /// Handles a member's answer in a round of listings.
    pub(super) fn on_listed(&mut self, ctx: &Context, from: NodeId, round_id: u64, listing: Option<Listing>) {
        if let Some((round, _)) = self.on_answer(ctx, from, round_id) {
            round.listings.extend(listing.map(|listing| (from, listing)));
        }
    }

    /// Marks a member as having answered. Returns the round and the partitions of its request, or `None` if
    /// the answer is late or a duplicate.
    fn on_answer(
        &mut self,
        ctx: &Context,
        from: NodeId,
        round_id: u64,
    ) -> Option<(&mut ComparisonRound, Vec<PartitionId>)> {
        let round = self.round.as_mut().filter(|round| round.id == round_id)?;
        let asked = round.awaited.remove(&from)?;
        // All have answered, so the round need not wait for its timeout.
        if round.awaited.is_empty() {
            self.due = Some(ctx.now);
        }
        Some((round, asked))
    }

    /// Takes the next step when it is due: ends the open round, or else begins another round, or else another
    /// cycle.
    pub(super) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &Replicas, alarms: &mut Alarms) {
        let pause = ctx.config.comparison_pause;
        if ctx.now < *self.due.get_or_insert(ctx.now + pause * IDLE_PAUSES) {
            return;
        }
        let led = |id: &PartitionId| led_replica(replicas, *id);
        // A comparison holds only for the members with which it began.
        self.running.retain(|id, c| led(id).is_some_and(|p| p.log.members().index == c.membership));
        let wait = if let Some(round) = self.round.take() {
            self.end_round(ctx, replicas, alarms, &round)
        } else if self.begin_round(ctx, replicas, alarms) {
            // The last answer ends the round earlier.
            ctx.timeout(Timing::Reply) * 2
        } else if ctx.now.since(self.cycle_began) >= ctx.config.comparison_interval {
            self.cycle_began = ctx.now;
            pause
        } else {
            // The cycle is complete, and the next is not due yet.
            self.results.retain(|id, _| led(id).is_some());
            pause * IDLE_PAUSES
        };
        self.due = Some(ctx.now + wait);
        self.judge.maintain(ctx, |id| led(id).is_some() || alarms.is_disputed(*id));
        alarms.maintain(ctx, replicas);
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.due
    }

    /// Asks for the next slices of the partitions that are due, until the round has about one slice's worth
    /// of data. Returns false if the cycle is complete.
    fn begin_round(&mut self, ctx: &mut Context, replicas: &Replicas, alarms: &mut Alarms) -> bool {
        let last_asked = self.last_asked;
        let led = || replicas.iter().filter(|p| p.log.is_serving());
        // The partitions after `last_asked` come first, and then the others.
        let in_turn =
            led().filter(|p| Some(p.id) > last_asked).chain(led().filter(|p| Some(p.id) <= last_asked));
        let mut requests = HashRequests::default();
        for p in in_turn {
            let is_done_in_this_cycle = self.state_since(p, self.cycle_began) != ComparisonState::Pending;
            if is_done_in_this_cycle {
                continue;
            }
            let comparison = self.running.entry(p.id).or_insert_with(|| Comparison::new(ctx, p));
            // The *participants* are the members that have hashed every slice so far. One alone has nothing
            // to be compared with.
            if comparison.participants().len() < 2 {
                self.conclude(ctx, alarms, p);
                continue;
            }
            // The hashes have differed. A listing is large, so it has a round to itself.
            if let Some(from) = comparison.examination.next_cursor() {
                if !requests.partitions.is_empty() {
                    break;
                }
                let slice = StateSlice { partition: p.id, index: p.log.last(), from: from.clone() };
                self.round = Some(request_listings(ctx, &comparison.examination.listers, &slice));
                self.last_asked = Some(p.id);
                return true;
            }
            let is_added = requests.try_add(ctx, p, comparison);
            if !is_added || requests.is_full(ctx) {
                break;
            }
        }
        self.last_asked = requests.partitions.last().copied();
        if requests.partitions.is_empty() {
            return false;
        }
        self.round = Some(requests.send(ctx));
        true
    }

    /// Passes the answers of a round to its comparisons. Returns the pause before the next round.
    fn end_round(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        alarms: &mut Alarms,
        round: &ComparisonRound,
    ) -> Duration {
        let mut has_retries = false;
        for p in round.partitions.iter().filter_map(|id| led_replica(replicas, *id)) {
            has_retries |= !self.advance(ctx, alarms, p, round);
        }
        // A member that has missed a slice needs time to catch up.
        if ctx.now < self.urgent_until && !has_retries { URGENT_PAUSE } else { ctx.config.comparison_pause }
    }

    /// Moves a comparison past the slice of this round. Returns false if the slice has to be repeated.
    fn advance(
        &mut self,
        ctx: &mut Context,
        alarms: &mut Alarms,
        p: &Partition,
        round: &ComparisonRound,
    ) -> bool {
        let Some(comparison) = self.running.get_mut(&p.id) else { return true };
        let has_asked_for_listings = comparison.examination.next_cursor().is_some();
        let is_slice_done = if has_asked_for_listings {
            add_listings(comparison, round)
        } else {
            add_hashes(ctx, p, comparison, round)
        };
        if !is_slice_done {
            return false;
        }
        // `is_suspect` means that hashes have differed, so a replica should be repaired soon. In a known
        // dispute, hurrying would repair nothing.
        if comparison.is_suspect && !alarms.is_disputed(p.id) {
            self.urgent_until = ctx.now + URGENT_FOR;
        }
        // The cursor is the start of the next slice to hash, and `None` after the last.
        if comparison.cursor.is_some() {
            return true;
        }
        // A resumed comparison began in the middle, where an earlier leader had stopped. Only a pass over the
        // whole state can be judged, so it starts again from the first slice, unless all members have dropped
        // out.
        if comparison.is_resumed && comparison.participants().len() > 0 {
            comparison.restart(ctx, p);
            return true;
        }
        // All hashes are in. The items that differ are listed before the verdict, because a repair destroys
        // that evidence.
        if comparison.examination.listers.is_empty() {
            comparison.begin_examination(ctx);
        }
        // No slice is left to list. If all hashes were equal, there never was one.
        if comparison.examination.next_cursor().is_none() {
            self.conclude(ctx, alarms, p);
        }
        true
    }

    /// Ends a comparison that is complete, or has too few participants to go on.
    fn conclude(&mut self, ctx: &mut Context, alarms: &mut Alarms, p: &Partition) {
        let Some(comparison) = self.running.remove(&p.id) else { return };
        let (began, membership) = (comparison.began, comparison.membership);
        let last = self.results.get(&p.id).map(|result| result.state);
        let state = self.judge.conclude(ctx, alarms, p, comparison, last);
        self.results.insert(p.id, ComparisonResult { began, membership, state });
    }
}

/// This node's replica of a partition, if it serves as the leader.
fn led_replica(replicas: &Replicas, id: PartitionId) -> Option<&Partition> {
    replicas.get(id).filter(|p| p.log.is_serving())
}

/// Adds a round's hashes to the comparison of `p`. Returns false if the slice has to be repeated.
fn add_hashes(ctx: &Context, p: &Partition, comparison: &mut Comparison, round: &ComparisonRound) -> bool {
    // This node hashes the slice too, and its *digest* has the hash and the slice's end. Only that says where
    // the next slice begins, so no hash counts without it.
    let own = p.hashing.digest(ctx.me.id, round.id);
    let next = own.and_then(|digest| digest.next.clone());
    let answer_of =
        |node: NodeId| if own.is_some() { round.hashes.get(&(p.id, node)).copied() } else { None };
    comparison.add(round.id, next, answer_of)
}

/// Adds a round's listings to the examination. Returns false if one is missing, unless the examination has
/// given up on it.
fn add_listings(comparison: &mut Comparison, round: &ComparisonRound) -> bool {
    let has_all_listings = comparison.examination.add(&round.listings);
    let is_examination_over = comparison.examination.next_cursor().is_none();
    has_all_listings || is_examination_over
}

/// Begins a round that asks these members for the items of a slice.
fn request_listings(ctx: &mut Context, listers: &[NodeRef], slice: &StateSlice) -> ComparisonRound {
    let (id, bytes_max) = (ctx.next_id(), ctx.config.comparison_slice_bytes.min(LISTING_BYTES_MAX));
    for node in listers {
        ctx.send(*node, VerifyMessage::List { round: id, bytes_max, slice: slice.clone() }.into());
    }
    let awaited = listers.iter().map(|node| (node.id, Vec::new())).collect();
    ComparisonRound { id, partitions: vec![slice.partition], awaited, ..ComparisonRound::default() }
}
