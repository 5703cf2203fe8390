//! The nodes of a run: real processes, each in its own network namespace (its slot).

use crate::disk_image::DiskImage;
use crate::endpoint::{NodeEndpoint, NodeEndpoints};
use crate::options::Options;
use crate::volume::Volume;
use client::v1::{Impairment, Phase, StatusResponse};
use harness::daemon::{Daemon, output, signal};
use harness::place::Place;
use harness::poll::{ensure, until};
use harness::process::CLIENT_PORT;
use harness::{Res, Ring, binary, network, release};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const POLL_INTERVAL_LARGE_RING: Duration = Duration::from_secs(2);
/// Leaves room for a new address for every start.
const PREFIX_BITS: u8 = 16;
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// Short enough that some faults end before a durable node is replaced, and others after.
const REPLACE_AFTER: &str = "3s";

/// Which program a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    /// The program under test.
    Current,
    /// The release that the tests upgrade from.
    Previous,
}

#[derive(Debug)]
struct Member {
    address: Ipv4Addr,
    /// The release to run from the next start on.
    release: Release,
    child: Option<Daemon>,
}

#[derive(Debug)]
pub(crate) struct Fleet {
    /// Where clients find the nodes.
    pub(crate) node_endpoints: NodeEndpoints,
    /// Whether nodes get a data directory, from their next start on.
    pub(crate) is_durable: bool,
    /// The data directories, by slot.
    pub(crate) volumes: Vec<Volume>,
    members: Vec<Member>,
    runtime: Arc<Runtime>,
    logs: PathBuf,
    addresses_used: u16,
    starts: u32,
}

impl Fleet {
    /// Creates slots for the nodes, without starting any.
    pub(crate) fn new(options: &Options, runtime: Arc<Runtime>, logs: PathBuf) -> Res<Fleet> {
        let n = options.nodes;
        // The logs of an earlier run would look like those of this one.
        crate::volume::remove(&logs)?;
        std::fs::create_dir_all(&logs).map_err(|e| format!("cannot make {}: {e}", logs.display()))?;
        let mut fleet = Fleet {
            node_endpoints: NodeEndpoints::default(),
            is_durable: options.is_durable,
            volumes: Vec::new(),
            members: Vec::new(),
            runtime,
            logs,
            addresses_used: 0,
            starts: 0,
        };
        network::widen(PREFIX_BITS)?;
        for slot in 0..n {
            network::add_namespace(slot)?;
            network::disable_offload(slot)?;
            fleet.members.push(Member {
                address: Ipv4Addr::UNSPECIFIED,
                release: Release::Current,
                child: None,
            });
            fleet.assign_new_address(slot)?;
            fleet.volumes.push(Volume::new(&fleet.logs, slot, options.fault.image_bytes())?);
        }
        Ok(fleet)
    }

    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether there are more nodes than a typical machine has CPUs for.
    fn is_large(&self) -> bool {
        self.len() > 9
    }

    pub(crate) fn logs(&self) -> &Path {
        &self.logs
    }

    pub(crate) fn images(&self) -> impl Iterator<Item = &DiskImage> {
        self.volumes.iter().filter_map(|volume| volume.image.as_ref())
    }

    pub(crate) fn address(&self, slot: usize) -> Ipv4Addr {
        self.members.get(slot).map_or(Ipv4Addr::UNSPECIFIED, |m| m.address)
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.node_endpoints.all().iter().map(|d| d.endpoint.clone()).collect()
    }

    /// Chooses, by slot, the program that each node runs from its next start on.
    pub(crate) fn use_release(&mut self, release_at: impl Fn(usize) -> Release) {
        for (slot, member) in self.members.iter_mut().enumerate() {
            member.release = release_at(slot);
        }
    }

    /// Gives the slot an unused address, so that the ring does not recognize the next node that starts there.
    pub(crate) fn assign_new_address(&mut self, slot: usize) -> Res<()> {
        self.addresses_used += 1;
        let [high, low] = self.addresses_used.to_be_bytes();
        let address = Ipv4Addr::new(10, 77, high + 1, low);
        network::set_address(slot, address, PREFIX_BITS)?;
        if let Some(m) = self.members.get_mut(slot) {
            m.address = address;
        }
        self.node_endpoints.set(slot, NodeEndpoint::new(format!("{address}:{CLIENT_PORT}")));
        Ok(())
    }

