mod successors;

use super::*;
use crate::layout::PlacementRule;
use crate::placement::{mix, pick_preferred_leader};
use crate::profile::Zone;
use crate::space::Space;
use proptest::prelude::*;
use std::collections::BTreeSet;

type Nodes = BTreeMap<NodeId, Arc<Profile>>;

fn partitions(replicas: u8, count: u32) -> Partitions {
    Partitions::new(Space::new(replicas).expect("a valid factor"), count).expect("a valid count")
}

fn node(seed: u64, zone: Option<usize>, memory_bytes_max: u64) -> (NodeId, Arc<Profile>) {
    let (id, zone) = (NodeId(mix(seed)), zone.and_then(|z| Zone::try_from(format!("z{z}")).ok()));
    (id, Arc::new(Profile { zone, process: id, memory_bytes_max }))
}

fn hash_ring(nodes: &Nodes) -> HashRing {
    let entry = |id: &NodeId| (u128::from(id.0) << 62, NodeRef { id: *id, addr: ([127, 0, 0, 1], 1).into() });
    nodes.keys().map(entry).collect()
}

fn place(partitions: Partitions, nodes: &Nodes) -> Placement {
    Placement::new(partitions, scattered(partitions), hash_ring(nodes), nodes.clone())
}

fn scattered(partitions: Partitions) -> Layout {
    Layout::founding(partitions.space(), PlacementRule::Scattered)
}

/// Any rule, with any number of copies.
fn layouts() -> impl Strategy<Value = Layout> {
    let rule = proptest::sample::select(&[PlacementRule::Scattered, PlacementRule::Successors][..]);
    let copies =
        proptest::sample::select(&[1, 3, 4, 5, 7][..]).prop_map(|n: u32| n.try_into().expect("valid"));
    (copies, rule).prop_map(|(copies, rule)| Layout { version: 1, copies, rule })
}

fn held(placement: &Placement) -> BTreeMap<NodeId, usize> {
    let mut counts = vec![0; placement.nodes.len()];
    placement.table.iter().for_each(|at| counts[*at] += 1);
    placement.nodes.iter().map(|n| n.id).zip(counts).collect()
}

fn led(placement: &Placement) -> BTreeMap<NodeId, usize> {
    let mut counts = BTreeMap::new();
    for id in placement.partitions.all() {
        let leader = pick_preferred_leader(id, &placement.members(id)).expect("a leader");
        *counts.entry(leader.id).or_default() += 1;
    }
    counts
}

/// The highest count in thousandths of the mean.
fn imbalance(counts: &BTreeMap<NodeId, usize>, nodes: usize) -> usize {
    counts.values().max().expect("a node") * nodes * 1000 / counts.values().sum::<usize>()
}

/// The number of replicas that have to be transferred.
fn moved(before: &Placement, after: &Placement) -> usize {
    let is_new = |old: &[usize], at: usize| old.iter().all(|o| before.nodes[*o] != after.nodes[at]);
    before.rows().zip(after.rows()).map(|(old, new)| new.iter().filter(|at| is_new(old, **at)).count()).sum()
}

/// What a sequence of joins and leaves has shown, in thousandths.
#[derive(Debug, Default)]
struct Churn {
    replica_imbalance: usize,
    leader_imbalance: usize,
    /// The replicas that were moved, relative to the shares of the nodes that joined or left.
    movement: usize,
}

