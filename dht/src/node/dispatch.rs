//! Dispatches peer messages to the node's components, and drains the queues between those components.

use super::DhtNode;
use crate::api::{Event, Failure, Phase, Reply};
use crate::death_proof::Shown;
use crate::snapshot_transfer::Fillings;
use crate::gateway::{Asker, End};
use crate::inspection;
use crate::leaving;
use crate::listing;
use crate::message::{Denial, Message, Outcome};
use crate::partition::Caller;
use crate::replicas::News;
use crate::forced_recovery;
use core::time::Duration;
use ring::members::{MemberEvent, MembersOutput};
use ring::{NodeId, NodeRef};
use store::Answer;

/// The most queued items handled in one call. A single node runs whole transactions through these queues,
/// which would starve its other clients. The remainder waits for the next loop iteration.
const LOCAL_PER_TURN: usize = 8192;
/// How often a node updates the load figures that it gossips.
const LOAD_INTERVAL: Duration = Duration::from_secs(1);

impl DhtNode {
    pub(super) fn dispatch(&mut self, from: NodeRef, message: Message) {
        let ctx = &mut self.ctx;
        // No valid peer names a partition that the ring does not have, or any partition to a node without a
        // ring.
        if message.partition().is_some_and(|p| ctx.ring.is_none() || !ctx.partitions.contains(p)) {
            return;
        }
        match message {
            Message::Join { info, replication_factor, has_ring } => {
                if info.node == from && from.id != ctx.me.id {
                    let lets_in = self.leaving.lets_in(ctx);
                    self.joining.on_join(ctx, &self.replicas, info, replication_factor, has_ring, lets_in);
                }
            }
            Message::JoinAccepted(welcome) => {
                if self.joining.on_join_accepted(ctx, &mut self.replicas, from.addr, welcome) {
                    self.forget_ring();
                }
            }
            Message::JoinDenied(refusal) => self.joining.on_join_denied(ctx, from, refusal),
            Message::Knock { info, members } => {
                self.joining.on_knock(ctx, &mut self.replicas, from, &info, members);
            }
            Message::KnockDenied(info) => self.joining.on_knock_denied(ctx, &self.replicas, from, &info),
            Message::Dissolve { ring, other, at } => {
                if ctx.ring == Some(ring) && ring != other {
                    leaving::give_up(ctx, ring, other, at);
                    self.end_ring();
                }
            }
            Message::Gossip(gossip) => {
                if ctx.ring.is_some() {
                    ctx.members.handle_gossip(ctx.now, from, gossip);
                }
            }
            Message::Chord(message) => self.routing.on_message(ctx, from, message),
            Message::WhoIsThere { nonce } => ctx.send(from, Message::ThisIs { nonce }),
            Message::ThisIs { nonce } => {
                let shown = self.deaths.on_this_is(ctx, from, nonce);
                self.on_shown(shown);
            }
            Message::Log { partition, message } => {
                if ctx.phase != Phase::Left {
                    self.replicas.on_log(ctx, from, partition, message);
                }
            }
            Message::Confirm { question } => {
                let number = ctx.process.number(from.id);
                ctx.send(from, Message::Confirmed { question, number });
            }
            Message::Confirmed { question, number } => {
                self.replicas.on_confirmed(ctx, from.id, question, number)
            }
            Message::Attempt { partition, operation, attempt, waits, number, work } => {
                let is_traced = ctx.trace.is_some();
                let caller = Caller { node: from, operation, attempt, waits, number, is_traced };
                self.replicas.on_attempt(ctx, partition, caller, work);
            }
            Message::Answered { operation, attempt, outcome } => {
                self.gateway.on_answered(ctx, from, operation, attempt, outcome);
            }
            Message::FillMe { partition } => {
                self.fillings.give(ctx, &mut self.replicas, partition, from);
            }
            Message::Part { partition, filling, part, snapshot } => {
                self.fillings.on_part(ctx, &mut self.replicas, from, (partition, filling), part, snapshot);
            }
            Message::Took { partition, filling, parts, whole_at } => {
                let of = (partition, filling);
                if self.fillings.on_took(ctx, &mut self.replicas, from, of, parts, whole_at) {
                    self.replicas.close_tables(ctx, partition);
                    self.moving.look_at(ctx, partition);
                }
            }
            Message::Leads { partitions } => self.replicas.learn_leader(ctx, from, partitions),
            Message::Inspect { inspection, key } => {
                let sight = inspection::sight(ctx, &self.replicas, &key);
                ctx.send(from, Message::Inspected { inspection, sight });
            }
            Message::Inspected { inspection, sight } => {
                self.inspections.on_inspected(ctx, from, inspection, sight);
            }
            Message::List { listing } => {
                let listed = listing::own(ctx, &self.replicas);
                ctx.send(from, Message::Listed { listing, listed });
            }
            Message::Listed { listing, listed } => self.listings.on_listed(ctx, from.id, listing, listed),
            Message::Survey { survey } => forced_recovery::answer(ctx, &self.replicas, from, survey),
            Message::Surveyed { survey, holdings, is_last } => {
                self.salvages.on_surveyed(ctx, from, survey, holdings, is_last);
            }
            Message::Salvage { partition, lost, begin } => {
                forced_recovery::go_on_alone(ctx, &mut self.replicas, partition, lost, begin);
            }
        }
    }

