//! A node's side of a sweep: reads its partitions one after the other, in the time slices of finds.
//!
//! Invariants:
//! 1. A reply names a partition only if its page has all of that partition's matches before its `next` key.
//! 2. The current state of a partition is read only after this node's leadership has been proved.
//! 3. The work in one partition is bounded, and the later partitions read no further than the earlier ones did.

use super::{PageDraft, found_of, lookup, share_of, to_usize};
use crate::context::Context;
use crate::partition::Partition;
use crate::partition::find::{HELD_BYTES_MAX, RunningFind, STEP_WORK_BYTES, TIME_MAX};
use crate::replication::Replicas;
use crate::replication::proofs::LeadershipProofs;
use filter::{Filter, FilterSource};
use messages::find::{FindQuery, FindScope, Found};
use messages::message::Message;
use messages::partition_set::PartitionSet;
use messages::sweep::{SweepPlan, SweepReply, SweepRequest, SweepTarget};
use ring::members::for_retries;
use ring::{NodeRef, PartitionId, Time};
use std::collections::VecDeque;
use std::sync::Arc;
use store::Key;
use store::collection::{KeyRange, PageBudget, RangeEnd};

/// The most sweeps that a node works on at once, as a gateway and as a replica.
pub(super) const SWEEPS_MAX: usize = 256;

/// The partitions that a scan has yet to read.
#[derive(Debug)]
enum Unread {
    Led(LeadershipProofs),
    Pinned(Vec<PartitionId>),
}

impl Unread {
    fn count(&self) -> usize {
        match self {
            Unread::Led(proofs) => proofs.count(),
            Unread::Pinned(ids) => ids.len(),
        }
    }

    fn pop(&mut self, ctx: &Context, replicas: &Replicas) -> Option<PartitionId> {
        match self {
            Unread::Led(proofs) => proofs.pop(ctx, replicas),
            Unread::Pinned(ids) => ids.pop(),
        }
    }
}

/// The partition that is being read.
#[derive(Debug)]
struct Current {
    id: PartitionId,
    find: RunningFind,
    work_bytes: usize,
}

#[derive(Debug)]
struct Scan {
    gateway: NodeRef,
    request: SweepRequest,
    /// The keys of the target before the end of the page.
    span: KeyRange,
    filter: Option<Arc<Filter>>,
    /// The limits on one partition.
    budget: PageBudget,
    unread: Unread,
    current: Option<Current>,
    read: PartitionSet,
    draft: PageDraft,
    /// When it replies with the partitions that it has read by then.
    deadline: Time,
}

impl Scan {
    fn cut(&self) -> Option<u64> {
        self.request.query.snapshot.map(|id| id.cut)
    }

    /// When it can go on, which is later only while it waits for a proof.
    fn ready_at(&self, ctx: &Context, replicas: &Replicas) -> Time {
        match (&self.unread, &self.current) {
            (Unread::Led(proofs), None) => proofs.next_timeout(ctx, replicas),
            (Unread::Led(_) | Unread::Pinned(_), _) => ctx.now,
        }
    }

    fn add(&mut self, id: PartitionId, found: Vec<Found>, next: Option<Key>) {
        self.read.insert(id);
        self.draft.add(found, next);
        narrow(&mut self.span, &self.request.query.target, self.draft.merge.end());
    }

    fn run(&mut self, ctx: &Context, replicas: &Replicas, work_left: &mut usize) {
        while *work_left > 0 {
            if let Some(current) = self.current.take() {
                self.continue_partition(ctx, replicas, current, work_left);
            } else if let Some(id) = self.unread.pop(ctx, replicas) {
                *work_left = work_left.saturating_sub(STEP_WORK_BYTES);
                if let Some(p) = replicas.get(id).filter(|p| p.can_search(self.cut())) {
                    self.begin_partition(ctx, p, work_left);
                }
            } else {
                return;
            }
        }
    }