    /// Starts a node that joins at these addresses.
    pub(crate) fn start(&mut self, slot: usize, join: &[Ipv4Addr]) -> Res<()> {
        let address = self.address(slot);
        let release = self.members.get(slot).map_or(Release::Current, |m| m.release);
        let program = match release {
            Release::Current => binary::kvnode()?.to_owned(),
            Release::Previous => release::previous_program()?,
        };
        self.starts += 1;
        let path = self.logs.join(format!("{:04}-{slot}-{address}-{release:?}.log", self.starts));
        let mut command =
            Ring::in_places(vec![Place::Namespace(address, slot)]).program(&program).node_command(0, join)?;
        if self.is_durable {
            command.args(["--replace-after", REPLACE_AFTER, "--data-dir"]).arg(&self.volumes[slot].data_dir);
        }
        self.members[slot].child = Some(Daemon::with_log(path, &mut command)?);
        Ok(())
    }

    /// Starts a node with all other nodes as seeds. A durable node also names itself, as in a deployment.
    pub(crate) fn start_and_join(&mut self, slot: usize) -> Res<()> {
        let seeds = (0..self.len()).filter(|p| *p != slot || self.is_durable);
        let seeds: Vec<Ipv4Addr> = seeds.map(|p| self.address(p)).collect();
        self.start(slot, &seeds)
    }

    /// Starts all nodes. Without data directories or with mixed releases, the first one bootstraps the ring.
    pub(crate) fn start_all(&mut self) -> Res<()> {
        let first = self.address(0);
        let is_mixed = self.members.windows(2).any(|pair| pair[0].release != pair[1].release);
        let names_all = self.is_durable && !is_mixed;
        (0..self.len())
            .try_for_each(|p| if names_all { self.start_and_join(p) } else { self.start(p, &[first]) })
    }

    /// Kills all nodes, and deletes their data.
    pub(crate) fn discard_ring(&mut self) -> Res<()> {
        self.kill_all()?;
        self.volumes.iter().try_for_each(Volume::wipe)
    }

    /// Clears all faults and replaces the ring with a new one at new addresses.
    pub(crate) fn start_over(&mut self) -> Res<()> {
        self.set_links(true)?;
        network::reconnect()?;
        self.discard_ring()?;
        for slot in 0..self.len() {
            self.assign_new_address(slot)?;
        }
        self.start_all()?;
        self.wait_fully_replicated(Duration::from_secs(30)).map(|_| ())
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&mut self, slot: usize) -> Res<()> {
        self.close(slot);
        self.members[slot].child.take().map_or(Ok(()), |mut child| child.kill())
    }

    /// Kills all nodes with SIGKILL, before any of them or of the clients can react.
    pub(crate) fn kill_all(&mut self) -> Res<()> {
        self.members.iter_mut().filter_map(|m| m.child.as_mut()).try_for_each(Daemon::kill)?;
        (0..self.len()).try_for_each(|slot| self.kill(slot))
    }

    fn pid(&self, slot: usize) -> Res<u32> {
        let child = self.members.get(slot).and_then(|m| m.child.as_ref());
        child.map(Daemon::pid).ok_or_else(|| format!("node {slot} does not run"))
    }

    fn pids(&self) -> Res<Vec<u32>> {
        (0..self.len()).map(|slot| self.pid(slot)).collect()
    }

    /// Sends a node a signal by name.
    pub(crate) fn signal(&self, slot: usize, name: &str) -> Res<()> {
        signal(name, &[self.pid(slot)?])
    }

    /// Sends all nodes a signal at once.
    pub(crate) fn signal_all(&self, name: &str) -> Res<()> {
        signal(name, &self.pids()?)
    }

