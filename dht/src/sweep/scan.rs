//! Answers a gateway's request for one page of keys from this node's partitions.
//!
//! Such a request is this node's *part* of the sweep, which has nothing to do with a shared log's parts.
//! `SweepParts::begin` queues it, and the module `find` calls `SweepParts::run` with one slice of work at a
//! time. The partitions are read in groups, each by one `Reader`, and their pages are merged. For example, if
//! the first group fills the page and stops before `m`, the page ends there, and the other groups are read
//! only up to `m`.
//!
//! A scan with a *role* serves another purpose than a client's page: it lists keys for a transaction and
//! notes its read points (`Listing`), checks that such a listing is unchanged (`Check`), or only reports each
//! log's decided index (`Ends`).
//!
//! Invariants:
//! 1. A reply names a partition only if its page covers that partition's matches up to its `next` bound.
//! 2. The current state of a partition is read only after this node's leadership has been proved, and a stale
//!    one only if the replica would answer a stale read.
//! 3. The work in one group is bounded, except for sums, and for an order without its index.

use super::{KEYS_MARGIN, lookup, share_of, to_usize};
use crate::context::Context;
use crate::partition::Partition;
use crate::partition::candidates::{CompiledFilter, STEP_WORK_BYTES};
use crate::partition::find::{HELD_BYTES_MAX, TIME_MAX};
use crate::partition::ranges::{RangeVerdict, page_of_change};
use crate::partition::reader::{PLAIN_WEIGHT, Reader};
use crate::replication::Replicas;
use crate::replication::proofs::LeadershipProofs;
use crate::stale::replica;
use core::hint::black_box;
use core::time::Duration;
use messages::find::Found;
use messages::message::Message;
use messages::options::Options;
use messages::page_merge::PageMerge;
use messages::partition_set::PartitionSet;
use messages::previous_scans::{Dialect, SweepReply};
use messages::scan::{At, Scan, ScanPage, ScanSpace, Shows};
use messages::stale::{StaleTarget, older};
use messages::sweep::{ScanReply, ScanRequest};
use messages::tx::listed::ScanRole;
use ring::members::for_retries;
use ring::{NodeRef, PartitionId, Time, to_u64};
use smallvec::SmallVec;
use std::collections::VecDeque;
use store::collection::PageBudget;

/// The most sweeps that a node works on at once, as a gateway and as a replica.
pub(super) const SWEEPS_MAX: usize = 256;

/// A request, and where its reply goes.
#[derive(Debug)]
pub(crate) struct Asker {
    pub(crate) gateway: NodeRef,
    pub(crate) request: ScanRequest,
    /// Whether the request came as a message of this release or of 0.9. The reply uses the same form.
    pub(crate) dialect: Dialect,
}

impl Asker {
    /// Sends a reply or, if the link has no room for it, asks the gateway to repeat its request.
    pub(crate) fn send(&self, ctx: &mut Context, mut reply: ScanReply) {
        let Asker { gateway, request, dialect } = self;
        if ctx.is_link_full(gateway.id) && ctx.is_link_overloaded(gateway.id, reply.wire_bytes()) {
            reply = ScanReply { is_unfinished: true, ..ScanReply::default() };
        }
        let reply = ScanReply { sweep: request.sweep, part: request.part, ..reply };
        let message = match dialect {
            Dialect::Scan => Message::ScanReply(Options(()), Box::new(reply)),
            Dialect::Previous => Message::SweepReply(Box::new(SweepReply::of(&request.scan, reply))),
        };
        ctx.send(*gateway, message);
    }

    fn is_duplicate_of(&self, other: &Asker) -> bool {
        self.gateway.id == other.gateway.id
            && self.request.sweep == other.request.sweep
            && self.request.part == other.request.part
    }
}

/// The partitions that have yet to be read.
#[derive(Debug)]
enum Unread {
    /// For the current state: those that this node leads. Each is ready once a quorum has confirmed that.
    Led(LeadershipProofs),
    /// For a snapshot: those that this node has pinned.
    Pinned(Vec<PartitionId>),
    /// For a stale read: those of which this node has a replica, with the read that each has to admit and its
    /// limit on the age.
    Stored(Vec<PartitionId>, StaleTarget, Option<Duration>),
}

