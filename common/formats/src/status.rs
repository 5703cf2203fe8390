//! Node and ring status as text and JSON, shared by the command line and the dashboard.

use crate::health::{self, Line, Outage, durability_summary, health_summary, notes};
use proto::v1;
use serde_json::{Value as Json, json};

/// What to do about a replica that has differed from its majority.
pub const DIVERGENCE_FIX: &str = "the majority repairs them, but check the memory and the disks of their nodes; \
    'kvnode verify --differences' shows what was discarded";
/// What to do about replicas that differ while no majority agrees. It names no node, because any of them may
/// be right.
pub const DISPUTE_FIX: &str = "start any member that is down, restart no other, and run 'kvnode verify'; if they still differ, \
    compare them with 'kvnode verify --differences', and choose one with 'kvnode verify --keep NODE --partition N'";

/// The node's id, or `-`.
pub fn id_of(n: Option<&v1::Node>) -> String {
    n.map_or_else(|| "-".to_owned(), |n| n.id.clone())
}

/// The node's peer address, or `-`.
pub fn address_of(n: Option<&v1::Node>) -> String {
    n.map_or_else(|| "-".to_owned(), |n| n.overlay_address.clone())
}

/// The lowercase name of a node's phase.
pub fn phase_name(p: i32) -> String {
    let name = v1::Phase::try_from(p).unwrap_or(v1::Phase::Unspecified).as_str_name();
    name.trim_start_matches("PHASE_").to_ascii_lowercase()
}

/// The lowercase name of a member's state.
pub fn state_name(s: i32) -> String {
    let name = v1::member::State::try_from(s).unwrap_or(v1::member::State::Unspecified).as_str_name();
    name.trim_start_matches("STATE_").to_ascii_lowercase()
}

/// The lowercase name of a node's kind. A server that reports none has only memory-only members.
pub fn kind_name(kind: v1::NodeKind) -> &'static str {
    match kind {
        v1::NodeKind::Unspecified | v1::NodeKind::Memory => "memory",
        v1::NodeKind::Durable => "durable",
        v1::NodeKind::Gateway => "gateway",
    }
}

/// The lowercase name of an impairment; `None` if there is none.
pub fn impairment_name(impairment: v1::Impairment) -> Option<&'static str> {
    match impairment {
        v1::Impairment::Unspecified => None,
        v1::Impairment::DiskStalled => Some("disk_stalled"),
        v1::Impairment::DiskFull => Some("disk_full"),
        v1::Impairment::DiskGone => Some("disk_gone"),
    }
}

/// One word for each kind of problem that a member has.
pub fn problems(m: &v1::Member) -> Vec<&'static str> {
    let others = [
        (m.replicas_refused > 0, "no_room"),
        (!m.relayed.is_empty(), "relayed_link"),
        (!m.stuck.is_empty(), "stuck_partition"),
        (!m.stopped.is_empty(), "stopped_replica"),
        (m.transfer.is_some_and(|t| t.is_outrun), "slow_transfer"),
    ];
    let others = others.into_iter().filter_map(|(applies, word)| applies.then_some(word));
    impairment_name(m.impairment()).into_iter().chain(others).collect()
}

/// A member's release for a table: `-` if it is not known.
pub fn version_text(m: &v1::Member) -> &str {
    match m.version.as_str() {
        "" => "-",
        version => version,
    }
}

/// A zone for a table: `-` if there is none.
pub fn zone_text(zone: &str) -> String {
    if zone.is_empty() { "-" } else { zone }.to_owned()
}

/// A node for a sentence: "n-… at 10.2.1.3:14195".
pub fn node_text(n: &v1::Node) -> String {
    format!("{} at {}", n.id, n.overlay_address)
}

/// Nodes for a sentence, separated by commas.
pub fn node_list(nodes: &[v1::Node]) -> String {
    nodes.iter().map(node_text).collect::<Vec<_>>().join(", ")
}

/// Nodes as a JSON array.
pub fn nodes(nodes: &[v1::Node]) -> Json {
    nodes.iter().map(|n| json!({ "node": n.id, "overlay_address": n.overlay_address })).collect()
}

