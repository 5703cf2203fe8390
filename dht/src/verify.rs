//! Compares the replicas of each partition, in the background and for `kvnode verify`, and repairs those that differ.
//!
//! Bad memory or a bug can change one replica without any error. To find that, the members hash each *slice*, a bounded part of
//! the state. A *witness* is a replica that cannot have got its damage from another one (see `witnesses`). A *verdict* orders
//! the replicas outside the majority to be discarded and copied again. A difference without such a majority is a *dispute*.
//!
//! The leader drives the comparison, slice by slice. It needs no log entry and no copy of the state.
//!
//! Invariants:
//! 1. Only hashes of the same slice at the same log index are compared.
//! 2. A replica is discarded only if a majority of the members agrees in every slice, is still alive, and has more
//!    witnesses than any other group. A copy and its source are one witness.
//! 3. Without such a majority, a difference is reported and nothing changes until an operator chooses a replica.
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
    pub(crate) alarms: Alarms,
    comparisons: Comparisons,
    pub(crate) disk: DiskChecks,
    requests: SliceRequests,
    surveys: VerifySurveys,
}

fn is_active(ctx: &Context) -> bool {
    matches!(ctx.phase, Phase::Member | Phase::Leaving)
}

impl Verifier {
    /// Starts or continues a verification, and replies with its progress.
    pub(crate) fn on_request(&mut self, ctx: &mut Context, id: RequestId, run: u64) {
        self.surveys.begin(ctx, id, run);
    }

    /// Passes an operator's choice to the partition's leader, whichever node that is.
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
            // `kvnode verify` asks for this node's progress. Only checks that began after this node first heard of the run
            // count.
            VerifyMessage::Survey { survey, run } => {
                let since = self.surveys.start_of(ctx.now, run);
                // Only a node with a data directory has a journal, and files to check.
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
