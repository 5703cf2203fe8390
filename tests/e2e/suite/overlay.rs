//! A ring of containers on an overlay network, whose three hosts are far apart.
//!
//! A fourth node joins, all nodes restart in turn, and a host is cut off. Transfers ([`ledger`]) and
//! snapshots ([`auditor`]) run throughout.
//!
//! Invariants:
//! 1. Nothing that was acknowledged is lost, no transfer is applied twice, and every snapshot has the right
//!    total.
//! 2. Before the first cut, no transaction of a client that knows all nodes fails.
//! 3. During a cut, the other hosts serve their clients. After it, all do.

pub(crate) mod accounts;
mod auditor;
pub(crate) mod ledger;

use crate::deployment::SETTLES_WITHIN;
use crate::multi_host::Site;
use auditor::{Auditor, wait_for_snapshots};
use client::{Client, Value};
use harness::docker::SUBNET;
use harness::links::{Cut, Link, Links};
use harness::machines::Machine;
use harness::poll::{ensure, until};
use harness::process::{CLIENT_PORT, Node};
use harness::ring::builder::Builder;
use harness::{Res, Ring, binary, grpc};
use ledger::{TransferForm, Writer, wait_for_progress};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const FAR: Link = Link::new(20, 80);
/// The engines take their own addresses from this part of the subnet.
const ENGINES_RANGE: &str = "10.2.1.128/25";
/// The index of each node's host. The last node joins later.
const HOSTS: [usize; 4] = [0, 1, 2, 1];
/// The data that joins and restarts move is written and read in batches of this many values, which make 1
/// MiB.
const BATCH: u64 = 64;
const VALUE_BYTES: u64 = 16 << 10;
/// The deadline of a client that must see no error. It allows for a loaded machine.
const PATIENT: Duration = Duration::from_secs(30);
const IMPATIENT: Duration = Duration::from_secs(3);

struct Plan {
    link: Link,
    is_durable: bool,
    data_mib: u64,
    /// The hosts that are cut off, one after the other.
    cut_hosts: &'static [usize],
    cut: Cut,
    cut_time_min: Duration,
}

/// In its cuts the engines, too, may give the host up. They then need up to a minute to restore its routes.
const LONG: Plan = Plan {
    link: FAR,
    is_durable: false,
    data_mib: 8,
    cut_hosts: &[0, 1],
    cut: Cut::All,
    cut_time_min: Duration::from_secs(25),
};

pub(crate) fn short() -> Res<()> {
    run(&Plan { data_mib: 1, cut_hosts: &[2], cut: Cut::Overlay, cut_time_min: Duration::ZERO, ..LONG })
}

pub(crate) fn memory_only() -> Res<()> {
    run(&LONG)
}

pub(crate) fn durable() -> Res<()> {
    run(&Plan { link: Link { loss_per_mille: 1, ..FAR }, is_durable: true, ..LONG })
}

fn run(plan: &Plan) -> Res<()> {
    let (began, site) = (Instant::now(), Site::start()?);
    site.machines.iter().try_for_each(|machine| site.host_with(machine, &[], &["network", "image"]))?;
    let create = ["docker", "network", "create", "--driver", "overlay", "--attachable"];
    site.machines[0]
        .run(&[&create[..], &["--subnet", SUBNET, "--ip-range", ENGINES_RANGE, "far"]].concat())?;
    let links = Links::emulate(plan.link, &site.machines, &site.machines)?;
    let runtime = Runtime::new().map_err(|e| e.to_string())?;
    let disk: &[&str] = if plan.is_durable { &["--volume", "/data"] } else { &[] };
    let ring =
        Ring::overlay(&HOSTS.map(|host| &site.machines[host]), &[&["--network", "far"], disk].concat());
    let overlay = Overlay { plan, hosts: &site.machines, links, runtime, began };
    let result = overlay.live(&ring);
    result.and(overlay.save_logs())
}

/// A node's address on the overlay network, which is also the name of its container.
fn address(node: usize) -> String {
    format!("10.2.1.{}", node + 3)
}

/// A key and its value, which cannot be compressed.
fn datum(number: u64) -> (String, Value) {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let bytes: Vec<u8> =
        (0..VALUE_BYTES / 8).flat_map(|at| hasher.hash_one((number, at)).to_le_bytes()).collect();
    (format!("data/{number}"), Value::bytes(&bytes))
}

