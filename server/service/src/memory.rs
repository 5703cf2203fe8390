//! What `status` reports about memory: where it goes, and which nodes and collections are full.

use crate::availability::can_take_data;
use crate::finding_kind::{Finding, FindingKind};
use crate::info::ServerInfo;
use core::time::Duration;
use errors::{key_text, rounded_size_text};
use messages::api::{MemberView, NodeStatus};
use messages::collections::CollectionSummary;
use messages::{Reply, Request};
use proto::v1;
use ring::to_u64;
use runtime::budget::Budget;
use runtime::handle::NodeHandle;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

const MEMORY_FIX: &str = "delete keys, raise --max-memory or add nodes";
const MACHINE_FIX: &str = "delete keys, free memory on its machine or add nodes on other machines";
const MEMORY_OR_DISK_FIX: &str = "delete keys, raise --max-memory, free disk space or add nodes";
/// A node counts as full when less than this fraction of its memory for data is left, and the largest value
/// does not fit.
const FULL_DIVISOR: u64 = 20;
/// With less than this fraction left, it is nearly full.
const NEARLY_FULL_DIVISOR: u64 = 5;
const NAMES_MAX: usize = 8;
const LISTING_TIMEOUT: Duration = Duration::from_secs(2);
/// A listing is reused for this long for each collection and each member, so that frequent calls cost the
/// ring little.
const REUSE_TIME: Duration = Duration::from_millis(2);

pub(crate) fn to_proto(budget: &Budget) -> v1::Memory {
    let class = |(name, bytes): (&str, u64)| v1::MemoryClass { name: name.to_owned(), bytes };
    v1::Memory {
        data_bytes_max: to_u64(budget.data_bytes_max()),
        data_bytes_free: to_u64(budget.data_bytes_free()),
        classes: budget.usage().into_iter().map(class).collect(),
    }
}

fn list_text(names: &[String]) -> String {
    let (shown, rest) = names.split_at(names.len().min(NAMES_MAX));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    shown.join(", ") + &more
}

/// The members that are full, whose partitions refuse writes at every node, and the writes that were refused.
pub(crate) fn findings(s: &NodeStatus, members: &[MemberView], info: &ServerInfo) -> Vec<Finding> {
    let is_full =
        |free: u64, max: u64| free < (max / FULL_DIVISOR).min(to_u64(info.settings.core.value_bytes_max));
    let (own, mut out) = (to_proto(&info.budget), Vec::new());
    if is_full(own.data_bytes_free, own.data_bytes_max) {
        let [free, max] = [own.data_bytes_free, own.data_bytes_max].map(rounded_size_text);
        let addr = s.node.addr;
        let fix = if info.budget.withheld_bytes() > 0 { MACHINE_FIX } else { MEMORY_FIX };
        out.push(FindingKind::MemberFull.with(format!(
            "memory is full at {addr}: {free} of {max} is left for data, and larger writes are refused: {fix}"
        )));
    }
    // An impaired member has a finding of its own.
    let others =
        members.iter().filter(|m| m.info.node != s.node && can_take_data(m) && m.condition.takes_replicas());
    let full = others.map(|m| &m.info).filter(|m| {
        m.is_full || is_full(m.load.data_bytes_max.saturating_sub(m.load.data_bytes), m.load.data_bytes_max)
    });
    let addresses: Vec<String> = full.map(|m| m.node.addr.to_string()).collect();
    if !addresses.is_empty() {
        out.push(FindingKind::MemberFull.with(format!(
            "memory is full at {}, so writes are refused: {MEMORY_FIX}",
            list_text(&addresses)
        )));
    }
    let lacking = members
        .iter()
        .filter(|m| can_take_data(m) && m.info.leadership.as_ref().is_some_and(|l| l.lacks_index));
    let addresses: Vec<String> = lacking.map(|m| m.info.node.addr.to_string()).collect();
    if !addresses.is_empty() {
        out.push(FindingKind::IndexUnloaded.with(format!(
            "an index does not fit into memory at {}, so finds scan there: remove an index ('kvnode index list'), {MEMORY_FIX}",
            list_text(&addresses)
        )));
    }
    if s.writes_refused > 0 {
        let writes = if s.writes_refused == 1 { "write was" } else { "writes were" };
        let (lack, fix) = match s.durability.members_durable {
            0 => ("memory", MEMORY_FIX),
            _ => ("memory or disk space", MEMORY_OR_DISK_FIX),
        };
        out.push(FindingKind::WritesRefused.with(format!(
            "{} {writes} refused for lack of {lack} in the last minute: {fix}",
            s.writes_refused
        )));
    }
    out
}

/// Whether this node or another has little memory left for data.
pub(crate) fn is_nearly_full(members: &[MemberView], info: &ServerInfo) -> bool {
    let is_short = |free: u64, max: u64| free < max / NEARLY_FULL_DIVISOR;
    let mut others = members.iter().filter(|m| can_take_data(m)).map(|m| &m.info);
    is_short(to_u64(info.budget.data_bytes_free()), to_u64(info.budget.data_bytes_max()))
        || others.any(|m| {
            m.is_full
                || is_short(m.load.data_bytes_max.saturating_sub(m.load.data_bytes), m.load.data_bytes_max)
        })
}

/// A cache of the finding about collections that have reached their quotas, with the time until which it is
/// current. Computing the finding takes a listing of all collections.
#[derive(Debug, Default)]
pub(crate) struct FullQuotas(Mutex<(Option<Finding>, Option<Instant>)>);

impl FullQuotas {
    /// The finding, which is renewed first if it is out of date. A caller that asks continually accepts a
    /// listing that is older by `grace`. The lock is held during the listing, so that concurrent callers
    /// share one. If the listing fails, the last finding stays.
    pub(crate) async fn finding(
        &self,
        handle: &NodeHandle,
        s: &NodeStatus,
        grace: Duration,
    ) -> Option<Finding> {
        let asked_at = Instant::now();
        let (finding, current_until) = &mut *self.0.lock().await;
        // In an outage, `status` must not wait for other members.
        if s.members_suspected == 0
            && s.partitions_without_quorum == 0
            && current_until.is_none_or(|until| until + grace < asked_at)
        {
            let mut size = s.members_alive;
            if let Ok(Ok(Reply::Collections(listed))) =
                timeout(LISTING_TIMEOUT, handle.for_node().request(Request::ListCollections)).await
            {
                *finding = quota_finding(&listed.collections);
                size += listed.collections.len();
            }
            *current_until = Some(Instant::now() + REUSE_TIME * u32::try_from(size).unwrap_or(0));
        }
        finding.clone()
    }
}

pub(crate) fn quota_finding(collections: &[CollectionSummary]) -> Option<Finding> {
    let full = collections.iter().filter(|collection| collection.is_at_quota());
    let names: Vec<_> =
        full.map(|c| format!("\"{}\"", key_text(&String::from_utf8_lossy(c.name.as_bytes())))).collect();
    let fix = "delete keys, or raise it with 'kvnode collection quota'";
    (!names.is_empty()).then(|| {
        FindingKind::QuotaReached.with(format!(
            "the quota is reached in {}, so writes that add data are refused: {fix}",
            list_text(&names)
        ))
    })
}
