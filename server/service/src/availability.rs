//! What `status` reports about lasting faults, and whether the other members have room for a leaving node's
//! replicas.

use crate::convert::{node, to_u32};
use crate::finding_kind::{Finding, FindingKind};
use errors::{Diagnostic, rounded_size_text};
use messages::api::{AvailabilityStatus, Impairment, MemberView, NodeStatus, Phase};
use messages::{Reply, Request};
use proto::v1;
use ring::members::Life;
use ring::{NodeKind, NodeRef, PartitionId};
use runtime::handle::NodeHandle;
use std::collections::BTreeSet;

pub(crate) const ROOM_FIX: &str = "add a node, raise --max-memory, free disk space or delete keys";
/// A finding names at most this many links or partitions.
const NAMED_MAX: usize = 8;

pub(crate) fn impairment(impairment: Option<Impairment>) -> v1::Impairment {
    match impairment {
        None => v1::Impairment::Unspecified,
        Some(Impairment::DiskStalled) => v1::Impairment::DiskStalled,
        Some(Impairment::DiskFull) => v1::Impairment::DiskFull,
        Some(Impairment::DiskGone) => v1::Impairment::DiskGone,
    }
}

/// Whether a member can take over data: it is live, is not leaving, and is not of the kind `gateway`.
pub(crate) fn can_take_data(m: &MemberView) -> bool {
    m.condition.stays() && m.info.node.id.kind() != NodeKind::Gateway
}

/// The members that do not respond, by address, while partitions have no quorum.
pub(crate) async fn missing_members(handle: &NodeHandle, s: &NodeStatus) -> Vec<NodeRef> {
    if s.partitions_without_quorum == 0 || s.ring.is_none() {
        return Vec::new();
    }
    let (Ok(Reply::Members(members)), Ok(Reply::Ring(partitions))) =
        (handle.request(Request::Members).await, handle.request(Request::Ring).await)
    else {
        return Vec::new();
    };
    // The member table forgets a dead memory-only node, but its partitions do not.
    let holders = partitions.iter().flat_map(|p| &p.members).filter(|(_, is_live)| !is_live).map(|(n, _)| *n);
    // A memory-only node is not missing if a live one has taken its address, as after a restart.
    let is_taken =
        |dead: NodeRef| members.iter().any(|m| m.condition.is_live() && m.info.node.addr == dead.addr);
    let lost = members.iter().filter(|m| !m.condition.is_live() && m.condition.life != Life::Left);
    let lost = lost.map(|m| m.info.node).filter(|n| n.id.is_durable() || !is_taken(*n));
    let missing: BTreeSet<_> = holders.chain(lost).map(|n| (n.addr, n.id)).collect();
    missing.into_iter().map(|(addr, id)| NodeRef { id, addr }).collect()
}

pub(crate) fn to_proto(s: &NodeStatus, missing: &[NodeRef]) -> v1::Availability {
    let a = &s.availability;
    let impaired = |(member, why): &(NodeRef, Impairment)| v1::ImpairedMember {
        node: Some(node(*member)),
        impairment: i32::from(impairment(Some(*why))),
    };
    let link = |(a, b): &(NodeRef, NodeRef)| v1::RelayedLink { ends: vec![node(*a), node(*b)] };
    let refused = |(member, count): &(NodeRef, usize)| v1::RefusedReplicas {
        node: Some(node(*member)),
        count: to_u32(*count),
    };
    let replica = |(partition, member): &(PartitionId, NodeRef)| v1::PartitionReplica {
        partition: partition.0,
        node: Some(node(*member)),
    };
    v1::Availability {
        impaired: a.impaired.iter().map(impaired).collect(),
        relayed_links: a.relayed_links.iter().map(link).collect(),
        replicas_refused: a.replicas_refused.iter().map(refused).collect(),
        stuck: a.stuck.iter().map(replica).collect(),
        stopped: a.stopped.iter().map(replica).collect(),
        partitions_under_replicated: to_u32(a.partitions_under_replicated),
        partitions_without_quorum: to_u32(s.partitions_without_quorum),
        partitions_unserved: to_u32(a.partitions_unserved),
        missing: missing.iter().copied().map(node).collect(),
    }
}

/// The first few items, separated by commas; `None` if there are none.
pub(crate) fn named<T>(items: &[T], name: impl Fn(&T) -> String) -> Option<String> {
    let mut names: Vec<String> = items.iter().take(NAMED_MAX).map(name).collect();
    names.extend((items.len() > NAMED_MAX).then(|| format!("and {} more", items.len() - NAMED_MAX)));
    (!names.is_empty()).then(|| names.join(", "))
}

fn impaired_finding(s: &NodeStatus, &(NodeRef { id, addr }, why): &(NodeRef, Impairment)) -> String {
    match why {
        // A write that waits for space stalls the disk. Only the member itself knows that cause.
        Impairment::DiskStalled if id == s.node.id && s.durability.is_disk_full => format!(
            "the disk is full at {addr}, so that member cannot vote: free space outside its data directory, or enlarge the volume"
        ),
        Impairment::DiskStalled => format!(
            "the disk has stalled at {addr}, so that member does not count as a replica: check the disk, its load and its free space"
        ),
        Impairment::DiskFull => format!(
            "the disk is nearly full at {addr}, and writes are refused unless the members with space are a quorum: free space, \
             enlarge the volume or delete keys"
        ),
        Impairment::DiskGone => format!(
            "the data directory of {id} at {addr} was deleted or replaced, so that member acknowledges no writes: if the others have no \
             quorum, first read what you need with 'kvnode get --stale'; then restart it with an empty directory, and run 'kvnode remove {id}'"
        ),
    }
}