/// Starts with `size` equal nodes in equal zones (0 for none). In each round a random node leaves and a new
/// one joins its zone, in either order.
fn churn(seed: u64, size: usize, zones: usize, rounds: usize) -> Churn {
    let p = partitions(3, Partitions::COUNT_DEFAULT);
    let mut seeds = mix(seed) >> 1..;
    let mut next = || seeds.next().expect("endless");
    let mut nodes: Nodes = (0..size).map(|i| node(next(), i.checked_rem(zones), 1 << 30)).collect();
    let (mut result, mut moves, mut least) = (Churn::default(), 0, 0);
    let mut current = place(p, &nodes);
    for round in 0..rounds {
        let nth = usize::try_from(mix(next()) >> 40).expect("small") % size;
        let (gone, profile) = nodes.iter().nth(nth).map(|(id, p)| (*id, Arc::clone(p))).expect("a node");
        let new = NodeId(mix(next()));
        let leaves_first = round % 2 == 0 && size > 4;
        for is_leave in [leaves_first, !leaves_first] {
            match is_leave {
                true => nodes.remove(&gone),
                false => nodes.insert(new, Arc::new(Profile { process: new, ..Profile::clone(&profile) })),
            };
            let before = core::mem::replace(&mut current, place(p, &nodes));
            moves += moved(&before, &current);
            least += if is_leave { held(&before)[&gone] } else { held(&current)[&new] };
        }
        result.replica_imbalance = result.replica_imbalance.max(imbalance(&held(&current), size));
        result.leader_imbalance = result.leader_imbalance.max(imbalance(&led(&current), size));
    }
    Churn { movement: moves * 1000 / least, ..result }
}

/// `cargo test --workspace --test ring_units every_ring_size -- --nocapture` prints the worst figures.
#[test]
#[ignore = "slow, but in the gate"]
fn every_ring_size_is_balanced_and_moves_little() {
    println!("| nodes | fullest / mean | most leaders / mean | moved / minimum |  (in thousandths)");
    for sizes in [4..=9, 10..=30, 31..=100] {
        let mut worst = Churn::default();
        for (seed, size) in (0..).zip(sizes.clone()) {
            for zones in [0, 2, 3, 4, 5].into_iter().filter(|z| *z == 0 || size % z == 0) {
                let c = churn(seed, size, zones, 2);
                assert!(c.replica_imbalance <= 1100 && c.movement <= 3000, "{size} in {zones} zones: {c:?}");
                assert!(c.leader_imbalance <= 1300, "{size} nodes in {zones} zones: {c:?}");
                worst.replica_imbalance = worst.replica_imbalance.max(c.replica_imbalance);
                worst.leader_imbalance = worst.leader_imbalance.max(c.leader_imbalance);
                worst.movement = worst.movement.max(c.movement);
            }
        }
        println!(
            "| {sizes:?} | {} | {} | {} |",
            worst.replica_imbalance, worst.leader_imbalance, worst.movement
        );
    }
}

#[test]
fn replicas_are_proportional_to_memory() {
    let p = partitions(3, Partitions::COUNT_DEFAULT);
    for (seed, zones) in (0..20).zip([0, 3].into_iter().cycle()) {
        let size = |i: usize| if i < 3 { 1 } else { 2 };
        let nodes: Nodes =
            (seed * 6..).zip(0..6).map(|(s, i)| node(s, usize::checked_rem(i, zones), size(i))).collect();
        for (id, count) in held(&place(p, &nodes)) {
            let share = 3072 * usize::try_from(nodes[&id].memory_bytes_max).expect("small") / 9;
            assert!(count * 100 <= share * 106 && count * 100 >= share * 85, "{count} replicas for {share}");
        }
    }
}

#[test]
fn zones_outrank_balance() {
    let p = partitions(3, Partitions::COUNT_DEFAULT);
    let nodes: Nodes = (0..).zip([0, 1, 2, 2, 2, 2]).map(|(seed, zone)| node(seed, Some(zone), 1)).collect();
    let mut counts: Vec<usize> = held(&place(p, &nodes)).into_values().collect();
    counts.sort_unstable();
    assert_eq!(counts[4..], [1024, 1024]);
    assert!(counts[3] <= 256 * 105 / 100, "{counts:?}");
}

#[test]
fn without_profiles_the_hash_ring_decides() {
    let (p, nodes) = (partitions(3, 64), (0..9).map(|seed| node(seed, None, 1)).collect());
    let placement = Placement::new(p, scattered(p), hash_ring(&nodes), Nodes::new());
    assert!(p.all().all(|id| placement.members(id) == compute_placement(&p, id, &hash_ring(&nodes))));
}

