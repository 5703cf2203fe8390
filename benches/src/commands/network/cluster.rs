//! Durable servers of kvnode or etcd on three machines. Two form the cluster, and the third joins later.

use super::values::Values;
use benches::closed_loop::Servers;
use benches::{etcd_calls, key_text};
use harness::binary::empty_scratch;
use harness::daemon::{Daemon, output};
use harness::etcd::EtcdPlan;
use harness::machines::Machine;
use harness::place::Place;
use harness::poll::{ensure, until};
use harness::process::CLIENT_PORT;
use harness::{Res, Ring, grpc, http};
use proto::etcd::etcdserverpb as etcd;
use proto::v1;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Channel;

/// The index of the server that joins, and so the number of those before it.
pub(super) const JOINER: usize = 2;
const STARTS_WITHIN: Duration = Duration::from_mins(1);
const READ_TIMEOUT: Duration = Duration::from_millis(500);
/// By default, etcd's API refuses the large values.
const REQUEST_BYTES_MAX: &str = "10000000";
/// The calls in flight while small values are loaded.
const LOADERS: u16 = 128;

/// A store, and the API through which it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum System {
    /// Plain keys, which are spread over all partitions
    Kvnode,
    /// kvnode's etcd API, whose keys are in one partition
    Collection,
    /// The installed etcd
    Etcd,
}

impl System {
    pub(super) fn label(self) -> &'static str {
        match self {
            System::Kvnode => "kvnode",
            System::Collection => "kvnode, etcd API",
            System::Etcd => "etcd",
        }
    }

    /// Makes one attempt to write a key.
    pub(super) async fn put(self, channel: Channel, key: String, value: Vec<u8>) -> Res<()> {
        let written = if self == System::Kvnode {
            let value = Some(v1::Value { kind: Some(v1::value::Kind::BytesValue(value.into())) });
            let request = v1::PutRequest { key, value, ..Default::default() };
            v1::kv_client::KvClient::new(channel).put(request).await.map(drop)
        } else {
            let request = etcd::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
            etcd::kv_client::KvClient::new(channel).put(request).await.map(drop)
        };
        written.map_err(|status| status.message().to_owned())
    }

    /// A linearizable read.
    pub(super) async fn get(self, channel: Channel, key: String) -> Res<()> {
        if self != System::Kvnode {
            return etcd_calls::get(channel, key).await.map(drop);
        }
        let read = v1::kv_client::KvClient::new(channel)
            .get(v1::GetRequest { key, stale: None, omit_value: false })
            .await;
        read.map(drop).map_err(|status| status.message().to_owned())
    }
}

/// Dropping it kills the servers and removes their data.
pub(super) struct Cluster<'a> {
    pub(super) system: System,
    pub(super) runtime: &'a Runtime,
    machines: &'a [Machine],
    servers: Vec<Daemon>,
    data: PathBuf,
}

fn peer_url(machine: &Machine) -> String {
    format!("http://{}:2380", machine.ip())
}

