//! Runs the watchers of plain keys beside a workload, and checks that their copies converge. See
//! [`crate::watcher`].

use super::{HEAL_TIME, POLL_INTERVAL, Run};
use crate::cluster::{Cluster, SimTimer};
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::rng::{RngStream, SimRng};
use crate::run_kind::Scenario;
use crate::settings::Settings;
use crate::watcher::{WatchCounts, Watcher};
use core::time::Duration;
use messages::{Reply, Request, RequestId};
use paxos::Index;
use ring::{NodeId, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use store::Key;
use store::recovery::recovery_id;

/// How many there are in a run that has any. Several often share a node, and so its polls.
const COUNT: usize = 4;

/// The watchers of a run.
#[derive(Debug)]
pub(super) struct Watchers {
    draw: SimRng,
    /// Each with the node that it uses.
    all: Vec<(Watcher, Option<NodeId>)>,
    /// The watcher of each open request.
    open: BTreeMap<RequestId, usize>,
    /// What a check has found.
    failure: Option<String>,
}

impl Watchers {
    pub(super) fn new(settings: &Settings) -> Watchers {
        let watcher = |_| (Watcher::new(&settings.config, settings.scenario != Scenario::Salvage), None);
        let has_watchers = settings.has_watchers || settings.mutation.is_some_and(|m| m.needs_watchers);
        Watchers {
            draw: SimRng::new(settings.seed, RngStream::Watchers),
            all: (0..if has_watchers { COUNT } else { 0 }).map(watcher).collect(),
            open: BTreeMap::new(),
            failure: None,
        }
    }

    pub(super) fn counts(&self) -> WatchCounts {
        let all = || self.all.iter().map(|(watcher, _)| watcher.counts);
        WatchCounts {
            changes: all().map(|c| c.changes).sum(),
            lost_positions: all().map(|c| c.lost_positions).sum(),
        }
    }
}

impl<M: Machine> Run<M> {
    pub(super) fn start_watchers(&mut self) {
        (0..self.watchers.all.len())
            .for_each(|n| self.cluster.schedule(Duration::ZERO, SimTimer::Watcher(n)));
    }

    /// Sends a watcher's next request. It changes its node after a failure, and now and then without one.
    pub(super) fn continue_watcher(&mut self, number: usize) -> Result<(), Violation> {
        let Watchers { draw, all, open, failure, .. } = &mut self.watchers;
        if let Some(text) = failure.take() {
            return violated("watches", text);
        }
        let (watcher, node) = &mut all[number];
        if node.is_none() || draw.chance(20) {
            let nodes = self.cluster.processes().map(|p| p.me.id);
            *node = draw.pick(&nodes.collect::<Vec<_>>());
        }
        match node {
            Some(node) => drop(open.insert(self.cluster.request(*node, watcher.request())?, number)),
            None => self.cluster.schedule(POLL_INTERVAL, SimTimer::Watcher(number)),
        }
        Ok(())
    }

    pub(super) fn is_watcher_request(&self, id: RequestId) -> bool {
        self.watchers.open.contains_key(&id)
    }

    pub(super) fn on_watcher_reply(&mut self, id: RequestId, reply: Option<Reply>) {
        let Watchers { draw, all, open, failure, .. } = &mut self.watchers;
        let Some((number, (watcher, node))) = open.remove(&id).and_then(|n| Some((n, all.get_mut(n)?)))
        else {
            return;
        };
        // The first watcher is slow, so the others leave it behind.
        let mut pause = if number == 0 && self.is_loading { draw.millis(0, 400) } else { Duration::ZERO };
        let is_cut_off =
            matches!(&reply, Some(Reply::KeyChanges(changes)) if !changes.unreachable.is_empty());
        if is_cut_off || matches!(reply, None | Some(Reply::Failed(_))) {
            (*node, pause) = (None, POLL_INTERVAL);
        }
        if let Some(reply) = reply {
            let taken = watcher.on_reply(reply, self.cluster.timestamp().0);
            let index_of = |id, version| index_of(&self.cluster, id, version);
            if let Err(text) = taken.and_then(|()| watcher.check_position(&self.history, index_of)) {
                *failure = Some(text);
            }
        }
        self.cluster.schedule(pause, SimTimer::Watcher(number));
    }

    /// After healing, waits until each copy equals what reads return.
    pub(super) fn check_watchers(&mut self) -> Result<(), Violation> {
        let end = self.cluster.now() + self.settings.scaled(HEAL_TIME);
        while let Some(difference) = self.watchers_difference()? {
            if self.cluster.now() > end {
                return violated("watches", format!("{difference}\n{}", self.cluster.describe()));
            }
            self.run_for(self.settings.config.watch_poll_timeout)?;
        }
        self.watchers.failure.take().map_or(Ok(()), |text| violated("watches", text))
    }

    fn watchers_difference(&mut self) -> Result<Option<String>, Violation> {
        if self.watchers.all.is_empty() {
            return Ok(None);
        }
        let copied = self.watchers.all.iter().flat_map(|(watcher, _)| watcher.copy().keys().cloned());
        let written = self.history.by_key().into_keys().chain(self.clients.keys());
        for key in copied.chain(written).collect::<BTreeSet<Key>>() {
            let Some(node) = self.watchers.draw.pick(&self.cluster.serving()) else {
                return Ok(Some("no node serves".to_owned()));
            };
            let id = self.call(node.id, Request::Get { key: key.clone() })?;
            while self.awaited.get(&id) == Some(&None) {
                self.advance()?;
            }
            let reply = self.take_reply(id).flatten();
            let Some(Reply::Value { value, version }) = reply else {
                return Ok(Some(format!("{key:?} was read as {reply:?}")));
            };
            let stored = value.zip(Some(version));
            let mut copies = self.watchers.all.iter().map(|(watcher, _)| watcher.copy().get(&key));
            if let Some(copy) = copies.find(|copy| *copy != stored.as_ref()) {
                return Ok(Some(format!("a watcher has {copy:?} for {key:?}, and the ring {stored:?}")));
            }
        }
        Ok(None)
    }
}

/// The log index of the entry that wrote a version, according to the replica that has decided the most.
///
/// A version is its index plus an offset, which a forced recovery or a repair raises by far more than a log's
/// length. A version from before that therefore has no index in the present log.
fn index_of<M: Machine>(cluster: &Cluster<M>, id: PartitionId, version: u64) -> Option<Index> {
    let replicas = cluster.processes().flat_map(|p| p.machine.partitions()).filter(|p| p.id == id);
    let replica = replicas.max_by_key(|p| p.log.chosen())?;
    let chosen = replica.log.chosen();
    let later_entries = replica.records.version_at(chosen).checked_sub(version)?;
    chosen.checked_sub(later_entries).filter(|index| recovery_id(*index) == recovery_id(chosen))
}
