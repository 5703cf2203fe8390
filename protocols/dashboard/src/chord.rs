//! The data for the dashboard's picture of the ring, besides the members: how many partitions each node
//! holds, their leaders, and this node's Chord tables.

use messages::api::{ChordNeighbours, PartitionView};
use messages::{Reply, Request};
use serde_json::{Value as Json, json};
use service::Api;
use std::collections::{BTreeMap, BTreeSet};

/// The data of the event `chord`, or `None` if the node has stopped.
pub(super) async fn summary(api: &Api) -> Option<Json> {
    let Ok(Reply::Ring(partitions)) = api.handle().request(Request::Ring).await else { return None };
    let Ok(Reply::Stats(stats)) = api.handle().request(Request::Stats).await else { return None };
    Some(summary_json(&partitions, &stats.chord))
}

/// `leaders` has an index into `holders` for each partition, or `null` if no live leader with a quorum is
/// known. `groups` has each set of nodes that hold a partition together, as such indexes.
fn summary_json(partitions: &[PartitionView], tables: &ChordNeighbours) -> Json {
    let mut held: BTreeMap<_, usize> = BTreeMap::new();
    let (mut leaders, mut groups) = (Vec::new(), BTreeSet::new());
    for partition in partitions {
        // In a small ring, a node fills several slots of a partition.
        let members: BTreeSet<_> =
            partition.members.iter().map(|(node, is_live)| (node.id, *is_live)).collect();
        members.iter().for_each(|(id, _)| *held.entry(*id).or_default() += 1);
        groups.insert(members.iter().map(|(id, _)| *id).collect::<Vec<_>>());
        let has_quorum = 2 * members.iter().filter(|(_, is_live)| *is_live).count() > members.len();
        leaders.push(
            partition.leader.map(|node| node.id).filter(|id| has_quorum && members.contains(&(*id, true))),
        );
    }
    let ids: Vec<_> = held.keys().collect();
    json!({
        "holders": held.iter().map(|(id, n)| json!({ "node": id.to_string(), "partitions": n })).collect::<Json>(),
        "leaders": leaders.iter().map(|id| ids.binary_search(&id.as_ref()?).ok()).collect::<Json>(),
        "groups": groups.iter().map(|group| group.iter().map(|id| ids.binary_search(&id).ok()).collect::<Json>()).collect::<Json>(),
        "successors_max": tables.successors_max,
        "successors": tables.successors.iter().map(ToString::to_string).collect::<Json>(),
        "fingers": tables.fingers.iter().map(ToString::to_string).collect::<Json>(),
    })
}
