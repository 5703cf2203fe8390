//! The members of kvnode or of etcd, with the same addresses, ports, certificates and disks.

use super::probes::REQUEST_TIMEOUT;
use client::Client;
use harness::daemon::{Daemon, output};
use harness::direct::Direct;
use harness::etcd::EtcdPlan;
use harness::poll::{ensure, until};
use harness::process::{CLIENT_PORT, OVERLAY_PORT};
use harness::ring::secured::{CA_FILE, Certificate};
use harness::{Res, Ring};
use proto::etcd::etcdserverpb::MoveLeaderRequest;
use proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use std::fmt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use tokio::runtime::Runtime;

/// Room for the two log segments of 64 MB that etcd preallocates.
const DISK_SIZE: &str = "size=256m";
/// Short enough that a ring of five replaces the sick node while it is observed.
const REPLACE_AFTER: &str = "6s";
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(1);
const LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Store {
    Kvnode,
    Etcd,
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Store::Kvnode => "kvnode",
            Store::Etcd => "etcd",
        })
    }
}

/// A running cluster. Its members are killed, and their disks discarded, when it is dropped.
pub(super) struct Cluster<'a> {
    pub(super) store: Store,
    /// Provides the network, the credentials and kvnode's command. It runs no nodes itself.
    pub(super) ring: &'a Ring,
    pub(super) runtime: Runtime,
    /// The member that suffers the faults.
    pub(super) victim: usize,
    /// Another replica of the etcd key space.
    pub(super) follower: usize,
    members: Vec<Option<Daemon>>,
}

