//! Runs consumers of every change beside a workload, and an operator who changes the rules of the history.
//! See [`crate::consumer`].

use super::{HEAL_TIME, POLL_INTERVAL, Run};
use crate::cluster::SimTimer;
use crate::consumer::{Consumer, ConsumerCounts, Excuses};
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::rng::{RngStream, SimRng};
use crate::run_kind::Scenario;
use crate::settings::Settings;
use core::time::Duration;
use messages::compat::Capability;
use messages::key_watch::Share;
use messages::{Reply, Request, RequestId};
use ring::{NodeId, PartitionId, Partitions, Space};
use std::collections::BTreeMap;
use store::Key;
use store::history::{Rule, Rules, Scope};

/// How often the nodes get the rules, as they would from the ring's own collection.
const RULES_INTERVAL: Duration = Duration::from_millis(700);
/// The number of the consumer of whole transactions that is slow.
const SLOW_WHOLE: usize = 7;

/// The consumers of a run.
#[derive(Debug)]
pub(super) struct Consumers {
    draw: SimRng,
    /// Each with the node that it uses. The number after theirs is that of the operator.
    all: Vec<(Consumer, Option<NodeId>)>,
    /// The number of each open request's sender.
    open: BTreeMap<RequestId, usize>,
    rules: Rules,
    excuses: Excuses,
    /// What a check has found.
    failure: Option<String>,
}

fn generous_rule(scope: Scope, revision: u64) -> Rule {
    let (created, changed) = (revision, revision);
    Rule { scope, prefix: Key::new(b""), created, changed, retention_ms: 1 << 40, bytes_max: 1 << 40 }
}

impl Consumers {
    pub(super) fn new(settings: &Settings, has_replicas: bool) -> Consumers {
        let mut draw = SimRng::new(settings.seed, RngStream::Consumers);
        let space = Space::new(settings.config.replication_factor).expect("the settings are valid");
        let partitions = Partitions::new(space, settings.config.partitions).expect("the settings are valid");
        let parts = settings.config.partitions.min(2);
        let kinds: [(Scope, &[&str], Share); 7] = [
            (Scope::Keys, &[""], Share::ALL),
            (Scope::Collections, &[""], Share::ALL),
            (Scope::Keys, &[""], Share { part: 1, parts }),
            (Scope::Keys, &[""], Share { part: parts, parts }),
            (Scope::Keys, &["c", "g1", "k1"], Share::ALL),
            (Scope::Collections, &[""], Share { part: parts, parts }),
            (Scope::Collections, &["c1", "m", "t"], Share::ALL),
        ];
        let consumer = |(scope, prefixes, share): (Scope, &[&str], Share)| {
            let (events_max, lists) = (draw.pick(&[1, 4, 12, 1000]).unwrap_or(1), draw.chance(700));
            (Consumer::new(partitions, scope, prefixes, share, events_max, lists), None)
        };
        let mut all: Vec<_> = if has_replicas && settings.has_consumers() {
            kinds.into_iter().map(consumer).collect()
        } else {
            Vec::new()
        };
        let excuses = Excuses {
            has_tight_rules: draw.chance(400),
            has_memory_limit: settings.config.memory_bytes_max < usize::MAX,
            was_salvaged: false,
            may_replace_data: matches!(
                settings.scenario,
                Scenario::Salvage | Scenario::Commits | Scenario::Autoscaler
            ),
        };
        if !all.is_empty() && (settings.scenario.uses_transactions() || settings.scenario == Scenario::Deltas)
        {
            for (number, prefixes) in (1..).zip([&[""][..], &[""][..], &["g", "tb1", "tb2", "tl", "tr"][..]])
            {
                let (events_max, lists) = (draw.pick(&[1, 4, 1000]).unwrap_or(1), draw.chance(500));
                let consumer =
                    Consumer::new(partitions, Scope::Keys, prefixes, Share::ALL, events_max, lists);
                let own_draw = SimRng::new(settings.seed ^ (number << 48), RngStream::Consumers);
                all.push((consumer.of_whole_transactions(own_draw), None));
            }
        }
        let rules = Rules {
            revision: 1,
            all: vec![generous_rule(Scope::Keys, 1), generous_rule(Scope::Collections, 1)],
        };
        Consumers { draw, all, open: BTreeMap::new(), rules, excuses, failure: None }
    }

