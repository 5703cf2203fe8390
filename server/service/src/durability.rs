//! What `status` reports about disks, and about what the ring survives.

use crate::convert::{kind, node, to_u32};
use crate::finding_kind::{Finding, FindingKind};
use core::time::Duration;
use errors::{Diagnostic, count_text};
use messages::api::{Impairment, MemberView, NodeStatus};
use messages::compat::Level;
use proto::v1;
use ring::NodeKind;
use ring::members::MemberState;
use telemetry::disk::DiskStats;

/// Repaired damage stays a finding for this long, because the disk may be failing.
const REPAIR_REPORTED_FOR: Duration = Duration::from_hours(1);
/// More `set-aside-N` folders than this are a finding. A node never deletes one, since it may hold the only
/// copy of a write.
const SET_ASIDE_FOLDERS_MAX: usize = 2;

fn has_durable_members(s: &NodeStatus) -> bool {
    s.durability.members_durable > 0 || !s.durability.absent.is_empty()
}

pub(crate) fn to_proto(s: &NodeStatus, disk: Option<&DiskStats>) -> v1::Durability {
    let d = &s.durability;
    let is_any_gone = s.availability.impaired.iter().any(|(_, why)| *why == Impairment::DiskGone);
    v1::Durability {
        pending_removals: d.pending_removals.iter().copied().map(node).collect(),
        kind: i32::from(kind(s.node.id)),
        feature_level: d.feature_level.number(),
        feature_level_max: Level::NEWEST.number(),
        members_durable: to_u32(d.members_durable),
        absent: d.absent.iter().copied().map(node).collect(),
        survives_restart: s.ring.is_some()
            && has_durable_members(s)
            && d.partitions_volatile == 0
            && !is_any_gone,
        partitions: to_u32(s.partitions),
        partitions_volatile: to_u32(d.partitions_volatile),
        partitions_recovering: to_u32(d.partitions_recovering),
        partitions_damaged: to_u32(d.partitions_damaged),
        disk: disk.map(|disk| v1::Disk {
            path: disk.path.display().to_string(),
            used_bytes: disk.used_bytes(),
            free_bytes: disk.free_bytes(),
            full: d.is_disk_full,
            stalled: d.is_disk_stalled,
            gone: s.impairment() == Some(Impairment::DiskGone),
            last_sync_microseconds: u64::try_from(disk.last_sync().as_micros()).unwrap_or(u64::MAX),
        }),
    }
}

/// Whether memory-only nodes can be a partition's quorum in a ring with these numbers of nodes. They hold
/// replicas only while there are fewer durable nodes than replicas.
fn can_be_volatile(durable: usize, memory: usize, replicas: usize) -> bool {
    let members = replicas.min(durable + memory);
    durable < replicas && memory > members / 2
}

/// The error for a durable node without which a restart of all nodes could lose writes. `None` if this node
/// may leave.
pub(crate) fn leave_refusal(own: &NodeStatus, members: &[MemberView]) -> Option<Diagnostic> {
    // An absent durable member keeps its replicas.
    let stays = |m: &&MemberView| m.info.state == MemberState::Alive || m.is_absent;
    let others = members.iter().filter(stays).map(|m| m.info.node.id).filter(|id| *id != own.node.id);
    let count = |kind| others.clone().filter(|id| id.kind() == kind).count();
    let (durable, memory) = (count(NodeKind::Durable), count(NodeKind::Memory));
    if !own.node.id.is_durable() || !can_be_volatile(durable, memory, usize::from(own.replication_factor)) {
        return None;
    }
    Some(Diagnostic::new(
        errors::LEAVE_REFUSED,
        "the node did not leave: the data would not survive a restart of all nodes",
        format!(
            "{} and {} would remain to hold the replicas",
            count_text(durable, "durable node"),
            count_text(memory, "memory-only node")
        ),
        format!(
            "start another node with --data-dir first; to give up durability, run 'kvnode leave {} --force'",
            own.node.id
        ),
    ))
}