impl<'a> Cluster<'a> {
    pub(super) fn start(store: Store, ring: &'a Ring) -> Res<Cluster<'a>> {
        let runtime = Runtime::new().map_err(|e| format!("cannot create a runtime: {e}"))?;
        let mut cluster = Cluster { store, ring, runtime, victim: 0, follower: 1, members: Vec::new() };
        for index in 0..ring.size() {
            let mount = ["--mkdir", "-t", "tmpfs", "-o", DISK_SIZE, "none"];
            output(Command::new("mount").args(mount).arg(disk(index)))?;
            cluster.members.push(None);
        }
        cluster.recover()?;
        if store == Store::Kvnode {
            let replicas = ring.replicas("etcd")?;
            (cluster.victim, cluster.follower) = (replicas[0], replicas[1]);
        }
        Ok(cluster)
    }

    /// All members but the victim.
    pub(super) fn others(&self) -> impl Iterator<Item = usize> {
        (0..self.ring.size()).filter(|index| *index != self.victim)
    }

    pub(super) fn client(&self, index: usize) -> Direct {
        let Certificate { cert_file, key_file } = Certificate::named("node");
        let builder = match self.store {
            Store::Kvnode => self.ring.client([index]),
            Store::Etcd => {
                Client::builder([self.ring.endpoint(index)]).ca_file(CA_FILE).cert_files(cert_file, key_file)
            }
        };
        Direct::new(builder, REQUEST_TIMEOUT)
    }

    /// A command that succeeds if the member says that it is ready.
    pub(super) fn readiness_check(&self, index: usize) -> Command {
        let Certificate { cert_file, key_file } = Certificate::named("node");
        let mut curl = Command::new("curl");
        curl.args(["--disable", "--silent", "--show-error", "--fail-with-body", "--noproxy", "*"]);
        curl.args(["--cacert", CA_FILE, "--max-time", &REQUEST_TIMEOUT.as_secs().to_string()]);
        let endpoint = self.ring.endpoint(index);
        match self.store {
            Store::Kvnode => curl.arg(format!("https://{endpoint}/readyz?verbose")),
            Store::Etcd => {
                curl.args(["--cert", &cert_file, "--key", &key_file, &format!("https://{endpoint}/health")])
            }
        };
        curl
    }

    /// The process id of a member that runs.
    pub(super) fn pid(&self, index: usize) -> Res<String> {
        let member = self.members[index].as_ref();
        member.map(|daemon| daemon.pid().to_string()).ok_or_else(|| format!("member {index} does not run"))
    }

    pub(super) fn kill(&mut self, index: usize) {
        self.members[index] = None;
    }

    /// Starts a member with the data that it has.
    pub(super) fn spawn(&mut self, index: usize) -> Res<()> {
        let places = self.ring.places();
        let mut command = match self.store {
            Store::Kvnode => {
                let seeds: Vec<_> = places.iter().map(|place| place.ip()).collect();
                self.ring
                    .builder()
                    .clone()
                    .flags(&["--replace-after", REPLACE_AFTER])
                    .node_command(index, &seeds)?
            }
            Store::Etcd => {
                let Certificate { cert_file, key_file } = Certificate::named("node");
                let tls = ["--cert-file", &cert_file, "--key-file", &key_file, "--trusted-ca-file", CA_FILE];
                // Pre-vote is the default from etcd 3.5 on.
                let plan = EtcdPlan::new(places, &[&tls[..], &["--client-cert-auth", "--pre-vote"]].concat());
                EtcdPlan { client_port: CLIENT_PORT, peer_port: OVERLAY_PORT, ..plan }.member_command(index)
            }
        };
        command.arg("--data-dir").arg(data_dir(index));
        self.members[index] = Some(Daemon::start(&format!("{}-{index}", self.store), &mut command)?);
        Ok(())
    }

    /// Starts the members that do not run, and waits until all serve.
    pub(super) fn recover(&mut self) -> Res<()> {
        until("every member serves", RECOVERY_TIMEOUT, || {
            for index in 0..self.ring.size() {
                if !self.members[index].as_mut().is_some_and(Daemon::is_running) {
                    self.spawn(index)?;
                }
            }
            (0..self.ring.size())
                .try_for_each(|index| self.check(index).map_err(|e| format!("member {index}: {e}")))
        })
    }

    fn check(&self, index: usize) -> Res<()> {
        self.runtime.block_on(self.client(index).etcd_put("/recovered", b"", 0))?;
        output(&mut self.readiness_check(index))?;
        if self.store == Store::Etcd {
            return Ok(());
        }
        let status = self.ring.query(index, &["status"])?;
        let is_whole = status["members_alive"] == self.ring.size() && status["fully_replicated"] == true;
        ensure(is_whole && status["tolerated_failures"] == 1, || format!("its status is {status}"))
    }

    /// Returns whether the victim leads the etcd key space. etcd needs a leader transfer; kvnode balances
    /// leaders itself.
    pub(super) fn give_victim_leadership(&self) -> bool {
        let victim = self.client(self.victim);
        let attempt = async || {
            if victim.leads_etcd_keys().await? {
                return Ok(());
            }
            if self.store == Store::Etcd {
                let target_id = victim.etcd_status().await?.header.unwrap_or_default().member_id;
                let request = MoveLeaderRequest { target_id };
                for index in self.others() {
                    let call =
                        |channel| async move { MaintenanceClient::new(channel).move_leader(request).await };
                    // Only the leader accepts the call.
                    let _ = self.client(index).call(call).await;
                }
            }
            Err("it does not".to_owned())
        };
        until("the victim leads", LEADERSHIP_TIMEOUT, || self.runtime.block_on(attempt())).is_ok()
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        for (index, member) in self.members.drain(..).enumerate() {
            drop(member);
            // The next cluster mounts a new disk here in any case.
            let _ = output(Command::new("umount").arg(disk(index)));
        }
    }
}

/// Where a member's disk is mounted. `/run` is private to the test's network.
pub(super) fn disk(index: usize) -> PathBuf {
    PathBuf::from(format!("/run/disk-{index}"))
}

pub(super) fn data_dir(index: usize) -> PathBuf {
    disk(index).join("data")
}
