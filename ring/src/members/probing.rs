//! The step of the failure detector: whom to ping now, whom to suspect, whom to give up.
//!
//! All members of a small ring are watched; in a large one the neighbours by end, and a random one now and then.
//! Whoever is watched and does not answer is pursued at every step.
//!
//! Source: Das, Gupta, Motivala 2002, SWIM, section 3; Dadgar, Phillips, Currey 2018, Lifeguard.

use super::detector::{Pursuit, Verdict, micros};
use super::{Gossip, MemberEvent, MemberInfo, MemberState, Members};
use crate::ident::{NodeId, NodeRef};
use crate::time::Time;
use core::time::Duration;
use rand_chacha::ChaCha8Rng;
use rand_core::RngCore;
use std::collections::BTreeSet;

/// For so many times `dead_after` a member counts as having just come.
const NEW_FOR: u32 = 5;
/// While a crowd comes, the silence that means death is doubled so often.
const CROWD_PATIENCE: u32 = 3;

/// When the step does what, and to whom.
#[derive(Clone, Debug, Default)]
pub(super) struct Schedule {
    step: Option<Time>,
    round: Time,
    digest: Time,
    knock: Time,
    /// The dead one knocked at last.
    knocked: NodeId,
    /// Whether somebody is dead that may come back.
    has_dead: bool,
    /// Whether this node says something new of itself, which those that it watches hear at once.
    pub(super) has_own_news: bool,
    /// Whether the two lists below have to be made again.
    pub(super) is_stale: bool,
    /// Members, by id.
    members: Vec<NodeId>,
    /// Those of them that are pinged whenever they are silent.
    watched: Vec<NodeId>,
}

impl Members {
    /// When [`Members::handle_timeout`] is due; none while there is nobody to watch.
    pub fn next_timeout(&self) -> Option<Time> {
        let step = self.schedule.step?;
        Some(self.rests_until().map_or(step, |rest| step.max(rest)))
    }

    /// How long a member may be silent before it is pinged. Of two who heard each other at the same moment one asks first, and the
    /// other one has heard it then.
    fn patience(&self, id: NodeId) -> Duration {
        let interval = self.config.ping_interval;
        if id < self.me.node.id { interval } else { interval + interval / 8 }
    }

    /// Until when there is nothing to do, if all who are watched have answered and there is nothing to tell.
    fn rests_until(&self) -> Option<Time> {
        let s = &self.schedule;
        let is_pursued = |id: &NodeId| self.get(*id).is_some_and(|m| m.pursuit.is_some());
        if s.is_stale || s.has_own_news || self.news.is_urgent() || self.pursued.iter().any(is_pursued) {
            return None;
        }
        let mut until = if s.has_dead { s.digest.min(s.knock) } else { s.digest };
        for id in &s.watched {
            let m = self.get(*id)?;
            until = until.min(m.heard + self.patience(*id));
        }
        Some(until)
    }

    /// The moment of [`Members::next_timeout`] has come. How much later it is counts as this node's own stall.
    pub fn handle_timeout(&mut self, now: Time) {
        let Some(due) = self.next_timeout().filter(|due| *due <= now) else { return };
        if self.table.others.is_empty() || self.me.state == MemberState::Left {
            self.schedule.step = None;
            return;
        }
        self.schedule.step = Some(now + self.config.step());
        let stall = now.since(due);
        if stall >= self.config.step() {
            self.credit(now, stall);
        }
        self.refresh();
        self.pursue(now);
        self.watch(now);
        self.tell_own_news();
        if now >= self.schedule.round {
            self.schedule.round = now + 3 * self.config.step();
            self.spread(now);
        }
        if now >= self.schedule.knock {
            self.schedule.knock = now + self.config.knock_interval;
            self.knock_at_next(now);
        }
        if now >= self.schedule.digest {
            self.schedule.digest = now + self.config.digest_interval;
            self.compare(now);
        }
    }