impl Unread {
    /// The requested partitions that this node can read. For the current state, this asks for their proofs.
    fn begin(ctx: &mut Context, replicas: &mut Replicas, gateway: NodeRef, request: &ScanRequest) -> Unread {
        let is_wanted = |p: &&Partition| request.partitions.contains(p.id);
        match request.scan.at {
            at @ At::Snapshot(_) => Unread::Pinned(
                request.partitions.iter().filter(|id| replicas.for_scan(*id, at).is_some()).collect(),
            ),
            At::Stale(age_max) => {
                let ids = replicas.iter().filter(is_wanted).inspect(|p| prefetch(p)).map(|p| p.id).collect();
                Unread::Stored(ids, StaleTarget::Scan(Box::new(request.scan.clone())), age_max)
            }
            At::Current => {
                // If the gateway follows this node in a partition, its request can count as its own
                // confirmation. `promise_count` shows whether it has promised another leader since its last
                // vote.
                let caller = (gateway.id, request.promise_count);
                // A leader that is still expiring overdue keys is not ready. The gateway reads such
                // partitions separately, and retries until they are.
                let is_ready = |p: &&Partition| p.log.is_leader() && is_wanted(p) && !p.is_catching_up(ctx);
                let ready: PartitionSet = replicas.iter().filter(is_ready).map(|p| p.id).collect();
                let mut proofs = LeadershipProofs::begin(ctx, replicas, caller, |p| ready.contains(p.id));
                if let Some(ScanRole::Listing(_)) = request.scan.role {
                    // A write that is applied just after the listing would make its transaction conflict.
                    proofs.await_proposals(replicas);
                }
                Unread::Led(proofs)
            }
        }
    }

    fn count(&self) -> usize {
        match self {
            Unread::Led(proofs) => proofs.count(),
            Unread::Pinned(ids) | Unread::Stored(ids, ..) => ids.len(),
        }
    }

    /// Takes a partition that is ready to be read, and raises `age` to that of its replica.
    fn pop(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        age: &mut Option<Duration>,
    ) -> Option<PartitionId> {
        match self {
            Unread::Led(proofs) => proofs.pop(ctx, replicas),
            Unread::Pinned(ids) => ids.pop(),
            Unread::Stored(ids, target, age_max) => loop {
                let id = ids.pop()?;
                if let Ok((_, own_age)) = replica::admit(ctx, replicas, id, target, *age_max) {
                    ctx.totals.stale_reads.local += 1;
                    *age = older(*age, own_age);
                    return Some(id);
                }
            },
        }
    }
}

/// Loads the fields that [`replica::admit`] reads into the CPU's cache. In a short loop, the cache misses of
/// successive replicas overlap, which they cannot in that long function.
fn prefetch(p: &Partition) {
    black_box((p.is_stopped, p.log.chosen(), p.records.is_restoring(), p.freshness.is_confirmed()));
    black_box((p.log.votes_end(), p.log.members().nodes.first().map(|member| member.id)));
}

/// Partitions that are read together. With a filter there is one, which needs no allocation.
#[derive(Debug)]
struct Group {
    ids: SmallVec<PartitionId, 1>,
    reader: Reader,
}

/// This node's part of one sweep.
#[derive(Debug)]
struct SweepPart {
    asker: Asker,
    filter: CompiledFilter,
    /// How many partitions it had to read at first, but at least one.
    partition_count: usize,
    unread: Unread,
    /// The group that needs another slice.
    current: Option<Group>,
    /// The partitions that the page covers (invariant 1).
    covered: PartitionSet,
    merge: PageMerge,
    /// For a stale read, the age of the oldest replica so far. `None` if that is unknown.
    age: Option<Duration>,
    /// When it replies with the partitions that it has read by then.
    deadline: Time,
}

