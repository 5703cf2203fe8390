//! Rings of up to a thousand nodes that join within a minute.
//!
//! `cargo test --workspace --test ring_units chord::tests::scale -- --nocapture` prints the figures.

use super::net::Net;
use crate::chord::ChordConfig;
use core::time::Duration;

struct Measurements {
    converged_after: Duration,
    hops: f64,
    hops_max: u32,
    /// Messages sent per idle node and minute: the mean and the maximum.
    sent: f64,
    sent_max: u64,
}

fn measure(nodes: usize) -> Measurements {
    let mut net = Net::new(7, ChordConfig::default());
    let position = net.random_position();
    net.start(position);
    let pause = Duration::from_mins(1) / u32::try_from(nodes).expect("small");
    for nth in 1..nodes {
        net.run(pause);
        let (position, host) = (net.random_position(), net.random(nth.min(3)));
        net.join(position, host);
    }
    let converged_after =
        net.run_until_converged(Duration::from_mins(1)).expect("the ring converges within a minute");
    net.run(Duration::from_mins(4));
    let before: Vec<u64> = net.machines.iter().map(|m| m.sent).collect();
    net.run(Duration::from_mins(1));
    let sent: Vec<u64> = net.machines.iter().zip(before).map(|(m, b)| m.sent - b).collect();
    let order = net.order();
    for _ in 0..3000 {
        let (nth, position) = (net.random(nodes), net.random_position());
        net.with(nth, |chord, now| chord.lookup(now, position));
    }
    net.run(Duration::from_secs(1));
    assert_eq!((net.found.len(), net.failed), (3000, 0));
    for (_, position, successors, _) in &net.found {
        let first = order.iter().min_by_key(|p| p.rank_from(*position));
        assert_eq!(successors.first(), first);
    }
    let mean = |sum: u64, count: usize| {
        f64::from(u32::try_from(sum).expect("small")) / f64::from(u32::try_from(count).expect("small"))
    };
    Measurements {
        converged_after,
        hops: mean(net.found.iter().map(|f| u64::from(f.3)).sum(), net.found.len()),
        hops_max: net.found.iter().map(|f| f.3).max().expect("some"),
        sent: mean(sent.iter().sum(), nodes),
        sent_max: sent.iter().copied().max().expect("some"),
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_thousand_nodes_join_within_a_minute_and_find_each_other_in_few_hops() {
    println!("| nodes | converged after | hops, mean | max | messages per idle node and minute | max |");
    for nodes in [3, 10, 100, 1000] {
        let f = measure(nodes);
        println!(
            "| {nodes} | {:.2} s | {:.2} | {} | {:.1} | {} |",
            f.converged_after.as_secs_f64(),
            f.hops,
            f.hops_max,
            f.sent,
            f.sent_max
        );
        let log = f64::from(u32::try_from(nodes).expect("small")).log2();
        assert!(f.hops <= log / 2.0 + 1.0);
        assert!(f.sent < 60.0, "idle traffic does not grow with the ring");
    }
}
