//! Mutations of the rules that keep a ring serving: lifted limits, and forged or withheld messages.

use super::{MutantNode, Rule};
use crate::settings::Settings;
use core::time::Duration;
use messages::Message;
use messages::api::{Impairment, Phase};
use messages::message::AttemptResult;
use paxos::PaxosBody;
use ring::members::Gossip;
use ring::{NodeRef, Time};

/// A limit that no run reaches.
const UNLIMITED_BYTES: usize = 1 << 30;
const NEVER: Duration = Duration::from_secs(1 << 20);

/// The settings that a node gets. The checkers keep those of the run.
pub(super) fn node_settings(settings: &Settings) -> Settings {
    let mut settings = settings.clone();
    let config = &mut settings.config;
    match settings.mutation.map(|m| m.rule) {
        Some(Rule::SickReplaced) => config.replace_after = NEVER,
        Some(Rule::HandoverAwaited) => config.stop_timeout = Duration::from_secs(9),
        Some(Rule::RestartDelayed) => config.restart_delay = Duration::ZERO,
        Some(Rule::TtlsLogged) => config.ttl_checkpoint_interval = NEVER,
        Some(Rule::LearnerRefuses) => config.memory_bytes_max *= 2,
        Some(Rule::MessagesBounded) => config.batch_bytes_max = config.message_bytes_max / 2,
        Some(Rule::UndecidedBounded) => config.undecided_bytes_max = UNLIMITED_BYTES,
        Some(Rule::BatchBounded) => config.wal_batch_bytes_max = UNLIMITED_BYTES,
        Some(Rule::WorkSliced) => {
            (config.slice_work_bytes, config.undecided_bytes_max) = (UNLIMITED_BYTES, UNLIMITED_BYTES);
        }
        Some(Rule::ReplayBounded) => config.replay_work_bytes_max = UNLIMITED_BYTES,
        _ => {}
    }
    settings
}

/// When a node last received a message.
#[derive(Debug)]
pub(super) struct Hearing {
    last_message: Time,
    /// After this long without one, the node counts as isolated.
    silence: Duration,
}

impl Hearing {
    pub(super) fn new(settings: &Settings, now: Time) -> Hearing {
        Hearing { last_message: now, silence: settings.config.ping_interval * 3 / 2 }
    }
}

impl MutantNode {
    /// Forges an answer from `from`, to an operation that does not exist.
    fn forge_answer(&mut self, from: NodeRef) {
        let answer =
            Message::AttemptReply { operation: u64::MAX, attempt: 0, result: AttemptResult::LeadershipLost };
        self.injected_inbound.push_back((from, answer));
    }

    pub(super) fn on_heard(&mut self, from: NodeRef, message: &Message) {
        self.hearing.last_message = self.now;
        if self.rule == Rule::AnswersProveLife && !message.is_cross_ring() {
            self.forge_answer(from);
        }
    }

    /// Alters a message that is about to leave the node. Returns whether it is sent.
    pub(super) fn mutate_for_availability(&mut self, to: NodeRef, message: &mut Message) -> bool {
        match (self.rule, message) {
            (Rule::LinksRelayed, Message::Relay { .. }) => return false,
            (Rule::HandoverAwaited | Rule::LeaveAnnounced, _) if self.node.phase() == Phase::Left => {
                return false;
            }
            (Rule::QuorumNeeded, Message::Gossip(Gossip::Ping { .. }))
                if self.now.since(self.hearing.last_message) > self.hearing.silence =>
            {
                self.forge_answer(to);
            }
            (Rule::ImpairmentGossiped, Message::Greeting(greeting)) => greeting.info.health = None,
            (Rule::ImpairmentGossiped, Message::Gossip(gossip)) => {
                gossip.members_mut().iter_mut().for_each(|m| m.health = None);
            }
            (Rule::FullDiskOutvoted, Message::Gossip(gossip)) => {
                gossip
                    .members_mut()
                    .iter_mut()
                    .for_each(|m| m.is_full |= m.impairment() == Some(Impairment::DiskFull));
            }
            (Rule::PromiseWhole, Message::Log { message, .. }) => {
                if let PaxosBody::PartialPromise { ballot, chosen, after, entries } = &mut message.body {
                    let (ballot, after, entries) = (*ballot, *after, core::mem::take(entries));
                    let end = entries.iter().fold(after, |index, _| index + 1);
                    message.body = PaxosBody::Promise { ballot, chosen: end.min(*chosen), after, entries };
                }
            }
            _ => {}
        }
        true
    }
}