fn durability(s: &v1::StatusResponse) -> Option<Json> {
    let d = s.durability.as_ref()?;
    let disk = d.disk.as_ref().map(|disk| {
        json!({
            "path": disk.path, "used_bytes": disk.used_bytes, "free_bytes": disk.free_bytes, "full": disk.full,
            "stalled": disk.stalled, "gone": disk.gone, "last_sync_microseconds": disk.last_sync_microseconds,
        })
    });
    Some(json!({
        "sentence": durability_summary(s), "kind": kind_name(d.kind()), "survives_restart": d.survives_restart,
        "feature_level": d.feature_level, "feature_level_max": d.feature_level_max,
        "members_durable": d.members_durable, "absent": nodes(&d.absent),
        "partitions": d.partitions, "partitions_volatile": d.partitions_volatile,
        "partitions_recovering": d.partitions_recovering, "partitions_damaged": d.partitions_damaged,
        "pending_removals": nodes(&d.pending_removals), "disk": disk,
    }))
}

fn availability(a: &v1::Availability) -> Json {
    let about = |node: &Option<v1::Node>, name: &str, value: Json| json!({ "node": id_of(node.as_ref()), "overlay_address": address_of(node.as_ref()), name: value });
    let impaired =
        a.impaired.iter().map(|m| about(&m.node, "impairment", json!(impairment_name(m.impairment()))));
    let refused = a.replicas_refused.iter().map(|r| about(&r.node, "count", json!(r.count)));
    let replicas = |all: &[v1::PartitionReplica]| {
        all.iter().map(|r| about(&r.node, "partition", json!(r.partition))).collect::<Json>()
    };
    json!({
        "impaired": impaired.collect::<Json>(), "replicas_refused": refused.collect::<Json>(),
        "relayed_links": a.relayed_links.iter().map(|link| nodes(&link.ends)).collect::<Json>(),
        "stuck": replicas(&a.stuck), "stopped": replicas(&a.stopped),
        "partitions_under_replicated": a.partitions_under_replicated,
        "partitions_without_quorum": a.partitions_without_quorum, "partitions_unserved": a.partitions_unserved,
    })
}

fn zones(z: &v1::Zones) -> Json {
    json!({
        "zone": z.zone, "count": z.count, "members_without_zone": z.members_without_zone,
        "tolerated_failures": z.tolerated_failures,
    })
}

fn outage(o: &Outage) -> Json {
    json!({
        "summary": o.summary, "partitions": o.partitions, "partitions_without_quorum": o.partitions_without_quorum,
        "missing": nodes(&o.missing), "advice": o.advice,
    })
}

/// The status of the node and its ring.
pub fn status(s: &v1::StatusResponse) -> Json {
    let line = |line: Line| json!({ "severity": line.severity.name(), "text": line.text });
    let report: Json = health::report(s).into_iter().map(line).collect();
    let mut json = json!({
        "sentence": health_summary(s), "severity": health::severity(s).name(), "report": report,
        "outage": health::outage(s).as_ref().map(outage),
        "node": id_of(s.node.as_ref()), "address": address_of(s.node.as_ref()), "phase": phase_name(s.phase),
        "ring": s.ring, "ring_name": s.ring_name, "version": s.version, "uptime_seconds": s.uptime_seconds,
        "members_alive": s.members_alive, "members_lost": s.members_lost,
        "replication_factor": s.replication_factor, "tolerated_failures": s.tolerated_failures,
        "fully_replicated": s.fully_replicated, "keys": s.keys, "bytes": s.bytes, "bytes_max": s.bytes_max,
        "pieces": s.pieces, "operations_open": s.operations_open, "foreign_ring": s.foreign_ring,
        "leases": s.leases, "lineage": s.lineage, "access": s.access, "awaits_restore": s.awaits_restore,
        "memory": s.memory.as_ref().map(memory), "findings": s.findings, "notes": notes(s), "durability": durability(s),
        "zones": s.zones.as_ref().map(zones), "availability": s.availability.as_ref().map(availability),
        "secrets": Vec::from_iter(s.secrets.iter().map(|node| json!({ "client_address": node.client_address, "ids": node.ids }))),
        "certificates": s.certificates.map(|c| json!({ "expires_seconds": c.node_seconds, "authority_expires_seconds": c.authority_seconds })),
        "last_backup_age_seconds": s.last_backup_age_seconds,
        "dead_hosts": s.dead_hosts.as_ref().map(|dead| json!({ "count": dead.count, "names": dead.names })),
        "failing_services": s.failing_services.as_ref().map(|f| json!({ "services": f.services, "instances": f.instances, "names": f.names })),
    });
    (json["placement"], json["holders"]) = (placement_name(s.placement()).into(), s.holders.into());
    (json["unsaved_seconds"], json["backup_continuous"]) =
        (s.unsaved_seconds.into(), s.backup_continuous.into());
    let part = |part: &v1::Usage| {
        let collection = (!part.collection.is_empty()).then_some(&part.collection);
        json!({ "collection": collection, "folder": part.folder, "keys": part.keys, "bytes": part.bytes })
    };
    json["largest"] = s.largest.iter().map(part).collect();
    json["standby"] = s.standby.as_ref().map_or(Json::Null, standby);
    json
}

