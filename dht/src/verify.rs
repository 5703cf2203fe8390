//! Compares the replicas of each partition, in the background and for `kvnode verify`, and repairs those that differ.
//!
//! The leader drives the comparison, slice by slice. It needs no log entry and no copy of the state.
//!
//! Invariants:
//! 1. Only hashes of the same slice at the same log index are compared.
//! 2. A replica is discarded only if a majority of the members agrees in every slice, and is still alive.
//! 3. Without such a majority, a difference is reported and nothing changes.
//!
//! Source: `docs/design/protocol.md`, "Comparison of replicas".

mod alarms;
mod comparison;
mod leader;
mod member;
mod survey;

use crate::context::Context;
use crate::replication::Replicas;
use alarms::Alarms;
use leader::Comparisons;
use member::HashRequests;
use messages::api::{Phase, RequestId};
use messages::compat::Capability;
use messages::verify::VerifyMessage;
use ring::{NodeRef, Time};
use survey::VerifySurveys;

/// This node's part in the comparison of replicas.
#[derive(Debug, Default)]
pub(crate) struct Verifier {
    pub(crate) alarms: Alarms,
    comparisons: Comparisons,
    requests: HashRequests,
    surveys: VerifySurveys,
}

fn is_active(ctx: &Context) -> bool {
    matches!(ctx.phase, Phase::Member | Phase::Leaving)
        && ctx.config.peer_protocol_max.has(Capability::Comparisons)
}

impl Verifier {
    /// Starts or continues a verification, and replies with its progress.
    pub(crate) fn on_request(&mut self, ctx: &mut Context, id: RequestId, run: u64) {
        self.surveys.begin(ctx, id, run);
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
                self.requests.on_request(ctx, replicas, from, round, bytes_max, slices);
            }
            VerifyMessage::Hashes { round, hashes } => {
                self.comparisons.on_hashes(ctx, from.id, round, hashes)
            }
            VerifyMessage::Diverged(divergence) => {
                self.alarms.on_divergence(ctx, replicas, from.id, divergence)
            }
            VerifyMessage::Disputed(partitions) => {
                self.alarms.on_disputes(ctx, replicas, from.id, &partitions)
            }
            VerifyMessage::Survey { survey, run } => {
                let states = self.comparisons.demand(ctx, replicas, self.surveys.start_of(ctx.now, run));
                ctx.send(from, VerifyMessage::Progress { survey, states }.into());
            }
            VerifyMessage::Progress { survey, states } => {
                self.surveys.on_progress(ctx, from.id, survey, states)
            }
        }
    }

    /// Drops what belongs to this node's previous ring.
    pub(crate) fn forget_ring(&mut self) {
        (self.alarms, self.comparisons, self.requests) = Default::default();
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &Replicas) {
        self.surveys.handle_timeout(ctx, &self.alarms);
        if is_active(ctx) {
            self.requests.handle_timeout(ctx, replicas);
            self.comparisons.handle_timeout(ctx, replicas, &mut self.alarms);
        }
    }

    pub(crate) fn next_timeout(&self, ctx: &Context) -> Option<Time> {
        let own = self.comparisons.next_timeout().into_iter().chain(self.requests.next_timeout());
        own.filter(|_| is_active(ctx)).chain(self.surveys.next_timeout()).min()
    }
}
