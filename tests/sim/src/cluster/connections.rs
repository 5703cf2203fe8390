//! The peer handshake: two processes negotiate a protocol before the first message between them arrives.
//!
//! Invariants:
//! 1. Processes without a common protocol exchange nothing.
//! 2. A message is dropped if it needs a newer protocol than its connection has.
//! 3. A late message of a node's earlier process does not undo the handshake with its successor.

use super::Cluster;
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::network::address;
use crate::process::{Input, Origin};
use crate::release::Release;
use crate::settings::Settings;
use messages::Message;
use messages::compat::Protocol;
use ring::NodeRef;
use std::net::SocketAddr;

impl<M: Machine> Cluster<M> {
    /// Installs a release on a host. It takes effect at the next start of a process there.
    pub fn install(&mut self, host: u16, release: Release) {
        self.releases.insert(address(host), release);
    }

    /// The settings of a process that starts now.
    pub(super) fn settings_of(&self, addr: SocketAddr) -> Settings {
        let mut settings = self.settings.at(addr);
        settings.config.peer_protocol_max = self.protocol_max(addr);
        settings
    }

    pub(super) fn protocol_max(&self, addr: SocketAddr) -> Protocol {
        let release = self.releases.get(&addr).copied().unwrap_or(Release::Current);
        release.protocol_max().common(self.settings.config.peer_protocol_max)
    }

    /// Performs the handshake unless it has happened. Returns whether the message can be delivered.
    pub(super) fn connect(
        &mut self,
        from: NodeRef,
        origin: Origin,
        to: NodeRef,
        message: &mut Message,
    ) -> Result<bool, Violation> {
        let Some(target) = self.processes.get(&to.id).map(|p| p.origin()) else { return Ok(false) };
        let protocol = origin.protocol_max.common(target.protocol_max);
        for (me, own, peer, other) in [(to, target, from, origin), (from, origin, to, target)] {
            let process = self.processes.get_mut(&me.id).filter(|p| p.serial == own.serial);
            let Some(known) = process.map(|p| p.connections.entry(peer.id).or_default()) else { continue };
            if me != peer && *known < other.serial {
                *known = other.serial;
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