    /// Pauses all nodes, and waits until each of their threads has finished its system call.
    pub(crate) fn pause_all(&self) -> Res<()> {
        self.signal_all("STOP")?;
        self.pids()?.iter().try_for_each(|pid| {
            until("a node pauses", EXIT_TIMEOUT, || {
                for thread in std::fs::read_dir(format!("/proc/{pid}/task")).map_err(|e| e.to_string())? {
                    let stat = thread.and_then(|t| std::fs::read_to_string(t.path().join("stat")));
                    let stat = stat.map_err(|e| e.to_string())?;
                    ensure(stat.contains(") T "), || stat)?;
                }
                Ok(())
            })
        })
    }

    /// Waits for a signalled node to exit with 0.
    pub(crate) fn wait_clean_exit(&mut self, slot: usize) -> Res<()> {
        let child = self.members.get_mut(slot).and_then(|m| m.child.as_mut());
        let child = child.ok_or_else(|| format!("node {slot} does not run"))?;
        let status = until(&format!("node {slot} ends"), EXIT_TIMEOUT, || {
            child.ended().ok_or_else(|| "it still runs".to_owned())
        })?;
        self.members[slot].child = None;
        ensure(status.success(), || format!("node {slot} was told to stop, and ended with {status}"))
    }

    /// Runs a `kvnode` command against a node, and repeats it until it succeeds.
    pub(crate) fn administer(&self, slot: usize, args: &[&str]) -> Res<()> {
        let endpoint = &self.node_endpoint(slot)?.endpoint;
        until(&format!("kvnode {}", args.join(" ")), EXIT_TIMEOUT, || {
            output(harness::process::bare_command()?.args(args).args(["--endpoint", endpoint])).map(drop)
        })
    }

    /// Describes the nodes that exited unexpectedly.
    pub(crate) fn unexpected_exits(&mut self) -> Vec<String> {
        let mut out = Vec::new();
        for (slot, m) in self.members.iter_mut().enumerate() {
            if let Some(status) = m.child.as_mut().and_then(Daemon::ended) {
                out.push(format!("node {slot} at {} exited unexpectedly: {status}", m.address));
                m.child = None;
            }
        }
        out
    }

    /// Drops all packets in these directions, given by slot. Replaces all earlier filters.
    pub(crate) fn cut(&self, cuts: &[(usize, usize)]) -> Res<()> {
        network::drop_packets(&cuts.iter().map(|cut| self.packets(*cut)).collect::<Vec<_>>())
    }

    /// The filter for the packets from one slot to another.
    fn packets(&self, (from, to): (usize, usize)) -> String {
        format!("ip saddr {} ip daddr {}", self.address(from), self.address(to))
    }

    /// Drops packets larger than `size` between one node and the others. Replaces all earlier filters.
    pub(crate) fn limit_packet_size(&self, slot: usize, size: u16) -> Res<()> {
        let directions = (0..self.len()).filter(|p| *p != slot).flat_map(|p| [(slot, p), (p, slot)]);
        let large = directions.map(|direction| format!("{} ip length > {size}", self.packets(direction)));
        network::drop_packets(&large.collect::<Vec<_>>())
    }

    pub(crate) fn set_links(&self, is_up: bool) -> Res<()> {
        (0..self.len()).try_for_each(|slot| network::set_link(slot, is_up))
    }

    pub(crate) fn close(&self, slot: usize) {
        if let Some(d) = self.node_endpoints.all().get(slot) {
            d.set_open(false);
        }
    }

    fn running(&self) -> Vec<usize> {
        (0..self.len()).filter(|p| self.members.get(*p).is_some_and(|m| m.child.is_some())).collect()
    }

    fn node_endpoint(&self, slot: usize) -> Res<Arc<NodeEndpoint>> {
        self.node_endpoints.all().get(slot).cloned().ok_or_else(|| format!("there is no slot {slot}"))
    }

    /// Fetches a node's status. A busy node may miss the short deadline of one request.
    pub(crate) fn status(&self, slot: usize) -> Res<StatusResponse> {
        until("the status arrives", STATUS_TIMEOUT, || self.poll_status(slot))
    }

