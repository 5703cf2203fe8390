//! The peer handshake: two processes negotiate a protocol before the first message between them arrives.
//!
//! Invariants:
//! 1. Processes without a common protocol exchange nothing.
//! 2. A message is dropped if it needs a newer protocol than its connection has.

use super::{Cluster, Queued};
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::process::{Input, Origin};
use messages::Message;
use ring::NodeRef;

impl<M: Machine> Cluster<M> {
    /// Performs the handshake unless it has happened. Returns whether the message can be delivered.
    pub(super) fn connect(
        &mut self,
        from: NodeRef,
        origin: Origin,
        to: NodeRef,
        message: &mut Message,
    ) -> Result<bool, Violation> {
        let Some(target) = self.processes.get(&to.id).map(|p| p.origin()) else { return Ok(false) };
        let protocol = origin.kind.protocol_max().min(target.kind.protocol_max());
        if protocol < origin.kind.protocol_min().max(target.kind.protocol_min()) {
            self.coverage.count("handshake without a common protocol");
            if let Some(at) = self.network.hint(self.now) {
                self.queue_at(at, Queued::Input { to: from, input: Input::Lost { peer: to } });
            }
            return Ok(false);
        }
        for (me, own, peer, other) in [(to, target, from, origin), (from, origin, to, target)] {
            let process = self.processes.get_mut(&me.id).filter(|p| p.serial == own.serial);
            if me != peer && process.is_some_and(|p| p.connections.insert(other.serial)) {
                self.deliver(me, Input::Connected { peer, protocol })?;
            }
        }
        if !message.adapt_to(protocol) {
            self.coverage.count("message too new for its connection");
            return Ok(false);
        }
        Ok(true)
    }
}
