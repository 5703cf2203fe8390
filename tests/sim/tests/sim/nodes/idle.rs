//! The traffic of a ring without clients, with the default settings.

use dht::Config;
use sim::hosts::Hosts;
use sim::traffic::TrafficMeter;

const MEASURED_SECONDS: usize = 10;

/// What one node sends on average while `second` lets a second pass.
pub(super) fn metered(h: &mut Hosts, mut second: impl FnMut(&mut Hosts)) -> TrafficMeter {
    h.cluster.network().meter = Some(TrafficMeter::default());
    (0..MEASURED_SECONDS).for_each(|_| second(h));
    let mut meter = h.cluster.network().meter.take().expect("it was set");
    let nodes = h.cluster.serving().len();
    meter.bytes.values_mut().for_each(|bytes| *bytes /= nodes * MEASURED_SECONDS);
    meter
}

/// The bytes that a node sends in a second, once the ring has become quiet after some writes.
pub(super) fn idle_rate(h: &mut Hosts) -> usize {
    (0..20).for_each(|i| h.write(1, &format!("key {i}")));
    h.advance_ms(20_000);
    let (meter, nodes) = (metered(h, |h| h.advance_ms(1000)), h.cluster.serving().len());
    let rate = meter.bytes.values().sum();
    println!(
        "one of {nodes} nodes sends {rate} bytes a second to {} peers: {:?}",
        meter.links() / nodes,
        meter.bytes
    );
    assert!(meter.bytes.contains_key("Gossip") && meter.bytes.contains_key("FreshnessCheckReply"));
    rate
}

/// A ring whose nodes are all founders, so that no replica has to move.
pub(super) fn founded(nodes: u16) -> Hosts {
    let mut h = Hosts::with(1, Config::default());
    for host in 1..=nodes {
        h.start(host, &[1], false);
    }
    h.advance_ms(5000);
    h.until("the ring formed", |h| h.is_fully_replicated(nodes.into()));
    h
}

/// The padding of connections and the client port are not simulated, so real nodes send more.
#[test]
#[ignore = "slow, but in the gate"]
fn the_messages_of_three_idle_nodes_take_at_most_20_gib_a_month() {
    for mut h in [founded(3), Hosts::with(1, Config::default()).formed_durable(3)] {
        assert!(3 * idle_rate(&mut h) * 30 * 24 * 3600 <= 20 << 30);
    }
}

#[test]
#[ignore = "slow"]
fn an_idle_node_among_100_sends_at_most_three_times_as_much_as_one_among_9() {
    assert!(idle_rate(&mut founded(100)) <= 3 * idle_rate(&mut founded(9)));
}
