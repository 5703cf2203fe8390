//! Each node's place on the hash ring, and its share of the replicas.

use crate::output::rows;
use formats::status::{address_of, copies, id_of, state_name, zone_text};
use proto::v1;
use std::collections::{BTreeMap, BTreeSet};

/// The leading digits of a position that are shown.
const POSITION_DIGITS: usize = 8;

/// The number of partitions of which each node has a replica, by node id.
pub(super) fn partitions_held(ring: &v1::RingResponse) -> BTreeMap<String, usize> {
    // In a small ring, a node fills several slots of a partition.
    let mut held: BTreeMap<String, BTreeSet<u32>> = BTreeMap::new();
    for p in copies(ring) {
        held.entry(id_of(p.owner.as_ref())).or_default().extend(p.first_partition()..=p.last_partition());
    }
    held.into_iter().map(|(id, partitions)| (id, partitions.len())).collect()
}

pub(super) fn state_text(m: &v1::Member) -> String {
    if m.is_absent { "absent".to_owned() } else { state_name(m.state) }
}

/// Whether a member has left the ring. The member table remembers it for a while.
pub(super) fn has_left(m: &v1::Member) -> bool {
    m.state() == v1::member::State::Left
}

/// A row for each node in the order of their positions, and then for each holder of replicas that is no
/// longer a member.
pub(super) fn share_rows(members: &[v1::Member], ring: &v1::RingResponse) -> Vec<Vec<String>> {
    let held = partitions_held(ring);
    let share = |id: &str| {
        let (own, all) = (held.get(id).copied().unwrap_or(0), held.values().sum::<usize>().max(1));
        let permille = (1000 * own + all / 2) / all;
        [own.to_string(), format!("{}.{}%", permille / 10, permille % 10)]
    };
    let mut others: BTreeMap<&str, &v1::Node> =
        copies(ring).iter().filter_map(|p| p.owner.as_ref()).map(|node| (node.id.as_str(), node)).collect();
    let mut members: Vec<&v1::Member> = members.iter().filter(|m| !has_left(m)).collect();
    members.sort_by_key(|m| &m.end);
    let mut table = Vec::new();
    for m in members {
        let id = id_of(m.node.as_ref());
        others.remove(id.as_str());
        let position = m.end.chars().take(POSITION_DIGITS).collect();
        let name = if m.is_self { format!("{id} *") } else { id.clone() };
        let about = [position, name, address_of(m.node.as_ref()), zone_text(&m.zone), state_text(m)];
        table.push(about.into_iter().chain(share(&id)).collect());
    }
    for (id, node) in others {
        let about = ["-", id, &node.overlay_address, "-", "gone"].map(str::to_owned);
        table.push(about.into_iter().chain(share(id)).collect());
    }
    rows(&["POSITION", "NODE", "OVERLAY", "ZONE", "STATE", "PARTITIONS", "SHARE"], table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use v1::member::State;

    fn node(id: &str) -> Option<v1::Node> {
        Some(v1::Node { id: id.to_owned(), overlay_address: format!("{id}:1") })
    }

    #[test]
    fn nodes_are_listed_by_position_with_their_shares_unless_they_have_left() {
        let member = |id: &str, digit: &str, state: State| v1::Member {
            node: node(id),
            end: digit.repeat(32),
            state: state.into(),
            ..v1::Member::default()
        };
        let piece = |id: &str, last: u32| v1::Piece {
            owner: node(id),
            first_partition: Some(0),
            last_partition: Some(last),
            ..v1::Piece::default()
        };
        let members =
            [member("a", "f", State::Alive), member("b", "0", State::Dead), member("c", "7", State::Left)];
        // The node `a` fills two slots of the same partitions.
        let pieces = vec![piece("a", 3), piece("a", 3), piece("b", 0), piece("x", 0)];
        let table =
            share_rows(&members, &v1::RingResponse { replication_factor: 3, pieces, copies: Vec::new() });
        let lines: Vec<String> = table[1..].iter().map(|row| row.join(" ")).collect();
        assert_eq!(
            lines,
            ["00000000 b b:1 - dead 1 16.7%", "ffffffff a a:1 - alive 4 66.7%", "- x x:1 - gone 1 16.7%"]
        );
    }
}