    fn begin_partition(&mut self, ctx: &Context, p: &Partition, work_left: &mut usize) {
        let target = &self.request.query.target;
        if matches!(target, SweepTarget::Collections(_)) {
            return self.list_collections(p, work_left);
        } else if target.is_reversed() {
            return self.list_in_reverse(ctx, p, work_left);
        } else if self.filter.is_none() && !p.may_have_keys(&self.span, self.cut()) {
            self.draft.plan.scans += 1;
            return self.read.insert(p.id);
        }
        let query = FindQuery {
            scope: FindScope::Plain(p.id),
            span: self.span.clone(),
            filter: None,
            include_values: matches!(target, SweepTarget::Range { include_values: true, .. }),
            budget: self.budget,
        };
        let mut find = RunningFind::new(ctx, query, self.filter.clone(), self.cut());
        p.choose_index(ctx, &mut find, work_left);
        self.current = Some(Current { id: p.id, find, work_bytes: 0 });
    }

    fn continue_partition(
        &mut self,
        ctx: &Context,
        replicas: &Replicas,
        mut current: Current,
        work_left: &mut usize,
    ) {
        let Some(p) = replicas.get(current.id).filter(|p| p.can_search(self.cut())) else { return };
        let work_before = *work_left;
        let Ok(next) = p.read_slice(ctx, &mut current.find, work_left) else { return };
        current.work_bytes += work_before.saturating_sub(*work_left);
        match next {
            Some(next) if !current.find.is_full() && current.work_bytes < ctx.config.find_slice_bytes() => {
                current.find.resume_at(next);
                self.current = Some(current);
            }
            next => {
                let page = p.finish_find(ctx, current.find, next);
                self.draft.plan.add(SweepPlan::of(&page));
                self.add(p.id, page.found, page.next);
            }
        }
    }

    /// A page without a filter takes so little work that it needs no time slices.
    fn list_in_reverse(&mut self, ctx: &Context, p: &Partition, work_left: &mut usize) {
        if self.cut().is_some() {
            return;
        }
        let page = p.last_keys(ctx, &self.span, self.budget);
        *work_left = work_left.saturating_sub(STEP_WORK_BYTES * page.keys.len() + page.size_bytes());
        let end = page.end(true);
        self.add(p.id, page.keys.into_iter().map(found_of).collect(), end);
    }

    fn list_collections(&mut self, p: &Partition, work_left: &mut usize) {
        let Some(mut all) = self.cut().and_then(|cut| p.at_cut(cut)?.collections_from(&self.span.from))
        else {
            return;
        };
        let mut found = Vec::new();
        for (name, revision) in all.by_ref().take(to_usize(self.budget.keys_max)) {
            *work_left = work_left.saturating_sub(STEP_WORK_BYTES);
            let item = revision.map(|revision| Found::plain_item(name.clone(), revision, None));
            found.extend(item.map(|item| Found { item, value_bytes: 0, ttl: None, is_unresolved: false }));
        }
        self.add(p.id, found, all.next().map(|(name, _)| name.clone()));
    }

    fn held_bytes(&self) -> usize {
        self.draft.merge.memory_bytes() + self.current.as_ref().map_or(0, |current| current.find.held_bytes())
    }

    fn reply(self, ctx: &mut Context, is_unfinished: bool) {
        let reply = SweepReply {
            partitions: self.read,
            page: self.draft.finish(),
            is_unfinished,
            ..SweepReply::default()
        };
        send(ctx, self.gateway, &self.request, reply);
    }
}

fn narrow(span: &mut KeyRange, target: &SweepTarget, end: Option<&Key>) {
    match end {
        Some(end) if !target.is_reversed() => span.end_before(end),
        Some(end) if *end > span.from => span.from = end.clone(),
        Some(_) | None => {}
    }
}

