//! Two unmodified Patroni instances with PostgreSQL, which hold their leader lock in a ring with TLS and users.
//!
//! Patroni comes from PyPI. PostgreSQL's programs are taken from `PATH`, or from Debian's `/usr/lib/postgresql`.

use harness::Res;
use harness::daemon::{Daemon, output};
use harness::faults::{self, CA_FILE, Fault, HOST, NODES, Ring};
use harness::http;
use harness::poll::{ensure, until};
use harness::python::{Packages, interpreter};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const PATRONI: Packages =
    Packages { names: &["patroni[etcd3,psycopg3]==4.1.5"], modules: "patroni.dcs.etcd3, psycopg" };
/// The shortest TTL of the leader lock that Patroni accepts.
const TTL_SECONDS: u64 = 20;
const TIMEOUT: Duration = Duration::from_secs(120);
/// PostgreSQL refuses to run as root, so an instance is an ordinary user in its own user namespace. Its PID and IPC
/// namespaces make it a machine of its own: killing `unshare` kills Patroni and PostgreSQL, and leaves nothing behind.
const UNSHARE: [&str; 7] =
    ["--map-user=65534", "--map-group=65534", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"];

pub(crate) fn missing() -> Option<String> {
    postgres_dir()
        .err()
        .or_else(faults::missing)
        .or_else(|| output(Command::new("unshare").args(UNSHARE).arg("true")).err())
        .or_else(|| interpreter(PATRONI).err())
}

fn postgres_dir() -> Res<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let debian = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    std::env::split_paths(&path)
        .chain(debian.map(|version| version.path().join("bin")))
        .find(|dir| ["postgres", "initdb", "psql"].iter().all(|program| dir.join(program).is_file()))
        .ok_or_else(|| "PostgreSQL is neither on PATH nor in /usr/lib/postgresql".to_owned())
}

/// The name and ports of one Patroni and its PostgreSQL.
#[derive(Clone, Copy)]
struct Instance {
    name: &'static str,
    api_port: u16,
    sql_port: u16,
}

const FIRST: Instance = Instance { name: "first", api_port: 8008, sql_port: 5432 };
const SECOND: Instance = Instance { name: "second", api_port: 8009, sql_port: 5433 };

impl Instance {
    fn start(self, ring: &Ring, token: &str) -> Res<Daemon> {
        let (api, sql) = (format!("{HOST}:{}", self.api_port), format!("{HOST}:{}", self.sql_port));
        let dir = Path::new("/run").join(self.name);
        let config = json!({
            "scope": "test",
            "name": self.name,
            "restapi": { "listen": api, "connect_address": api },
            "etcd3": {
                "hosts": ring.endpoints(), "protocol": "https", "cacert": CA_FILE,
                "username": "patroni", "password": token,
            },
            "bootstrap": {
                // Only synchronous replication promises to keep every committed row in a failover.
                "dcs": {
                    "ttl": TTL_SECONDS, "loop_wait": 1, "retry_timeout": 9, "synchronous_mode": true,
                    "postgresql": { "use_pg_rewind": true },
                },
                "initdb": ["data-checksums", { "locale": "C" }, { "encoding": "UTF8" }],
            },
            "postgresql": {
                "listen": sql, "connect_address": sql,
                "bin_dir": postgres_dir()?, "data_dir": dir.join("data"), "pgpass": dir.join("pgpass"),
                "authentication": { "superuser": { "username": "postgres" }, "replication": { "username": "replicator" } },
                "pg_hba": [format!("host all all {HOST}/32 trust"), format!("host replication all {HOST}/32 trust")],
                "parameters": { "unix_socket_directories": "", "dynamic_shared_memory_type": "sysv" },
                "basebackup": { "checkpoint": "fast" },
            },
            "watchdog": { "mode": "off" },
        });
        // JSON is YAML.
        let file = dir.join("patroni.yml");
        std::fs::create_dir_all(&dir)
            .and_then(|()| std::fs::write(&file, config.to_string()))
            .map_err(|e| format!("cannot write {}: {e}", file.display()))?;
        let mut command = Command::new("unshare");
        command.args(UNSHARE).arg(interpreter(PATRONI)?).args(["-m", "patroni"]).arg(file).current_dir(dir);
        Daemon::start(&format!("patroni-{}", self.name), &mut command)
    }

    /// Waits until Patroni's health check for a role passes: `primary`, `replica` or `synchronous`.
    fn wait_role(self, role: &str) -> Res<()> {
        until(&format!("{} is {role}", self.name), TIMEOUT, || {
            std::thread::sleep(Duration::from_millis(200));
            let (status, body) = http::get((HOST, self.api_port).into(), &format!("/{role}"))?;
            ensure(status == 200, || body)
        })
    }