/// Nodes of different releases must compute the same placement.
#[test]
fn the_placement_of_feature_level_1_never_changes() {
    let zone = |seed: u64| usize::try_from(seed % 5).ok().filter(|z| *z > 0);
    let nodes: Nodes = (0..14).map(|seed| node(seed, zone(seed), (seed % 3 + 1) << 30)).collect();
    let digest = |replicas: u8| {
        let placement = place(partitions(replicas, Partitions::COUNT_DEFAULT), &nodes);
        placement.table.iter().fold(0, |digest, at| mix(digest ^ placement.nodes[*at].id.0))
    };
    assert_eq!(
        [1, 3, 5].map(digest),
        [6_181_316_294_547_182_785, 6_632_241_084_758_268_141, 13_233_449_605_860_757_459]
    );
}

/// Nodes in a few zones and processes, with very different limits.
fn mixed_nodes() -> impl Strategy<Value = Nodes> {
    let one = (any::<u64>(), proptest::option::of(0usize..4), any::<bool>(), 0u32..64);
    proptest::collection::vec(one, 1..10).prop_map(|all| {
        let mut first: Option<Arc<Profile>> = None;
        let nodes = all.into_iter().map(|(seed, zone, is_virtual, bits)| {
            let (id, own) = node(seed, zone, u64::MAX >> bits);
            let profile = first.take().filter(|_| is_virtual).unwrap_or(own);
            first = Some(Arc::clone(&profile));
            (id, profile)
        });
        nodes.collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn any_joins_and_leaves_keep_the_balance_and_move_little(seed: u64, zones in 0usize..6, size in 4usize..=100) {
        let c = churn(seed, (size / zones.max(1) * zones.max(1)).max(zones * 2).max(4), zones, 6);
        prop_assert!(c.replica_imbalance <= 1100 && c.movement <= 3000, "{c:?}");
    }
}

proptest! {
    #[test]
    fn replicas_are_spread_as_evenly_as_possible(r in 0usize..5, layout in layouts(), nodes in mixed_nodes()) {
        let p = partitions([1, 3, 4, 5, 7][r], 16);
        let placement = place(p, &nodes).with_layout(layout);
        let count = nodes.len().min(layout.copies.count());
        let per_process = |set: &[NodeRef]| {
            let process = |n: &NodeRef| nodes[&n.id].process;
            set.iter().map(|a| set.iter().filter(|b| process(a) == process(b)).count()).max()
        };
        let zone_pairs = |set: &[NodeRef]| {
            let zone = |n: &NodeRef| nodes[&n.id].zone.clone().ok_or(nodes[&n.id].process);
            set.iter().map(|a| set.iter().filter(|b| zone(a) == zone(b)).count()).sum::<usize>()
        };
        let subset = |bits: u32| -> Vec<NodeRef> {
            (0..).zip(&placement.nodes).filter(|(at, _)| bits >> at & 1 == 1).map(|(_, n)| *n).collect()
        };
        let subsets = (0..1 << nodes.len()).map(subset).filter(|set| set.len() == count);
        let best = subsets.map(|set| (per_process(&set), zone_pairs(&set))).min();
        for id in p.all() {
            let members = placement.members(id);
            prop_assert_eq!(members.iter().collect::<BTreeSet<_>>().len(), count);
            prop_assert_eq!(Some((per_process(&members), zone_pairs(&members))), best);
            prop_assert!(members.iter().all(|n| placement.partitions_on(n.id).contains(&id)));
        }
    }

    #[test]
    fn an_override_never_weakens_a_partition(nodes in mixed_nodes(), picks in proptest::collection::vec(0usize..12, 0..5)) {
        let (placement, id) = (place(partitions(3, 4), &nodes), PartitionId(1));
        let wanted: Vec<NodeId> = picks.iter().map(|at| nodes.keys().nth(*at).copied().unwrap_or(NodeId(7))).collect();
        let (computed, members) = (placement.members(id), placement.overridden(id, &wanted));
        prop_assert_eq!(members.iter().collect::<BTreeSet<_>>().len(), computed.len());
        prop_assert!(placement.overlap(members.iter()) <= placement.overlap(computed.iter()));
        let ids: Vec<NodeId> = members.iter().map(|n| n.id).collect();
        prop_assert_eq!(placement.overridden(id, &ids), members);
    }
}
