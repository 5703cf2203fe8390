//! A client that makes stale reads beside every workload. The cluster checks the answers: see
//! [`crate::stale`].

use super::Run;
use crate::cluster::SimTimer;
use crate::collections::SeenRange;
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::rng::{RngStream, SimRng};
use crate::run_kind::Scenario;
use messages::collections::QueryData;
use messages::stale::{StaleTarget, Staleness};
use messages::{Reply, Request, RequestId};
use std::collections::BTreeMap;
use store::Key;
use store::collection::{KeyRange, PageBudget, RangeQuery};

/// The state of that client. It does not wait for answers.
#[derive(Debug)]
pub(super) struct StaleReader {
    draw: SimRng,
    /// What it reads: a key or collection that was written recently.
    target: Option<(Key, bool)>,
    /// The collection of each open read of one.
    open_ranges: BTreeMap<RequestId, Key>,
}

impl StaleReader {
    pub(super) fn new(seed: u64) -> StaleReader {
        StaleReader {
            draw: SimRng::new(seed, RngStream::StaleReads),
            target: None,
            open_ranges: BTreeMap::new(),
        }
    }
}

impl<M: Machine> Run<M> {
    /// Schedules the next stale read. There are none where forced recovery may lose acknowledged writes.
    pub(super) fn schedule_stale_read(&mut self) {
        if M::IS_REPLICATED
            && self.is_loading
            && !matches!(
                self.settings.scenario,
                Scenario::Salvage | Scenario::Commits | Scenario::Deltas | Scenario::Listings
            )
        {
            let pause = self.stale_reader.draw.heavy_tailed(self.settings.think_time);
            self.cluster.schedule(pause, SimTimer::StaleRead);
        }
    }

    pub(super) fn issue_stale_read(&mut self) -> Result<(), Violation> {
        self.schedule_stale_read();
        self.read_stale()
    }

    /// Makes one stale read at any node.
    pub(super) fn read_stale(&mut self) -> Result<(), Violation> {
        let reader = &mut self.stale_reader;
        if reader.target.is_none() || reader.draw.chance(400) {
            reader.target = self.cluster.stale_checker().last_written();
        }
        // Paused and leaving nodes get requests too.
        let nodes: Vec<_> = self.cluster.processes().map(|p| p.me).collect();
        let (Some(node), Some((name, is_collection))) = (reader.draw.pick(&nodes), reader.target.clone())
        else {
            return Ok(());
        };
        let whole = PageBudget { keys_max: u64::MAX, bytes_max: u64::MAX };
        let target = match is_collection {
            true => StaleTarget::Page(name.clone(), RangeQuery::of(KeyRange::all()), whole),
            false => StaleTarget::Key(name.clone()),
        };
        let age_max = reader.draw.chance(300).then(|| reader.draw.millis(0, 4000));
        let staleness = Staleness { age_max, prefers_current: reader.draw.chance(150) };
        let id = self.cluster.request(node.id, Request::ReadStale { target: Box::new(target), staleness })?;
        if is_collection {
            reader.open_ranges.insert(id, name);
        }
        Ok(())
    }

    /// Adds a stale range to its collection's history, whose checker compares it with the events up to its
    /// revision.
    pub(super) fn on_stale_reply(&mut self, id: RequestId, reply: Option<&Reply>) {
        if let Some(name) = self.stale_reader.open_ranges.remove(&id)
            && let Some(Reply::Queried(result)) = reply.map(Reply::without_age)
            && let Ok(result) = &**result
            && let QueryData::Page(page) = &result.data
        {
            self.collections
                .saw_range(&name, SeenRange { revision: page.revision, items: page.items.clone() });
        }
    }
}
