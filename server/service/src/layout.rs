//! Changes the number of copies or the placement rule. The core checks quorums and memory, and this module
//! checks the disks.

use crate::Api;
use crate::convert::{node, to_u32};
use crate::error::unexpected;
use crate::sampler::is_alive;
use auth::Caller;
use core::time::Duration;
use errors::{Diagnostic, count_text};
use futures_util::stream::{self, StreamExt};
use messages::api::layout::{Forecast, LayoutChange, LayoutRefusal, LayoutReport};
use messages::{Reply, Request};
use proto::error::ApiError;
use proto::v1;
use ring::layout::{Copies, PlacementRule};
use tokio::time::timeout;

/// Between two checkpoints, a data directory grows to this many times its node's data.
const DISK_FACTOR: u64 = 3;
/// How long the members have to report their disks. A disk that fills up nevertheless takes no further
/// replicas.
const DISK_TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENT_CALLS_MAX: usize = 64;
const UNCHANGED: &str = "the ring was not changed";

/// The rule as the API names it.
pub(crate) fn placement(rule: PlacementRule) -> v1::Placement {
    match rule {
        PlacementRule::Scattered => v1::Placement::Scattered,
        PlacementRule::Successors => v1::Placement::Successors,
    }
}

fn change_of(request: &v1::ChangeLayoutRequest) -> Result<LayoutChange, Diagnostic> {
    let invalid = |cause: String, fix| Diagnostic::new(errors::USAGE, UNCHANGED, cause, fix);
    let copies = request.replicas.map(Copies::try_from).transpose();
    let copies =
        copies.map_err(|e| invalid(e.to_string(), "use 3 to survive one failure, or 5 to survive two"))?;
    let rule = match v1::Placement::try_from(request.placement) {
        Ok(v1::Placement::Unspecified) => None,
        Ok(v1::Placement::Scattered) => Some(PlacementRule::Scattered),
        Ok(v1::Placement::Successors) => Some(PlacementRule::Successors),
        Err(_) => {
            let cause = format!("there is no placement {}", request.placement);
            return Err(invalid(cause, "use PLACEMENT_SUCCESSORS or PLACEMENT_SCATTERED"));
        }
    };
    Ok(LayoutChange { copies, rule })
}

fn refused(cause: String, fix: &str) -> ApiError {
    Diagnostic::new(errors::LAYOUT_REFUSED, UNCHANGED, cause, fix).into()
}

fn refusal(why: LayoutRefusal, wanted: Copies) -> ApiError {
    match why {
        LayoutRefusal::NoQuorum => refused(
            "some partitions have no quorum, so this node may be cut off from the ring".to_owned(),
            "bring back the nodes that 'kvnode status' names, and then try again",
        ),
        LayoutRefusal::Overtaken => refused(
            "another change of the replicas or their placement was made at the same time".to_owned(),
            "see the result with 'kvnode replicas', and run this again if you still need it",
        ),
        LayoutRefusal::TooFewDurable(count) => refused(
            format!("the ring has only {} for {} replicas", count_text(count, "durable node"), wanted.get()),
            "start more nodes with a data directory first",
        ),
        LayoutRefusal::Impaired(node) => refused(
            format!("{} would receive replicas, but its disk is full or has failed", node.addr),
            "repair or replace that node first; 'kvnode status' says what is wrong",
        ),
        LayoutRefusal::TooFull(node, per_mille) => refused(
            format!(
                "{} would use about {} % of its memory for data, and at most {} % leave room for the moves",
                node.addr,
                per_mille.div_ceil(10),
                LayoutReport::USED_PER_MILLE_MAX / 10
            ),
            "add nodes, raise their --max-memory, or delete data first",
        ),
    }
}