    /// The connection to `peer` broke or could not be made: it is probed at once, directly and through others,
    /// and suspected sooner if nothing answers.
    pub fn connection_lost(&mut self, now: Time, peer: NodeId) {
        let probe_first = self.probe + 1;
        let Some(m) = self.table.others.get_mut(&peer).filter(|m| m.is_in_ring()) else { return };
        let heard = m.heard;
        let pursuit = m.pursuit.get_or_insert_with(|| Pursuit::new(&self.config, now, heard, probe_first));
        if pursuit.hint(now) {
            self.pursued.insert(peer);
            self.refresh();
            self.ping(now, peer);
            self.ask_others(peer);
        }
    }

    /// Sets the clock going, if it is not.
    pub(super) fn start(&mut self, now: Time) {
        if self.schedule.step.is_some() || self.me.state == MemberState::Left {
            return;
        }
        // Nodes that start together do not stay in step.
        let spread = micros(self.config.digest_interval).max(1);
        self.schedule.step = Some(now);
        self.schedule.digest = Time(now.0.saturating_add(self.rng.next_u64() % spread));
    }

    fn credit(&mut self, now: Time, stall: Duration) {
        for id in &self.pursued {
            if let Some(p) = self.table.others.get_mut(id).and_then(|m| m.pursuit.as_mut()) {
                p.credit(&self.config, now, stall);
            }
        }
    }

    /// Makes the lists of members and watched ones again after a change.
    fn refresh(&mut self) {
        if !core::mem::take(&mut self.schedule.is_stale) {
            return;
        }
        let members: Vec<NodeId> = self.iter().filter(|m| m.is_in_ring()).map(|m| m.info.node.id).collect();
        self.schedule.watched =
            if members.len() < self.config.watched_all_max { members.clone() } else { self.neighbours() };
        self.schedule.members = members;
        let has_dead = self.lost().next().is_some();
        self.schedule.has_dead = has_dead;
    }

    /// The nearest members by end, on both sides.
    fn neighbours(&self) -> Vec<NodeId> {
        let mut ring: Vec<_> = self.live_infos().map(|i| (i.end, i.node.id)).collect();
        ring.sort_unstable();
        let n = ring.len();
        let here = ring.iter().position(|(_, id)| *id == self.me.node.id).unwrap_or(0);
        let near: BTreeSet<NodeId> = (1..=self.config.neighbours_per_side)
            .flat_map(|d| [here + d, here + n.saturating_sub(d)])
            .filter_map(|at| ring.get(at % n).map(|(_, id)| *id))
            .filter(|id| *id != self.me.node.id)
            .collect();
        near.into_iter().collect()
    }

    /// Whether many have just come. They all connect to each other, and answer late. Whoever counted as dead for that would have its
    /// place given to the next newcomer, and one of the two would hold next to nothing.
    fn is_crowd_coming(&self, now: Time) -> bool {
        let new_for = self.config.dead_after.saturating_mul(NEW_FOR);
        let new = self.iter().filter(|m| m.is_in_ring() && now.since(m.since) < new_for);
        new.count() >= self.config.watched_all_max
    }

    fn pursue(&mut self, now: Time) {
        let suspects = self.pursued.iter().any(|id| self.is_suspected_or_dead(*id));
        let patience_min = if suspects && self.is_crowd_coming(now) { CROWD_PATIENCE } else { 0 };
        for id in core::mem::take(&mut self.pursued) {
            let relays = self.schedule.members.len();
            let Some(m) = self.table.others.get_mut(&id) else { continue };
            let Some(pursuit) = m.pursuit.as_ref() else { continue };
            let wants_indirect = pursuit.wants_indirect(&self.config, now);
            let is_early = m.may_answer_yet(&self.config, now);
            match pursuit.verdict(&self.config, now, m.is_suspected, m.patience.max(patience_min), relays > 1)
            {
                Verdict::Dead => {
                    self.declare_dead(now, id);
                    continue;
                }
                Verdict::Suspected if !m.is_suspected => {
                    m.is_suspected = true;
                    self.event(MemberEvent::Suspected(id));
                }
                Verdict::Suspected | Verdict::Open => {}
            }
            self.pursued.insert(id);
            if is_early {
                continue;
            }
            self.ping(now, id);
            if wants_indirect {
                self.ask_others(id);
            }
        }
    }