impl SweepPart {
    fn new(ctx: &Context, asker: Asker, unread: Unread) -> SweepPart {
        let scan = &asker.request.scan;
        // This node's share of the page is that of the ring's partitions. A scan of folders is not divided,
        // because this node may have a key in every folder.
        let whole =
            if scan.folders.is_some() { unread.count() } else { to_usize(ctx.partitions.count().into()) };
        let budget = share_of(ctx, scan.budget, unread.count(), whole);
        SweepPart {
            merge: PageMerge::new(Scan { budget, ..scan.clone() }),
            asker,
            filter: CompiledFilter::default(),
            partition_count: unread.count().max(1),
            unread,
            current: None,
            covered: PartitionSet::default(),
            age: Some(Duration::ZERO),
            deadline: ctx.now + TIME_MAX + for_retries(ctx.round_trip_max()),
        }
    }

    /// When it can go on. That is now, unless it waits for a proof.
    fn ready_at(&self, ctx: &Context, replicas: &Replicas) -> Time {
        match (&self.unread, &self.current) {
            (Unread::Led(proofs), None) => proofs.next_timeout(ctx, replicas),
            (Unread::Led(_) | Unread::Pinned(_) | Unread::Stored(..), _) => ctx.now,
        }
    }

    /// Reads partitions until the work is used up, or no further one is ready.
    fn run(&mut self, ctx: &mut Context, replicas: &mut Replicas, work_left: &mut usize) {
        if let Some(ScanRole::Ends) = self.asker.request.scan.role {
            return self.read_ends(ctx, replicas, work_left);
        }
        while *work_left > 0 {
            if self.merge.scan().space == ScanSpace::Collections {
                let Some(id) = self.unread.pop(ctx, replicas, &mut self.age) else { return };
                replicas
                    .for_scan(id, self.merge.scan().at)
                    .into_iter()
                    .for_each(|p| self.list_collections(p, work_left));
                continue;
            } else if let Some(ScanRole::Check(check)) = &self.asker.request.scan.role {
                let Some(id) = self.unread.pop(ctx, replicas, &mut self.age) else { return };
                match replicas.for_scan(id, At::Current).map(|p| p.check_ranges(ctx, check, work_left)) {
                    Some(RangeVerdict::Unchanged) => {}
                    Some(RangeVerdict::Changed(key)) => self.merge.add(page_of_change(key)),
                    // The gateway checks the partition separately, where it can wait.
                    Some(RangeVerdict::Awaits(_)) | None => continue,
                }
                self.covered.insert(id);
                continue;
            }
            let Some(group) = self.current.take().or_else(|| self.next_group(ctx, replicas, *work_left))
            else {
                return;
            };
            self.read_group(ctx, replicas, group, work_left);
        }
    }

    /// Like `run`, for the ends of the logs.
    fn read_ends(&mut self, ctx: &mut Context, replicas: &mut Replicas, work_left: &mut usize) {
        let mut ends = Vec::new();
        while *work_left > 0
            && let Some(id) = self.unread.pop(ctx, replicas, &mut self.age)
        {
            *work_left = work_left.saturating_sub(STEP_WORK_BYTES);
            if let Some(p) = replicas.for_scan(id, At::Current) {
                ends.push((id, p.log.chosen()));
                self.covered.insert(id);
            }
        }
        self.merge.add(ScanPage { ends, ..ScanPage::default() });
    }

