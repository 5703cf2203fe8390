//! A cluster of the installed `etcd`, for comparisons and as the source of copies.

use crate::binary::{scratch, temporary_in};
use crate::daemon::Daemon;
use crate::place::Place;
use crate::poll::{ensure, until};
use crate::{Res, http};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

const STARTS_WITHIN: Duration = Duration::from_mins(1);

/// The members of a cluster, and their settings.
#[derive(Debug)]
pub struct EtcdPlan {
    /// Where the members run. Each is named after its address.
    pub places: Vec<Place>,
    /// Further flags. With `--cert-file`, clients use TLS.
    pub flags: Vec<String>,
    /// The port for clients.
    pub client_port: u16,
    /// The port for the other members.
    pub peer_port: u16,
}

impl EtcdPlan {
    /// Members at etcd's usual ports.
    pub fn new(places: &[Place], flags: &[&str]) -> EtcdPlan {
        let flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        EtcdPlan { places: places.to_vec(), flags, client_port: 2379, peer_port: 2380 }
    }

    /// The command that starts a member, without its `--data-dir`.
    pub fn member_command(&self, index: usize) -> Command {
        let place = self.places[index];
        let scheme = if self.flags.iter().any(|flag| flag == "--cert-file") { "https" } else { "http" };
        let url = format!("{scheme}://{}:{}", place.ip(), self.client_port);
        let mut command = place.command("etcd");
        self.identify(index, &mut command);
        command.args(["--listen-peer-urls", &self.peer_url(place)]).args(&self.flags);
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.env("no_proxy", "*").env("NO_PROXY", "*");
        command
    }

    /// Starts a cluster whose data is in a new directory below `parent`, without waiting.
    pub fn spawn(self, parent: &Path) -> Res<Etcd> {
        let members = self.places.iter().map(|_| None).collect();
        let mut etcd = Etcd { members, data: temporary_in(parent)?, plan: self };
        etcd.spawn_missing().map(|()| etcd)
    }

    fn identify(&self, index: usize, command: &mut Command) {
        let members: Vec<String> =
            self.places.iter().map(|p| format!("{}={}", p.ip(), self.peer_url(*p))).collect();
        let place = self.places[index];
        command.args(["--name", &place.ip().to_string(), "--initial-cluster", &members.join(",")]);
        command.args(["--initial-advertise-peer-urls", &self.peer_url(place)]);
    }

    fn peer_url(&self, place: Place) -> String {
        format!("http://{}:{}", place.ip(), self.peer_port)
    }
}

/// A cluster. Dropping it kills the members, and then deletes their data.
#[derive(Debug)]
pub struct Etcd {
    members: Vec<Option<Daemon>>,
    data: TempDir,
    plan: EtcdPlan,
}

impl Etcd {
    /// Starts an empty cluster at these addresses, and waits until all members listen.
    pub fn start(ips: &[Ipv4Addr], flags: &[&str]) -> Res<Etcd> {
        let places: Vec<Place> = ips.iter().copied().map(Place::Local).collect();
        let mut etcd = EtcdPlan::new(&places, flags).spawn(&scratch("etcd-data")?)?;
        etcd.start_missing().map(|()| etcd)
    }

    /// Starts the members that do not run, with the data that they have, without waiting.
    pub fn spawn_missing(&mut self) -> Res<()> {
        for (index, member) in self.members.iter_mut().enumerate().filter(|(_, member)| member.is_none()) {
            let mut command = self.plan.member_command(index);
            let started = Daemon::start(
                "etcd",
                command.arg("--data-dir").arg(self.data.path().join(index.to_string())),
            );
            *member = Some(started.map_err(|e| format!("{e}; Debian's package is etcd-server"))?);
        }
        Ok(())
    }

    /// The same, and waits until all listen.
    pub fn start_missing(&mut self) -> Res<()> {
        self.spawn_missing()?;
        self.wait_each("etcd listens", |addr| TcpStream::connect(addr).map(drop).map_err(|e| e.to_string()))
    }

    /// Waits until the running members of a cluster without TLS report that they are healthy.
    pub fn wait_healthy(&self) -> Res<()> {
        self.wait_each("etcd is healthy", |addr| {
            http::get(addr, "/health").and_then(|(status, body)| ensure(status == 200, || body))
        })
    }

    fn wait_each(&self, what: &str, check: fn(SocketAddr) -> Res<()>) -> Res<()> {
        for (member, addr) in self.members.iter().zip(self.client_addrs()) {
            let Some(member) = member else { continue };
            until(what, STARTS_WITHIN, || check(addr)).map_err(|e| member.explain(&e))?;
        }
        Ok(())
    }

    /// Kills a member.
    pub fn kill(&mut self, index: usize) {
        self.members[index] = None;
    }

    /// Kills all members.
    pub fn kill_all(&mut self) {
        self.members.fill_with(|| None);
    }

    /// Kills a member and deletes its data. Returns the command that rebuilds it from a snapshot.
    pub fn prepare_restore(&mut self, index: usize, snapshot: &Path) -> Res<Command> {
        self.kill(index);
        let (data, mut command) = (self.data_dir(index), Command::new("etcdctl"));
        std::fs::remove_dir_all(&data).map_err(|e| format!("{}: {e}", data.display()))?;
        self.plan
            .identify(index, command.args(["snapshot", "restore"]).arg(snapshot).arg("--data-dir").arg(data));
        Ok(command)
    }

    /// A member's data directory.
    pub fn data_dir(&self, index: usize) -> PathBuf {
        self.data.path().join(index.to_string())
    }

    /// The members' client addresses.
    pub fn client_addrs(&self) -> Vec<SocketAddr> {
        self.plan.places.iter().map(|place| SocketAddr::from((place.ip(), self.plan.client_port))).collect()
    }

    /// A member's client address, as `address:port`.
    pub fn endpoint(&self, index: usize) -> String {
        self.client_addrs()[index].to_string()
    }

    /// The process ids of the running members.
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().flatten().map(Daemon::pid).collect()
    }
}