async fn write_datum(kv: Client, (key, value): (String, Value)) -> Res<()> {
    kv.put(&key, value).await.map(drop).map_err(|e| format!("writing {key}: {e}"))
}

async fn verify_datum(kv: Client, (key, value): (String, Value)) -> Res<()> {
    let entry = kv.get(&key).await.map_err(|e| format!("reading {key}: {e}"))?;
    ensure(entry.is_some_and(|entry| entry.value == value), || format!("LOST: {key}"))
}

struct Overlay<'a> {
    plan: &'a Plan,
    hosts: &'a [Machine],
    links: Links,
    runtime: Runtime,
    began: Instant,
}

impl Overlay<'_> {
    fn live(&self, ring: &Builder) -> Res<()> {
        self.report("the hosts share a network");
        let mut nodes = (0..3).map(|node| ring.spawn_node(node)).collect::<Res<Vec<_>>>()?;
        self.wait_whole(&nodes)?;
        let kv = self.client(0..HOSTS.len(), PATIENT)?;
        self.fill(&kv)?;
        self.runtime.block_on(accounts::open(&kv))?;
        let roaming = Writer::start("roaming", kv.clone(), &[TransferForm::ReadThenCommit], &self.runtime);
        let mut local: Vec<Writer> = (0..3).map(|node| self.writer_at(node)).collect::<Res<_>>()?;
        let auditors = (0..3).map(|node| self.auditor_at(node, &local)).collect::<Res<Vec<_>>>()?;
        self.report("three nodes have the data");

        nodes.push(ring.spawn_node(3)?);
        self.wait_whole(&nodes)?;
        local.push(self.writer_at(3)?);
        self.report("a fourth node has joined");

        // Like an orchestrator, this waits only until the restarted node is ready.
        for node in &mut nodes {
            node.container().stop()?;
            node.container().restart()?;
            until("the restarted node is ready", SETTLES_WITHIN, || node.check_ready())?;
            self.report(&format!("{} has restarted", node.ip()));
        }
        self.wait_whole(&nodes)?;
        wait_for_progress(local.iter().chain([&roaming]))?;
        wait_for_snapshots(&auditors)?;
        roaming.ledger.last_error().map_or(Ok(()), |e| Err(format!("a transaction failed: {e:?}")))?;

        for host in self.plan.cut_hosts {
            self.cut_off(*host, &local, &auditors)?;
            self.wait_whole(&nodes)?;
            wait_for_progress(local.iter().chain([&roaming]))?;
            wait_for_snapshots(&auditors)?;
            self.report("the host is back");
        }

        let (mut commits, mut receipts) = (0, Vec::new());
        for writer in local.into_iter().chain([roaming]) {
            let ledger = self.runtime.block_on(writer.finish())?;
            receipts.extend(self.runtime.block_on(ledger.verify(&kv))?);
            commits += ledger.commits();
        }
        self.runtime.block_on(accounts::verify(&kv, &receipts))?;
        let snapshots = auditors.into_iter().map(|auditor| auditor.verified()).sum::<Res<usize>>()?;
        self.report(&format!("all {snapshots} snapshots were right"));
        self.for_all_data(&kv, verify_datum)?;
        self.report(&format!("the ring has the data and all {commits} acknowledged transactions"));
        Ok(())
    }

    /// Writes the data, and checks that the overlay network takes the emulated links.
    fn fill(&self, kv: &Client) -> Res<()> {
        let began = Instant::now();
        self.runtime.block_on(write_datum(kv.clone(), datum(0)))?;
        ensure(began.elapsed() >= self.plan.link.round_trip, || "the links have no delay".to_owned())?;
        self.for_all_data(kv, write_datum)?;
        let bytes = self.hosts.iter().map(|host| self.links.received_bytes(host)).sum::<Res<u64>>()?;
        ensure(bytes >> 20 >= self.plan.data_mib, || format!("the links have carried only {bytes} bytes"))
    }

    fn cut_off(&self, host: usize, local: &[Writer], auditors: &[Auditor]) -> Res<()> {
        let (inside, outside): (Vec<usize>, Vec<usize>) =
            (0..HOSTS.len()).partition(|node| HOSTS[*node] == host);
        self.links.cut_off(&self.hosts[host], self.plan.cut)?;
        let began = Instant::now();
        until("the others miss the host", SETTLES_WITHIN, || {
            grpc::sees_members(&self.client_addr(outside[0]).to_string(), outside.len())
        })?;
        let commits_inside = || inside.iter().map(|node| local[*node].ledger.commits()).sum::<usize>();
        let before = commits_inside();
        wait_for_snapshots(outside.iter().filter_map(|node| auditors.get(*node)))?;
        loop {
            wait_for_progress(outside.iter().map(|node| &local[*node]))?;
            if began.elapsed() >= self.plan.cut_time_min {
                break;
            }
        }
        // Each client may still get the response to a transaction from before the cut.
        ensure(commits_inside() <= before + inside.len(), || "a host that is cut off commits".to_owned())?;
        self.report(&format!("the others have served without {}", self.hosts[host].ip()));
        self.links.reconnect(&self.hosts[host], self.plan.cut)
    }

    fn for_all_data<F>(&self, kv: &Client, call: fn(Client, (String, Value)) -> F) -> Res<()>
    where
        F: Future<Output = Res<()>> + Send + 'static,
    {
        (0..self.plan.data_mib).try_for_each(|batch| {
            let calls = (0..BATCH).map(|at| call(kv.clone(), datum(batch * BATCH + at)));
            self.runtime.block_on(async { JoinSet::from_iter(calls).join_all().await }).into_iter().collect()
        })
    }

    fn report(&self, step: &str) {
        println!("{:5.1} s: {step}", self.began.elapsed().as_secs_f64());
    }

    fn host(&self, node: usize) -> &Machine {
        &self.hosts[HOSTS[node]]
    }

    /// Where its host publishes a node's client port.
    fn client_addr(&self, node: usize) -> SocketAddr {
        SocketAddr::from((self.host(node).ip(), CLIENT_PORT + u16::from(node >= self.hosts.len())))
    }

    fn client(&self, nodes: impl IntoIterator<Item = usize>, deadline: Duration) -> Res<Client> {
        let builder = Client::builder(nodes.into_iter().map(|node| self.client_addr(node).to_string()));
        self.runtime.block_on(builder.deadline(deadline).connect()).map_err(|e| e.to_string())
    }

    /// A client that knows only this node.
    fn writer_at(&self, node: usize) -> Res<Writer> {
        let (kv, forms) =
            (self.client([node], IMPATIENT)?, &[TransferForm::OneCall, TransferForm::ReadThenCommit]);
        Ok(Writer::start(&format!("at-{}", address(node)), kv, forms, &self.runtime))
    }

    /// A client that knows only this node, and checks the receipts of the next node's writer.
    fn auditor_at(&self, node: usize, local: &[Writer]) -> Res<Auditor> {
        let ledger = local[(node + 1) % local.len()].ledger.clone();
        Ok(Auditor::start(self.client([node], PATIENT)?, ledger, &self.runtime))
    }

    /// Waits until the nodes are ready, and each reports that the ring can lose a host.
    fn wait_whole(&self, nodes: &[Node]) -> Res<()> {
        until("the ring can lose a host", 2 * SETTLES_WITHIN, || {
            nodes.iter().try_for_each(|node| {
                node.check_ready().map_err(|e| format!("{}: {e}", node.ip()))?;
                let status = grpc::status(&node.endpoint())?;
                let is_spread =
                    status.zones.as_ref().is_some_and(|zones| zones.tolerated_failures == Some(1));
                let has_all = usize::try_from(status.members_alive) == Ok(nodes.len());
                ensure(is_spread && has_all && status.fully_replicated, || format!("{status:?}"))
            })
        })
    }

    /// The containers disappear with their hosts.
    fn save_logs(&self) -> Res<()> {
        let folder = binary::scratch("logs")?;
        (0..HOSTS.len()).try_for_each(|node| {
            let save = "docker logs \"$0\" >\"$1/$0.log\" 2>&1";
            self.host(node).run(&["sh", "-c", save, &address(node), &folder.to_string_lossy()]).map(drop)
        })
    }
}
