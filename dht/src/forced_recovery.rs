//! Forced recovery (`kvnode salvage`) of partitions that have lost their quorum.
//!
//! All members of the ring report their replicas. If the latest known membership of a partition has no quorum
//! left, the most up-to-date replica continues as the only member, and rebalancing then replicates it.
//! Acknowledged writes may be lost, so the recovery epoch records how often this was done.
//!
//! Invariants:
//! 1. A partition that has a quorum is never touched.
//! 2. The log continues at an index whose upper bits are the next recovery epoch and some random bits, so no
//!    earlier index, version or membership recurs. Of two concurrent recoveries, the higher index wins.
//!
//! Source: `docs/protocol.md`, on forced recovery.

use crate::api::{Event, Phase, Reply, RequestId, SalvageReport};
use crate::context::Context;
use crate::message::{Holding, Message};
use crate::replicas::Replicas;
use crate::status::{LINEAGE_SHIFT, lineage};
use core::time::Duration;
use paxos::{Index, Membership};
use rand_core::RngCore;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};

/// How long members may take to reply to a survey.
const WAIT: Duration = Duration::from_secs(2);
/// The most replica summaries in one message.
const HOLDINGS_PER_MESSAGE: usize = 512;
/// The position of the random bits in an index, directly below the recovery epoch.
const DRAWN_SHIFT: u32 = 44;

#[derive(Debug)]
struct Survey {
    number: u64,
    request: RequestId,
    is_dry: bool,
    until: Time,
    silent: BTreeSet<NodeId>,
    held: BTreeMap<PartitionId, Vec<(NodeRef, Holding)>>,
}

/// The forced recovery that this node coordinates, if any.
#[derive(Debug, Default)]
pub(crate) struct Salvages {
    survey: Option<Survey>,
}

/// Replies to a survey with a summary of each local replica, in messages of bounded size.
pub(crate) fn answer(ctx: &mut Context, replicas: &Replicas, to: NodeRef, survey: u64) {
    let holding = |p: &crate::partition::Partition| Holding {
        partition: p.id,
        members: p.log.members().clone(),
        newest: p.log.newest(),
        keys: u64::try_from(p.records.len()).unwrap_or(0),
    };
    let all: Vec<Holding> = replicas.iter().map(holding).collect();
    let mut chunks = all.chunks(HOLDINGS_PER_MESSAGE).peekable();
    if chunks.peek().is_none() {
        return ctx.send(to, Message::Surveyed { survey, holdings: Vec::new(), is_last: true });
    }
    while let Some(chunk) = chunks.next() {
        let is_last = chunks.peek().is_none();
        ctx.send(to, Message::Surveyed { survey, holdings: chunk.to_vec(), is_last });
    }
}

impl Salvages {
    /// Handles the operator's command by surveying all live members.
    pub(crate) fn begin(&mut self, ctx: &mut Context, request: RequestId, is_dry: bool) {
        if ctx.phase != Phase::Member || self.survey.is_some() {
            let report = SalvageReport { is_refused: true, ..SalvageReport::default() };
            return ctx.reply(request, Reply::Salvaged(Box::new(report)));
        }
        let number = ctx.draw_number();
        let all: Vec<NodeRef> = ctx.members.live_infos().map(|m| m.node).collect();
        for to in &all {
            ctx.send(*to, Message::Survey { survey: number });
        }
        let lost = ctx.members.lost().map(|m| m.node.id);
        let silent = all.iter().map(|n| n.id).chain(lost).collect();
        let until = ctx.now + WAIT;
        self.survey = Some(Survey { number, request, is_dry, until, silent, held: BTreeMap::new() });
    }

    /// Handles a member's reply to the survey.
    pub(crate) fn on_surveyed(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        survey: u64,
        holdings: Vec<Holding>,
        is_last: bool,
    ) {
        let Some(s) = self.survey.as_mut().filter(|s| s.number == survey) else { return };
        for h in holdings.into_iter().filter(|h| ctx.partitions.contains(h.partition)) {
            s.held.entry(h.partition).or_default().push((from, h));
        }
        if is_last {
            s.silent.remove(&from.id);
        }
        let is_awaited = |id: &NodeId| ctx.is_live(*id);
        if !s.silent.iter().any(is_awaited) {
            self.finish(ctx);
        }
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        if self.survey.as_ref().is_some_and(|s| s.until <= ctx.now) {
            self.finish(ctx);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.survey.as_ref().map(|s| s.until)
    }

    fn finish(&mut self, ctx: &mut Context) {
        let Some(s) = self.survey.take() else { return };
        let mut report = SalvageReport { silent: s.silent.len(), ..SalvageReport::default() };
        // One value for all partitions, so two concurrent recoveries differ in all of them or in none.
        let drawn = ctx.rng.next_u64() >> (64 - (LINEAGE_SHIFT - DRAWN_SHIFT));
        for id in ctx.partitions.all() {
            let held = s.held.get(&id).map_or(&[][..], Vec::as_slice);
            let newest = held.iter().map(|(_, h)| &h.members).max_by_key(|m| m.index);
            let top = newest.map_or(0, |m| m.index);
            report.lineage = report.lineage.max(lineage(top));
            if newest.is_some_and(|m| has_quorum(m, held)) {
                continue;
            }
            report.partitions += 1;
            // The id breaks ties, so that every coordinator picks the same replica.
            let best = held.iter().max_by_key(|(n, h)| (h.members.index, h.newest, n.id));
            report.keys += best.map_or(0, |(_, h)| usize::try_from(h.keys).unwrap_or(0));
            report.lost_whole += usize::from(best.is_none());
            if s.is_dry {
                continue;
            }
            let to = best.map(|(n, _)| *n).or_else(|| ctx.shown(id).first().copied());
            let Some(to) = to else {
                report.failed += 1;
                continue;
            };
            let begin = (lineage(top) + 1) << LINEAGE_SHIFT | drawn << DRAWN_SHIFT;
            report.lineage = report.lineage.max(lineage(begin));
            ctx.send(to, Message::Salvage { partition: id, lost: top, begin });
        }
        let share =
            u64::try_from(report.partitions).unwrap_or(0) * 1_000_000 / u64::from(ctx.partitions.count());
        report.share_ppm = u32::try_from(share).unwrap_or(u32::MAX);
        ctx.reply(s.request, Reply::Salvaged(Box::new(report)));
    }
}

/// Whether a quorum of these members has reported a replica in this membership.
fn has_quorum(members: &Membership, held: &[(NodeRef, Holding)]) -> bool {
    let is_there =
        |n: &&NodeRef| held.iter().any(|(of, h)| of.id == n.id && h.members.index == members.index);
    members.nodes.iter().filter(is_there).count() >= members.quorum()
}

/// Restarts a partition with this node as its only member, unless the command is stale.
pub(crate) fn go_on_alone(
    ctx: &mut Context,
    replicas: &mut Replicas,
    id: PartitionId,
    lost: Index,
    begin: Index,
) {
    if ctx.partitions.contains(id)
        && replicas.get(id).map_or(0, |p| p.log.members().index) <= lost
        && begin > lost
    {
        let keys = replicas.begin_lineage(ctx, id, begin);
        ctx.announce(Event::Salvaged { partition: id, lineage: lineage(begin), keys });
    }
}
