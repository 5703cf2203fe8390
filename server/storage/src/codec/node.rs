//! Converts the node record to its protobuf message and back.

use super::{DecodeError, schema};
use bytes::Buf;
use messages::compat::Level;
use messages::greeting::BootMark;
use messages::message::RingInfo;
use messages::partition_set::PartitionSet;
use messages::storage::{NodeRecord, RingRecord};
use ring::layout::{Layout, PlacementRule};
use ring::members::{MemberInfo, MemberState};
use ring::{Load, NodeId, NodeRef, PartitionId, Position, Profile, RingId, Zone};
use std::net::SocketAddr;
use std::sync::Arc;

pub(super) fn encode(node: &NodeRecord) -> schema::Node {
    schema::Node {
        id: node.id.0,
        boots: node.boots.iter().map(encode_mark).collect(),
        is_outdated: node.is_outdated,
        has_left: node.has_left,
        feature_level: node.feature_level.number(),
        ring: node.ring.as_ref().map(encode_ring),
        bootstrapped: node.bootstrapped.iter().map(|ring| ring.0).collect(),
        dead: node.dead.iter().map(|id| id.0).collect(),
        retired: node.retired.iter().map(|id| id.0).collect(),
        machine_zone: node.machine_zone.as_ref().map(Zone::to_string),
    }
}

pub(super) fn decode(node: schema::Node) -> Result<NodeRecord, DecodeError> {
    Ok(NodeRecord {
        id: NodeId(node.id),
        boots: node.boots.iter().map(decode_mark).collect(),
        is_outdated: node.is_outdated,
        has_left: node.has_left,
        feature_level: Level::from_number(node.feature_level),
        ring: node.ring.map(decode_ring).transpose()?,
        bootstrapped: node.bootstrapped.into_iter().map(RingId).collect(),
        dead: node.dead.into_iter().map(NodeId).collect(),
        retired: node.retired.into_iter().map(NodeId).collect(),
        machine_zone: decode_zone(node.machine_zone)?,
    })
}

fn encode_ring(ring: &RingRecord) -> schema::Ring {
    let founder = |(position, node): &(Position, NodeRef)| schema::Founder {
        position: encode_position(*position),
        node: encode_ref(node),
        profile: ring.founder_profiles.iter().find(|(id, _)| *id == node.id).map(|(_, p)| encode_profile(p)),
    };
    let peer_mark =
        |(id, mark): &(NodeId, BootMark)| schema::PeerMark { node: id.0, mark: encode_mark(mark) };
    let removal = |&(PartitionId(partition), index)| schema::Removal { partition, index };
    schema::Ring {
        id: ring.info.ring.0,
        replaced: ring.info.replaced.iter().map(|ring| ring.0).collect(),
        replication_factor: ring.info.replication_factor.into(),
        partitions: ring.info.partitions,
        has_data: ring.info.has_data,
        position: encode_position(ring.position),
        founders: ring.founders.iter().map(founder).collect(),
        members: ring.members.iter().map(encode_member).collect(),
        peer_marks: ring.peer_marks.iter().map(peer_mark).collect(),
        removed_at: ring.removed_at.iter().map(removal).collect(),
        independent: ring.independent.as_bytes().to_vec(),
        founding_layout: ring.layouts.map(|(founding, _)| encode_layout(founding)),
        layout: ring.layouts.map(|(_, layout)| encode_layout(layout)),
        first_version: ring.first_version,
    }
}

fn decode_ring(ring: schema::Ring) -> Result<RingRecord, DecodeError> {
    let founder =
        |founder: &schema::Founder| Ok((decode_position(founder.position), decode_ref(&founder.node)?));
    let founder_profile = |founder: &schema::Founder| {
        Some(decode_profile(founder.profile.as_ref()?).map(|profile| (NodeId(founder.node.id), profile)))
    };
    Ok(RingRecord {
        info: RingInfo {
            ring: RingId(ring.id),
            replaced: ring.replaced.into_iter().map(RingId).collect(),
            replication_factor: narrow(ring.replication_factor, "replication factor")?,
            partitions: ring.partitions,
            has_data: ring.has_data,
        },
        position: decode_position(ring.position),
        founders: ring.founders.iter().map(founder).collect::<Result<_, DecodeError>>()?,
        founder_profiles: ring.founders.iter().filter_map(founder_profile).collect::<Result<_, _>>()?,
        members: ring.members.iter().map(decode_member).collect::<Result<_, _>>()?,
        peer_marks: ring.peer_marks.iter().map(|peer| (NodeId(peer.node), decode_mark(&peer.mark))).collect(),
        removed_at: ring
            .removed_at
            .iter()
            .map(|removal| (PartitionId(removal.partition), removal.index))
            .collect(),
        independent: PartitionSet::from_bytes(ring.independent),
        first_version: ring.first_version,
        layouts: match (ring.founding_layout, ring.layout) {
            (Some(founding), Some(layout)) => Some((decode_layout(founding)?, decode_layout(layout)?)),
            (None, None) => None,
            (Some(_), None) | (None, Some(_)) => return Err(DecodeError::Field("layout")),
        },
    })
}

