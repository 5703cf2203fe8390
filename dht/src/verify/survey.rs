//! The gateway's part of `kvnode verify`: each request asks all nodes for their progress, which also keeps them at full pace.
//!
//! A *run* is one verification, which compares the replicas of all partitions and checks the nodes' files. The client polls it
//! with repeated requests, and each of those is one *survey* of the nodes.

use super::alarms::Alarms;
use crate::context::Context;
use crate::context::timing::Timing;
use messages::api::{Failure, Reply, RequestId};
use messages::verify::{ComparisonState, DiskCheck, VerifyMessage, VerifyReport};
use rand_core::RngCore;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, VecDeque};

/// The most concurrent requests, and the most verifications that a node remembers.
const OPEN_MAX: usize = 64;

#[derive(Debug)]
struct VerifySurvey {
    id: RequestId,
    run: u64,
    run_began: Time,
    due: Time,
    awaited: Vec<NodeRef>,
    states: Vec<Option<ComparisonState>>,
    disks: Vec<(NodeRef, DiskCheck)>,
}

#[derive(Debug, Default)]
pub(super) struct VerifySurveys {
    open: BTreeMap<u64, VerifySurvey>,
    /// The ids of the latest runs, each with the time at which this node first heard of it.
    runs: VecDeque<(u64, Time)>,
}

impl VerifySurveys {
    /// When this node first heard of a verification.
    pub(super) fn start_of(&mut self, now: Time, run: u64) -> Time {
        if let Some((_, began)) = self.runs.iter().find(|(known, _)| *known == run) {
            return *began;
        }
        self.runs.push_front((run, now));
        self.runs.truncate(OPEN_MAX);
        now
    }

    pub(super) fn begin(&mut self, ctx: &mut Context, id: RequestId, run: u64) {
        if self.open.len() >= OPEN_MAX {
            return ctx.reply(id, Reply::Failed(Failure::Busy));
        }
        let survey = ctx.next_id();
        // Run 0 asks for a new run, whose id must therefore not be 0.
        let run = if run == 0 { ctx.rng.next_u64() | 1 } else { run };
        let awaited = Alarms::announce(ctx, &VerifyMessage::Survey { survey, run });
        let run_began = self.start_of(ctx.now, run);
        let due = ctx.now + ctx.timeout(Timing::AdminReply);
        let states = ctx.partitions.all().map(|_| None).collect();
        let unanswered = |node: NodeRef| (node, DiskCheck::Unchecked);
        let disks =
            ctx.members.in_ring().map(|m| m.node).filter(|n| n.id.is_durable()).map(unanswered).collect();
        self.open.insert(survey, VerifySurvey { id, run, run_began, due, awaited, states, disks });
    }

    pub(super) fn on_disk_progress(&mut self, from: NodeId, survey: u64, state: DiskCheck) {
        let Some(survey) = self.open.get_mut(&survey) else { return };
        for (node, known) in &mut survey.disks {
            if node.id == from {
                *known = state;
            }
        }
    }

    pub(super) fn on_progress(
        &mut self,
        ctx: &Context,
        from: NodeId,
        survey: u64,
        states: Vec<(PartitionId, ComparisonState)>,
    ) {
        let Some(survey) = self.open.get_mut(&survey) else { return };
        for (id, state) in states {
            // A deposed leader may still report the partition, but only as incomplete, because its former followers send it no
            // hashes. So another node's report replaces that state.
            if let Some(known @ (None | Some(ComparisonState::Incomplete))) =
                survey.states.get_mut(id.index())
            {
                *known = Some(state);
            }
        }
        survey.awaited.retain(|node| node.id != from);
        if survey.awaited.is_empty() {
            survey.due = ctx.now;
        }
    }

    pub(super) fn handle_timeout(&mut self, ctx: &mut Context, alarms: &Alarms) {
        let now = ctx.now;
        for (_, VerifySurvey { id, run, run_began, states, disks, .. }) in
            self.open.extract_if(.., |_, s| s.due <= now)
        {
            let diverged = alarms.diverged_within(now, now.since(run_began));
            ctx.reply(id, Reply::Verified(Box::new(VerifyReport { run, states, diverged, disks })));
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.open.values().map(|survey| survey.due).min()
    }
}
