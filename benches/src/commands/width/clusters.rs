//! The servers, their data and the connections to them.

use super::locks::LockQueue;
use super::meter::{IDLE_TIME, Meter, Round};
use super::programs::{self, Driver};
use super::rows::{
    self, CHANGED_TOGETHER, COLLECTION, CONSUL_KEYS, Call, INDEXED, Interface, LOADED, MARK, Operation,
};
use super::watchers::Watchers;
use super::{etcd, http, leases, rust};
use benches::closed_loop::Servers;
use benches::consul_cluster::ConsulCluster;
use benches::http1::Connection;
use benches::usage::CpuClock;
use benches::{durable_ring, etcd_cluster_with};
use client::{Client, v1};
use harness::binary::scratch;
use harness::poll::ensure;
use harness::{Etcd, Res, Ring};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use tokio::task::block_in_place;
use tokio::time::sleep;
use tonic::transport::Channel;

/// The servers' processes. Dropping it ends them.
pub(super) struct Processes {
    ring: Ring,
    etcd: Etcd,
    consul: Option<ConsulCluster>,
}

/// Without Consul, only the rows that need it fail.
fn start_consul(disk: &Path) -> Option<ConsulCluster> {
    let started = ConsulCluster::start(disk).and_then(|consul| consul.wait_for_leader().map(|()| consul));
    started.inspect_err(|reason| eprintln!("{reason}")).ok()
}

impl Processes {
    pub(super) fn start(used: &[Interface]) -> Res<Processes> {
        let disk = scratch("width")?;
        let etcd = etcd_cluster_with(&disk, &["--max-txn-ops", "1000"])?;
        let consul = if used.contains(&Interface::Consul) { start_consul(&disk) } else { None };
        let ring = durable_ring(&disk, &[])?;
        etcd.wait_healthy()?;
        Ok(Processes { ring, etcd, consul })
    }
}

/// The three servers of one system.
#[derive(Default)]
struct System {
    addrs: Vec<SocketAddr>,
    /// For etcd's API.
    channels: Vec<Channel>,
    meter: Meter,
}

impl System {
    async fn with_grpc(addrs: Vec<SocketAddr>, pids: Vec<u32>) -> Res<System> {
        let channels = Servers::connect(addrs.clone(), addrs.len(), None).await?.channels().to_vec();
        Ok(System { addrs, channels, meter: Meter::new(pids) })
    }
}

/// All systems, with a client for each interface.
pub(super) struct Clusters {
    ring: System,
    etcd: System,
    consul: System,
    client: Client,
    drivers: BTreeMap<Interface, Res<Driver>>,
    /// The HTTP connections of the current measurement.
    connections: Vec<Connection>,
    /// The lock of the current measurement.
    lock: Option<LockQueue>,
    /// The prefixes that each loader has filled for a row, with the position of a watch before their writes.
    provided: BTreeMap<(Interface, String), String>,
}

impl Clusters {
    /// Connects, writes the keys and services that the used interfaces read, and measures the idle use.
    pub(super) async fn load(processes: &Processes, used: &[Interface], keys: usize) -> Res<Clusters> {
        let Processes { ring, etcd, consul } = processes;
        let consul = consul.as_ref().map(|c| System {
            addrs: c.client_addrs(),
            channels: Vec::new(),
            meter: Meter::new(c.pids()),
        });
        let mut clusters = Clusters {
            ring: System::with_grpc(ring.client_addrs(), ring.pids()).await?,
            etcd: System::with_grpc(etcd.client_addrs(), etcd.pids()).await?,
            consul: consul.unwrap_or_default(),
            client: ring.client(0..ring.size()).connect().await.map_err(|e| e.to_string())?,
            drivers: BTreeMap::new(),
            connections: Vec::new(),
            lock: None,
            provided: BTreeMap::new(),
        };
        for via in [Interface::Python, Interface::Go].into_iter().filter(|via| used.contains(via)) {
            clusters.drivers.insert(via, Driver::start(via, &ring.endpoints().join(",")));
        }
        for via in BTreeSet::from_iter(used.iter().map(|via| via.loader())) {
            if clusters.servers(via).addrs.is_empty() {
                continue;
            }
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
            system.meter.measure_idle_use().await?;
        }
        Ok(clusters)
    }