fn decode_zone(name: Option<String>) -> Result<Option<Zone>, DecodeError> {
    name.map(Zone::try_from).transpose().map_err(|_| DecodeError::Field("zone"))
}

fn encode_layout(layout: Layout) -> schema::StoredLayout {
    let rule = match layout.rule {
        PlacementRule::Scattered => 0,
        PlacementRule::Successors => 1,
    };
    schema::StoredLayout { version: layout.version, copies: layout.copies.into(), rule }
}

fn decode_layout(layout: schema::StoredLayout) -> Result<Layout, DecodeError> {
    let rule = match layout.rule {
        0 => PlacementRule::Scattered,
        1 => PlacementRule::Successors,
        _ => return Err(DecodeError::Field("placement rule")),
    };
    Ok(Layout { version: layout.version, copies: narrow(layout.copies, "number of copies")?, rule })
}

fn encode_member(member: &MemberInfo) -> schema::Member {
    schema::Member {
        node: encode_ref(&member.node),
        client_addr: member.client_addr.map(|addr| addr.to_string()),
        incarnation: member.incarnation,
        state: match member.state {
            MemberState::Alive => 0,
            MemberState::Leaving => 1,
            MemberState::Left => 2,
            MemberState::Dead => 3,
        },
        position: encode_position(member.position),
        replicas: member.replicas,
        keys: member.keys,
        bytes: member.bytes,
        is_full: member.is_full,
        scheduling_delay_ms: member.scheduling_delay_ms.into(),
        packet_bytes_max: member.packet_bytes_max.into(),
        profile: member.profile.as_deref().map(encode_profile).map(Box::new),
    }
}

fn decode_member(member: &schema::Member) -> Result<MemberInfo, DecodeError> {
    Ok(MemberInfo {
        node: decode_ref(&member.node)?,
        client_addr: member.client_addr.as_deref().map(decode_addr).transpose()?,
        incarnation: member.incarnation,
        state: match member.state {
            0 => MemberState::Alive,
            1 => MemberState::Leaving,
            2 => MemberState::Left,
            3 => MemberState::Dead,
            _ => return Err(DecodeError::Field("member state")),
        },
        position: decode_position(member.position),
        replicas: member.replicas,
        keys: member.keys,
        bytes: member.bytes,
        is_full: member.is_full,
        scheduling_delay_ms: narrow(member.scheduling_delay_ms, "scheduling delay")?,
        packet_bytes_max: narrow(member.packet_bytes_max, "packet size")?,
        // The remaining fields, except for the profile, are not stored.
        health: None,
        leadership: None,
        layout: None,
        profile: member.profile.as_deref().map(decode_profile).transpose()?.map(Arc::new),
        load: Load::default(),
    })
}

fn encode_profile(profile: &Profile) -> schema::Profile {
    schema::Profile {
        zone: profile.zone.as_ref().map(Zone::to_string),
        process: profile.process.0,
        memory_bytes_max: profile.memory_bytes_max,
    }
}

fn decode_profile(profile: &schema::Profile) -> Result<Profile, DecodeError> {
    Ok(Profile {
        zone: decode_zone(profile.zone.clone())?,
        process: NodeId(profile.process),
        memory_bytes_max: profile.memory_bytes_max,
    })
}

pub(super) fn encode_ref(node: &NodeRef) -> schema::NodeRef {
    schema::NodeRef { id: node.id.0, addr: node.addr.to_string() }
}

pub(super) fn decode_ref(node: &schema::NodeRef) -> Result<NodeRef, DecodeError> {
    Ok(NodeRef { id: NodeId(node.id), addr: decode_addr(&node.addr)? })
}

fn decode_addr(addr: &str) -> Result<SocketAddr, DecodeError> {
    addr.parse().map_err(|_| DecodeError::Field("address"))
}

fn encode_mark(mark: &BootMark) -> schema::BootMark {
    schema::BootMark { boot: mark.boot, token: mark.token, batch: mark.batch }
}

fn decode_mark(mark: &schema::BootMark) -> BootMark {
    BootMark { boot: mark.boot, token: mark.token, batch: mark.batch }
}

fn encode_position(position: Position) -> schema::Position {
    let mut halves = &position.to_be_bytes()[..];
    schema::Position { high: halves.get_u64(), low: halves.get_u64() }
}

fn decode_position(position: schema::Position) -> Position {
    (Position::from(position.high) << 64) | Position::from(position.low)
}

fn narrow<T: TryFrom<u32>>(value: u32, field: &'static str) -> Result<T, DecodeError> {
    T::try_from(value).map_err(|_| DecodeError::Field(field))
}
