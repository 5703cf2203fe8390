//! The state of the ring for a display that is refreshed continually: the nodes that are missing, and the
//! findings by cause.
//!
//! Invariant: however often it is read, the other members are asked at most once per [`QUOTAS_GRACE`].

mod causes;

pub use causes::Cause;

use crate::availability::can_take_data;
use crate::convert::node;
use crate::discovery::failures;
use crate::error::unexpected;
use crate::{Api, findings};
use core::time::Duration;
use messages::api::{MemberView, NodeStatus, Phase};
use messages::{Reply, Request};
use proto::error::ApiError;
use proto::v1;
use ring::members::{Life, MemberState};
use ring::{NodeKind, NodeRef};
use std::collections::BTreeMap;

/// How long the finding about quotas is reused. It takes a call to every member.
pub const QUOTAS_GRACE: Duration = Duration::from_secs(15);

/// The state of the ring as this node sees it.
#[derive(Debug)]
pub struct Overview {
    /// What `status` reports.
    pub status: v1::StatusResponse,
    /// The number of members that respond.
    pub responding: usize,
    /// The members that do not respond, and that the ring still counts on.
    pub missing: Vec<v1::Node>,
    /// The findings of the status, with the worst first.
    pub causes: Vec<Cause>,
    /// How many of the failing instances are on dead hosts.
    pub instances_on_dead_hosts: usize,
    /// The memory of each member's data without history, by ID. It is from gossip, which carries only large
    /// changes, and may not have reached this node yet.
    pub data_bytes: BTreeMap<String, u64>,
}

/// Whether a member cannot return under its ID, or has been replaced.
fn is_gone(m: &MemberView) -> bool {
    m.condition.life == Life::Left || m.info.state == MemberState::Dead && !m.is_absent
}

/// The dead nodes that are still missed, because the ring has fewer nodes than replicas without them. If it
/// lacks N nodes, these are the dead ones among the N that have gone last. One that has left on purpose is
/// not reported.
fn unreplaced(members: &[MemberView], replicas: usize) -> Vec<NodeRef> {
    let vacancies = replicas.saturating_sub(members.iter().filter(|m| can_take_data(m)).count());
    let mut gone: Vec<&MemberView> =
        members.iter().filter(|m| is_gone(m) && m.info.node.id.kind() != NodeKind::Gateway).collect();
    gone.sort_by_key(|m| m.heard_ago);
    gone.iter().take(vacancies).filter(|m| m.info.state == MemberState::Dead).map(|m| m.info.node).collect()
}

impl Api {
    /// The status, with what is needed to explain it.
    pub async fn overview(&self) -> Result<Overview, ApiError> {
        let s = self.node_status().await?;
        let reply = self.call_core(Request::Members).await?;
        let Reply::Members(members) = reply else { return Err(unexpected(&reply)) };
        let quotas = self.full_quotas.finding(&self.handle, &s, QUOTAS_GRACE).await;
        let findings = findings::all(self, &s, &members, quotas);
        let largest = self.largest(&s, &members, QUOTAS_GRACE).await;
        let missing = self.awaited_members(&s, &members).await?;
        // A limit of 0 means that gossip has brought no load of that member.
        let loads = members.iter().map(|m| &m.info).filter(|m| m.load.data_bytes_max > 0);
        Ok(Overview {
            causes: causes::group(findings.clone(), &missing),
            instances_on_dead_hosts: self
                .catalog
                .last_known()
                .map_or(0, |view| failures::instances_on_dead_hosts(&view)),
            status: v1::StatusResponse { largest, ..self.status_with(&s, findings).await },
            data_bytes: loads.map(|m| (m.node.id.to_string(), m.load.data_bytes)).collect(),
            responding: members.iter().filter(|m| m.condition.is_live()).count(),
            missing: missing.into_iter().map(node).collect(),
        })
    }

    /// The members that do not respond, ordered by address. A dead memory-only node counts only until other
    /// nodes have taken its place.
    async fn awaited_members(
        &self,
        s: &NodeStatus,
        members: &[MemberView],
    ) -> Result<Vec<NodeRef>, ApiError> {
        if !matches!(s.phase, Phase::LevelWait | Phase::Member | Phase::Leaving) {
            return Ok(Vec::new());
        }
        let mut awaited = Vec::new();
        if !s.is_fully_replicated {
            // The member table forgets a dead memory-only node, but its partitions do not.
            let reply = self.call_core(Request::Ring).await?;
            let Reply::Ring(partitions) = reply else { return Err(unexpected(&reply)) };
            awaited.extend(
                partitions.iter().flat_map(|p| &p.members).filter(|(_, is_live)| !is_live).map(|(n, _)| *n),
            );
        }
        if awaited.is_empty() {
            awaited = unreplaced(members, usize::from(s.replication_factor));
        }
        let silent = members.iter().filter(|m| !m.condition.is_live() && !is_gone(m)).map(|m| m.info.node);
        // A memory-only node gets a new ID at each start, so it is identified by its address.
        let identity = |n: NodeRef| (n.addr, n.id.is_durable().then_some(n.id));
        let mut awaited: BTreeMap<_, _> =
            awaited.into_iter().chain(silent).map(|n| (identity(n), n)).collect();
        // A live member is not missing, and neither is a memory-only node whose address it has taken.
        for member in members.iter().filter(|m| m.condition.is_live()) {
            awaited.remove(&identity(member.info.node));
            awaited.remove(&(member.info.node.addr, None));
        }
        Ok(awaited.into_values().collect())
    }
}
