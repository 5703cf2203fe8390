//! Three members of the installed `etcd`, for comparisons.

use harness::Res;
use harness::address::loopback;
use harness::daemon::Daemon;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The last octets of the members' addresses.
const MEMBERS: [u8; 3] = [202, 203, 204];

/// An etcd cluster. Dropping it kills the members and removes their data.
#[derive(Debug)]
pub struct EtcdCluster {
    members: Vec<Daemon>,
    data: PathBuf,
}

fn peer(last: u8) -> String {
    format!("http://{}:2380", loopback(last))
}

fn initial_cluster() -> String {
    MEMBERS.map(|last| format!("m{last}={}", peer(last))).join(",")
}

impl EtcdCluster {
    /// Starts a cluster whose data is in a new directory under `parent`.
    pub fn start(parent: &Path) -> Res<EtcdCluster> {
        let data = parent.join(format!("kvnode-benches-etcd-{}", std::process::id()));
        let mut cluster = EtcdCluster { members: Vec::new(), data };
        cluster.restart()?;
        Ok(cluster)
    }

    /// Kills all members.
    pub fn kill(&mut self) {
        self.members.clear();
    }

    /// Starts all members, from their data if they have any.
    pub fn restart(&mut self) -> Res<()> {
        let cluster = initial_cluster();
        for (last, addr) in MEMBERS.into_iter().zip(self.client_addrs()) {
            let (name, peer, client) = (format!("m{last}"), peer(last), format!("http://{addr}"));
            let mut command = Command::new("etcd");
            command
                .args(["--name", &name, "--initial-cluster", &cluster, "--initial-cluster-state", "new"])
                .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
                .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                .args(["--quota-backend-bytes", "8589934592", "--data-dir"])
                .arg(self.data.join(&name));
            let member = Daemon::start("etcd", &mut command);
            self.members.push(member.map_err(|e| format!("{e}; Debian's package is etcd-server"))?);
        }
        Ok(())
    }

    /// Kills all members and deletes their data. Returns the commands that rebuild each from a snapshot.
    pub fn prepare_restore(&mut self, snapshot: &Path) -> Res<[Command; 3]> {
        self.kill();
        std::fs::remove_dir_all(&self.data).map_err(|e| format!("{}: {e}", self.data.display()))?;
        Ok(MEMBERS.map(|last| {
            let (name, mut command) = (format!("m{last}"), Command::new("etcdctl"));
            command
                .args(["snapshot", "restore"])
                .arg(snapshot)
                .args(["--name", &name, "--initial-cluster", &initial_cluster()])
                .args(["--initial-advertise-peer-urls", &peer(last), "--data-dir"])
                .arg(self.data.join(&name));
            command
        }))
    }

    /// The members' client addresses.
    pub fn client_addrs(&self) -> Vec<SocketAddr> {
        MEMBERS.map(|last| SocketAddr::from((loopback(last), 2379))).to_vec()
    }

    /// The members' process ids.
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().map(Daemon::pid).collect()
    }
}

impl Drop for EtcdCluster {
    fn drop(&mut self) {
        self.kill();
        // A leftover directory only takes space.
        let _ = std::fs::remove_dir_all(&self.data);
    }
}