    fn declare_dead(&mut self, now: Time, id: NodeId) {
        let Some(m) = self.table.others.get_mut(&id) else { return };
        m.info.state = MemberState::Dead;
        m.since = now;
        m.is_suspected = false;
        m.pursuit = None;
        self.table.has_changed = true;
        self.schedule.is_stale = true;
        self.news.push(id, false);
        self.event(MemberEvent::Dead(id));
    }

    fn watch(&mut self, now: Time) {
        let is_silent = |id: &NodeId, least: Duration| {
            self.get(*id)
                .is_some_and(|m| m.is_in_ring() && m.pursuit.is_none() && now.since(m.heard) >= least)
        };
        if !self.schedule.watched.iter().any(|id| is_silent(id, self.patience(*id))) {
            return;
        }
        // Who would be next is pinged along with the others: that saves a turn, here and there.
        let soon = self.config.ping_interval / 2;
        let silent: Vec<NodeId> =
            self.schedule.watched.iter().filter(|id| is_silent(id, soon)).copied().collect();
        for id in silent {
            self.ping(now, id);
        }
    }

    fn tell_own_news(&mut self) {
        if !core::mem::take(&mut self.schedule.has_own_news) {
            return;
        }
        for id in self.schedule.watched.clone() {
            let Some(to) = self.get(id).map(|m| m.info.node) else { continue };
            self.send(to, Gossip::Table { members: vec![self.me.clone()], has_data: self.has_data });
        }
    }

    /// Carries news to random members. Whether those live others look after: with one more pursuer for each message a ring whose
    /// nodes are all slow would be kept slow by their questions.
    fn spread(&mut self, now: Time) {
        if !self.news.is_urgent() {
            return;
        }
        for id in self.sample(self.config.fanout, self.me.node.id) {
            if self.schedule.watched.contains(&id) {
                self.ping(now, id);
            } else {
                self.ask(now, id);
            }
        }
    }

    /// Compares tables with one random member, and takes the round trip to it.
    fn compare(&mut self, now: Time) {
        self.table.forget(&self.config, now);
        for id in self.sample(1, self.me.node.id) {
            let Some(to) = self.get(id).map(|m| m.info.node) else { continue };
            self.ping(now, id);
            self.send_digest(now, to);
        }
    }

    /// Pings a member; from then on it is pursued until it is heard.
    fn ping(&mut self, now: Time, id: NodeId) {
        let probe = self.probe + 1;
        let Some(m) = self.table.others.get_mut(&id).filter(|m| m.is_in_ring()) else { return };
        let heard = m.heard;
        let pursuit = m.pursuit.get_or_insert_with(|| Pursuit::new(&self.config, now, heard, probe));
        pursuit.pings = pursuit.pings.saturating_add(1);
        self.pursued.insert(id);
        self.ask(now, id);
    }

    /// Pings a member, and does not mind if it is silent.
    fn ask(&mut self, now: Time, id: NodeId) {
        let probe = self.next_probe();
        let Some(m) = self.table.others.get_mut(&id) else { return };
        m.on_pinged(now, probe);
        let to = m.info.node;
        let updates = self.news_for(id);
        self.send(to, Gossip::Ping { probe, updates, has_data: self.has_data });
    }

    /// Asks others to ping a member: first the one who last had an answer, then random ones.
    fn ask_others(&mut self, id: NodeId) {
        let Some(target) = self.get(id).map(|m| m.info.node) else { return };
        let voucher = self.get(id).and_then(|m| m.voucher).filter(|v| *v != id && self.is_live(*v));
        let mut relays: Vec<NodeId> = voucher.into_iter().collect();
        for relay in self.sample(self.config.indirect_probes, id) {
            if relays.len() < self.config.indirect_probes && !relays.contains(&relay) {
                relays.push(relay);
            }
        }
        for relay in relays {
            let Some(to) = self.get(relay).map(|m| m.info.node) else { continue };
            let probe = self.next_probe();
            if let Some(p) = self.table.others.get_mut(&id).and_then(|m| m.pursuit.as_mut()) {
                p.requests = p.requests.saturating_add(1);
            }
            let updates = self.news_for(relay);
            self.send(to, Gossip::PingRequest { probe, target, updates });
        }
    }

