//! The periods of the scenario `commits` in which all nodes are full, or the collection is at its quota.

use super::Run;
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::transactions::values::collection;
use messages::Request;
use messages::api::backup::BackupRequest;
use ring::Time;
use store::admin::AdminStep;

/// A limit that is reached now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Memory,
    Quota,
}

fn set_quota(quota_bytes: Option<u64>) -> Request {
    let step = AdminStep::SetQuota { quota_bytes };
    Request::Backup(Box::new(BackupRequest::Administer { collection: collection(), step }))
}

impl<M: Machine> Run<M> {
    /// Sometimes begins such a period, and ends the one that is over.
    pub(super) fn vary_limits(&mut self) -> Result<(), Violation> {
        let now = self.cluster.now();
        let is_over = |(_, until): &mut (Limit, Time)| *until <= now;
        if let Some((limit, _)) = self.limit.take_if(is_over) {
            return self.set_limit(limit, false);
        }
        if self.limit.is_some() || !self.settings.reaches_limits || !self.disturbs_clients(80) {
            return Ok(());
        }
        let draw = self.workload.draw();
        let has_memory_limit = self.settings.config.memory_bytes_max < usize::MAX;
        let limit = if has_memory_limit && draw.chance(600) { Limit::Memory } else { Limit::Quota };
        self.limit = Some((limit, now + draw.millis(100, 700)));
        self.set_limit(limit, true)
    }

    fn set_limit(&mut self, limit: Limit, is_reached: bool) -> Result<(), Violation> {
        if limit == Limit::Memory {
            self.cluster.set_memory_taken(is_reached);
        } else if let Some(node) = self.workload.draw().pick(&self.cluster.serving()) {
            self.open_quota_calls.insert(self.cluster.request(node.id, set_quota(is_reached.then_some(1)))?);
        }
        Ok(())
    }

    /// Removes a quota whose removal has failed under faults.
    pub(super) fn remove_quota(&mut self) -> Result<(), Violation> {
        if self.settings.reaches_limits {
            self.call_until_served(&set_quota(None))?;
        }
        Ok(())
    }
}