    /// Asks once for a node's status, for a caller that repeats the request or can do without the answer.
    pub(crate) fn poll_status(&self, slot: usize) -> Res<StatusResponse> {
        let node = self.node_endpoint(slot)?;
        self.runtime.block_on(async {
            // Many nodes on one machine respond slowly, and quick retries would add to their load.
            let client = if self.is_large() { node.client().await } else { node.status_client().await };
            let kv = client.map_err(|e| format!("node {slot}: {e}"))?;
            kv.status().await.map_err(|e| format!("node {slot}: {e}"))
        })
    }

    /// Waits until all running nodes see each other and every key is fully replicated, and returns how long
    /// that took. Opens each node's endpoint to clients once the node is a member.
    pub(crate) fn wait_fully_replicated(&self, limit: Duration) -> Res<Duration> {
        let began = Instant::now();
        loop {
            match self.replication_problem() {
                None => return Ok(began.elapsed()),
                Some(why) if began.elapsed() >= limit => {
                    return Err(format!("not fully replicated within {limit:?}: {why}"));
                }
                Some(_) => {
                    std::thread::sleep(if self.is_large() { POLL_INTERVAL_LARGE_RING } else { POLL_INTERVAL })
                }
            }
        }
    }

    /// Why the ring is not fully replicated, if it is not.
    fn replication_problem(&self) -> Option<String> {
        let running = self.running();
        let mut rings = Vec::new();
        let mut first = None;
        for slot in &running {
            let s = match self.poll_status(*slot) {
                Ok(s) => s,
                Err(e) => {
                    first.get_or_insert(e);
                    continue;
                }
            };
            if s.phase() == Phase::Member
                && let Ok(d) = self.node_endpoint(*slot)
                && !d.is_open()
            {
                d.set_open(true);
            }
            let n = u32::try_from(running.len()).unwrap_or(u32::MAX);
            // A member whose disk is full does not count towards the tolerance.
            let impaired = s.availability.iter().flat_map(|a| &a.impaired);
            let full_disks = impaired.filter(|m| m.impairment() == Impairment::DiskFull).count();
            let tolerated = (s.replication_factor.min(n).saturating_sub(1) / 2)
                .saturating_sub(u32::try_from(full_disks).unwrap_or(u32::MAX));
            let is_on_disk =
                s.durability.as_ref().is_some_and(|d| d.survives_restart && d.partitions_recovering == 0);
            let is_full = s.phase() == Phase::Member
                && s.members_alive == n
                && s.pieces > 0
                && (s.fully_replicated || n < s.replication_factor && self.is_durable)
                && (is_on_disk || !self.is_durable)
                && s.tolerated_failures >= tolerated;
            if !is_full {
                first.get_or_insert(format!(
                    "node {slot} is {:?}, holds {} partitions, sees {} alive and {} lost, can lose {}; findings: {:?}",
                    s.phase(), s.pieces, s.members_alive,
                    s.members_lost,
                    s.tolerated_failures,
                    s.findings
                ));
            }
            rings.push(s.ring);
        }
        rings.sort();
        rings.dedup();
        match first {
            None if rings.len() > 1 => Some(format!("there are several rings: {rings:?}")),
            other => other,
        }
    }

    /// Dumps each node's status, members and ring, for diagnostics.
    pub(crate) fn describe(&self) -> String {
        let mut out = String::new();
        for slot in self.running() {
            let node = self.node_endpoint(slot);
            let state = self.runtime.block_on(async {
                let kv = node?.status_client().await.map_err(|e| e.to_string())?;
                let status = kv.status().await.map_err(|e| e.to_string())?;
                let members = kv.members().await.map_err(|e| e.to_string())?;
                let ring = kv.ring().await.map_err(|e| e.to_string())?;
                Ok::<String, String>(format!("{status:#?}\n{members:#?}\n{ring:#?}"))
            });
            out.push_str(
                &format!("== node {slot} at {}\n{state:?}\n", self.address(slot)).replace("\\n", "\n"),
            );
        }
        out
    }
}
