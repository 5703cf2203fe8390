//! The servers, their data and the connections to them.

use super::programs::{self, Driver};
use super::rows::{COLLECTION, CONSUL_KEYS, Call, INDEXED, Interface, LOADED, Operation};
use super::watchers::Watchers;
use super::{etcd, http, rust};
use benches::closed_loop::Servers;
use benches::consul_cluster::ConsulCluster;
use benches::http1::Connection;
use benches::usage::ThreadTimes;
use benches::{durable_ring, etcd_cluster_with};
use client::{Client, v1};
use harness::binary::scratch;
use harness::{Etcd, Res, Ring};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use tonic::transport::Channel;

const IDLE_TIME: Duration = Duration::from_secs(3);

/// The servers' processes. Dropping it ends them.
pub(super) struct Processes {
    ring: Ring,
    etcd: Etcd,
    consul: Option<ConsulCluster>,
}

impl Processes {
    pub(super) fn start(used: &[Interface]) -> Res<Processes> {
        let disk = scratch("width")?;
        let etcd = etcd_cluster_with(&disk, &["--max-txn-ops", "1000"])?;
        let consul = used.contains(&Interface::Consul).then(|| ConsulCluster::start(&disk)).transpose()?;
        let ring = durable_ring(&disk, &[])?;
        etcd.wait_healthy()?;
        consul.iter().try_for_each(ConsulCluster::wait_for_leader)?;
        Ok(Processes { ring, etcd, consul })
    }
}

/// The three servers of one system.
#[derive(Default)]
pub(super) struct System {
    addrs: Vec<SocketAddr>,
    pids: Vec<u32>,
    /// For etcd's API.
    channels: Vec<Channel>,
    /// The share of a core that they use without any calls.
    idle_share: f64,
}

impl System {
    async fn with_grpc(addrs: Vec<SocketAddr>, pids: Vec<u32>) -> Res<System> {
        let channels = Servers::connect(addrs.clone(), addrs.len(), None).await?.channels().to_vec();
        Ok(System { addrs, pids, channels, idle_share: 0.0 })
    }

    pub(super) fn times(&self) -> Res<ThreadTimes> {
        ThreadTimes::read(&self.pids)
    }

    /// Their CPU time beyond the idle use.
    pub(super) fn busy_ms_since(&self, before: &ThreadTimes, began: Instant) -> Res<f64> {
        let used: Duration = self.times()?.since(before).sum();
        Ok((used.as_secs_f64() - self.idle_share * began.elapsed().as_secs_f64()).max(0.0) * 1e3)
    }
}

/// All systems, with a client for each interface.
pub(super) struct Clusters {
    ring: System,
    etcd: System,
    consul: System,
    client: Client,
    drivers: BTreeMap<Interface, Driver>,
    /// The HTTP connections of the current measurement.
    connections: Vec<Connection>,
}

impl Clusters {
    /// Connects, writes the keys and services that the used interfaces read, and measures the idle use.
    pub(super) async fn load(processes: &Processes, used: &[Interface], keys: usize) -> Res<Clusters> {
        let Processes { ring, etcd, consul } = processes;
        let consul =
            consul.as_ref().map(|c| System { addrs: c.client_addrs(), pids: c.pids(), ..System::default() });
        let mut clusters = Clusters {
            ring: System::with_grpc(ring.client_addrs(), ring.pids()).await?,
            etcd: System::with_grpc(etcd.client_addrs(), etcd.pids()).await?,
            consul: consul.unwrap_or_default(),
            client: ring.client(0..ring.size()).connect().await.map_err(|e| e.to_string())?,
            drivers: BTreeMap::new(),
            connections: Vec::new(),
        };
        for via in [Interface::Python, Interface::Go].into_iter().filter(|via| used.contains(via)) {
            clusters.drivers.insert(via, Driver::start(via, &ring.endpoints().join(","))?);
        }
        for via in BTreeSet::from_iter(used.iter().map(|via| via.loader())) {
            let is_consul = matches!(via, Interface::ConsulApi | Interface::Consul);
            clusters.reconnect(via).await?;
            clusters.fill(via, LOADED, if is_consul { CONSUL_KEYS } else { keys }).await?;
            if is_consul {
                http::register_services(&mut clusters.connections[0]).await?;
            }
        }
        for collection in ["", COLLECTION] {
            let index = v1::Index {
                collection: collection.to_owned(),
                prefix: INDEXED.to_owned(),
                field: "n".to_owned(),
            };
            clusters.client.add_index(&index).await.map_err(|e| e.to_string())?;
        }
        sleep(IDLE_TIME).await;
        for system in [&mut clusters.ring, &mut clusters.etcd, &mut clusters.consul] {
            let (before, began) = (system.times()?, Instant::now());
            sleep(IDLE_TIME).await;
            system.idle_share = system.busy_ms_since(&before, began)? / 1e3 / began.elapsed().as_secs_f64();
        }
        Ok(clusters)
    }

