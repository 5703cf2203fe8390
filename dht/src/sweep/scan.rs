//! Answers a gateway's request for one page of keys from this node's partitions.
//!
//! Plain keys (those outside collections) are hashed over all partitions. To list, count or search them, the node that serves
//! the client (the *gateway*) runs a *sweep*: it sends one request to each node, and merges the replies (see `sweep`). A *scan*
//! is this node's work on one such request. The request's `target` says what to read. `Scans::begin` queues the scan, and
//! the module `find` calls `Scans::run` with one *slice* of work at a time, so that the event loop is not blocked.
//!
//! Work is counted in bytes, and a step to the next key or partition counts as `STEP_WORK_BYTES`. A search with a filter, a
//! *find*, reads one partition after the other, by a secondary index if one fits. A *listing*, which has no filter, reads
//! several partitions at once, and merges their keys in order ([`merge`]).
//!
//! A scan reads either the current state or a client's snapshot. For the current state, it needs a *proof* for each partition:
//! a quorum's confirmation that this node still leads. For a snapshot, it reads the *pinned* replicas, which keep their state
//! at the snapshot's instant, its *cut*.
//!
//! A page's `next` is the first key that it does not cover. For example, if the first partition fills the page and stops before
//! `m`, the page ends there, and the other partitions are read only up to `m`.
//!
//! Invariants:
//! 1. A reply names a partition only if its page has all of that partition's matches before its `next` key.
//! 2. The current state of a partition is read only after this node's leadership has been proved.
//! 3. The work in one partition is bounded, and the later partitions read no further than the earlier ones did.

use super::{KEYS_MARGIN, PageDraft, lookup, merge, share_of, span_of, to_usize};
use crate::context::Context;
use crate::partition::Partition;
use crate::partition::find::{
    FilterTerms, HELD_BYTES_MAX, PLAIN_SCAN_WEIGHT, RunningFind, STEP_WORK_BYTES, TIME_MAX,
};
use crate::replication::Replicas;
use crate::replication::proofs::LeadershipProofs;
use filter::{Filter, FilterSource};
use messages::find::{FindQuery, FindScope, Found, IndexDefinition};
use messages::message::Message;
use messages::partition_set::PartitionSet;
use messages::sweep::{SweepPlan, SweepReply, SweepRequest, SweepTarget};
use ring::members::for_retries;
use ring::{NodeRef, PartitionId, Time, to_u64};
use std::collections::VecDeque;
use std::sync::Arc;
use store::Key;
use store::collection::{KeyRange, PageBudget};

/// The most sweeps that a node works on at once, as a gateway and as a replica.
pub(super) const SWEEPS_MAX: usize = 256;

/// The partitions that a scan has yet to read.
#[derive(Debug)]
enum Unread {
    /// For the current state: those that this node leads. Each is ready once a quorum has confirmed that.
    Led(LeadershipProofs),
    /// For a snapshot: those that this node has pinned.
    Pinned(Vec<PartitionId>),
}

impl Unread {
    /// The requested partitions that this node can read. For the current state, this sends the requests for their proofs.
    fn begin(ctx: &mut Context, replicas: &mut Replicas, gateway: NodeRef, request: &SweepRequest) -> Unread {
        let cut = request.query.snapshot.map(|id| id.cut);
        let is_wanted = |p: &Partition| request.partitions.contains(p.id);
        if cut.is_some() {
            Unread::Pinned(
                request.partitions.iter().filter(|id| replicas.for_search(*id, cut).is_some()).collect(),
            )
        } else {
            // If the gateway follows this node in a partition, its request can count as its own confirmation. `promise_count`
            // shows whether it has promised another leader since its last vote.
            let caller = (gateway.id, request.promise_count);
            // The gateway reads the others separately, and retries until they are ready.
            let is_ready = |p: &&Partition| is_wanted(p) && !p.is_catching_up(ctx);
            let mut ready = PartitionSet::default();
            replicas.iter().filter(is_ready).for_each(|p| ready.insert(p.id));
            Unread::Led(LeadershipProofs::begin(ctx, replicas, caller, |p| ready.contains(p.id)))
        }
    }

