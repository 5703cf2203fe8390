//! The server's own timeouts, which the simulator does not run, at the longest round trip that the defaults
//! support.

use harness::grpc::Grpc;
use harness::links::{Link, Links};
use harness::machines::Machine;
use harness::place::Place;
use harness::poll::{block_on, ensure, until};
use harness::{Res, Ring, cli, http};
use std::thread::sleep;
use std::time::Duration;

const FARTHEST: Link = Link::new(20, 600);
/// The time in which nodes measure the new round trip.
const MEASURED_WITHIN: Duration = Duration::from_secs(15);

/// Runs `test` on three memory-only nodes that have the plain key `key`.
fn with_far_ring(test: impl FnOnce(Ring) -> Res<()>) -> Res<()> {
    let machines: Vec<Machine> = (11..14).map(Machine::plain).collect::<Res<_>>()?;
    let places = machines.iter().map(Place::of).collect();
    // A read that waits for a failover takes about as long as the default deadline.
    let ring = Ring::in_places(places).flags(&["--operation-deadline", "10s"]).start()?;
    cli::put(&ring.endpoint(0), "key", "kept")?;
    let _links = Links::emulate(FARTHEST, &machines, &machines)?;
    sleep(MEASURED_WITHIN);
    ring.wait_healthy()?;
    test(ring)
}

/// Not even `--create`, left on by mistake, makes it give up on its ring too early.
pub(crate) fn first_node_without_join_addresses() -> Res<()> {
    with_far_ring(|mut ring| {
        ring.take(0)?.kill()?;
        let node = ring.builder().clone().flags(&["--create"]).spawn_joining(0, &[])?;
        let value = until("a read", Duration::from_mins(1), || Grpc::new(&node.endpoint())?.value("key"))?;
        ensure(value.is_some(), || format!("it has created a second ring: {}", node.log()))
    })
}

pub(crate) fn etcd_failover() -> Res<()> {
    with_far_ring(|mut ring| {
        let replicas = ring.replicas("etcd")?;
        let follower = ring.node(replicas[1])?.client_addr();
        let has_leader = || {
            let response = block_on(http::request(follower, "GET", "/readyz/linearizable_read", &[], ""))?;
            ensure(response.status == 200, || response.body)
        };
        until("a read", MEASURED_WITHIN, has_leader)?;
        ring.take(replicas[0])?.kill()?;
        has_leader()
    })
}
