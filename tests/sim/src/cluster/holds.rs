//! Holds: the network keeps messages back, and delivers them in order when the hold ends.
//!
//! Invariants:
//! 1. A hold applies when a message would arrive, so it also catches those that were sent before it began.
//! 2. A held message is not lost. Other kinds of messages may overtake it, as they do in a connection's send
//!    queue.

use super::{Cluster, Queued};
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::names;
use crate::process::Input;
use crate::relay;
use core::mem::{Discriminant, discriminant};
use messages::Message;
use messages::cut::CutMessage;
use messages::message::{AttemptResult, PartitionOp};
use ring::NodeRef;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use store::Action;

/// The messages that a hold keeps back. A relayed message counts like a direct one.
#[derive(Clone, Copy, Debug)]
pub enum Held {
    /// Every message.
    All,
    /// Those of one kind: the one that is the n-th to occur on the links. A rare kind is then as likely as a
    /// frequent one.
    NthKind(usize),
    /// Those for which this function returns true.
    Matching(fn(&Message) -> bool),
}

/// Identifies an active hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HoldId(u64);

/// A step of a protocol. The messages that carry several of them count as several kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MessageKind {
    Action(Discriminant<Action>),
    Operation(Discriminant<PartitionOp>),
    Result(Discriminant<AttemptResult>),
    Cut(Discriminant<CutMessage>),
    Other(usize),
}

impl MessageKind {
    #[allow(clippy::wildcard_enum_match_arm, reason = "few of the messages carry several steps")]
    fn of(message: &Message) -> MessageKind {
        match message {
            Message::Attempt { op: PartitionOp::Execute(_, action), .. } => {
                MessageKind::Action(discriminant(action))
            }
            Message::Attempt { op, .. } => MessageKind::Operation(discriminant(op)),
            Message::AttemptReply { result, .. } => MessageKind::Result(discriminant(result)),
            Message::Cut(cut) => MessageKind::Cut(discriminant(&**cut)),
            other => MessageKind::Other(names::message(other).0),
        }
    }
}

#[derive(Debug)]
struct ActiveHold {
    links: BTreeSet<(SocketAddr, SocketAddr)>,
    held: Held,
    /// The kinds that have occurred on the links, in order.
    kinds: Vec<MessageKind>,
}

impl ActiveHold {
    fn selects(&mut self, message: &Message) -> bool {
        match self.held {
            Held::All => true,
            Held::Matching(is_held) => is_held(message),
            Held::NthKind(n) => {
                let kind = MessageKind::of(message);
                if !self.kinds.contains(&kind) {
                    self.kinds.push(kind);
                }
                self.kinds.get(n) == Some(&kind)
            }
        }
    }
}

/// The active holds, and their messages.
#[derive(Debug, Default)]
pub(super) struct LinkHolds {
    active: BTreeMap<HoldId, ActiveHold>,
    last_id: u64,
    /// In the order of their arrival.
    waiting: Vec<(NodeRef, Input)>,
}

impl LinkHolds {
    fn applies_to(&mut self, to: NodeRef, input: &Input) -> bool {
        let Input::Message { from, message, .. } = input else { return false };
        let mut on_link = self.active.values_mut().filter(|hold| hold.links.contains(&(from.addr, to.addr)));
        on_link.any(|hold| relay::contents(message).iter().any(|message| hold.selects(message)))
    }
}

impl<M: Machine> Cluster<M> {
    /// Keeps messages on these directed links back until [`Cluster::release`].
    pub fn hold(&mut self, links: BTreeSet<(SocketAddr, SocketAddr)>, held: Held) -> HoldId {
        self.transcript.line(self.now, format_args!("hold {held:?} on {links:?}"));
        self.holds.last_id += 1;
        let id = HoldId(self.holds.last_id);
        self.holds.active.insert(id, ActiveHold { links, held, kinds: Vec::new() });
        id
    }

    /// Ends a hold, and delivers those of its messages that no other hold keeps back.
    pub fn release(&mut self, id: HoldId) {
        let Some(hold) = self.holds.active.remove(&id) else { return };
        self.transcript.line(self.now, format_args!("release {:?} on {:?}", hold.held, hold.links));
        for (to, input) in core::mem::take(&mut self.holds.waiting) {
            if self.holds.applies_to(to, &input) {
                self.holds.waiting.push((to, input));
            } else {
                self.queue_at(self.now, Queued::Input { to, input });
            }
        }
    }

    /// Ends all holds.
    pub fn release_all(&mut self) {
        self.holds.active.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.release(id));
    }

    /// Delivers an input that arrives now, unless a hold keeps it back.
    pub(super) fn arrive_unless_held(&mut self, to: NodeRef, input: Input) -> Result<(), Violation> {
        if self.holds.active.is_empty() || !self.holds.applies_to(to, &input) {
            return self.arrive(to, input);
        }
        self.coverage.count("held message");
        self.holds.waiting.push((to, input));
        Ok(())
    }
}