    /// Tells one that counts as dead here that it does, at most once per interval.
    pub(super) fn knock(&mut self, now: Time, id: NodeId) {
        if let Some(info) = self.get(id).map(|m| m.info.clone()) {
            self.tell_dead(now, info);
        }
    }

    /// Somebody calls dead whom we just heard: it is told, so that it refutes, and so is the teller.
    pub(super) fn dispute(&mut self, now: Time, teller: Option<NodeRef>, id: NodeId, incarnation: u64) {
        let Some(ours) = self.get(id).map(|m| m.info.clone()) else { return };
        let is_told =
            self.tell_dead(now, MemberInfo { incarnation, state: MemberState::Dead, ..ours.clone() });
        if let Some(teller) = teller.filter(|t| is_told && t.id != id) {
            self.send(teller, Gossip::Table { members: vec![ours], has_data: self.has_data });
        }
    }

    fn tell_dead(&mut self, now: Time, about: MemberInfo) -> bool {
        let Some(m) = self.table.others.get_mut(&about.node.id) else { return false };
        if m.knocked.is_some_and(|k| now.since(k) < self.config.knock_interval) {
            return false;
        }
        m.knocked = Some(now);
        let to = m.info.node;
        let probe = self.next_probe();
        let mut updates = vec![self.me.clone(), about];
        updates.extend(self.news_for(to.id).into_iter().filter(|i| i.node.id != self.me.node.id));
        self.send(to, Gossip::Ping { probe, updates, has_data: self.has_data });
        true
    }

    fn knock_at_next(&mut self, now: Time) {
        let dead = |id: &NodeId| self.get(*id).is_some_and(|m| m.info.state == MemberState::Dead);
        let after = (core::ops::Bound::Excluded(self.schedule.knocked), core::ops::Bound::Unbounded);
        let ids = self.table.others.range(after).chain(self.table.others.iter());
        let Some(next) = ids.map(|(id, _)| *id).find(dead) else { return };
        self.schedule.knocked = next;
        self.knock(now, next);
    }

    /// Tells as many members as there are news slots that this node has left.
    pub(super) fn say_goodbye(&mut self, now: Time) {
        self.schedule.is_stale = true;
        self.refresh();
        let mut to: BTreeSet<NodeId> = self.schedule.watched.iter().copied().collect();
        to.extend(self.sample(self.config.updates_per_message_max, self.me.node.id));
        for id in to {
            let Some(node) = self.get(id).map(|m| m.info.node) else { continue };
            let probe = self.next_probe();
            let updates = vec![self.me.clone()];
            self.send(node, Gossip::Ping { probe, updates, has_data: self.has_data });
        }
        self.schedule.step = None;
        tracing::debug!(node = %self.me.node, %now, "left the ring");
    }

    pub(super) fn next_probe(&mut self) -> u64 {
        self.probe = self.probe.saturating_add(1);
        self.probe
    }

    /// A random index below `n`, 0 if there is none.
    pub(super) fn draw(rng: &mut ChaCha8Rng, n: usize) -> usize {
        let n = u64::try_from(n).unwrap_or(u64::MAX).max(1);
        usize::try_from(rng.next_u64() % n).unwrap_or(0)
    }

    /// Up to `count` different random members without `except`, those not suspected first.
    fn sample(&mut self, count: usize, except: NodeId) -> Vec<NodeId> {
        let mut picked: Vec<NodeId> = Vec::with_capacity(count);
        let n = self.schedule.members.len();
        for attempt in 0..4 * count {
            let at = Members::draw(&mut self.rng, n);
            let Some(id) = self.schedule.members.get(at).copied() else { break };
            let is_fit =
                self.is_live(id) || (attempt >= 3 * count && self.get(id).is_some_and(|m| m.is_in_ring()));
            if picked.len() < count && id != except && is_fit && !picked.contains(&id) {
                picked.push(id);
            }
        }
        picked
    }
}