fn standby(s: &v1::Standby) -> Json {
    json!({
        "destination": s.destination, "source_ring": s.source_ring, "point": s.point, "point_time_ms": s.point_time_ms,
        "lag_ms": s.lag_ms, "silence_ms": s.silence_ms, "follower": s.follower, "reading": s.reading,
        "problem": s.problem, "damage": s.damage, "promoting": s.is_promoting,
    })
}

fn memory(m: &v1::Memory) -> Json {
    let classes: Json = m.classes.iter().map(|class| (class.name.as_str(), class.bytes)).collect();
    json!({ "data_bytes_max": m.data_bytes_max, "data_bytes_free": m.data_bytes_free, "classes": classes })
}

fn link(l: &v1::Link) -> Json {
    json!({
        "round_trip_microseconds": l.round_trip_microseconds, "bytes_per_second": l.bytes_per_second,
        "backlog_bytes": l.backlog_bytes, "sent_bytes": l.sent_bytes,
    })
}

fn transfer(t: &v1::Transfer) -> Json {
    json!({
        "partitions": t.partitions, "sent_bytes": t.sent_bytes, "remaining_bytes": t.remaining_bytes,
        "remaining_seconds": t.remaining_seconds, "is_outrun": t.is_outrun,
    })
}

/// The member list.
pub fn members(members: &[v1::Member]) -> Json {
    let one = |m: &v1::Member| {
        json!({
            "node": id_of(m.node.as_ref()), "overlay_address": address_of(m.node.as_ref()),
            "client_address": m.client_address, "state": state_name(m.state), "keys": m.keys, "bytes": m.bytes,
            "heard_ago_milliseconds": m.heard_ago_milliseconds,
            "round_trip_microseconds": m.round_trip_microseconds, "end": m.end, "is_self": m.is_self,
            "kind": kind_name(m.kind()), "version": m.version, "is_old": m.is_old, "is_absent": m.is_absent,
            "zone": m.zone, "bytes_max": m.bytes_max, "problems": problems(m),
            "link": m.link.as_ref().map(link), "transfer": m.transfer.as_ref().map(transfer),
        })
    };
    json!({ "members": members.iter().map(one).collect::<Vec<_>>() })
}

/// The ranges of partitions and the nodes that hold them.
pub fn ring(ring: &v1::RingResponse) -> Json {
    let one = |p: &v1::Piece| {
        json!({
            "slot": p.slot, "first_offset": p.first_offset, "last_offset": p.last_offset,
            "node": id_of(p.owner.as_ref()), "overlay_address": address_of(p.owner.as_ref()), "live": p.live,
        })
    };
    let [pieces, copies] = [&ring.pieces[..], copies(ring)].map(|all| all.iter().map(one).collect::<Json>());
    let mut json = json!({ "replication_factor": ring.replication_factor, "pieces": pieces });
    if !ring.copies.is_empty() {
        json["copies"] = copies;
    }
    json
}

/// The ranges of partitions, with one slot for each replica that the ring has now. The response has `copies`
/// only if `pieces` still has the number of slots with which the ring was created.
pub fn copies(ring: &v1::RingResponse) -> &[v1::Piece] {
    if ring.copies.is_empty() { &ring.pieces } else { &ring.copies }
}

/// The name of a placement rule.
pub fn placement_name(placement: v1::Placement) -> &'static str {
    match placement {
        v1::Placement::Unspecified | v1::Placement::Scattered => "scattered",
        v1::Placement::Successors => "successors",
    }
}