    fn count(&self) -> usize {
        match self {
            Unread::Led(proofs) => proofs.count(),
            Unread::Pinned(ids) => ids.len(),
        }
    }

    /// Takes a partition that is ready to be read.
    fn pop(&mut self, ctx: &Context, replicas: &Replicas) -> Option<PartitionId> {
        match self {
            Unread::Led(proofs) => proofs.pop(ctx, replicas),
            Unread::Pinned(ids) => ids.pop(),
        }
    }
}

/// The partition that a find is reading, which may take several slices.
#[derive(Debug)]
struct PartitionScan {
    id: PartitionId,
    find: RunningFind,
    /// The work that it has taken so far.
    work_bytes: usize,
}

#[derive(Debug)]
struct Scan {
    // What to read.
    gateway: NodeRef,
    request: SweepRequest,
    /// The range of keys that is still of interest. It shrinks whenever the end of the page moves closer.
    span: KeyRange,

    // Only for a find.
    /// The request's filter, which is compiled in the first slice.
    filter: Option<Arc<Filter>>,
    /// What to look up in each secondary index, which is computed once for all partitions.
    terms: FilterTerms,
    /// The secondary index that the last finished partition has used. The reply's statistics for the client, its `plan`,
    /// already name this index.
    named_index: Option<Arc<IndexDefinition>>,

    // How far it has come.
    /// How many partitions it had to read at first, but at least one.
    partition_count: usize,
    unread: Unread,
    current: Option<PartitionScan>,
    /// The partitions that the page covers (invariant 1).
    covered: PartitionSet,
    /// The page so far. Its field `merge` collects the keys, and knows the page's budget and its end.
    draft: PageDraft,
    /// When it replies with the partitions that it has read by then.
    deadline: Time,
}

impl Scan {
    fn new(ctx: &Context, gateway: NodeRef, request: SweepRequest, unread: Unread) -> Scan {
        // This node gets a share of the page's budget, according to its share of the ring's partitions.
        let share =
            share_of(ctx, request.query.budget, unread.count(), to_usize(ctx.partitions.count().into()));
        let draft = PageDraft::new(&request.query.target, share, request.end.clone());
        let mut span = span_of(&request.query.target);
        narrow(&mut span, &request.query.target, request.end.as_ref());
        Scan {
            gateway,
            span,
            request,
            filter: None,
            terms: FilterTerms::default(),
            named_index: None,
            partition_count: unread.count().max(1),
            unread,
            current: None,
            covered: PartitionSet::default(),
            draft,
            deadline: ctx.now + TIME_MAX + for_retries(ctx.round_trip_max()),
        }
    }

    /// Whether `request` is a duplicate of the one that this scan will answer.
    fn answers(&self, gateway: NodeRef, request: &SweepRequest) -> bool {
        self.gateway.id == gateway.id
            && self.request.sweep == request.sweep
            && self.request.part == request.part
    }

    /// Compiles the request's filter, if it has one that is not compiled yet. Returns false if that fails.
    fn compile_filter(
        &mut self,
        compile: &mut impl FnMut(&Arc<FilterSource>) -> Option<(Arc<Filter>, usize)>,
        work_left: &mut usize,
    ) -> bool {
        if self.filter.is_none()
            && let SweepTarget::Range { filter: Some(source), .. } = &self.request.query.target
        {
            let Some((filter, work_bytes)) = compile(source) else { return false };
            self.filter = Some(filter);
            *work_left = work_left.saturating_sub(work_bytes);
        }
        true
    }

    /// The cut of the snapshot that it reads, or `None` for the current state.
    fn cut(&self) -> Option<u64> {
        self.request.query.snapshot.map(|id| id.cut)
    }

    /// When it can go on. That is now, unless it waits for a proof.
    fn ready_at(&self, ctx: &Context, replicas: &Replicas) -> Time {
        match (&self.unread, &self.current) {
            (Unread::Led(proofs), None) => proofs.next_timeout(ctx, replicas),
            (Unread::Led(_) | Unread::Pinned(_), _) => ctx.now,
        }
    }

    /// Merges the keys of some partitions into the page. `next` is the first key that they have left unread.
    fn add(&mut self, found: Vec<Found>, next: Option<Key>) {
        self.draft.add(found, next);
        narrow(&mut self.span, &self.request.query.target, self.draft.merge.end());
    }