    fn servers(&self, via: Interface) -> &System {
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
        if matches!(via, Interface::Json | Interface::JsonRpc | Interface::ConsulApi | Interface::Consul) {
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

    /// Writes the keys that all rounds of a row read, unless they exist.
    async fn provide(&mut self, via: Interface, call: &Call) -> Res<()> {
        let (prefix, mut position) = (call.key(0), String::new());
        if self.provided.contains_key(&(via, prefix.clone())) {
            return Ok(());
        }
        if matches!(call.operation, Operation::Folders | Operation::Usage) {
            for number in 0..call.items {
                self.fill(via, &format!("{prefix}{MARK}{number}/"), call.items).await?;
            }
        } else if call.operation == Operation::WatchWhole {
            position = if via == Interface::Etcd {
                etcd::position(&self.etcd.channels[0]).await.map_err(|e| e.to_string())?
            } else {
                rust::position(&self.client).await.map_err(|e| e.to_string())?
            };
            let (write, mut changes) = (Call::new(Operation::WriteMany, CHANGED_TOGETHER), 0);
            while changes < call.items {
                changes += self.call_at(via, &write, &rows::key(&prefix, changes), 0).await?;
            }
        } else if call.operation == Operation::ExportCollections && via == Interface::Rust {
            rust::fill_collections(&self.client, &prefix, call.items).await.map_err(|e| e.to_string())?;
        } else {
            self.fill(via, &prefix, call.items).await?;
        }
        self.provided.insert((via, prefix), position);
        Ok(())
    }

    /// The CPU time of the servers, or else of the command, for one call in ms.
    pub(super) async fn measure(
        &mut self,
        via: Interface,
        call: &Call,
        round: &Round,
        is_of_client: bool,
    ) -> Res<f64> {
        let result = self.run_round(via, call, round, is_of_client).await;
        if let Some(lock) = self.lock.take() {
            lock.stop().await;
        }
        // Their leases would be in the later lists.
        if matches!(call.operation, Operation::Handover | Operation::Grant) {
            leases::revoke_all(&self.servers(via).channels[0]).await?;
        }
        result
    }

    async fn run_round(
        &mut self,
        via: Interface,
        call: &Call,
        round: &Round,
        is_of_client: bool,
    ) -> Res<f64> {
        let mut watchers = self.prepare(via, call, round.runs).await?;
        let (meter, clock) = (self.servers(via).meter.clone(), CpuClock::new()?);
        let (commands_before, start) = (clock.ended_children_time()?, meter.start(round).await?);
        for run in 0..round.runs {
            call.check(self.call(via, call, run).await?)?;
            watchers.receive(call.events).await?;
        }
        let commands = clock.ended_children_time()?.saturating_sub(commands_before);
        let servers_ms = meter.finish(start, round).await?;
        Ok(if is_of_client { commands.as_secs_f64() * 1e3 / f64::from(round.runs) } else { servers_ms })
    }

    /// Creates what the calls of one round need.
    async fn prepare(&mut self, via: Interface, call: &Call, runs: u32) -> Res<Watchers> {
        ensure(!self.servers(via).addrs.is_empty(), || format!("{} has not started", via.name()))?;
        self.reconnect(via).await?;
        if matches!(call.operation, Operation::Get | Operation::GetBytes | Operation::Ttl) {
            let writer = if via == Interface::Collection { via } else { via.loader() };
            let put =
                if call.operation == Operation::GetBytes { Operation::PutBytes } else { Operation::Put };
            self.call(writer, &Call::new(put, call.items), 0).await?;
            if call.operation == Operation::Ttl && writer != Interface::Etcd {
                rust::set_ttl(&self.client, via, &call.key(0)).await.map_err(|e| e.to_string())?;
            }
        } else if call.operation == Operation::DeletePrefix {
            for run in 0..runs {
                self.fill(via.loader(), &call.key(run), call.items).await?;
            }
        } else if matches!(
            call.operation,
            Operation::Export
                | Operation::ExportCollections
                | Operation::Folders
                | Operation::Usage
                | Operation::WatchWhole
        ) {
            self.provide(via.loader(), call).await?;
        } else if matches!(call.operation, Operation::ListLeases | Operation::Renew) {
            leases::provide(&self.servers(via).channels[0], call.items).await?;
        } else if call.operation == Operation::Handover {
            let lock = LockQueue::start(&self.client, &self.servers(via).channels, via, call.items).await?;
            self.lock = Some(lock);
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

    /// Makes one call. Returns how many items its response has shown. Clients without routing ask each server
    /// in turn.
    async fn call(&mut self, via: Interface, call: &Call, run: u32) -> Res<usize> {
        let mut key = call.key(run);
        if call.operation == Operation::WatchWhole {
            key = self.provided[&(via.loader(), key)].clone();
        }
        self.call_at(via, call, &key, usize::try_from(run % 3).unwrap_or(0)).await
    }

    async fn call_at(&mut self, via: Interface, call: &Call, key: &str, server: usize) -> Res<usize> {
        if let Some(lock) = &mut self.lock {
            return lock.hand_over().await.map(|()| call.items);
        }
        match via {
            Interface::Collection if call.operation == Operation::Grant => {
                leases::grant_natively(&self.client, call.items).await
            }
            Interface::Collection if call.operation == Operation::Renew => {
                leases::renew_natively(&self.client, call.items).await
            }
            Interface::EtcdApi | Interface::Etcd if call.operation == Operation::Grant => {
                leases::grant(&self.servers(via).channels[server], &vec![0; call.items]).await
            }
            Interface::EtcdApi if call.operation == Operation::RangeStream => {
                etcd::range_stream(&self.ring.channels[server], key).await.map_err(|e| e.to_string())
            }
            Interface::Json if call.operation == Operation::WatchWhole => {
                block_in_place(|| http::watch_whole(self.ring.addrs[server], call, key))
            }
            Interface::Json => http::call_json(&mut self.connections[server], call, key).await,
            Interface::Rust
            | Interface::Reversed
            | Interface::Collection
            | Interface::LargeRing
            | Interface::SmallRing => {
                rust::call(&self.client, via, call, key).await.map_err(|e| e.to_string())
            }
            Interface::EtcdApi | Interface::Etcd => {
                etcd::call(&self.servers(via).channels[server], call, key).await.map_err(|e| e.to_string())
            }
            Interface::JsonRpc => http::call_json_rpc(&mut self.connections[server], call, key).await,
            Interface::ConsulApi | Interface::Consul => {
                http::call_consul(&mut self.connections[server], call, key).await
            }
            Interface::CommandLine | Interface::Etcdctl => {
                programs::run(via, self.servers(via).addrs[server], call, key)
            }
            Interface::Python | Interface::Go => {
                let driver = self.drivers.get_mut(&via).ok_or("it has no driver")?;
                driver.as_mut().map_err(|reason| reason.clone())?.call(call, key)
            }
        }
    }
}