    pub(super) fn servers(&self, via: Interface) -> &System {
        if via.loader() == Interface::Etcd {
            &self.etcd
        } else if via == Interface::Consul {
            &self.consul
        } else {
            &self.ring
        }
    }

    /// Servers close HTTP connections that are idle for long.
    async fn reconnect(&mut self, via: Interface) -> Res<()> {
        self.connections.clear();
        if matches!(via, Interface::JsonRpc | Interface::ConsulApi | Interface::Consul) {
            for addr in self.servers(via).addrs.clone() {
                self.connections.push(Connection::open(addr, None).await?);
            }
        }
        Ok(())
    }

    /// Writes keys through an interface that [`Interface::loader`] has returned.
    async fn fill(&mut self, via: Interface, prefix: &str, keys: usize) -> Res<()> {
        if via == Interface::Rust {
            rust::fill(&self.client, prefix, keys).await.map_err(|e| e.to_string())
        } else if matches!(via, Interface::EtcdApi | Interface::Etcd) {
            etcd::fill(&self.servers(via).channels[0], prefix, keys).await.map_err(|e| e.to_string())
        } else {
            http::fill(&mut self.connections[0], prefix, keys).await
        }
    }

    /// Creates what the calls of one round need.
    pub(super) async fn prepare(&mut self, via: Interface, call: &Call, runs: u32) -> Res<Watchers> {
        self.reconnect(via).await?;
        if call.operation == Operation::Get {
            let writer = if via == Interface::Collection { via } else { via.loader() };
            self.call(writer, &Call::new(Operation::Put, call.items), 0).await?;
        } else if call.operation == Operation::DeletePrefix {
            for run in 0..runs {
                self.fill(via.loader(), &call.key(run), call.items).await?;
            }
        } else if call.operation == Operation::Export {
            self.fill(via.loader(), &call.key(0), call.items).await?;
        } else if call.operation == Operation::ListLeases {
            etcd::grant_leases(&self.servers(via).channels[0], call.items)
                .await
                .map_err(|e| e.to_string())?;
        }
        let mut watchers = Watchers::new();
        for (prefix, channel) in call.watched.iter().zip(self.servers(via).channels.iter().cycle()) {
            if matches!(via, Interface::EtcdApi | Interface::Etcd) {
                etcd::watch(channel, prefix, &mut watchers).await.map_err(|e| e.to_string())?;
            } else {
                rust::watch(&self.client, via, prefix, &mut watchers).await.map_err(|e| e.to_string())?;
            }
        }
        Ok(watchers)
    }

    /// Makes one call. Returns how many items its response has shown. Clients without routing ask each server in turn.
    pub(super) async fn call(&mut self, via: Interface, call: &Call, run: u32) -> Res<usize> {
        let (key, server) = (call.key(run), usize::try_from(run % 3).unwrap_or(0));
        match via {
            Interface::Rust | Interface::Collection => {
                rust::call(&self.client, via, call, &key).await.map_err(|e| e.to_string())
            }
            Interface::EtcdApi | Interface::Etcd => {
                etcd::call(&self.servers(via).channels[server], call, &key).await.map_err(|e| e.to_string())
            }
            Interface::JsonRpc => http::call_json_rpc(&mut self.connections[server], call, &key).await,
            Interface::ConsulApi | Interface::Consul => {
                http::call_consul(&mut self.connections[server], call, &key).await
            }
            Interface::CommandLine | Interface::Etcdctl => {
                programs::run(via, self.servers(via).addrs[server], call, &key)
            }
            Interface::Python | Interface::Go => {
                self.drivers.get_mut(&via).ok_or("it has no driver")?.call(call, &key)
            }
        }
    }
}
