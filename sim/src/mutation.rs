//! Mutation testing: deliberately violates one protocol rule, to check that the simulator detects it.
//!
//! The core is unchanged. A wrapper alters, drops or injects the messages that a node sends and receives.
//!
//! Invariants:
//! 1. Every node in a run violates the same rule, and no other.

#![allow(clippy::wildcard_enum_match_arm, reason = "a rule concerns few of the messages")]

mod rules;

pub use rules::{Entry, RULES, Rule, find};

use crate::collections::mutation::Shown;
use crate::machine::Machine;
use crate::settings::Settings;
use core::mem;
use dht::message::{Denial, Outcome, Work};
use dht::partition::Partition;
use dht::{DhtNode, Effect, Message, Request, RequestId};
use paxos::{Ballot, Body, Command, Index, Membership};
use ring::{NodeId, NodeRef, PartitionId, RingId, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use store::{Action, Answer, Change, Condition, Intent, Key, Seen, Standing};

/// Delay before an attempt is delivered a second time.
const AGAIN_AFTER: core::time::Duration = core::time::Duration::from_secs(3);

/// The last index that a leader proposed, with its ballot and leadership check id.
#[derive(Clone, Copy, Debug)]
struct Proposed {
    ballot: Ballot,
    end: Index,
    question: u64,
}

/// A node wrapped so that it violates one rule.
#[derive(Debug)]
pub struct Broken {
    node: DhtNode,
    me: NodeRef,
    rule: Rule,
    now: Time,
    /// Forged messages to deliver to the node.
    told: VecDeque<(NodeRef, Message)>,
    /// Forged messages to send on the node's behalf.
    said: VecDeque<Effect>,
    proposed: BTreeMap<(PartitionId, NodeId), Proposed>,
    question: u64,
    again: VecDeque<(Time, NodeRef, Message)>,
    filled: BTreeMap<(PartitionId, u64), BTreeSet<Key>>,
    shown: Shown,
}

impl Broken {
    fn say(&mut self, to: NodeRef, message: Message) {
        self.said.push_back(Effect::Send { to, message, trace: None });
    }

    fn vote(&mut self, to: NodeRef, partition: PartitionId, membership: Index, p: Proposed) {
        let Proposed { ballot, end, question } = p;
        let body = Body::Accepted { ballot, up_to: end, chosen: 0, is_missing: false, number: 0, question };
        self.say(to, Message::Log { partition, message: paxos::Message { membership, body } });
    }

    fn partition(&self, id: PartitionId) -> Option<&Partition> {
        self.node.partitions().find(|p| p.id == id)
    }

    /// Returns the message that the node receives in place of `message`.
    fn hear(&mut self, from: NodeRef, mut message: Message) -> Message {
        self.shown.hear(from, &message);
        match &mut message {
            Message::Log { partition, message } => self.hear_log(from, *partition, message),
            Message::Confirmed { question, number } => {
                if self.rule == Rule::ReadsConfirmed {
                    *number = 0;
                }
                if self.rule == Rule::QuestionsOnce {
                    *question = self.question;
                }
            }
            Message::Part { partition, filling, part, .. } => match self.rule {
                Rule::FillingWhole => {
                    part.records.pop();
                }
                Rule::FillingChanges => {
                    let seen = self.filled.entry((*partition, *filling)).or_default();
                    part.records.retain(|(key, _)| seen.insert(key.clone()));
                }
                _ => {}
            },
            Message::Attempt { partition, operation, attempt, work, .. } => match self.rule {
                Rule::AttemptOnce => {
                    self.again.push_back((self.now + AGAIN_AFTER, from, message.clone()));
                }
                Rule::AnswerDecided => {
                    let is_plain = matches!(work, Work::Do(_, Action::Change { change, .. })
                        if matches!(change, Change::Put { condition: Condition::Always, .. }));
                    let (operation, attempt) = (*operation, *attempt);
                    if let Some(p) = self.partition(*partition).filter(|p| is_plain && p.log.serves()) {
                        let answer = Answer::Done { version: p.log.last() + 1, value: None };
                        let outcome = Outcome::Applied(answer);
                        self.say(from, Message::Answered { operation, attempt, outcome });
                    }
                }
                _ => {}
            },
            Message::Answered { operation, attempt, outcome: Outcome::Denied(d) }
                if self.rule == Rule::RefusalOfOne =>
            {
                for earlier in 1..*attempt {
                    let outcome = Outcome::Denied(d.clone());
                    self.told.push_back((
                        from,
                        Message::Answered { operation: *operation, attempt: earlier, outcome },
                    ));
                }
            }
            _ => {}
        }
        message
    }

    fn hear_log(&mut self, from: NodeRef, id: PartitionId, message: &mut paxos::Message<store::Command>) {
        let own = self.partition(id).map(|p| p.log.members().index);
        if self.rule == Rule::MembershipNamed {
            message.membership = own.unwrap_or(message.membership);
        }
        let membership = message.membership;
        let is_ahead = self.rule == Rule::CompleteVotes && own.is_none_or(|o| o < membership);
        match &mut message.body {
            Body::Promise { entries, .. } if self.rule == Rule::HighestBallot => {
                entries.iter_mut().for_each(|e| e.0 = Ballot::default());
            }
            Body::Accept { ballot, after, entries, chosen, question, .. } => {
                let end = *after + u64::try_from(entries.len()).unwrap_or(0);
                let proposed = Proposed { ballot: *ballot, end, question: *question };
                self.proposed.insert((id, from.id), proposed);
                if self.rule == Rule::DecidedByQuorum {
                    *chosen = end;
                }
                let (after, entries) = (*after, entries.clone());
                if is_ahead {
                    self.vote(from, id, membership, proposed);
                }
                self.forget(from, id, after, &entries);
            }
            Body::Decided { after, entries, .. } => {
                let (after, entries) = (*after, entries.clone());
                self.forget(from, id, after, &entries);
            }
            Body::Prepare { ballot, chosen } if is_ahead => {
                let (ballot, chosen) = (*ballot, *chosen);
                let body = Body::Promise { ballot, chosen, after: chosen, entries: Vec::new() };
                self.say(from, Message::Log { partition: id, message: paxos::Message { membership, body } });
            }
            Body::Accepted { number, question, .. } => {
                if self.rule == Rule::ReadsConfirmed {
                    *number = 0;
                }
                if self.rule == Rule::QuestionsOnce {
                    *question = self.question;
                }
            }
            _ => {}
        }
    }

    /// Removes the replica as soon as it receives a reconfiguration that excludes it.
    fn forget(
        &mut self,
        from: NodeRef,
        partition: PartitionId,
        after: Index,
        entries: &[Arc<paxos::Entry<store::Command>>],
    ) {
        if self.rule != Rule::FormerKeeps {
            return;
        }
        for (index, entry) in (after + 1..).zip(entries) {
            if let Command::Members(nodes) = &entry.command
                && nodes.iter().all(|n| n.id != self.me.id)
            {
                let members = Membership { index, nodes: nodes.clone() };
                let message = paxos::Message { membership: index, body: Body::Over { members } };
                self.told.push_back((from, Message::Log { partition, message }));
            }
        }
    }

    /// Returns the message to send in place of `message`, or `None` to drop it.
    fn tell(&mut self, to: NodeRef, mut message: Message) -> Option<Message> {
        self.shown.tell(self.rule, to, &mut message);
        match &mut message {
            Message::Log { partition, message } => self.tell_log(to, *partition, message),
            Message::Confirm { question } => {
                self.question = *question;
                if self.rule == Rule::ReadsConfirmed {
                    self.told.push_back((to, Message::Confirmed { question: *question, number: 0 }));
                    return None;
                }
            }
            Message::Confirmed { number, .. } if self.rule == Rule::NumbersGrow => *number = 0,
            Message::WhoIsThere { nonce } if self.rule == Rule::ProofOfDeath && to.addr != self.me.addr => {
                let somebody = NodeRef { id: NodeId(*nonce), addr: to.addr };
                self.told.push_back((somebody, Message::ThisIs { nonce: *nonce }));
                return None;
            }
            Message::Answered { outcome, .. } => match (self.rule, &outcome) {
                (Rule::UnknownStays, Outcome::AskAgain) => {
                    *outcome = Outcome::Denied(Denial::NotLeader(None));
                }
                (Rule::AbortWritten, Outcome::Stands(Standing::Pending)) => {
                    *outcome = Outcome::Stands(Standing::Aborted);
                }
                _ => {}
            },
            Message::Attempt { partition, attempt, work, .. } => self.ask(*partition, *attempt, work),
            Message::Salvage { lost, begin, .. } if self.rule == Rule::LineageAbove => *begin = *lost + 1,
            _ => {}
        }
        Some(message)
    }

    fn tell_log(&mut self, to: NodeRef, id: PartitionId, message: &mut paxos::Message<store::Command>) {
        let proposed = self.proposed.get(&(id, to.id)).copied();
        match &mut message.body {
            Body::Refused { ballot, .. } if self.rule == Rule::PromiseKept => {
                if let Some(p) = proposed.filter(|p| p.ballot == *ballot) {
                    self.vote(to, id, message.membership, p);
                }
            }
            Body::Promise { chosen, after, entries, .. } if self.rule == Rule::PromiseTells => {
                entries.clear();
                *chosen = *after;
            }
            Body::Accepted { up_to, is_missing, number, .. } => match (self.rule, proposed) {
                (Rule::NoGaps, Some(p)) if *is_missing => (*up_to, *is_missing) = (p.end, false),
                (Rule::NumbersGrow, _) => *number = 0,
                _ => {}
            },
            _ => {}
        }
    }

    /// Mutates an operation that the gateway sends to a partition.
    fn ask(&self, partition: PartitionId, attempt: u32, work: &mut Work) {
        match work {
            Work::Do(ticket, action) => match (self.rule, action) {
                (Rule::NumberStays, _) => ticket.number += u64::from(attempt - 1) << 32,
                (Rule::VersionsCompared, Action::Lock { keys, .. } | Action::Commit { keys, .. }) => {
                    keys.iter_mut().for_each(|k| k.1 = Seen::Any);
                }
                (Rule::ReadsLocked, Action::Lock { keys, .. } | Action::Commit { keys, .. }) => {
                    keys.retain(|k| k.2 != Intent::Keep);
                }
                _ => {}
            },
            Work::End(tx, commits) if self.rule == Rule::EndAsDecided => {
                *commits &= tx.partition == partition
            }
            _ => {}
        }
    }

    /// Delivers the forged inbound messages. Returns whether there were any.
    fn hear_more(&mut self) -> bool {
        let more = mem::take(&mut self.told);
        let has_more = !more.is_empty();
        for (from, message) in more {
            self.node.handle_message(self.now, from, message);
        }
        has_more
    }
}

impl Machine for Broken {
    const IS_REPLICATED: bool = true;

    fn new(settings: &Settings, me: NodeRef, seed: u64, now: Time) -> Broken {
        Broken {
            node: <DhtNode as Machine>::new(settings, me, seed, now),
            me,
            rule: settings.broken.expect("the run says which rule is broken").rule,
            now,
            told: VecDeque::new(),
            said: VecDeque::new(),
            proposed: BTreeMap::new(),
            question: 0,
            again: VecDeque::new(),
            filled: BTreeMap::new(),
            shown: Shown::default(),
        }
    }
    fn hears(&self, ring: Option<RingId>, message: &Message) -> bool {
        self.node.hears(ring, message)
    }
    fn handle_message(&mut self, now: Time, from: NodeRef, message: Message) {
        self.now = now;
        let message = self.hear(from, message);
        self.node.handle_message(now, from, message);
    }
    fn handle_request(&mut self, now: Time, id: RequestId, request: Request) {
        self.now = now;
        self.node.handle_request(now, id, request);
    }
    fn handle_connection_lost(&mut self, now: Time, peer: NodeRef) {
        self.now = now;
        self.node.handle_connection_lost(now, peer);
    }
    fn handle_timeout(&mut self, now: Time) {
        self.now = now;
        self.node.handle_timeout(now);
        while let Some((_, from, message)) = self.again.pop_front_if(|a| a.0 <= now) {
            self.node.handle_message(now, from, message);
        }
    }
    fn poll_effect(&mut self) -> Option<Effect> {
        loop {
            if let Some(said) = self.said.pop_front() {
                return Some(said);
            }
            match self.node.poll_effect() {
                Some(Effect::Send { to, message, trace }) => {
                    if let Some(message) = self.tell(to, message) {
                        return Some(Effect::Send { to, message, trace });
                    }
                }
                None if self.hear_more() => {}
                other => return other,
            }
        }
    }
    fn next_timeout(&self) -> Option<Time> {
        let again = self.again.front().map(|a| a.0);
        self.node.next_timeout().into_iter().chain(again).min()
    }
    fn partitions(&self) -> impl Iterator<Item = &Partition> + Clone {
        self.node.partitions()
    }
    fn suspect_wrongly(&mut self, now: Time, dice: u64) {
        self.node.suspect_for_tests(now, dice);
    }
    fn has_no_transactions(&self) -> bool {
        self.node.has_no_transactions()
    }
    fn describe(&self) -> String {
        self.node.describe()
    }
}
