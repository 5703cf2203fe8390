//! Compares the replicas of each partition, in the background and for `kvnode verify`, and repairs those that
//! differ.
//!
//! Bad memory or a bug can change one replica without any error. To find that, the partition's leader has all
//! members hash their state, one bounded slice at a time. That needs no log entry and no copy of the state.
//! If hashes differ, the members list the slice's items. The leader then sends a *verdict*, which orders the
//! replicas outside the majority to be discarded and copied again.
//!
//! A replica that was copied from another one may have inherited its damage, so the two count as one witness.
//! For example, A and B agree, and C differs. If all three are independent, C is repaired. If B is a copy of
//! A, one witness stands against one. That is a *dispute*, which lasts until an operator chooses a replica.
//!
//! This file only passes requests, messages and timeouts to the submodules that do the work.
//!
//! Invariants:
//! 1. Only hashes of the same slice at the same log index are compared.
//! 2. A replica is discarded only if a majority of the members agrees in every slice, is still alive, and has
//!    more witnesses than any other group. A copy and its source are one witness.
//! 3. Without such a majority, a difference is reported and nothing changes until an operator chooses a
//!    replica.
//! 4. The items that differ are reported to all nodes before a replica is discarded.
//!
//! Source: `docs/design/comparison.md`.

mod alarms;
mod comparison;
mod disk;
mod examination;
mod judge;
mod leader;
mod member;
mod reports;
mod survey;
mod witnesses;

use crate::context::Context;
use crate::replication::Replicas;
use alarms::Alarms;
use disk::DiskChecks;
use leader::Comparisons;
use member::SliceRequests;
use messages::api::{Phase, Reply, RequestId};
use messages::verify::VerifyMessage;
use ring::{NodeId, NodeRef, PartitionId, Time};
use survey::VerifySurveys;

/// This node's part in the comparison of replicas.
#[derive(Debug, Default)]
pub(crate) struct Verifier {
    /// At every node: the differences that were found anywhere in the ring.
    pub(crate) alarms: Alarms,
    /// As a leader: the comparisons of its partitions.
    comparisons: Comparisons,
    /// The check of this node's files that `kvnode verify` asks for.
    pub(crate) disk: DiskChecks,
    /// As a member: the leaders' requests for hashes and lists of items.
    requests: SliceRequests,
    /// As the node that `kvnode verify` polls: the *surveys*, each of which asks all nodes for their
    /// progress.
    surveys: VerifySurveys,
}

fn is_active(ctx: &Context) -> bool {
    matches!(ctx.phase, Phase::Member | Phase::Leaving)
}

impl Verifier {
    /// Handles one poll of `kvnode verify`, and replies with the progress. `run` is the same in all polls of
    /// one verification.
    pub(crate) fn on_request(&mut self, ctx: &mut Context, id: RequestId, run: u64) {
        self.surveys.begin(ctx, id, run);
    }

    /// Broadcasts an operator's choice of the replica to keep in a dispute, so that it reaches the
    /// partition's leader.
    pub(crate) fn on_choice(ctx: &mut Context, id: RequestId, partition: PartitionId, node: NodeId) {
        Alarms::announce(ctx, &VerifyMessage::Keep { partition, node });
        ctx.reply(id, Reply::Ok);
    }

    pub(crate) fn on_message(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        from: NodeRef,
        message: VerifyMessage,
    ) {
        if !is_active(ctx) {
            return;
        }
        match message {
            VerifyMessage::Hash { round, bytes_max, slices } => {
                self.requests.on_hash(ctx, replicas, from, round, bytes_max, slices);
            }
            VerifyMessage::List { round, bytes_max, slice } => {
                self.requests.on_list(ctx, replicas, from, round, bytes_max, slice);
            }
            // No supported release sends these.
            VerifyMessage::Hashes { .. } | VerifyMessage::Diverged(_) => {}
            VerifyMessage::WitnessedHashes { round, hashes, dependent } => {
                self.comparisons.on_hashes(ctx, from.id, round, hashes, &dependent)
            }
            VerifyMessage::Listed { round, listing } => {
                self.comparisons.on_listed(ctx, from.id, round, listing)
            }
            // The leader has found copies at this node to be right, so they count as witnesses of their own
            // from now on.
            VerifyMessage::Confirmed(rounds) => member::on_confirmed(ctx, replicas, from.id, &rounds),
            VerifyMessage::Report(report) => self.alarms.on_report(ctx, report),
            VerifyMessage::Verdict(verdict) => self.alarms.on_verdict(ctx, replicas, from.id, verdict),
            VerifyMessage::Keep { partition, node } => {
                if self.alarms.is_disputed(partition) {
                    self.comparisons.on_choice(ctx, replicas, partition, node);
                }
            }
            VerifyMessage::Disputed(partitions) => {
                self.alarms.on_disputes(ctx, replicas, from.id, &partitions)
            }
            // `kvnode verify` asks for this node's progress. Only checks that began after this node first
            // heard of the run count.
            VerifyMessage::Survey { survey, run } => {
                let since = self.surveys.start_of(ctx.now, run);
                // Only a node with a data directory has files to check. `journal` is the state of its
                // write-ahead log.
                if ctx.journal.is_some() {
                    let state = self.disk.demand(ctx, since);
                    ctx.send(from, VerifyMessage::DiskProgress { survey, state }.into());
                }
                let states = self.comparisons.demand(ctx, replicas, since);
                ctx.send(from, VerifyMessage::Progress { survey, states }.into());
            }
            VerifyMessage::DiskProgress { survey, state } => {
                self.surveys.on_disk_progress(from.id, survey, state)
            }
            VerifyMessage::Progress { survey, states } => {
                self.surveys.on_progress(ctx, from.id, survey, states)
            }
        }
    }

    /// Drops what belongs to this node's previous ring.
    pub(crate) fn forget_ring(&mut self) {
        self.alarms = Alarms::default();
        self.comparisons = Comparisons::default();
        self.requests = SliceRequests::default();
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        self.surveys.handle_timeout(ctx, &self.alarms);
        if is_active(ctx) {
            self.requests.handle_timeout(ctx, replicas);
            self.comparisons.handle_timeout(ctx, replicas, &mut self.alarms);
        }
    }

    pub(crate) fn next_timeout(&self, ctx: &Context) -> Option<Time> {
        let surveys = self.surveys.next_timeout();
        if !is_active(ctx) {
            return surveys;
        }
        surveys.into_iter().chain(self.comparisons.next_timeout()).chain(self.requests.next_timeout()).min()
    }
}