    /// Takes as many partitions as are ready, and are expected to fit into the slice.
    ///
    /// For example, if this node's page may have 1,000 keys from 50 partitions, each is expected to add 20
    /// keys. A group of five partitions then gets a budget of 100 keys plus `KEYS_MARGIN`.
    fn next_group(&mut self, ctx: &mut Context, replicas: &mut Replicas, work_left: usize) -> Option<Group> {
        let scan = self.merge.scan();
        let keys_max = to_usize(scan.budget.keys_max);
        let expected_work_bytes = PLAIN_WEIGHT * STEP_WORK_BYTES * keys_max / self.partition_count;
        // How many partitions the group may have beyond its first. A search, which has a filter or an order,
        // has no predictable work, and neither has a sum over all keys.
        let further_max = match scan.shows {
            Shows::Count if scan.counts_subtrees() => work_left / (2 * STEP_WORK_BYTES),
            Shows::Keys | Shows::Values if !scan.is_search() => {
                work_left / (STEP_WORK_BYTES + expected_work_bytes)
            }
            Shows::Count | Shows::Usage | Shows::Keys | Shows::Values => 0,
        };
        let mut ids = SmallVec::<PartitionId, 1>::with_capacity(self.unread.count().min(1 + further_max));
        while ids.len() <= further_max
            && let Some(id) = self.unread.pop(ctx, replicas, &mut self.age)
        {
            // A transaction's listing leaves out a partition in which it has to wait. The gateway reads that
            // separately.
            let must_wait = |p: &Partition| scan.role.is_some() && p.has_intent_in(&scan.span);
            if replicas.for_scan(id, scan.at).is_some_and(|p| !must_wait(p)) {
                ids.push(id);
            }
        }
        // The margin keeps a group with slightly more keys than expected from ending the page early.
        let expected = to_u64(keys_max * ids.len() / self.partition_count) + KEYS_MARGIN;
        let least = self.merge.partition_budget(self.partition_count).keys_max;
        let keys_max = if scan.is_search() { least } else { expected.max(least).min(scan.budget.keys_max) };
        let scan = Scan { budget: PageBudget { keys_max, ..scan.budget }, ..scan.clone() };
        if ids.is_empty() {
            return None;
        }
        let mut reader = Reader::new(scan);
        if reader.scan().role.is_some() {
            ids.iter().filter_map(|id| replicas.get(*id)).for_each(|p| reader.note_read_point(p));
        }
        Some(Group { ids, reader })
    }

    /// Reads one slice of a group. If one of its replicas can no longer be read, the reply leaves out the
    /// group.
    fn read_group(&mut self, ctx: &Context, replicas: &Replicas, mut group: Group, work_left: &mut usize) {
        let at = self.merge.scan().at;
        let mut members = SmallVec::<&Partition, 1>::with_capacity(group.ids.len());
        members.extend(group.ids.iter().filter_map(|id| replicas.for_scan(*id, at)));
        if members.len() < group.ids.len()
            || group.reader.read_slice(ctx, &members, &mut self.filter, work_left).is_err()
        {
            return;
        }
        // A group that has had its share of the work, or that keeps a late part from replying at all, ends
        // the page at the key that it has reached.
        let is_overdue = self.deadline <= ctx.now && self.covered.is_empty();
        let has_used_its_work = group.reader.work_bytes >= ctx.config.find_slice_bytes() * group.ids.len();
        if group.reader.is_done() || (group.reader.can_end_early() && (has_used_its_work || is_overdue)) {
            group.ids.iter().for_each(|id| self.covered.insert(*id));
            self.merge.add(group.reader.finish());
        } else {
            self.current = Some(group);
        }
    }

    /// Lists a partition's collections at the snapshot's cut, each as a key whose version is its revision.
    /// The partition stays uncovered if it has no pin, or if one of its collections may have been dropped
    /// since.
    fn list_collections(&mut self, p: &Partition, work_left: &mut usize) {
        *work_left = work_left.saturating_sub(STEP_WORK_BYTES);
        let scan = self.merge.scan();
        let Some(id) = scan.snapshot() else { return };
        let Some(all) = p.at_cut(id.cut).and_then(|view| view.collections_from(&scan.span.from)) else {
            return;
        };
        let mut all = all.take_while(|(name, _)| scan.span.reaches(name));
        let mut found = Vec::new();
        let names_max = to_usize(self.merge.partition_budget(self.partition_count).keys_max);
        for (name, revision) in all.by_ref().take(names_max) {
            *work_left = work_left.saturating_sub(STEP_WORK_BYTES);
            // A collection without a revision was empty at the cut.
            let Some(revision) = revision else { continue };
            let item = Found::plain_item(name.clone(), revision, None);
            found.push(Found { item, value_bytes: 0, ttl: None, is_unresolved: false });
        }
        let next = all.next().map(|(name, _)| name.clone());
        drop(all);
        self.covered.insert(p.id);
        self.merge.add(ScanPage { found, next, ..ScanPage::default() });
    }

