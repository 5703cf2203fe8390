//! Answers the progress requests of the command `kvnode verify`, at the node that the client is connected to.
//!
//! A *run* is one verification, which compares the replicas of all partitions and checks the nodes' files.
//! The client polls its run with repeated requests. Each request becomes one *survey*: this node asks all
//! live nodes for their progress, and replies when they have answered or a timeout has passed. The question
//! also makes each node hurry the checks that it otherwise runs slowly in the background.

use super::alarms::Alarms;
use crate::context::Context;
use crate::context::timing::Timing;
use messages::api::{Failure, Reply, RequestId};
use messages::verify::{ComparisonState, DiskCheck, VerifyMessage, VerifyReport};
use rand_core::Rng;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, VecDeque};

/// The most concurrent requests, and the most verifications that a node remembers.
const OPEN_MAX: usize = 64;

/// One request of the client, with the answers so far.
#[derive(Debug)]
struct VerifySurvey {
    id: RequestId,
    run: u64,
    run_began: Time,
    /// When the client gets its reply, even if answers are missing.
    due: Time,
    /// The nodes that have not yet reported on their partitions.
    awaited: Vec<NodeRef>,
    /// The progress of each partition, by its number. It is `None` until a leader has reported it.
    states: Vec<Option<ComparisonState>>,
    /// The progress of the file check at each node that has a data directory.
    disks: Vec<(NodeRef, DiskCheck)>,
}

#[derive(Debug, Default)]
pub(super) struct VerifySurveys {
    /// The surveys that wait for answers, by the id that their messages carry.
    open: BTreeMap<u64, VerifySurvey>,
    /// The ids of the latest runs, each with the time at which this node first heard of it.
    runs: VecDeque<(u64, Time)>,
}

impl VerifySurveys {
    /// When this node first heard of a run, which is `now` for a new one. Only checks that began since then
    /// count for the run.
    pub(super) fn start_of(&mut self, now: Time, run: u64) -> Time {
        if let Some((_, began)) = self.runs.iter().find(|(known, _)| *known == run) {
            return *began;
        }
        self.runs.push_front((run, now));
        self.runs.truncate(OPEN_MAX);
        now
    }

    /// Handles the client's request `id` by sending a survey to all live nodes.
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

    /// Records how far a node has come in checking its files.
    pub(super) fn on_disk_progress(&mut self, from: NodeId, survey: u64, state: DiskCheck) {
        let Some(survey) = self.open.get_mut(&survey) else { return };
        for (node, known) in &mut survey.disks {
            if node.id == from {
                *known = state;
            }
        }
    }

    /// Records how far a node has come in comparing the partitions that it leads. The last answer makes the
    /// reply due.
    pub(super) fn on_progress(
        &mut self,
        ctx: &Context,
        from: NodeId,
        survey: u64,
        states: Vec<(PartitionId, ComparisonState)>,
    ) {
        let Some(survey) = self.open.get_mut(&survey) else { return };
        for (id, state) in states {
            // A deposed leader may still report the partition, but only as incomplete, because its former
            // followers send it no hashes. So another node's report replaces that state.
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

    /// Replies to the surveys that are due, and adds the replicas that were found to have diverged since
    /// their run began.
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