/// The lasting faults, one sentence each.
pub(crate) fn findings(s: &NodeStatus) -> Vec<Finding> {
    let a = &s.availability;
    let stuck = named(&a.stuck, |(partition, leader)| format!("{partition} (led by {})", leader.addr)).map(|named| {
        format!("partitions with pending entries decide nothing: {named}; check the leader's links with 'kvnode members' and read its log")
    });
    let unserved = (a.partitions_unserved > 0).then(|| {
        format!(
            "this node cannot serve {} of {} partitions, although they have a quorum: check its links with 'kvnode members'",
            a.partitions_unserved, s.partitions
        )
    });
    let stopped = named(&a.stopped, |(partition, at)| format!("{partition} at {}", at.addr)).map(|named| {
        format!("replicas have stopped because an invariant was violated: {named}; report this with the node's log, and restart it")
    });
    let relayed = named(&a.relayed_links, |(a, b)| format!("between {} and {}", a.addr, b.addr)).map(|named| {
        format!("the direct link is broken {named}, so another member relays the messages: check the network and its firewalls")
    });
    let refused =
        refusals(&a.replicas_refused).map(|named| format!("replicas do not fit: {named}; {ROOM_FIX}"));
    let outrun: Vec<_> = s.transfers.iter().filter(|t| t.is_outrun).collect();
    let outrun = named(&outrun, |t| format!("{} ({} left)", t.to.addr, rounded_size_text(t.remaining_bytes))).map(|named| {
        format!("writes are faster than the transfer of replicas to {named}: write less until it has finished, or use a faster link")
    });
    let of_kinds = [
        (FindingKind::PartitionStuck, stuck),
        (FindingKind::PartitionUnserved, unserved),
        (FindingKind::ReplicaStopped, stopped),
        (FindingKind::LinkRelayed, relayed),
        (FindingKind::ReplicasRefused, refused),
        (FindingKind::TransferOutrun, outrun),
    ];
    let impaired =
        a.impaired.iter().map(|member| FindingKind::DiskImpaired.with(impaired_finding(s, member)));
    of_kinds.into_iter().filter_map(|(kind, text)| Some(kind.with(text?))).chain(impaired).collect()
}

fn refusals(refused: &[(NodeRef, usize)]) -> Option<String> {
    named(refused, |(member, count)| format!("{} has no room for {count}", member.addr))
}

fn no_room(own: &NodeStatus, cause: String) -> Diagnostic {
    let message = "the node did not leave: its replicas do not fit on the other members";
    Diagnostic::new(
        errors::LEAVE_REFUSED,
        message,
        cause,
        format!("{ROOM_FIX}; then run 'kvnode leave {}' again", own.node.id),
    )
}

/// Why the core has given up the handover of a node that was asked to leave, which is then a member again.
/// `None` while the handover goes on, because other members may still take the replicas.
pub(crate) fn refused_handover(own: &NodeStatus) -> Option<Diagnostic> {
    if own.phase != Phase::Member {
        return None;
    }
    let AvailabilityStatus { mut replicas_refused, mut impaired, .. } = own.availability.clone();
    replicas_refused.retain(|(member, _)| member.id != own.node.id);
    impaired.retain(|(member, _)| member.id != own.node.id);
    if let Some(cause) = refusals(&replicas_refused) {
        return Some(no_room(own, cause));
    }
    let disks = named(&impaired, |(member, why)| match why {
        Impairment::DiskStalled => format!("the disk has stalled at {}", member.addr),
        Impairment::DiskFull => format!("the disk is nearly full at {}", member.addr),
        Impairment::DiskGone => format!("the data directory is gone at {}", member.addr),
    });
    Some(Diagnostic::new(
        errors::LEAVE_REFUSED,
        "the node did not leave: the other members did not take over its replicas",
        disks
            .unwrap_or_else(|| "the handover made no progress, but no member reports a fault now".to_owned()),
        format!("fix what 'kvnode status' reports; then run 'kvnode leave {}' again", own.node.id),
    ))
}

/// Why a handover to the `others` need not be tried: together they have less free memory than this node has
/// data.
pub(crate) fn hopeless_handover(own: &NodeStatus, others: &[&MemberView]) -> Option<Diagnostic> {
    // In a smaller ring, each of them holds every partition already.
    if others.len() < usize::from(own.replication_factor) {
        return None;
    }
    // If a member's profile has not arrived, its free memory is unknown, and the handover is tried.
    let free = |m: &&MemberView| Some(m.info.profile.as_ref()?.memory_bytes_max.saturating_sub(m.info.bytes));
    let free_bytes = others.iter().map(free).try_fold(0, |sum: u64, free| Some(sum.saturating_add(free?)))?;
    (free_bytes < own.bytes).then(|| {
        no_room(
            own,
            format!(
                "it holds {}, and they have {} of memory free",
                rounded_size_text(own.bytes),
                rounded_size_text(free_bytes)
            ),
        )
    })
}