    /// From now on, a consumer may lose its position to a salvage.
    pub(super) fn note_salvage(&mut self) {
        self.excuses.was_salvaged = true;
    }

    pub(super) fn counts(&self) -> ConsumerCounts {
        let mut counts = ConsumerCounts::new();
        for (name, count) in self.all.iter().flat_map(|(consumer, _)| &consumer.counts) {
            *counts.entry(name.clone()).or_default() += count;
        }
        counts
    }

    /// Gives the rule of a scope other limits, or removes it, or adds it again.
    fn change_rule(&mut self, scope: Scope, is_generous: bool) {
        let (revision, draw) = (self.rules.revision + 1, &mut self.draw);
        let former = self.rules.all.extract_if(.., |rule| rule.scope == scope).next();
        let rule = Rule {
            created: former.map_or(revision, |former| former.created),
            ..generous_rule(scope, revision)
        };
        let rule = match draw.below(6) {
            _ if is_generous => Some(rule),
            0 => None,
            1 => Some(generous_rule(scope, revision)),
            2 => Some(Rule { retention_ms: draw.between(100, 2000), ..rule }),
            3 => Some(Rule { bytes_max: draw.between(300, 5000), ..rule }),
            _ => Some(rule),
        };
        self.rules.all.extend(rule);
        self.rules.all.sort_by_key(|rule| rule.scope);
        self.rules.revision = revision;
    }
}

impl<M: Machine> Run<M> {
    pub(super) fn start_consumers(&mut self) {
        if !self.consumers.all.is_empty() {
            (0..=self.consumers.all.len())
                .for_each(|n| self.cluster.schedule(Duration::ZERO, SimTimer::Consumer(n)));
        }
    }

    /// Sends a consumer's next request. It changes its node after a failure, and now and then without one.
    pub(super) fn continue_consumer(&mut self, number: usize) -> Result<(), Violation> {
        let Consumers { draw, all, open, failure, .. } = &mut self.consumers;
        if let Some(text) = failure.take() {
            return violated("changes", text);
        }
        let Some((consumer, node)) = all.get_mut(number) else { return self.send_rules(number) };
        if node.is_none() || draw.chance(20) {
            // Several often share a node, and so its feeds.
            let nodes: Vec<NodeId> = self.cluster.processes().map(|p| p.me.id).collect();
            *node = if draw.chance(500) { nodes.first().copied() } else { draw.pick(&nodes) };
        }
        let process = self.cluster.processes().find(|p| Some(p.me.id) == *node);
        let level = process.and_then(|p| p.machine.core()).map(dht::DhtNode::feature_level);
        if !consumer.prepare_for(level.is_some_and(|level| level.has(Capability::WholeTransactions))) {
            *node = None;
        }
        match node {
            Some(node) => drop(open.insert(self.cluster.request(*node, consumer.request())?, number)),
            None => self.cluster.schedule(POLL_INTERVAL, SimTimer::Consumer(number)),
        }
        Ok(())
    }

    fn send_rules(&mut self, number: usize) -> Result<(), Violation> {
        let consumers = &mut self.consumers;
        if self.is_loading && consumers.excuses.has_tight_rules && consumers.draw.chance(250) {
            let scope = if consumers.draw.chance(500) { Scope::Keys } else { Scope::Collections };
            consumers.change_rule(scope, false);
        }
        let nodes: Vec<NodeId> = self.cluster.serving().iter().map(|node| node.id).collect();
        for node in nodes {
            // Some nodes keep an old copy for a while.
            if self.cluster.processes().any(|p| p.me.id == node && !p.is_paused && p.machine.core().is_some())
                && consumers.draw.chance(800)
            {
                let id = self.cluster.request(node, Request::SetHistoryRules(consumers.rules.clone()))?;
                consumers.open.insert(id, number);
            }
        }
        self.cluster.schedule(RULES_INTERVAL, SimTimer::Consumer(number));
        Ok(())
    }