/// Problems with durable members and this node's replicas, one sentence each.
pub(crate) fn findings(s: &NodeStatus) -> Vec<Finding> {
    let d = &s.durability;
    let absent = d.absent.iter().map(|n| {
        let fix = match s.partitions_without_quorum {
            0 => format!("start it, or run 'kvnode remove {}' if it is gone for good", n.id),
            _ => "this node may be the one that is cut off, so check 'kvnode status' at that member; start it if it is down".to_owned(),
        };
        format!("durable member {} at {} is absent: {fix}", n.id, n.addr)
    });
    let pending = d.pending_removals.iter().map(|n| {
        format!(
            "the removal of {} at {} is pending, because the unreachable members may still be serving as a quorum: contact \
             cancels it; if they are lost for good, run 'kvnode salvage --endpoint HOST:PORT' with this node's address, which shows what would be lost",
            n.id, n.addr
        )
    });
    let mut out: Vec<_> = absent.map(|text| FindingKind::MemberAbsent.with(text)).collect();
    out.extend(pending.map(|text| FindingKind::RemovalPending.with(text)));
    if s.ring.is_some() && has_durable_members(s) && d.partitions_volatile > 0 {
        out.push(FindingKind::NotDurable.with(format!(
            "{} of {} partitions have a quorum of memory-only members: run at least {} with --data-dir",
            d.partitions_volatile,
            s.partitions,
            count_text(s.replication_factor, "node")
        )));
    }
    if d.partitions_damaged > 0 {
        out.push(FindingKind::ReplicaDamaged.with(format!(
            "replicas on this node with a damaged snapshot or diverged data: {}; other members restore them, but check the disk",
            d.partitions_damaged
        )));
    }
    // The recovering replicas include the damaged ones, which have their own finding.
    if d.partitions_recovering > d.partitions_damaged {
        let behind = d.partitions_recovering - d.partitions_damaged;
        out.push(
            FindingKind::ReplicaBehind
                .with(format!("replicas on this node that have not caught up since its restart: {behind}")),
        );
    }
    out
}

/// What the background check has found in this node's data directory.
pub(crate) fn disk_findings(disk: &DiskStats) -> Vec<Finding> {
    let (scrub, mut out) = (disk.scrub(), Vec::new());
    if scrub.is_damaged {
        out.push(FindingKind::DiskDamaged.with(format!(
            "this node's data directory is damaged ({}): keep the node running and its disk from filling up, until it has \
             written that data again from memory",
            scrub.last_error
        )));
    } else if scrub.repaired_at.is_some_and(|at| at.elapsed() < REPAIR_REPORTED_FOR) {
        out.push(FindingKind::DiskRepaired.with(format!(
            "this node has repaired damage in its data directory ({}): no data was lost, but check the disk",
            scrub.last_error
        )));
    }
    if scrub.set_aside_folders > SET_ASIDE_FOLDERS_MAX {
        out.push(FindingKind::SetAsideFolders.with(format!(
            "{} has {} set-aside folders with earlier data of this node: delete them once the ring is healthy",
            disk.path.display(),
            scrub.set_aside_folders
        )));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_its_repair_and_many_set_aside_folders_are_findings() {
        let disk = DiskStats::default();
        let kinds = || disk_findings(&disk).iter().map(|finding| finding.kind).collect::<Vec<_>>();
        disk.update_scrub(|scrub| scrub.set_aside_folders = 2);
        disk.set_damaged(false);
        assert_eq!(kinds(), []);
        disk.set_damaged(true);
        assert_eq!(kinds(), [FindingKind::DiskDamaged]);
        disk.set_damaged(false);
        disk.update_scrub(|scrub| scrub.set_aside_folders = 3);
        assert_eq!(kinds(), [FindingKind::DiskRepaired, FindingKind::SetAsideFolders]);
    }

    #[test]
    fn a_ring_is_volatile_if_memory_only_nodes_hold_replicas_and_can_be_a_quorum() {
        for (durable, memory) in [(0, 1), (0, 5), (1, 2), (2, 2)] {
            assert!(can_be_volatile(durable, memory, 3), "{durable} and {memory}");
        }
        for (durable, memory) in [(1, 0), (1, 1), (2, 1), (3, 5)] {
            assert!(!can_be_volatile(durable, memory, 3), "{durable} and {memory}");
        }
    }
}
