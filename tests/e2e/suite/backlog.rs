//! A partition with more undecided bytes than fit into one peer message.

use client::Value;
use harness::direct::Direct;
use harness::poll::{ensure, until};
use harness::ring::faults::Fault;
use harness::{Res, Ring};
use std::thread::sleep;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const FLAGS: [&str; 2] = ["--max-memory", "2GiB"];
/// Longer than a node's deadline, so that it has retried each write as often as it ever does.
const PAUSE: Duration = Duration::from_secs(6);
const LARGE_WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const SMALL_WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const SERVES_WITHIN: Duration = Duration::from_secs(20);

/// A ring, and the roles of its nodes in the partition of the etcd key space.
struct Setup {
    ring: Ring,
    runtime: Runtime,
    leader: usize,
    followers: [usize; 2],
}

impl Setup {
    fn start(mut ring: Ring) -> Res<Setup> {
        ring.start_missing()?;
        let (replicas, runtime) = (ring.replicas("etcd")?, Runtime::new().map_err(|e| e.to_string())?);
        let setup = Setup { ring, runtime, leader: replicas[0], followers: [replicas[1], replicas[2]] };
        setup.runtime.block_on(setup.client(setup.leader).etcd_put("before", b"kept", 0))?;
        Ok(setup)
    }

    fn client(&self, index: usize) -> Direct {
        Direct::new(self.ring.client([index]), SMALL_WRITE_TIMEOUT)
    }

    /// Sends `count` writes of `bytes` each to the leader at once. Each task returns its key if the write was
    /// acknowledged.
    fn write_large(&self, count: usize, bytes: usize) -> JoinSet<Res<String>> {
        let mut writes = JoinSet::new();
        for key in (0..count).map(|number| format!("large-{number}")) {
            let builder =
                self.ring.client([self.leader]).route_to_leader(false).deadline(LARGE_WRITE_TIMEOUT);
            let write = async move {
                let collection = builder.connect().await.map_err(|e| e.to_string())?.collection("etcd");
                collection.put(&key, &Value::bytes(&vec![7; bytes])).await.map_err(|e| e.to_string())?;
                Ok(key)
            };
            writes.spawn_on(write, self.runtime.handle());
        }
        writes
    }

    /// Kills one follower, and pauses the other while the leader gets large writes. Returns the nodes that
    /// run.
    fn build_backlog(&mut self) -> Res<[usize; 2]> {
        let [dead, paused] = self.followers;
        self.ring.inject(Fault::Kill, dead)?;
        self.serves(&[self.leader], SERVES_WITHIN)?;
        self.ring.inject(Fault::Pause, paused)?;
        let writes = self.write_large(24, 1 << 20);
        sleep(PAUSE);
        self.ring.node(paused)?.signal("CONT")?;
        self.runtime.block_on(writes.join_all());
        Ok([self.leader, paused])
    }

    /// Waits until each of these nodes takes a small write, and has kept the first one.
    fn serves(&self, nodes: &[usize], limit: Duration) -> Res<()> {
        nodes.iter().try_for_each(|&index| {
            let client = self.client(index);
            let found = until(&format!("node {index} serves"), limit, || {
                self.runtime.block_on(client.etcd_put("small", b"v", 0))?;
                self.runtime.block_on(client.etcd_get("before"))
            })?;
            ensure(found.as_deref() == Some(b"kept"), || format!("the first key is {found:?}"))
        })
    }
}

fn durable_ring() -> Res<Ring> {
    let mut ring = Ring::namespaces(3)?.flags(&FLAGS).prepare()?;
    ring.use_data_dirs();
    Ok(ring)
}

/// The two remaining nodes serve after the pause, and after their restart. The third then catches up.
pub(crate) fn behind_a_pause() -> Res<()> {
    let mut setup = Setup::start(durable_ring()?)?;
    let running = setup.build_backlog()?;
    setup.serves(&running, SERVES_WITHIN)?;
    setup.ring.kill_all()?;
    running.iter().try_for_each(|&index| setup.ring.spawn(index))?;
    setup.serves(&running, SERVES_WITHIN).map_err(|e| format!("after a restart: {e}"))?;
    setup.ring.start_missing()?;
    setup.serves(&setup.followers, SERVES_WITHIN)
}

/// Sixteen writes of 15 MiB reach a healthy memory-only ring at once. Some may be refused, but the ring keeps
/// serving.
pub(crate) fn concurrent_writes() -> Res<()> {
    const BYTES: usize = 15 << 20;
    let setup = Setup::start(Ring::namespaces(3)?.flags(&FLAGS).prepare()?)?;
    let written = setup.runtime.block_on(setup.write_large(16, BYTES).join_all());
    setup.serves(&[0, 1, 2], SERVES_WITHIN)?;
    let error = written.iter().find_map(|result| result.clone().err());
    let written: Vec<String> = written.into_iter().flatten().collect();
    println!("{} of 16 writes were acknowledged", written.len());
    ensure(!written.is_empty(), || format!("no large write was acknowledged: {error:?}"))?;
    let reader = Direct::new(setup.ring.client([setup.followers[0]]), LARGE_WRITE_TIMEOUT);
    for key in written {
        let bytes = setup.runtime.block_on(reader.etcd_get(&key))?.map(|value| value.len());
        ensure(bytes == Some(BYTES), || format!("{key} was acknowledged, and has {bytes:?} bytes"))?;
    }
    setup.ring.wait_healthy()
}
