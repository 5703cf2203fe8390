//! Three durable servers of ZooKeeper, and of PostgreSQL.

use harness::address::loopback;
use harness::daemon::{Daemon, output};
use harness::poll::{ensure, until};
use harness::{Res, postgres};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const START_TIMEOUT: Duration = Duration::from_mins(3);
/// Debian's archive names its libraries, apart from a logger.
const ZOOKEEPER_CLASSES: &str = "/usr/share/java/zookeeper.jar:/usr/share/java/slf4j-nop.jar";
const ZOOKEEPER_PORT: u16 = 2181;
const POSTGRES_PORT: u16 = 5432;

/// Servers that are killed when this is dropped.
pub(super) struct Servers {
    daemons: Vec<Daemon>,
    /// The leader's comes first.
    pub(super) addrs: Vec<SocketAddr>,
}

impl Servers {
    pub(super) fn pids(&self) -> Vec<u32> {
        self.daemons.iter().map(Daemon::pid).collect()
    }
}

fn write(folder: &Path, name: &str, text: &str) -> Res<()> {
    let written = std::fs::create_dir_all(folder).and_then(|()| std::fs::write(folder.join(name), text));
    written.map_err(|e| format!("{}: {e}", folder.display()))
}

/// A ZooKeeper server's version, and whether it leads. It fails while the server has no quorum.
fn zookeeper_state(addr: SocketAddr) -> Res<(String, bool)> {
    let mut text = String::new();
    let asked = TcpStream::connect(addr).and_then(|mut socket| {
        socket.set_read_timeout(Some(Duration::from_secs(5)))?;
        socket.write_all(b"srvr")?;
        socket.read_to_string(&mut text)
    });
    asked.map_err(|e| format!("{addr}: {e}"))?;
    let field = |name| text.lines().find_map(|line| line.strip_prefix(name)).ok_or_else(|| text.clone());
    let version = field("Zookeeper version: ")?.split(['-', ',']).next().unwrap_or_default();
    Ok((version.to_owned(), field("Mode: ")? == "leader"))
}

pub(super) fn zookeeper(parent: &Path) -> Res<Servers> {
    let is_installed = ZOOKEEPER_CLASSES.split(':').all(|archive| Path::new(archive).exists());
    ensure(is_installed, || {
        "ZooKeeper needs Debian's libzookeeper-java and default-jre-headless".to_owned()
    })?;
    let (ips, mut daemons) = ([212, 213, 214].map(loopback), Vec::new());
    let members: Vec<_> = (1..).zip(ips).map(|(id, ip)| format!("server.{id}={ip}:2888:3888")).collect();
    for (id, ip) in (1..).zip(ips) {
        let folder = parent.join(format!("zookeeper-{id}"));
        let settings = [
            format!("dataDir={}\nclientPortAddress={ip}\nclientPort={ZOOKEEPER_PORT}", folder.display()),
            "tickTime=3000\ninitLimit=20\nsyncLimit=10\nmaxClientCnxns=0\nadmin.enableServer=false"
                .to_owned(),
            members.join("\n"),
        ];
        write(&folder, "myid", &id.to_string())?;
        write(&folder, "zoo.cfg", &settings.join("\n"))?;
        let mut java = Command::new("java");
        java.args(["-Xmx512m", "-XX:+UseParallelGC", "-Dzookeeper.jmx.log4j.disable=true"]);
        java.args(["-cp", ZOOKEEPER_CLASSES, "org.apache.zookeeper.server.quorum.QuorumPeerMain"]);
        daemons.push(Daemon::start("zookeeper", java.arg(folder.join("zoo.cfg")))?);
    }
    let mut addrs = Vec::new();
    for addr in ips.map(|ip| SocketAddr::from((ip, ZOOKEEPER_PORT))) {
        let (version, is_leader) = until("ZooKeeper serves", START_TIMEOUT, || zookeeper_state(addr))?;
        if is_leader {
            println!("Compared with ZooKeeper {version}.\n");
        }
        addrs.insert(if is_leader { 0 } else { addrs.len() }, addr);
    }
    Ok(Servers { daemons, addrs })
}

/// A primary, whose commits wait for one of its two standbys.
pub(super) fn postgres(parent: &Path) -> Res<Servers> {
    let (programs, ips) = (postgres::programs()?, [222, 223, 224].map(loopback));
    let program = |name: &str| {
        let mut command = postgres::unshared();
        command.arg(programs.join(name)).current_dir(parent);
        command
    };
    let at_primary = ["--username=postgres".to_owned(), format!("--host={}", ips[0])];
    let query = |sql: &str| {
        let mut psql = program("psql");
        output(psql.args(&at_primary).args(["--no-psqlrc", "--tuples-only", "--command", sql]))
    };
    let folder = |ip: Ipv4Addr| parent.join(format!("postgres-{ip}"));
    let serve = |ip: Ipv4Addr| {
        let mut server = program("postgres");
        server.arg("-D").arg(folder(ip)).arg(format!("--listen_addresses={ip}"));
        server.args([
            "--unix_socket_directories=",
            "--dynamic_shared_memory_type=sysv",
            "--max_connections=200",
        ]);
        server.args(["--synchronous_standby_names=ANY 1 (*)", "--log_min_messages=fatal"]);
        Daemon::start("postgres", &mut server)
    };
    output(program("initdb").args(["--username=postgres", "--locale=C", "--no-sync"]).arg(folder(ips[0])))?;
    write(&folder(ips[0]), "pg_hba.conf", "host all,replication all 127.0.0.0/8 trust\n")?;
    let mut daemons = vec![serve(ips[0])?];
    let version = until("PostgreSQL serves", START_TIMEOUT, || query("SHOW server_version"))?;
    println!("Compared with PostgreSQL {version}.\n");
    for &ip in &ips[1..] {
        let mut copy = program("pg_basebackup");
        copy.args(&at_primary).args(["--write-recovery-conf", "--checkpoint=fast", "--no-sync", "-D"]);
        output(copy.arg(folder(ip)))?;
        daemons.push(serve(ip)?);
    }
    until("both standbys follow", START_TIMEOUT, || {
        let count = query("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'")?;
        ensure(count == "2", || format!("{count} do"))
    })?;
    Ok(Servers { daemons, addrs: vec![(ips[0], POSTGRES_PORT).into()] })
}
