//! What `status` reports about disks, and about what the ring survives.

use crate::cluster::{node, to_u32};
use messages::api::NodeStatus;
use messages::storage::FEATURE_LEVEL_MAX;
use proto::v1;
use ring::{NodeId, NodeKind};
use telemetry::disk::DiskStats;

pub(crate) fn kind(id: NodeId) -> v1::NodeKind {
    match id.kind() {
        NodeKind::Memory => v1::NodeKind::Memory,
        NodeKind::Durable => v1::NodeKind::Durable,
        NodeKind::Gateway => v1::NodeKind::Gateway,
    }
}

fn has_durable_members(s: &NodeStatus) -> bool {
    s.durability.members_durable > 0 || !s.durability.absent.is_empty()
}

pub(crate) fn to_proto(s: &NodeStatus, disk: Option<&DiskStats>) -> v1::Durability {
    let d = &s.durability;
    v1::Durability {
        kind: i32::from(kind(s.node.id)),
        feature_level: d.feature_level,
        feature_level_max: FEATURE_LEVEL_MAX,
        members_durable: to_u32(d.members_durable),
        absent: d.absent.iter().copied().map(node).collect(),
        survives_restart: s.ring.is_some() && has_durable_members(s) && d.partitions_volatile == 0,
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
            last_sync_microseconds: u64::try_from(disk.last_sync().as_micros()).unwrap_or(u64::MAX),
        }),
    }
}

/// Problems with durable members and this node's disk, one sentence each.
pub(crate) fn findings(s: &NodeStatus) -> Vec<String> {
    let d = &s.durability;
    let absent = d.absent.iter().map(|n| {
        format!("durable member {0} at {1} is absent: start it, or run 'kvnode remove {0}' if it is gone for good", n.id, n.addr)
    });
    let mut out: Vec<String> = absent.collect();
    if s.ring.is_some() && has_durable_members(s) && d.partitions_volatile > 0 {
        out.push(format!(
            "{} of {} partitions have a quorum of memory-only members: run at least {} nodes with --data-dir",
            d.partitions_volatile, s.partitions, s.replication_factor
        ));
    }
    if d.partitions_damaged > 0 {
        out.push(format!(
            "replicas on this node with a damaged snapshot: {}; other members refill them, but check the disk",
            d.partitions_damaged
        ));
    }
    if d.partitions_recovering > d.partitions_damaged {
        let behind = d.partitions_recovering - d.partitions_damaged;
        out.push(format!("replicas on this node that have not caught up since its restart: {behind}"));
    }
    if d.is_disk_full {
        out.push(
            "the disk is nearly full, so writes are refused: free space or enlarge the volume".to_owned(),
        );
    }
    if d.is_disk_stalled {
        out.push(
            "the disk has stalled, so this node leads no partitions: check the disk and its load".to_owned(),
        );
    }
    out
}