    /// The next partition that can be read now.
    fn next_replica<'a>(&mut self, ctx: &Context, replicas: &'a Replicas) -> Option<&'a Partition> {
        let cut = self.cut();
        core::iter::from_fn(|| self.unread.pop(ctx, replicas)).find_map(|id| replicas.for_search(id, cut))
    }

    /// Reads partitions until the work is used up, or no further one is ready.
    fn run(&mut self, ctx: &Context, replicas: &Replicas, work_left: &mut usize) {
        while *work_left > 0 {
            if let Some(current) = self.current.take() {
                self.continue_partition(ctx, replicas, current, work_left);
                continue;
            }
            let Some(p) = self.next_replica(ctx, replicas) else { return };
            *work_left = work_left.saturating_sub(STEP_WORK_BYTES);
            match &self.request.query.target {
                SweepTarget::Collections(_) => self.list_collections(p, work_left),
                // A snapshot supports neither, so the partition is not reported as read.
                SweepTarget::Count(_) | SweepTarget::ReverseListing { .. } if self.cut().is_some() => {}
                SweepTarget::Count(_) => self.count(p, work_left),
                SweepTarget::Range { filter: Some(_), .. } => self.begin_find(ctx, p, work_left),
                SweepTarget::Range { .. }
                | SweepTarget::Listing { .. }
                | SweepTarget::ReverseListing { .. }
                | SweepTarget::Keys(_) => self.merge_group(ctx, replicas, p, work_left),
            }
        }
    }

    /// Reads `first` together with as many further partitions as are expected to fit into the slice.
    ///
    /// For example, if this node's page may have 1,000 keys from 50 partitions, each is expected to add 20 keys. A group of five
    /// partitions then gets a budget of 100 keys plus `KEYS_MARGIN`.
    fn merge_group(&mut self, ctx: &Context, replicas: &Replicas, first: &Partition, work_left: &mut usize) {
        let share = self.draft.merge.budget();
        let keys_max = to_usize(share.keys_max);
        // A key counts as several steps, which makes the slices shorter. A sweep runs on all nodes at once, so long slices
        // would delay every other operation.
        let key_work_bytes = PLAIN_SCAN_WEIGHT * STEP_WORK_BYTES;
        // Keys are hashed, so each partition is expected to have an equal part of the page.
        let partition_work_bytes = STEP_WORK_BYTES + key_work_bytes * keys_max / self.partition_count;
        let further_max = *work_left / partition_work_bytes;
        let mut group = vec![first];
        group.extend(core::iter::from_fn(|| self.next_replica(ctx, replicas)).take(further_max));

        let expected_keys = to_u64(keys_max * group.len() / self.partition_count);
        // The margin keeps a group with slightly more keys than expected from ending the page early.
        let budget = PageBudget { keys_max: (expected_keys + KEYS_MARGIN).min(share.keys_max), ..share };
        let page = merge::first_keys(ctx, &group, &self.request.query, &self.span, budget);
        // The caller has counted the step to the first partition.
        let work_bytes = STEP_WORK_BYTES * (group.len() - 1) + key_work_bytes * to_usize(page.plan.keys_read);
        *work_left = work_left.saturating_sub(work_bytes);
        group.iter().for_each(|p| self.covered.insert(p.id));
        self.draft.plan.add(page.plan);
        self.add(page.found, page.next);
    }

    /// Counts the keys of one partition. The reply carries the total in `keys_read`.
    fn count(&mut self, p: &Partition, work_left: &mut usize) {
        // The uncertain keys are those that a transaction is creating or deleting. They are sent by name and
        // marked as unresolved, and the gateway reads them separately. Finding them takes one step for each lock.
        let (count, uncertain) = p.count_keys(&self.span);
        *work_left = work_left.saturating_sub(STEP_WORK_BYTES * (1 + p.records.locks().count()));
        self.covered.insert(p.id);
        self.draft.plan.keys_read += to_u64(count);
        let unresolved = |key| Found {
            item: Found::plain_item(key, 0, None),
            value_bytes: 0,
            ttl: None,
            is_unresolved: true,
        };
        self.draft.add(uncertain.into_iter().map(unresolved), None);
    }

    /// Chooses an index for a partition, and makes it the current one unless the index shows that nothing matches.
    fn begin_find(&mut self, ctx: &Context, p: &Partition, work_left: &mut usize) {
        // The query needs no source of the filter, because the find gets the compiled one.
        let query = FindQuery {
            scope: FindScope::Plain(p.id),
            span: self.span.clone(),
            filter: None,
            include_values: matches!(
                self.request.query.target,
                SweepTarget::Range { include_values: true, .. }
            ),
            budget: PageBudget {
                keys_max: self.draft.merge.keys_per_partition(self.partition_count),
                ..self.draft.merge.budget()
            },
        };
        let mut find = RunningFind::new(ctx, query, self.filter.clone(), self.cut());
        p.choose_index(ctx, &mut find, &mut self.terms, work_left);
        // A shortcut for selective filters, which match nothing in most partitions. Finishing such a find would only add the name
        // of its index to the plan, so that is skipped if the plan has the name already.
        if find.has_no_candidates() && find.index() == self.named_index.as_ref() {
            self.draft.plan.indexed_reads += 1;
            self.covered.insert(p.id);
        } else {
            self.current = Some(PartitionScan { id: p.id, find, work_bytes: 0 });
        }
    }

    /// Reads on in the current partition. If that fails, or the replica can no longer be read, the reply leaves the partition
    /// out.
    fn continue_partition(
        &mut self,
        ctx: &Context,
        replicas: &Replicas,
        mut current: PartitionScan,
        work_left: &mut usize,
    ) {
        let Some(p) = replicas.for_search(current.id, self.cut()) else { return };
        let work_before = *work_left;
        let Ok(next) = p.read_slice(ctx, &mut current.find, work_left) else { return };
        current.work_bytes += work_before.saturating_sub(*work_left);
        match next {
            Some(next) if !current.find.is_full() && current.work_bytes < ctx.config.find_slice_bytes() => {
                current.find.resume_at(next);
                self.current = Some(current);
            }
            // The partition is read to its end, or has filled its page, or has used up its work (invariant 3).
            next => {
                self.named_index = current.find.index().cloned();
                let page = p.finish_find(ctx, current.find, next);
                self.draft.plan.add(SweepPlan::of(&page));
                self.covered.insert(p.id);
                self.add(page.found, page.next);
            }
        }
    }

    /// Lists a partition's collections at the snapshot's cut. Each appears as a key whose version is the collection's revision.
    fn list_collections(&mut self, p: &Partition, work_left: &mut usize) {
        let Some(mut all) = self.cut().and_then(|cut| p.at_cut(cut)?.collections_from(&self.span.from))
        else {
            return;
        };
        let mut found = Vec::new();
        let names_max = to_usize(self.draft.merge.keys_per_partition(self.partition_count));
        for (name, revision) in all.by_ref().take(names_max) {
            *work_left = work_left.saturating_sub(STEP_WORK_BYTES);
            // A collection without a revision was empty at the cut.
            let Some(revision) = revision else { continue };
            let item = Found::plain_item(name.clone(), revision, None);
            found.push(Found { item, value_bytes: 0, ttl: None, is_unresolved: false });
        }
        self.covered.insert(p.id);
        self.add(found, all.next().map(|(name, _)| name.clone()));
    }

    /// The memory that it keeps between slices.
    fn held_bytes(&self) -> usize {
        self.draft.merge.memory_bytes() + self.current.as_ref().map_or(0, |current| current.find.held_bytes())
    }

    /// Sends the page. `is_unfinished` makes the gateway ask this node again for the partitions that it has not read.
    fn reply(self, ctx: &mut Context, is_unfinished: bool) {
        let reply = SweepReply {
            partitions: self.covered,
            page: self.draft.finish(),
            is_unfinished,
            ..SweepReply::default()
        };
        send(ctx, self.gateway, &self.request, reply);
    }
}

