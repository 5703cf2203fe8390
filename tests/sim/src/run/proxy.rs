//! A proxy between clients and nodes, which sends a commit a second time without marking it as a repetition.
//!
//! The copy goes to any node, at once or late, and either beside the first sending or after its reply. The
//! client gets one of the two replies.
//!
//! Any commit with a point may be copied. `Execute` protects a commit only while its id is kept, so such a
//! commit is copied only if the ring keeps its ids for the whole run, or if it overwrites a version that it
//! has read.

use super::Run;
use crate::cluster::SimTimer;
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::rng::{RngStream, SimRng};
use crate::transactions::workload::PendingTx;
use core::time::Duration;
use messages::api::TxRequest;
use messages::{Request, RequestId};
use ring::Time;
use store::ObservedState;

#[derive(Clone, Copy, Debug)]
enum Due {
    At(Time),
    /// This long after the end of the first sending.
    After(RequestId, Duration),
}

#[derive(Debug)]
struct CallCopy {
    call: Box<TxRequest>,
    due: Due,
    /// The transaction, if its client gets the reply to the copy.
    waiting: Option<PendingTx>,
}

/// The copies that have yet to be sent.
#[derive(Debug)]
pub(super) struct Proxy {
    draw: SimRng,
    copies: Vec<CallCopy>,
}

impl Proxy {
    pub(super) fn new(seed: u64) -> Proxy {
        Proxy { draw: SimRng::new(seed, RngStream::Proxy), copies: Vec::new() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.copies.is_empty()
    }
}

fn overwrites_a_version(call: &TxRequest) -> bool {
    let mut written = call.possible_writes().filter_map(|key| call.log.entries.get(key));
    written.any(|entry| matches!(entry.seen, ObservedState::Version(_)))
}

impl<M: Machine> Run<M> {
    /// A copy of this request, if the proxy will send one.
    pub(super) fn copy_for_proxy(&mut self, request: &Request) -> Option<Box<TxRequest>> {
        let Request::Transact(call) = request else { return None };
        let is_protected = call.op.is_some()
            && call.may_write()
            && (self.settings.keeps_commit_ids() || overwrites_a_version(call));
        let is_copied = self.nemesis.is_proxy_repeating(self.cluster.now())
            && (call.once.is_some() || is_protected)
            && self.proxy.draw.chance(500);
        is_copied.then(|| call.clone())
    }

    /// Takes the copy of a call whose first sending has just left.
    pub(super) fn schedule_copy(&mut self, open: PendingTx, first: RequestId, call: Box<TxRequest>) {
        let draw = &mut self.proxy.draw;
        let delay = match draw.below(5) {
            0 | 1 => Duration::ZERO,
            2 | 3 => draw.heavy_tailed(self.settings.network.delay * 3),
            _ => draw.millis(50, 5000),
        };
        let due =
            if draw.chance(500) { Due::At(self.cluster.now() + delay) } else { Due::After(first, delay) };
        let mut waiting = Some(open);
        if let Some(open) = waiting.take_if(|_| draw.chance(300)) {
            self.open_txs.insert(first, open);
        }
        if matches!(due, Due::At(_)) {
            self.cluster.schedule(delay, SimTimer::Proxy);
        }
        self.repetitions.ledger.on_copied(&call);
        let call = if waiting.is_some() { Some(call) } else { self.hold_or_return_copy(call) };
        self.proxy.copies.extend(call.map(|call| CallCopy { call, due, waiting }));
    }

    /// Starts the delay of a copy that has waited for the end of this request.
    pub(super) fn on_first_sending_ended(&mut self, id: RequestId) {
        for copy in &mut self.proxy.copies {
            if let Due::After(first, delay) = copy.due
                && first == id
            {
                copy.due = Due::At(self.cluster.now() + delay);
                self.cluster.schedule(delay, SimTimer::Proxy);
            }
        }
    }

    pub(super) fn send_due_copies(&mut self) -> Result<(), Violation> {
        let now = self.cluster.now();
        let due = self.proxy.copies.extract_if(.., |copy| matches!(copy.due, Due::At(at) if at <= now));
        for CallCopy { call, waiting, .. } in due.collect::<Vec<_>>() {
            let Some(node) = self.proxy.draw.pick(&self.cluster.serving()) else {
                waiting.into_iter().for_each(|open| self.complete_tx(open, None));
                continue;
            };
            let id = self.deliver_tx_call(node.id, call)?;
            self.open_txs.extend(waiting.map(|open| (id, open)));
        }
        Ok(())
    }
}
