//! The comparison of replicas: its progress for `kvnode verify`, and its findings.

use crate::Api;
use crate::availability::named;
use crate::convert::{node, to_u32};
use crate::error::unexpected;
use crate::finding_kind::{Finding, FindingKind};
use messages::api::NodeStatus;
use messages::verify::{ComparisonState, DiskCheck};
use messages::{Reply, Request};
use proto::error::ApiError;
use proto::v1;

impl Api {
    /// Starts a verification if `run` is 0, or continues that one. Returns its progress.
    pub async fn verify(&self, run: u64) -> Result<v1::VerifyResponse, ApiError> {
        let reply = self.call_core(Request::Verify { run }).await?;
        let Reply::Verified(report) = reply else { return Err(unexpected(&reply)) };
        let partitions =
            |state| (0..).zip(&report.states).filter(move |(_, s)| **s == state).map(|(id, _)| id);
        let count = |state| to_u32(partitions(state).count());
        let diverged = report.diverged.iter();
        let disks = |state| report.disks.iter().filter(move |disk| disk.1 == state).map(|disk| node(disk.0));
        Ok(v1::VerifyResponse {
            disks_pending: to_u32(disks(DiskCheck::Pending).count()),
            disks_intact: to_u32(disks(DiskCheck::Intact).count()),
            disks_damaged: disks(DiskCheck::Damaged).collect(),
            disks_unchecked: disks(DiskCheck::Unchecked).collect(),
            disks_unsupported: to_u32(disks(DiskCheck::Unsupported).count()),
            run: report.run,
            partitions: to_u32(report.states.len()),
            pending: count(Some(ComparisonState::Pending)),
            equal: count(Some(ComparisonState::Equal)),
            unreplicated: count(Some(ComparisonState::Unreplicated)),
            incomplete: count(Some(ComparisonState::Incomplete)),
            unreported: count(None),
            disputed: partitions(Some(ComparisonState::Disputed)).collect(),
            diverged: diverged
                .map(|(id, at)| v1::PartitionReplica { partition: id.0, node: Some(node(*at)) })
                .collect(),
        })
    }
}

pub(crate) fn findings(s: &NodeStatus) -> impl Iterator<Item = Finding> + use<> {
    let disputed = named(&s.availability.disputed, ToString::to_string).map(|named| {
        FindingKind::PartitionDisputed.with(format!(
            "the replicas of {named} differ and no majority agrees (a recent copy and its source count once), so reads may be wrong: {}",
            formats::status::DISPUTE_FIX
        ))
    });
    let diverged = named(&s.availability.diverged, |(id, at)| format!("{id} at {}", at.addr)).map(|named| {
        FindingKind::ReplicaDiverged.with(format!(
            "replicas differed from their majority in the last 10 minutes: {named}; {}",
            formats::status::DIVERGENCE_FIX
        ))
    });
    disputed.into_iter().chain(diverged)
}