/// Leaves the keys beyond the end of the page out of `span`. A reverse listing runs from high keys to low ones, so there the
/// page's end raises the start of the span.
fn narrow(span: &mut KeyRange, target: &SweepTarget, end: Option<&Key>) {
    match end {
        Some(end) if !target.is_reversed() => span.end_before(end),
        Some(end) if *end > span.from => span.from = end.clone(),
        Some(_) | None => {}
    }
}

/// Sends a reply or, if the link has no room for it, asks the gateway to repeat its request.
pub(crate) fn send(ctx: &mut Context, gateway: NodeRef, request: &SweepRequest, mut reply: SweepReply) {
    if ctx.is_link_full(gateway.id) && ctx.is_link_overloaded(gateway.id, reply.size_bytes()) {
        reply = SweepReply { is_unfinished: true, ..SweepReply::default() };
    }
    let reply = SweepReply { sweep: request.sweep, part: request.part, ..reply };
    ctx.send(gateway, Message::SweepReply(Box::new(reply)));
}

/// The sweeps that this node reads partitions for, in the order of their turns.
#[derive(Debug, Default)]
pub(crate) struct Scans(VecDeque<Scan>);

impl Scans {
    /// Handles a request whose snapshot, if it has one, is open at this node.
    pub(crate) fn begin(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: NodeRef,
        request: SweepRequest,
    ) {
        if let SweepTarget::Keys(keys) = &request.query.target {
            // Named keys are few, so they are read at once. Only a snapshot has such a target.
            let cut = request.query.snapshot.map(|id| id.cut);
            let reply = cut.map(|cut| lookup::read(ctx, replicas, &request, cut, keys));
            return send(ctx, gateway, &request, reply.unwrap_or_default());
        }
        if self.0.iter().any(|scan| scan.answers(gateway, &request)) {
            return;
        }
        if self.0.len() >= SWEEPS_MAX {
            // The gateway asks again after a pause.
            return send(ctx, gateway, &request, SweepReply { is_unfinished: true, ..SweepReply::default() });
        }
        let unread = Unread::begin(ctx, replicas, gateway, &request);
        self.0.push_back(Scan::new(ctx, gateway, request, unread));
    }

