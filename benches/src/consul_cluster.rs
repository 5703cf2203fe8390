//! Three servers of the installed `consul`, for comparisons. They contact only each other.

use harness::address::loopback;
use harness::daemon::Daemon;
use harness::poll::{ensure, until};
use harness::{Res, http};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The last octets of the servers' addresses.
const SERVERS: [u8; 3] = [212, 213, 214];
const HTTP_PORT: u16 = 8500;
const STARTS_WITHIN: Duration = Duration::from_mins(1);

/// A Consul cluster. Dropping it kills the servers and removes their data.
#[derive(Debug)]
pub struct ConsulCluster {
    servers: Vec<Daemon>,
    data: PathBuf,
}

impl ConsulCluster {
    /// Starts a cluster whose data is in a new directory under `parent`.
    pub fn start(parent: &Path) -> Res<ConsulCluster> {
        let data = parent.join(format!("kvnode-benches-consul-{}", std::process::id()));
        std::fs::create_dir_all(&data).map_err(|e| format!("{}: {e}", data.display()))?;
        let mut cluster = ConsulCluster { servers: Vec::new(), data };
        let peers = cluster.ips().map(|ip| ip.to_string());
        for (index, ip) in peers.iter().enumerate() {
            let config = format!(
                r#"{{"server": true, "bootstrap_expect": 3, "node_name": "n{index}", "bind_addr": "{ip}", "client_addr": "{ip}",
                "retry_join": {peers:?}, "retry_interval": "1s", "disable_update_check": true, "disable_anonymous_signature": true,
                "log_level": "warn"}}"#
            );
            let mut command = Command::new("consul");
            command.args(["agent", "-data-dir"]).arg(cluster.data.join(ip));
            let file = cluster.data.join(format!("{index}.json"));
            std::fs::write(&file, config).map_err(|e| format!("{}: {e}", file.display()))?;
            command.arg("-config-file").arg(file);
            let server = Daemon::start("consul", &mut command);
            cluster.servers.push(server.map_err(|e| format!("{e}; conda-forge's package is consul"))?);
        }
        Ok(cluster)
    }

    /// Starts a client agent at `ip`, which joins the servers.
    pub fn start_client(&self, ip: Ipv4Addr) -> Res<Daemon> {
        let flags = format!(
            "agent -node=client -bind={ip} -client={ip} -retry-join={} -retry-interval=1s",
            self.ips()[0]
        );
        let mut command = Command::new("consul");
        command.args(flags.split(' ')).args([
            "-hcl=disable_update_check=true",
            "-log-level=warn",
            "-data-dir",
        ]);
        Daemon::start("consul-client", command.arg(self.data.join("client")))
    }

    /// Waits until every server answers a consistent read.
    pub fn wait_for_leader(&self) -> Res<()> {
        self.client_addrs().into_iter().try_for_each(|addr| {
            until("Consul has a leader", STARTS_WITHIN, || {
                http::get(addr, "/v1/catalog/nodes?consistent")
                    .and_then(|(status, body)| ensure(status == 200, || body))
            })
        })
    }

    /// The addresses of the servers' HTTP API.
    pub fn client_addrs(&self) -> Vec<SocketAddr> {
        self.ips().map(|ip| SocketAddr::from((ip, HTTP_PORT))).to_vec()
    }

    /// The servers' processes.
    pub fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(Daemon::pid).collect()
    }

    fn ips(&self) -> [Ipv4Addr; 3] {
        SERVERS.map(loopback)
    }
}

impl Drop for ConsulCluster {
    fn drop(&mut self) {
        self.servers.clear();
        // A leftover directory only takes space.
        let _ = std::fs::remove_dir_all(&self.data);
    }
}