impl<'a> Cluster<'a> {
    /// Starts the first two servers, and waits until they serve.
    pub(super) fn start(system: System, machines: &'a [Machine], runtime: &'a Runtime) -> Res<Cluster<'a>> {
        let data = empty_scratch("network")?;
        let mut cluster = Cluster { system, runtime, machines, servers: Vec::new(), data };
        (0..JOINER).try_for_each(|_| cluster.start_next())?;
        until("two servers start", STARTS_WITHIN, || {
            (0..JOINER).try_for_each(|index| cluster.serves(index))
        })?;
        Ok(cluster)
    }

    /// Starts the third server. It does not wait for it.
    pub(super) fn join(&mut self) -> Res<()> {
        if self.system == System::Etcd {
            let member = format!(r#"{{"peerURLs":["{}"]}}"#, peer_url(&self.machines[JOINER]));
            let (status, body) = http::post(self.addr(0), "/v3/cluster/member/add", &member)?;
            ensure(status == 200, || format!("etcd adds no member: {body}"))?;
            // The new member exits if it asks one that has not applied the change.
            until("both members know the third", STARTS_WITHIN, || self.serves(1))?;
        }
        self.start_next()
    }

    /// Moves all threads of the third server to the scheduling policy `SCHED_IDLE`.
    pub(super) fn make_joiner_idle(&self) -> Res<()> {
        output(Command::new("chrt").args([
            "--idle",
            "--all-tasks",
            "--pid",
            "0",
            &self.servers[JOINER].pid().to_string(),
        ]))
        .map(drop)
    }

    /// Succeeds if the third server has all data, and any one server may fail.
    pub(super) fn has_joined(&self) -> Res<()> {
        self.serves(JOINER).map_err(|e| self.servers[JOINER].explain(&e))?;
        if self.system == System::Etcd {
            return Ok(());
        }
        self.machines.iter().try_for_each(|machine| grpc::sees_fully_replicated(&machine.endpoint()))
    }

    /// A connection to each of the first two servers.
    pub(super) fn connect(&self) -> Res<Vec<Channel>> {
        let addrs = (0..JOINER).map(|index| self.addr(index)).collect();
        Ok(self.runtime.block_on(Servers::connect(addrs, JOINER, None))?.channels().to_vec())
    }

    /// Writes this many keys, and returns the bytes of the keys and values.
    pub(super) fn fill(&self, values: Values, count: u32) -> Res<usize> {
        let (system, loaders) = (self.system, if values == Values::Large { 1 } else { LOADERS });
        let mut tasks = JoinSet::new();
        for (first, channel) in (0..loaders).zip(self.connect()?.into_iter().cycle()) {
            let load = async move {
                let mut bytes = 0;
                for number in (first.into()..count).step_by(loaders.into()) {
                    let (key, value) = (key_text(number), values.make(number));
                    bytes += key.len() + value.len();
                    system.put(channel.clone(), key, value).await.map_err(|e| format!("loading: {e}"))?;
                }
                Ok(bytes)
            };
            tasks.spawn_on(load, self.runtime.handle());
        }
        self.runtime.block_on(tasks.join_all()).into_iter().sum()
    }

    fn addr(&self, index: usize) -> SocketAddr {
        SocketAddr::from((self.machines[index].ip(), CLIENT_PORT))
    }

    fn serves(&self, index: usize) -> Res<()> {
        if self.system != System::Etcd {
            let (status, body) = http::get(self.addr(index), "/readyz?verbose")?;
            return ensure(status == 200, || body);
        }
        // A member of etcd reads from its own copy, once that is current.
        let read = async {
            let server = Servers::connect(vec![self.addr(index)], 1, None).await?;
            self.system.get(server.channels()[0].clone(), "absent".to_owned()).await
        };
        self.runtime.block_on(async { timeout(READ_TIMEOUT, read).await.map_err(|e| e.to_string())? })
    }

    fn start_next(&mut self) -> Res<()> {
        let index = self.servers.len();
        let (name, mut command) = match self.system {
            System::Kvnode | System::Collection => ("kvnode", self.kvnode_command(index)?),
            System::Etcd => ("etcd", self.etcd_command(index)),
        };
        command.arg("--data-dir").arg(self.data.join(index.to_string()));
        self.servers.push(Daemon::start(name, &mut command)?);
        Ok(())
    }

    fn kvnode_command(&self, index: usize) -> Res<Command> {
        let founders: Vec<_> = self.machines[..JOINER].iter().map(Machine::ip).collect();
        let ring = Ring::in_places(self.machines.iter().map(Place::of).collect());
        ring.flags(&["--etcd-request-bytes-max", REQUEST_BYTES_MAX]).node_command(index, &founders)
    }

    fn etcd_command(&self, index: usize) -> Command {
        let (members, state) =
            if index < JOINER { (&self.machines[..JOINER], "new") } else { (self.machines, "existing") };
        let places: Vec<Place> = members.iter().map(Place::of).collect();
        let flags = ["--initial-cluster-state", state, "--max-request-bytes", REQUEST_BYTES_MAX];
        // Otherwise it refuses a new member in its first five seconds.
        let plan = EtcdPlan::new(&places, &[&flags[..], &["--strict-reconfig-check=false"]].concat());
        EtcdPlan { client_port: CLIENT_PORT, ..plan }.member_command(index)
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        self.servers.clear();
        // A leftover directory only takes space.
        let _ = std::fs::remove_dir_all(&self.data);
    }
}