    /// The earliest time at which some scan needs a slice.
    pub(crate) fn ready_at(&self, ctx: &Context, replicas: &Replicas) -> Option<Time> {
        self.0.iter().map(|scan| scan.ready_at(ctx, replicas).min(scan.deadline)).min()
    }

    /// Gives the work of a slice to the scans in turn. `compile` returns the compiled filter, and the work that compiling took.
    pub(crate) fn run(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        work_left: &mut usize,
        mut compile: impl FnMut(&Arc<FilterSource>) -> Option<(Arc<Filter>, usize)>,
    ) {
        for _ in 0..self.0.len() {
            if *work_left == 0 {
                return;
            }
            let Some(mut scan) = self.0.pop_front() else { return };
            if !scan.compile_filter(&mut compile, work_left) {
                // The filter cannot be compiled, so the reply covers no partition.
                let is_unfinished = false;
                scan.reply(ctx, is_unfinished);
                continue;
            }
            scan.run(ctx, replicas, work_left);
            if let Unread::Led(proofs) = &mut scan.unread {
                proofs.retry(ctx, replicas);
            }
            let is_late = scan.deadline <= ctx.now;
            let has_read_all = scan.current.is_none() && scan.unread.count() == 0;
            let lacks_proof_for_too_long = is_late && scan.ready_at(ctx, replicas) > ctx.now;
            // Each scan gets an equal part of the memory. The `+ 1` is this scan, which is not in the queue now.
            let is_too_large = scan.held_bytes() * (self.0.len() + 1) > HELD_BYTES_MAX;
            if has_read_all || lacks_proof_for_too_long {
                // This node can add nothing more. Partitions without a proof are left out of the reply (invariant 2).
                let is_unfinished = false;
                scan.reply(ctx, is_unfinished);
            } else if (is_late && !scan.covered.is_empty()) || is_too_large {
                // The scan could go on, so the gateway is to ask for the other partitions again. A late scan first completes one
                // partition, or the sweep would make no progress.
                let is_unfinished = true;
                scan.reply(ctx, is_unfinished);
            } else {
                self.0.push_back(scan);
            }
        }
    }
}