fn span_of(request: &SweepRequest) -> KeyRange {
    let mut span = match &request.query.target {
        SweepTarget::Listing { prefix, after } => {
            let successor = after.as_ref().map(Key::successor);
            let from = successor.filter(|from| from > prefix).unwrap_or_else(|| prefix.clone());
            KeyRange { from, ..KeyRange::prefix(prefix.as_bytes()) }
        }
        SweepTarget::ReverseListing { prefix, after } => {
            let mut span = KeyRange::prefix(prefix.as_bytes());
            after.iter().for_each(|after| span.end_before(after));
            span
        }
        SweepTarget::Range { span, .. } => span.clone(),
        SweepTarget::Collections(from) => KeyRange { from: from.clone(), until: RangeEnd::Unbounded },
        SweepTarget::Keys(_) => KeyRange::all(),
    };
    narrow(&mut span, &request.query.target, request.end.as_ref());
    span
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
        let cut = request.query.snapshot.map(|id| id.cut);
        let name = (gateway.id, request.sweep, request.part);
        if let SweepTarget::Keys(keys) = &request.query.target {
            let reply = cut.map(|cut| lookup::read(ctx, replicas, &request, cut, keys));
            return send(ctx, gateway, &request, reply.unwrap_or_default());
        } else if self.0.iter().any(|scan| (scan.gateway.id, scan.request.sweep, scan.request.part) == name) {
            return;
        } else if self.0.len() >= SWEEPS_MAX {
            return send(ctx, gateway, &request, SweepReply { is_unfinished: true, ..SweepReply::default() });
        }
        let is_wanted = |p: &Partition| request.partitions.contains(p.id);
        let unread = if cut.is_some() {
            Unread::Pinned(
                replicas.iter().filter(|p| is_wanted(p) && p.can_search(cut)).map(|p| p.id).collect(),
            )
        } else {
            Unread::Led(LeadershipProofs::begin(
                ctx,
                replicas,
                (gateway.id, request.promise_count),
                is_wanted,
            ))
        };
        let share =
            share_of(ctx, request.query.budget, unread.count(), to_usize(ctx.partitions.count().into()));
        let draft = PageDraft::new(&request.query.target, share, request.end.clone());
        self.0.push_back(Scan {
            gateway,
            span: span_of(&request),
            request,
            filter: None,
            budget: PageBudget { keys_max: draft.merge.keys_per_partition(unread.count()), ..share },
            unread,
            current: None,
            read: PartitionSet::default(),
            draft,
            deadline: ctx.now + TIME_MAX + for_retries(ctx.round_trip_max()),
        });
    }

    /// When the first scan needs a time slice.
    pub(crate) fn ready_at(&self, ctx: &Context, replicas: &Replicas) -> Option<Time> {
        self.0.iter().map(|scan| scan.ready_at(ctx, replicas).min(scan.deadline)).min()
    }

    /// Gives the work of a slice to the scans in turn. `compile` returns a filter and the work of that.
    pub(crate) fn run(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        work_left: &mut usize,
        mut compile: impl FnMut(&Arc<FilterSource>) -> Option<(Arc<Filter>, usize)>,
    ) {
        for _ in 0..self.0.len() {
            let Some(mut scan) = self.0.pop_front_if(|_| *work_left > 0) else { return };
            if let (SweepTarget::Range { filter: Some(source), .. }, None) =
                (&scan.request.query.target, &scan.filter)
            {
                let Some((filter, work_bytes)) = compile(source) else {
                    scan.reply(ctx, false);
                    continue;
                };
                (scan.filter, *work_left) = (Some(filter), work_left.saturating_sub(work_bytes));
            }
            scan.run(ctx, replicas, work_left);
            if let Unread::Led(proofs) = &mut scan.unread {
                proofs.retry(ctx, replicas);
            }
            let is_late = scan.deadline <= ctx.now;
            let is_too_large = scan.held_bytes() * (self.0.len() + 1) > HELD_BYTES_MAX;
            if scan.current.is_none() && scan.unread.count() == 0
                || is_late && scan.ready_at(ctx, replicas) > ctx.now
            {
                scan.reply(ctx, false);
            } else if is_late && !scan.read.is_empty() || is_too_large {
                scan.reply(ctx, true);
            } else {
                self.0.push_back(scan);
            }
        }
    }
}
