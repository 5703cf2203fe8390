//! More nodes than CPUs: every input takes a while, and probes of a slow node must not slow it further.

use core::time::Duration;
use sim::hosts::Hosts;

#[test]
fn a_crowd_of_slow_nodes_forms_a_ring() {
    let mut h: Hosts = Hosts::new(1);
    for host in 1..=50 {
        let node = h.start(host, &[1], host == 1);
        h.cluster.slow_down(node, Some(Duration::from_millis(3))).expect("no invariant is violated");
    }
    let took = h.until("the ring formed", |h| h.is_fully_replicated(50));
    assert!(took < Duration::from_secs(20), "{took:?}");
}

#[test]
fn probes_of_a_paused_node_are_rate_limited() {
    let mut h: Hosts = Hosts::ring(2, 40);
    let count_probes = |h: &mut Hosts| {
        let reached = h.cluster.coverage().reached();
        let count = |kind: &str| reached.get(kind).copied().unwrap_or_default();
        (count("message RejoinProbe"), count("message IdentityProbe"))
    };
    let before = count_probes(&mut h);
    let node = h.at(40);
    h.cluster.pause(node);
    h.advance_ms(3000);
    let after = count_probes(&mut h);
    let (rejoin_probes, identity_probes) = (after.0 - before.0, after.1 - before.1);
    // Some node must always be probing; otherwise the node could bootstrap a second ring on restart.
    assert!((20..200).contains(&rejoin_probes), "{rejoin_probes}");
    // Only the few members that share a partition with it ask who is at its address.
    assert!((10..800).contains(&identity_probes), "{identity_probes}");
}