impl Api {
    /// Changes the ring's layout, or reports what that would require. Without a change, it reports the
    /// progress of the last one.
    pub async fn change_layout(
        &self,
        request: &v1::ChangeLayoutRequest,
    ) -> Result<v1::ChangeLayoutResponse, ApiError> {
        let change = change_of(request)?;
        // A dry run comes first, because its forecasts are needed to check the disks.
        let mut report = self.plan_layout(change, true).await?;
        if report.wanted != report.before {
            self.check_disks(&report).await?;
        }
        if request.execute {
            report = self.plan_layout(change, false).await?;
        }
        let refused = self.node_status().await?.availability.replicas_refused;
        Ok(v1::ChangeLayoutResponse {
            executed: report.is_changed,
            replicas: report.wanted.copies.into(),
            placement: placement(report.wanted.rule).into(),
            replicas_before: report.before.copies.into(),
            placement_before: placement(report.before.rule).into(),
            tolerated_zone_failures: report.tolerated_zones.map(to_u32),
            tolerated_zone_failures_before: report.tolerated_zones_before.map(to_u32),
            holders: to_u32(report.holders),
            partitions: to_u32(report.partitions),
            partitions_pending: to_u32(report.partitions_pending),
            replicas_to_copy: to_u32(report.replicas_to_copy),
            bytes_to_copy: report.bytes_to_copy,
            outdated: report.outdated.into_iter().map(node).collect(),
            without_room: refused.into_iter().map(|(member, _)| node(member)).collect(),
        })
    }

    async fn plan_layout(&self, change: LayoutChange, is_dry_run: bool) -> Result<LayoutReport, ApiError> {
        let reply = self.call_core(Request::ChangeLayout { change, is_dry_run }).await?;
        let Reply::Layout(report) = reply else { return Err(unexpected(&reply)) };
        match report.refusal {
            Some(why) => Err(refusal(why, report.wanted.copies)),
            None => Ok(*report),
        }
    }

    /// Refuses a change for which a member's disk is too small. Fewer copies always fit. A member that does
    /// not report its disk in time is not checked.
    async fn check_disks(&self, report: &LayoutReport) -> Result<(), ApiError> {
        let members = self.members().await?;
        let grows = |f: &&Forecast| f.node.id.is_durable() && report.wanted.copies >= report.before.copies;
        let receivers: Vec<(Forecast, v1::Member)> = (report.receivers.iter().filter(grows))
            .filter_map(|f| {
                Some((*f, members.iter().find(|m| is_alive(m) && m.node == Some(node(f.node)))?.clone()))
            })
            .collect();
        let ask = |(forecast, member): (Forecast, v1::Member)| async move {
            (forecast, timeout(DISK_TIMEOUT, self.disk_of(&member)).await.ok().flatten())
        };
        let disks: Vec<_> = stream::iter(receivers).map(ask).buffered(CONCURRENT_CALLS_MAX).collect().await;
        for (forecast, disk) in disks {
            let needed = forecast.data_bytes.saturating_mul(DISK_FACTOR);
            if let Some(size) =
                disk.map(|d| d.used_bytes.saturating_add(d.free_bytes)).filter(|size| *size < needed)
            {
                let (needed, size) = (needed.div_ceil(1 << 20), size >> 20);
                let cause = format!(
                    "{} would need about {needed} MiB of disk space, and has {size} MiB",
                    forecast.node.addr
                );
                return Err(refused(cause, "enlarge its disk, add nodes, or delete data first"));
            }
        }
        Ok(())
    }

    /// A member's disk, from its status. `None` if the member has none, or cannot be asked.
    async fn disk_of(&self, member: &v1::Member) -> Option<v1::Disk> {
        let status = if member.is_self {
            // The default caller is this node, so the client needs no permission to monitor.
            self.on_behalf_of(Caller::default()).status().await.ok()?
        } else {
            let mut builder = self.info.client_of(member.client_address.clone()).route_to_leader(false);
            if let Some(token) =
                self.info.access.nodes_token().or(self.handle.caller().token().map(str::to_owned))
            {
                builder = builder.token(token);
            }
            builder.connect().await.ok()?.status().await.ok()?
        };
        // A member may advertise a loopback address, at which another node answers.
        status.durability.filter(|_| status.node == member.node)?.disk
    }
}
