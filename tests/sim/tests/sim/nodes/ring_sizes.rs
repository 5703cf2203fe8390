//! How the placement and the messages of a node change with the size of its ring. `docs/performance.md` lists
//! the counts.

use super::idle::{founded, idle_rate, metered};
use super::sweeps::list;
use ring::NodeId;
use sim::hosts::Hosts;
use std::collections::{BTreeMap, BTreeSet};

/// The members of each partition.
type Placement = Vec<BTreeSet<NodeId>>;

/// Waits until no replica has moved for three seconds.
fn settled_placement(h: &mut Hosts, nodes: u16) -> Placement {
    let placement = |h: &Hosts| -> Placement {
        h.cluster.memberships().values().map(|members| members.nodes.iter().map(|n| n.id).collect()).collect()
    };
    for _ in 0..40 {
        let before = placement(h);
        h.advance_ms(3000);
        if placement(h) == before && h.is_fully_replicated(nodes.into()) {
            return before;
        }
    }
    panic!("a ring of {nodes} does not settle");
}

/// The pairs of nodes that share a partition in per mille, and the fullest node in per cent of the mean.
fn spread(placement: &Placement) -> (usize, usize) {
    let (mut peers, mut replicas) = (BTreeMap::<_, BTreeSet<&NodeId>>::new(), BTreeMap::<_, usize>::new());
    for members in placement {
        for node in members {
            peers.entry(node).or_default().extend(members.iter().filter(|other| *other != node));
            *replicas.entry(node).or_default() += 1;
        }
    }
    let (nodes, fullest) = (peers.len(), replicas.values().max().expect("there are nodes"));
    let ordered_pairs: usize = peers.values().map(BTreeSet::len).sum();
    (1000 * ordered_pairs / (nodes * (nodes - 1)), 100 * fullest * nodes / replicas.values().sum::<usize>())
}

/// The replicas that differ between a ring without `node` and one with it, in per cent of that node's.
fn moved_percent(without: &Placement, with: &Placement, node: NodeId) -> usize {
    let moved: usize = with.iter().zip(without).map(|(a, b)| a.difference(b).count()).sum();
    100 * moved / with.iter().filter(|members| members.contains(&node)).count().max(1)
}

/// The bytes of gossip that a node sends in a second, with their packets' headers, while a client adds 20
/// keys a second.
fn gossip_rate(h: &mut Hosts) -> usize {
    let mut written = 0;
    metered(h, |h| {
        for _ in 0..20 {
            written += 1;
            h.put(1, &format!("new {written}"));
            h.advance_ms(50);
        }
    })
    .bytes["Gossip"]
}

fn listing_messages(h: &mut Hosts) -> u64 {
    let sent = |h: &mut Hosts| -> u64 {
        let counts = h.cluster.coverage().reached();
        let kinds = ["Sweep", "SweepReply", "LeadershipCheck", "LeadershipCheckReply", "Accept", "Accepted"];
        kinds.iter().filter_map(|kind| counts.get(format!("message {kind}").as_str())).sum()
    };
    // The first listings renew the votes that elections have outdated.
    for _ in 0..3 {
        list(h, 1);
        h.advance_ms(500);
    }
    let before = sent(h);
    assert!(list(h, 1).missing.is_empty());
    sent(h) - before
}

/// `WIRE_TEST_NODES=100,300` selects other sizes.
#[test]
#[ignore = "slow"]
fn a_node_costs_about_the_same_in_a_ring_of_any_size() {
    let sizes = std::env::var("WIRE_TEST_NODES").unwrap_or_else(|_| "9,27".to_owned());
    let (mut rows, mut idle_rates) = (Vec::new(), BTreeMap::new());
    for nodes in sizes.split(',').map(|size| size.parse::<u16>().expect("a number of nodes")) {
        let mut h = founded(nodes);
        let placement = settled_placement(&mut h, nodes);
        let (pairs, fullest) = spread(&placement);
        let (idle, gossip, listing) = (idle_rate(&mut h), gossip_rate(&mut h), listing_messages(&mut h));
        let joiner = h.start(nodes + 1, &[1], false);
        let joined = settled_placement(&mut h, nodes + 1);
        let leaver = h.at(nodes / 2 + 1);
        h.leave(nodes / 2 + 1);
        let (join, leave) = (
            moved_percent(&placement, &joined, joiner),
            moved_percent(&settled_placement(&mut h, nodes), &joined, leaver),
        );
        println!(
            "{nodes} nodes: {pairs} ‰ of the pairs share a partition; the fullest has {fullest} % of the mean; a join moves \
             {join} % of the minimum and a leave {leave} %; a node sends {idle} B/s when idle, and {gossip} B/s of gossip at \
             20 writes a second; a listing takes {listing} messages"
        );
        rows.push((nodes, listing));
        idle_rates.insert(nodes, idle);
    }
    for (nodes, listing) in rows {
        assert!(listing <= 200 * u64::from(nodes) / 27, "{listing} messages for a listing among {nodes}");
    }
    if let Some((small, large)) = idle_rates.get(&9).zip(idle_rates.get(&27)) {
        assert!(*large <= small * 5 / 4, "an idle node sends {small} B/s among 9, and {large} among 27");
    }
}