    fn sql(self, statement: &str) -> Res<String> {
        let server =
            format!("host={HOST} port={} user=postgres dbname=postgres connect_timeout=30", self.sql_port);
        let mut psql = Command::new(postgres_dir()?.join("psql"));
        output(psql.args(["--no-psqlrc", "--tuples-only", "--no-align", "--command", statement, &server]))
    }

    /// Inserts a row and returns its id.
    fn insert(self) -> Res<String> {
        let printed = self.sql("INSERT INTO rows DEFAULT VALUES RETURNING id")?;
        Ok(printed.lines().next().unwrap_or_default().to_owned())
    }
}

/// Runs `scenario` while rows are inserted at both instances. `primary` must commit every one and `standby` none.
/// Returns the ids of the committed rows.
fn with_one_primary(
    primary: Instance,
    standby: Instance,
    scenario: impl FnOnce() -> Res<()>,
) -> Res<Vec<String>> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| -> Res<Vec<String>> {
            let mut committed = Vec::new();
            loop {
                let is_last = stop.load(Ordering::Relaxed);
                committed.push(primary.insert().map_err(|e| format!("the primary refused a write: {e}"))?);
                ensure(standby.insert().is_err(), || "both instances accept writes".to_owned())?;
                if is_last {
                    return Ok(committed);
                }
                std::thread::sleep(Duration::from_millis(200));
            }
        });
        let result = scenario();
        stop.store(true, Ordering::Relaxed);
        let committed = writer.join().map_err(|_| "the writer panicked")??;
        result.map(|()| committed)
    })
}

/// The index of the node that Patroni talks to.
fn node_in_use(patroni: &Daemon, ring: &Ring) -> Res<usize> {
    let log = patroni.log();
    let line = log.lines().rfind(|line| line.contains("Selected new etcd server")).unwrap_or_default();
    (0..NODES)
        .find(|&index| line.contains(&ring.endpoint(index)))
        .ok_or_else(|| patroni.explain("Patroni has logged no etcd server"))
}

/// Waits until the primary has renewed its lock several more times.
fn wait_for_renewals(primary: &Daemon) -> Res<()> {
    let renewals = || primary.log().matches("the leader with the lock").count();
    let before = renewals();
    until("the primary renews its lock", TIMEOUT, || {
        ensure(renewals() >= before + 3, || primary.explain("it logs no renewals"))
    })
}

/// Faults of the node that the primary uses cause no failover. The death of the primary does, and loses no row.
pub(crate) fn faults() -> Res<()> {
    let mut ring = Ring::prepare(&[])?;
    ring.secure()?;
    let token = ring.add_user("patroni", &["--write", "etcd"])?;
    ring.start_missing()?;
    let first = FIRST.start(&ring, &token)?;
    FIRST.wait_role("primary").map_err(|e| first.explain(&e))?;
    FIRST.sql("CREATE TABLE rows (id uuid DEFAULT gen_random_uuid())")?;
    let second = SECOND.start(&ring, &token)?;
    SECOND.wait_role("synchronous").map_err(|e| second.explain(&e))?;

    let mut committed = with_one_primary(FIRST, SECOND, || {
        for fault in [Fault::Kill, Fault::Pause, Fault::Partition] {
            let (index, started) = (node_in_use(&first, &ring)?, Instant::now());
            ring.inject(fault, index)?;
            wait_for_renewals(&first).map_err(|e| format!("{fault:?}: {e}"))?;
            println!("{fault:?}: three renewals took {:.1?}", started.elapsed());
            ring.recover(fault, index)?;
        }
        ring.rolling_restart()?;
        wait_for_renewals(&first)
    })
    .map_err(|e| first.explain(&e))?;
    for (patroni, sign) in [(&first, "demot"), (&second, "promot")] {
        let log = patroni.log().to_lowercase();
        let line = log.lines().find(|line| line.contains(sign));
        ensure(line.is_none(), || patroni.explain(&format!("a needless change of role: {line:?}")))?;
    }

    drop(first);
    let killed = Instant::now();
    SECOND.wait_role("primary").map_err(|e| second.explain(&e))?;
    println!("failover took {:.1?} with a TTL of {TTL_SECONDS} s", killed.elapsed());
    committed.push(until("the new primary accepts writes", TIMEOUT, || SECOND.insert())?);
    let first = FIRST.start(&ring, &token)?;
    committed.extend(
        with_one_primary(SECOND, FIRST, || FIRST.wait_role("replica")).map_err(|e| first.explain(&e))?,
    );

    let rows = SECOND.sql("SELECT id FROM rows")?;
    let rows: BTreeSet<&str> = rows.lines().collect();
    let lost: Vec<&String> = committed.iter().filter(|id| !rows.contains(id.as_str())).collect();
    println!("{} rows were committed", committed.len());
    ensure(lost.is_empty(), || format!("committed rows are lost: {lost:?}"))
}
