//! Tells clients which nodes hold a key (`Locate`), and which hold each range of partitions (`Ring`).
//!
//! A *piece* is a range of adjacent partitions whose replica in one slot is on the same node, its *owner*.
//! Chord is the routing protocol that a node falls back on if its member table is stale. `Locate` shows the
//! path of such a lookup, for information only.

use crate::Api;
use crate::convert::node;
use crate::error::unexpected;
use crate::layout::placement;
use crate::slot_ranges::{self, SlotRange};
use core::time::Duration;
use messages::{Reply, Request};
use proto::error::ApiError;
use proto::v1;
use ring::{NodeRef, PartitionId, Position};
use store::Key;

/// How long `Locate` waits for its lookup, besides a few round trips. Nodes that are down delay a lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
const LOOKUP_ROUND_TRIPS: u32 = 4;

fn position_text(position: Position) -> String {
    format!("{position:032x}")
}

fn piece(p: &SlotRange) -> v1::Piece {
    v1::Piece {
        slot: u32::from(p.slot),
        first_offset: format!("{:032x}", p.extent.lo),
        last_offset: format!("{:032x}", p.extent.hi),
        owner: p.owner.map(node),
        live: p.is_live,
        first_partition: Some(p.partitions.start().0),
        last_partition: Some(p.partitions.end().0),
    }
}

impl Api {
    /// The ranges of the ring and their owners.
    pub async fn ring(&self) -> Result<v1::RingResponse, ApiError> {
        // Any caller that may read a key may also see this, because it needs it for routing.
        let api = self.for_placement();
        let status = api.node_status().await?;
        let reply = api.call_core(Request::Ring).await?;
        let Reply::Ring(mut partitions) = reply else { return Err(unexpected(&reply)) };
        let (slots, mut copies) = (status.space.factor(), Vec::new());
        // If the ring's number of replicas has changed, `pieces` keeps the original number of slots, filled
        // so that most are live exactly where most replicas are. `copies` then shows all replicas.
        if status.replication_factor != slots {
            copies = slot_ranges::merge(&partitions).iter().map(piece).collect();
            partitions.iter_mut().for_each(|view| slot_ranges::fit(&mut view.members, slots.into()));
        }
        let pieces = slot_ranges::merge(&partitions).iter().map(piece).collect();
        Ok(v1::RingResponse { replication_factor: slots.into(), pieces, copies })
    }

    /// The nodes that hold the replicas of a key, and the way to them on the Chord ring.
    pub async fn locate(&self, key: &str) -> Result<v1::LocateResponse, ApiError> {
        let reply = self.call_core(Request::Locate { key: Key::new(key.as_bytes()) }).await?;
        let Reply::Located(l) = reply else { return Err(unexpected(&reply)) };
        let reply = self.call_core(Request::Members).await?;
        let Reply::Members(members) = reply else { return Err(unexpected(&reply)) };
        let status = self.node_status().await?;
        let position_of =
            |owner: NodeRef| members.iter().find(|m| m.info.node.id == owner.id).map(|m| m.info.position);
        let replica = |(slot, (position, owner)): (u32, &(Position, Option<NodeRef>))| v1::Replica {
            slot,
            position: position_text(*position),
            owner: owner.map(node),
            owner_position: owner.and_then(position_of).map(position_text).unwrap_or_default(),
        };
        let timeout = LOOKUP_TIMEOUT + l.round_trip * LOOKUP_ROUND_TRIPS;
        let path = tokio::time::timeout(timeout, self.lookup_path(status.node, l.partition)).await;
        Ok(v1::LocateResponse {
            home_slot: u32::from(l.preferred_slot),
            replicas: (0..).zip(&l.replicas).map(replica).collect(),
            partition: Some(l.partition.0),
            position: position_text(l.position),
            placement: placement(status.placement_rule).into(),
            lookup_path: path.unwrap_or_default().into_iter().map(node).collect(),
        })
    }

    /// The nodes from `me` to the successor of a partition's position. Empty if the lookup fails.
    async fn lookup_path(&self, me: NodeRef, partition: PartitionId) -> Vec<NodeRef> {
        let Ok(Reply::LookedUp(mut path)) = self.call_core(Request::LookUp(partition)).await else {
            return Vec::new();
        };
        if path.first().is_some_and(|first| first.id != me.id) {
            path.insert(0, me);
        }
        path
    }
}