    /// The memory that it keeps between slices.
    fn held_bytes(&self) -> usize {
        let of_group = self.current.as_ref().map_or(0, |group| group.reader.held_bytes());
        self.merge.memory_bytes() + self.filter.held_bytes() + of_group
    }

    /// Sends the page. `is_unfinished` makes the gateway ask this node again for the partitions that it has
    /// not read.
    fn reply(self, ctx: &mut Context, is_unfinished: bool) {
        let (partitions, page, age) = (self.covered, self.merge.finish(), self.age);
        self.asker.send(ctx, ScanReply { partitions, page, is_unfinished, age, ..ScanReply::default() });
    }
}

/// The sweeps that this node reads partitions for, in the order of their turns.
#[derive(Debug, Default)]
pub(crate) struct SweepParts(VecDeque<SweepPart>);

impl SweepParts {
    /// Handles a request whose snapshot, if it has one, is open at this node.
    pub(crate) fn begin(&mut self, ctx: &mut Context, replicas: &mut Replicas, asker: Asker) {
        let scan = &asker.request.scan;
        if let ScanSpace::Named(keys) = &scan.space {
            // Named keys are few, so they are read at once.
            let reply = scan.snapshot().map(|id| lookup::read(ctx, replicas, scan, id.cut, keys));
            return asker.send(ctx, reply.unwrap_or_default());
        }
        if self.0.iter().any(|part| part.asker.is_duplicate_of(&asker)) {
            return;
        }
        if self.0.len() >= SWEEPS_MAX {
            // The gateway asks again after a pause.
            return asker.send(ctx, ScanReply { is_unfinished: true, ..ScanReply::default() });
        }
        let unread = Unread::begin(ctx, replicas, asker.gateway, &asker.request);
        self.0.push_back(SweepPart::new(ctx, asker, unread));
    }

    /// The earliest time at which some part needs a slice.
    pub(crate) fn ready_at(&self, ctx: &Context, replicas: &Replicas) -> Option<Time> {
        self.0.iter().map(|part| part.ready_at(ctx, replicas).min(part.deadline)).min()
    }

    /// Gives the work of a slice to the parts in turn.
    pub(crate) fn run(&mut self, ctx: &mut Context, replicas: &mut Replicas, work_left: &mut usize) {
        for _ in 0..self.0.len() {
            if *work_left == 0 {
                return;
            }
            let Some(mut part) = self.0.pop_front() else { return };
            if !part.filter.prepare(ctx, part.merge.scan(), work_left) {
                // The filter is malformed, so the reply covers no partition.
                let is_unfinished = false;
                part.reply(ctx, is_unfinished);
                continue;
            }
            part.run(ctx, replicas, work_left);
            if let Unread::Led(proofs) = &mut part.unread {
                proofs.retry(ctx, replicas);
            }
            let is_late = part.deadline <= ctx.now;
            let has_read_all = part.current.is_none() && part.unread.count() == 0;
            let lacks_proof_for_too_long = is_late && part.ready_at(ctx, replicas) > ctx.now;
            // Each part gets an equal share of the memory. The `+ 1` is this one, which is not in the queue
            // now.
            let is_too_large = || part.held_bytes() * (self.0.len() + 1) > HELD_BYTES_MAX;
            if has_read_all || lacks_proof_for_too_long {
                // This node can add nothing more. Partitions without a proof are left out of the reply
                // (invariant 2).
                let is_unfinished = false;
                part.reply(ctx, is_unfinished);
            } else if (is_late && !part.covered.is_empty()) || is_too_large() {
                // The gateway is to ask for the other partitions again. A late part first completes one
                // group, or the sweep would make no progress.
                let is_unfinished = true;
                part.reply(ctx, is_unfinished);
            } else {
                self.0.push_back(part);
            }
        }
    }
}