    /// Drops the state that belongs to this node's previous ring.
    pub(super) fn forget_ring(&mut self) {
        self.gateway.forget_ring(&mut self.ctx);
        self.fillings = Fillings::default();
    }

    /// Replies to all pending requests after this node's ring was dissolved.
    pub(super) fn end_ring(&mut self) {
        self.replicas.clear(&mut self.ctx);
        self.leaving.give_up(&mut self.ctx);
        self.gateway.forget_ring(&mut self.ctx);
    }

    /// Passes queued items between components until the queues are empty or the budget is used up.
    pub(super) fn settle(&mut self) {
        for _ in 0..LOCAL_PER_TURN {
            self.ctx.trace = None;
            if let Some((message, trace)) = self.ctx.local.pop_front() {
                self.ctx.trace = trace;
                let me = self.ctx.me;
                self.dispatch(me, message);
            } else if let Some((partition, ticket, answer)) = self.ctx.heard.pop_front() {
                self.gateway.on_heard(&mut self.ctx, partition, ticket, answer);
            } else if let Some((name, index)) = self.gateway.near.pop_front() {
                self.gateway.read_here(&mut self.ctx, &self.replicas, name, index);
            } else if let Some((asker, end)) = self.gateway.ended.pop_front() {
                self.on_end(asker, end);
            } else if let Some(news) = self.replicas.news.pop() {
                self.on_news(news);
            } else if let Some(output) = self.ctx.members.poll_output() {
                self.on_members(output);
            } else {
                break;
            }
        }
        self.routing.follow(&mut self.ctx);
        self.moving.on_circle(&self.ctx);
        self.ctx.trace = None;
    }

    pub(super) fn on_end(&mut self, asker: Asker, end: End) {
        let ctx = &mut self.ctx;
        match asker {
            Asker::Client(id) => {
                if is_acknowledged_write(&end) {
                    ctx.members.set_has_data(true);
                }
                ctx.reply(id, reply(end));
            }
            Asker::Job(job, part) => self.tx.on_end(ctx, &mut self.gateway, job, part, end),
            Asker::Watch(partition, tx) => {
                self.watches.on_stands(ctx, &mut self.replicas, (partition, tx), &end);
            }
            Asker::Orphan(tx, part) => {
                self.watches.on_orphan(ctx, &mut self.replicas, &mut self.gateway, (tx, part), &end);
            }
            Asker::Compaction(partition) => self.reclaim.on_end(partition),
            Asker::Lane(_) | Asker::Ack => {}
        }
    }

    pub(super) fn on_news(&mut self, news: News) {
        let ctx = &mut self.ctx;
        match news {
            News::Lacks(partition, from) => self.fillings.ask(ctx, partition, from),
            News::Changed(partition) => {
                self.moving.look_at(ctx, partition);
                self.moving.expect_strays(ctx);
            }
            News::Transactions(partition) => self.watches.look_at(ctx, partition),
        }
    }

    pub(super) fn on_shown(&mut self, shown: Shown) {
        let ctx = &mut self.ctx;
        match shown {
            Shown::Nothing => {}
            Shown::Replaced(by) => {
                ctx.phase = Phase::Left;
                ctx.announce(Event::Replaced { by });
                self.replicas.clear(ctx);
            }
            Shown::Dead(nodes) => {
                for node in nodes {
                    if ctx.process.prove_dead(node.id) {
                        ctx.announce(Event::ProvedDead(node));
                        self.replicas.lose(ctx, node.id);
                        self.replicas.recount(ctx, node.id);
                    }
                }
            }
        }
    }

    /// Handles `first` and all further outputs of the member table. One message can report hundreds of nodes,
    /// so the placement is refreshed only once, at the end.
    fn on_members(&mut self, first: MembersOutput) {
        let (mut next, mut has_news) = (Some(first), false);
        while let Some(output) = next {
            has_news |= matches!(output, MembersOutput::Event(_));
            match output {
                MembersOutput::Send(to, gossip) => self.ctx.send(to, Message::Gossip(gossip)),
                MembersOutput::Event(event) => self.on_member(event),
            }
            next = self.ctx.members.poll_output();
        }
        if has_news {
            self.ctx.refresh_circle();
        }
    }