    pub(super) fn is_consumer_request(&self, id: RequestId) -> bool {
        self.consumers.open.contains_key(&id)
    }

    pub(super) fn on_consumer_reply(&mut self, id: RequestId, reply: Option<Reply>) {
        let Consumers { draw, all, open, failure, excuses, .. } = &mut self.consumers;
        let Some((number, (consumer, node))) = open.remove(&id).and_then(|n| Some((n, all.get_mut(n)?)))
        else {
            return;
        };
        // Three are slow, and now and then absent, so the others leave them behind.
        let mut pause = Duration::ZERO;
        let is_slow = number < 2
            || consumer.is_of_whole_transactions()
                && number == SLOW_WHOLE
                && matches!(reply, Some(Reply::KeyChanges(_)));
        if is_slow && self.is_loading {
            pause = if draw.chance(50) { draw.millis(1000, 6000) } else { draw.millis(0, 300) };
        }
        let is_cut_off =
            matches!(&reply, Some(Reply::KeyChanges(changes)) if !changes.unreachable.is_empty());
        if is_cut_off || matches!(reply, None | Some(Reply::Failed(_) | Reply::PositionLost(_))) {
            (*node, pause) = (None, POLL_INTERVAL * 3);
        }
        let at = self.cluster.timestamp().0;
        if let Some(Err(text)) =
            reply.map(|reply| consumer.on_reply(reply, at, self.cluster.applied_states(), *excuses))
        {
            failure.get_or_insert(format!("consumer {number}: {text}"));
        }
        self.cluster.schedule(pause, SimTimer::Consumer(number));
    }

    /// After healing, waits until each consumer has passed all that is applied now.
    pub(super) fn check_consumers(&mut self) -> Result<(), Violation> {
        let Some(ring) = self.cluster.ring().filter(|_| !self.consumers.all.is_empty()) else {
            return Ok(());
        };
        if self.consumers.excuses.has_tight_rules {
            [Scope::Keys, Scope::Collections]
                .into_iter()
                .for_each(|scope| self.consumers.change_rule(scope, true));
        }
        let (operations, mut heads) = (self.history.len(), BTreeMap::<PartitionId, u64>::new());
        for p in
            self.cluster.processes().filter(|p| p.ring == Some(ring)).flat_map(|p| p.machine.partitions())
        {
            let head = heads.entry(p.id).or_default();
            *head = p.log.chosen().max(*head);
        }
        let end = self.cluster.now() + self.settings.scaled(HEAL_TIME);
        while let Some(why) =
            self.consumers.all.iter().find_map(|(consumer, _)| consumer.why_behind(ring, &heads))
        {
            if self.cluster.now() > end {
                return violated("changes", format!("{why}\n{}", self.cluster.describe()));
            }
            self.run_for(POLL_INTERVAL)?;
        }
        let missed = self
            .consumers
            .all
            .iter()
            .find_map(|(c, _)| c.check_acknowledged(&self.history, operations).err());
        if let Some(text) = self.consumers.failure.take().or(missed) {
            return violated("changes", text);
        }
        // After a restore or a salvage, the versions in a copy no longer say which transactions it has.
        let is_replaced = self.clients.has_recovered() || self.consumers.excuses.was_salvaged;
        let txns = if is_replaced { &[][..] } else { self.clients.txns() };
        let wrong = self.consumers.all.iter().find_map(|(consumer, _)| consumer.check_marks(txns).err());
        wrong.map_or(Ok(()), |text| violated("whole transactions", text))
    }
}
