//! An operation that has ended leaves no timer behind.

use dht::{Config, DhtNode};
use messages::collections::Query;
use messages::{Effect, Request, RequestId};
use ring::{NodeId, NodeRef, Time};
use sim::hosts::{PARTITIONS, get};
use sim::network::address;
use store::Key;

const JOINED_MS: u64 = 5000;

fn count_replies(node: &mut DhtNode) -> usize {
    core::iter::from_fn(|| node.poll_effect()).filter(|e| matches!(e, Effect::Reply { .. })).count()
}

#[test]
fn answered_reads_do_not_wake_a_node_that_has_a_long_poll() {
    let config = Config { partitions: PARTITIONS, ..Config::default() };
    let mut node = DhtNode::new(config, NodeRef { id: NodeId(1), addr: address(1) }, None, 1, Time(0));
    let start = Request::Start { seeds: Vec::new(), skip_probation: true, replication_factor: None };
    node.handle_request(Time(0), RequestId(1), start);
    assert_eq!(count_replies(&mut node), 1);
    let mut now = Time(0);
    // The partitions first join their shared log, which delays a read until the next timeout.
    while let Some(at) = node.next_timeout().filter(|at| *at < Time::from_millis(JOINED_MS)) {
        now = now.max(at);
        node.handle_timeout(now);
        assert_eq!(count_replies(&mut node), 0);
    }
    assert!(node.partitions().all(|p| p.log.shared_log().is_some()));
    let query = Query::Changes { after: 1, include_previous: false };
    node.handle_request(now, RequestId(2), Request::Query { collection: Key::new(b"jobs"), query });
    assert_eq!(count_replies(&mut node), 0, "the poll waits");

    let mut wakeups = 0;
    for ms in JOINED_MS..JOINED_MS + 2000 {
        let now = Time::from_millis(ms);
        if node.next_timeout().is_some_and(|at| at <= now) {
            wakeups += 1;
            node.handle_timeout(now);
        }
        node.handle_request(now, RequestId(ms), get("key"));
        assert_eq!(count_replies(&mut node), 1);
    }
    assert!(wakeups < 100, "{wakeups}");
}