    fn on_member(&mut self, event: MemberEvent) {
        type Tell = fn(NodeRef) -> Event;
        let (id, tells): (NodeId, Option<Tell>) = match event {
            MemberEvent::Up(id) => (id, Some(Event::MemberUp)),
            MemberEvent::Refuted(id) => (id, Some(Event::MemberUp)),
            MemberEvent::Updated(id) => (id, None),
            MemberEvent::Suspected(id) => (id, Some(Event::MemberSuspected)),
            MemberEvent::Dead(id) => (id, Some(Event::MemberDead)),
            MemberEvent::Left(id) => (id, Some(Event::MemberLeft)),
        };
        let ctx = &mut self.ctx;
        let node = ctx.members.get(id).map(|m| m.info.node);
        if let (Some(node), Some(tell)) = (node, tells) {
            ctx.announce(tell(node));
        }
        if let (MemberEvent::Up(_), Some(node)) = (event, node) {
            // Earlier members at the same address may be dead, and a probe can now prove it.
            let at_address = ctx.members.iter().map(|m| m.info.node).filter(|n| n.addr == node.addr);
            let before: Vec<NodeRef> =
                at_address.filter(|n| n.id != id && !ctx.process.is_dead(n.id)).collect();
            for n in before {
                self.deaths.miss(ctx, n);
                // Do not rely on the earlier member until it responds again.
                ctx.members.connection_lost(ctx.now, n.id);
            }
        }
        if matches!(event, MemberEvent::Suspected(_) | MemberEvent::Dead(_) | MemberEvent::Left(_)) {
            self.replicas.lose(ctx, id);
            self.gateway.lose(ctx, id);
            self.fillings.lose(&mut self.replicas, id);
            if let Some(node) = node
                && !matches!(event, MemberEvent::Left(_))
            {
                self.deaths.miss(ctx, node);
            }
        }
        match event {
            MemberEvent::Dead(_) | MemberEvent::Left(_) => self.routing.lose(ctx, id),
            MemberEvent::Refuted(_) => {
                let info = ctx.members.get(id).map(|m| m.info.clone());
                info.iter().for_each(|info| self.routing.meet(ctx, info));
            }
            MemberEvent::Up(_) | MemberEvent::Updated(_) | MemberEvent::Suspected(_) => {}
        }
        if matches!(event, MemberEvent::Left(_)) {
            // A member's own statement that it no longer votes is as good as a proof of death.
            if ctx.process.prove_dead(id) {
                self.replicas.recount(ctx, id);
            }
            self.replicas.close_tables_everywhere(ctx);
        }
    }

    /// Gossips this node's load, closes dead sessions, and bootstraps again if the empty ring was lost.
    pub(super) fn look_after_ring(&mut self) {
        let ctx = &mut self.ctx;
        if ctx.now < self.next_load || !matches!(ctx.phase, Phase::Member | Phase::Leaving) {
            return;
        }
        self.next_load = ctx.now + LOAD_INTERVAL;
        self.deaths.miss_replaced(ctx);
        let gone = ctx.members.iter().filter(|m| ctx.is_gone(m.info.node.id)).count();
        if core::mem::replace(&mut self.gone, gone) < gone {
            self.replicas.close_tables_everywhere(ctx);
        }
        let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
        let (keys, bytes) = (count(self.replicas.keys()), count(self.replicas.bytes()));
        let replicas = u32::try_from(self.replicas.iter().count()).unwrap_or(u32::MAX);
        // Report a full node only after two checks in a row, since in-flight data can fill it briefly.
        let is_full_now = self.replicas.is_full(ctx);
        let is_full = core::mem::replace(&mut self.was_full, is_full_now) && is_full_now;
        let (late_ms, packet_bytes) = (self.pace.late_ms(ctx.now), self.pace.packet_bytes(ctx));
        ctx.members.update_me(ctx.now, |m| {
            (m.keys, m.bytes, m.replicas, m.is_full) = (keys, bytes, replicas, is_full);
            (m.late_ms, m.packet_bytes) = (late_ms, packet_bytes);
        });
        ctx.refresh_circle();
        if self.joining.mend_ring(ctx, &mut self.replicas) {
            self.forget_ring();
        }
    }
}

/// Whether a client is told that its write was applied. A gateway without a replica learns only from this
/// that its ring has data.
fn is_acknowledged_write(end: &End) -> bool {
    let End::Outcome(Outcome::Applied(answer)) = end else { return false };
    matches!(answer, Answer::Done { .. }) || matches!(answer, Answer::Edited(edited) if edited.is_ok())
}

/// Converts the result of an operation into the client's reply.
fn reply(end: End) -> Reply {
    match end {
        End::Outcome(Outcome::Read { version, value }) => {
            // A missing key has no version for clients.
            Reply::Value { version: if value.is_some() { version } else { 0 }, value }
        }
        End::Outcome(Outcome::Applied(Answer::Done { version, value })) => Reply::Changed { version, value },
        End::Outcome(Outcome::Applied(Answer::Refused { refusal, version, value })) => {
            Reply::Refused { refusal, version, value }
        }
        End::Outcome(Outcome::Applied(Answer::Edited(edited))) => Reply::Edited(edited),
        End::Outcome(Outcome::Looked(looked)) => Reply::Looked(looked),
        End::Denied(Denial::Locked) => {
            Reply::Refused { refusal: store::Refusal::Locked, version: 0, value: None }
        }
        End::Denied(Denial::Full) => Reply::Failed(Failure::Full),
        End::Denied(_) | End::Outcome(_) => Reply::Failed(Failure::Busy),
        End::Unavailable(waited) => Reply::Failed(Failure::Unavailable { waited }),
        End::Unknown(waited) => Reply::Failed(Failure::Unknown { waited }),
    }
}
