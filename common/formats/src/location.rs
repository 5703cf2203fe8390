//! Where a key is, and why, in words and as JSON.

use crate::status::{address_of, id_of, nodes, placement_name};
use proto::v1;
use serde_json::{Value as Json, json};

/// The leading digits of a position that are shown.
const POSITION_DIGITS: usize = 8;

/// The addresses of the holders, in the order in which they follow the partition's position.
fn holders(l: &v1::LocateResponse) -> Vec<String> {
    let mut replicas: Vec<&v1::Replica> = l.replicas.iter().filter(|r| r.owner.is_some()).collect();
    // Positions have a fixed number of digits, so they sort as text. Those below the partition's come last,
    // because the ring wraps around.
    replicas
        .sort_by_key(|r| (r.owner_position < l.position, &r.owner_position, r.owner.as_ref().map(|n| &n.id)));
    replicas.dedup_by_key(|r| &r.owner);
    replicas.iter().map(|r| address_of(r.owner.as_ref())).collect()
}

/// The sentences. There are none if the response has no position.
pub fn explanation(l: &v1::LocateResponse) -> Vec<String> {
    let (Some(partition), Some(position)) = (l.partition, l.position.get(..POSITION_DIGITS)) else {
        return Vec::new();
    };
    let holders = holders(l);
    let (count, list) = (holders.len(), holders.join(", "));
    let held = match l.placement() {
        _ if count == 0 => "No holder is known.".to_owned(),
        v1::Placement::Successors => format!(
            "It is held by the first nodes after that position that have room and fit the zones: {list}."
        ),
        v1::Placement::Scattered | v1::Placement::Unspecified => {
            format!("It is held by nodes that do not depend on that position: {list}.")
        }
    };
    let risk = match count {
        0 => None,
        1 => Some("It is unavailable while that node is down.".to_owned()),
        2 => Some("It is unavailable while one of them is down.".to_owned()),
        _ => Some(format!("It is unavailable while {} of them are down.", count.div_ceil(2))),
    };
    let path: Vec<String> = l.lookup_path.iter().map(|node| address_of(Some(node))).collect();
    let lookup = match &path[..] {
        [] => "A lookup of that position got no answer.".to_owned(),
        [own] => format!("The responding node, {own}, is the successor of that position."),
        [own, successor] => format!("A lookup from {own} finds the successor {successor}."),
        [own, via @ .., successor] => {
            format!("A lookup from {own} asks {}, and finds the successor {successor}.", via.join(", then "))
        }
    };
    [format!("Partition {partition} is at position {position}."), held]
        .into_iter()
        .chain(risk)
        .chain([lookup])
        .collect()
}

/// The replicas of a key.
pub fn to_json(key: &str, l: &v1::LocateResponse) -> Json {
    let one = |r: &v1::Replica| {
        json!({
            "slot": r.slot, "position": r.position, "node": id_of(r.owner.as_ref()),
            "overlay_address": address_of(r.owner.as_ref()), "home": r.slot == l.home_slot, "node_position": r.owner_position,
        })
    };
    let replicas: Vec<Json> = l.replicas.iter().map(one).collect();
    json!({
        "key": key, "partition": l.partition, "home_slot": l.home_slot, "replicas": replicas, "position": l.position,
        "placement": placement_name(l.placement()), "lookup_path": nodes(&l.lookup_path), "explanation": explanation(l),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_holders_are_named_clockwise_from_the_partition() {
        let node = |name: &str| v1::Node { id: name.to_owned(), overlay_address: name.to_owned() };
        let replica = |name: &str| v1::Replica {
            owner: Some(node(name)),
            owner_position: name.repeat(32),
            ..Default::default()
        };
        let location = v1::LocateResponse {
            partition: Some(7),
            position: "c".repeat(32),
            placement: v1::Placement::Successors.into(),
            replicas: ["1", "f", "d"].map(replica).into(),
            lookup_path: ["3", "b", "d"].map(node).into(),
            home_slot: 0,
        };
        let sentences = explanation(&location);
        assert!(sentences[1].ends_with(": d, f, 1."), "{sentences:?}");
        assert_eq!(
            sentences[2..],
            [
                "It is unavailable while 2 of them are down.",
                "A lookup from 3 asks b, and finds the successor d."
            ]
        );
        assert!(explanation(&v1::LocateResponse { position: String::new(), ..location }).is_empty());
    }
}
