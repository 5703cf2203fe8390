//! The processes under load, and the connections to them.

use super::scenarios::Setup;
use super::{BASELINE, KVNODE, Settings};
use crate::commands::echo;
use benches::closed_loop::{self, BenchWorkload, LoadShape, Servers, preload};
use benches::metrics::settled;
use benches::report::{Figures, measure};
use benches::usage::resident_bytes;
use benches::{erlang_rpc, etcd_cluster, etcd_load, routed, secure};
use client::Client;
use harness::address::loopback;
use harness::binary::{kvnode, scratch};
use harness::daemon::Daemon;
use harness::process::Node;
use harness::{Etcd, Res, Ring};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tls::Files;
use tokio::runtime::Runtime;

const ECHO_PORT: u16 = 50051;
/// The last octet of the echo server's address. The nodes have those from 2 to [`LAST_NODE`].
const ECHO: u8 = 250;
const LAST_NODE: u8 = 25;
/// The writes before the first round open the client sessions, and let the Rust client learn the leaders.
const WARM_UP: Duration = Duration::from_secs(1);

/// Connections to servers, and their processes.
pub(super) struct BenchTarget {
    pub(super) servers: Servers,
    pub(super) pids: Vec<u32>,
}

impl BenchTarget {
    pub(super) async fn measure(
        &self,
        work: BenchWorkload,
        shape: LoadShape,
        time: Duration,
    ) -> Res<Figures> {
        let load = async |time| closed_loop::run(work, shape, &self.servers, time).await;
        measure(&self.pids, work.operations(), time, load).await
    }
}

/// A ring that holds all keys.
pub(super) struct FilledRing {
    pub(super) system: &'static str,
    pub(super) nodes: Vec<Node>,
    pub(super) target: BenchTarget,
    client: Client,
    /// The resident memory of all nodes before and after each key was first written.
    pub(super) empty_bytes: u64,
    pub(super) filled_bytes: u64,
}

impl FilledRing {
    async fn fill(
        system: &'static str,
        nodes: Vec<Node>,
        shape: LoadShape,
        tls: Option<&Files>,
    ) -> Res<FilledRing> {
        let (addrs, config) = (nodes.iter().map(Node::client_addr).collect(), tls.map(secure::config));
        let servers = Servers::connect(addrs, shape.connections, config.transpose()?).await?;
        let pids: Vec<u32> = nodes.iter().map(Node::pid).collect();
        let empty_bytes = resident_bytes(&pids)?;
        preload(shape.keys, shape, &servers).await?;
        let filled_bytes = resident_bytes(&pids)?;
        let client = Client::builder(nodes.iter().map(Node::endpoint))
            .plain_calls(true)
            .connections(shape.connections.div_ceil(nodes.len()))
            .files(tls.cloned().unwrap_or_default());
        let client = client.connect().await.map_err(|e| e.to_string())?;
        closed_loop::run(BenchWorkload::Write, shape, &servers, WARM_UP).await;
        routed::run(BenchWorkload::Write, shape, &client, WARM_UP).await;
        Ok(FilledRing {
            system,
            nodes,
            target: BenchTarget { servers, pids },
            client,
            empty_bytes,
            filled_bytes,
        })
    }

    pub(super) async fn measure_routed(
        &self,
        work: BenchWorkload,
        shape: LoadShape,
        time: Duration,
    ) -> Res<Figures> {
        measure(&self.target.pids, 1, time, async |time| routed::run(work, shape, &self.client, time).await)
            .await
    }
}

/// Everything that the selected scenarios need. Dropping it kills the processes.
pub(super) struct Systems {
    pub(super) echo: BenchTarget,
    pub(super) rings: Vec<FilledRing>,
    pub(super) etcd: Option<BenchTarget>,
    _processes: (Daemon, Option<Etcd>),
}

impl Systems {
    pub(super) fn start(settings: &Settings, runtime: &Runtime) -> Res<Systems> {
        let (shape, folder) = (settings.shape(), settings.tls.then(|| scratch("certificates")).transpose()?);
        let names: Vec<String> =
            (2..=LAST_NODE).chain([ECHO]).map(|last| loopback(last).to_string()).collect();
        let files = folder.as_ref().map(|folder| secure::make(folder, &names)).transpose()?;
        let at = SocketAddr::from((loopback(ECHO), ECHO_PORT));
        let (echo_server, config) = (echo::start(at, folder.as_deref())?, files.as_ref().map(secure::config));
        let servers = runtime.block_on(Servers::connect(vec![at], shape.connections, config.transpose()?))?;
        let echo = BenchTarget { servers, pids: vec![echo_server.pid()] };

        let (mut rings, mut first) = (Vec::new(), 2);
        let is_used =
            |n: &u8| settings.scenarios().any(|s| [Setup::AnyNode(*n), Setup::Leader(*n)].contains(&s.setup));
        for size in [3, 9].into_iter().filter(is_used) {
            for (system, program) in [(KVNODE, Some(kvnode()?)), (BASELINE, settings.baseline.as_deref())] {
                let Some(program) = program else { continue };
                let env = environment(system, files.as_ref());
                let env: Vec<(&str, &str)> =
                    env.iter().map(|(name, value)| (*name, value.as_str())).collect();
                let plan = Ring::processes_from(first, size.into()).program(program).env(&env);
                let nodes = settled(plan.start()?)?.into_nodes();
                rings.push(runtime.block_on(FilledRing::fill(system, nodes, shape, files.as_ref()))?);
                first += size;
            }
        }

        let has_etcd =
            !settings.no_etcd && !settings.tls && settings.scenarios().any(|s| s.on_etcd().is_some());
        let cluster = has_etcd.then(|| etcd_cluster(Path::new("/dev/shm"))).transpose()?;
        let mut etcd = None;
        if let Some(cluster) = &cluster {
            let servers = runtime.block_on(etcd_load::fill(cluster.client_addrs(), shape))?;
            etcd = Some(BenchTarget { servers, pids: cluster.pids() });
        }
        Ok(Systems { echo, rings, etcd, _processes: (echo_server, cluster) })
    }
}

fn environment(system: &str, tls: Option<&Files>) -> Vec<(&'static str, String)> {
    let mut env = tls.map(secure::environment).unwrap_or_default();
    // The other program may be older than these settings.
    if system == KVNODE {
        let erlang = [
            ("KVNODE_ERLANG_LISTEN", "{ip}"),
            ("KVNODE_ERLANG_COOKIE", erlang_rpc::COOKIE),
            ("KVNODE_ERLANG_EPMD", "0"),
        ];
        env.extend(erlang.map(|(name, value)| (name, value.to_owned())));
    }
    env
}
