//! One Patroni with its PostgreSQL.
//!
//! Patroni comes from PyPI.

use harness::daemon::{Daemon, output};
use harness::network::HOST;
use harness::poll::{ensure, until};
use harness::python::{Packages, interpreter};
use harness::{Res, http, network, postgres};
use serde_json::json;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const PATRONI: Packages = Packages {
    names: &["patroni[consul,etcd3,psycopg3]==4.1.5"],
    modules: "patroni.dcs.etcd3, patroni.dcs.consul, psycopg",
};
/// The shortest TTL of the leader lock that Patroni accepts.
pub(crate) const TTL_SECONDS: u64 = 20;
pub(crate) const TIMEOUT: Duration = Duration::from_mins(2);

pub(crate) fn missing() -> Option<String> {
    postgres::programs()
        .err()
        .or_else(network::missing)
        .or_else(|| output(postgres::unshared().arg("true")).err())
        .or_else(|| interpreter(PATRONI).err())
}

/// The name and ports of one Patroni and its PostgreSQL.
#[derive(Clone, Copy)]
pub(crate) struct Instance {
    name: &'static str,
    api_port: u16,
    pub(crate) sql_port: u16,
}

pub(crate) const FIRST: Instance = Instance { name: "first", api_port: 8008, sql_port: 5432 };
pub(crate) const SECOND: Instance = Instance { name: "second", api_port: 8009, sql_port: 5433 };

impl Instance {
    /// `store` is the YAML that names the ring.
    pub(crate) fn start(self, store: &str) -> Res<Daemon> {
        let (api, sql) = (format!("{HOST}:{}", self.api_port), format!("{HOST}:{}", self.sql_port));
        let dir = Path::new("/run").join(self.name);
        let config = json!({
            "scope": "db",
            "name": self.name,
            "restapi": { "listen": api, "connect_address": api },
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
                "bin_dir": postgres::programs()?, "data_dir": dir.join("data"), "pgpass": dir.join("pgpass"),
                "authentication": { "superuser": { "username": "postgres" }, "replication": { "username": "replicator" } },
                "pg_hba": [format!("host all all {HOST}/32 trust"), format!("host replication all {HOST}/32 trust")],
                "parameters": { "unix_socket_directories": "", "dynamic_shared_memory_type": "sysv" },
                "basebackup": { "checkpoint": "fast" },
            },
            "watchdog": { "mode": "off" },
        });
        // JSON is YAML, and Patroni merges the files of a directory.
        std::fs::create_dir_all(&dir)
            .and_then(|()| std::fs::write(dir.join("patroni.yml"), config.to_string()))
            .and_then(|()| std::fs::write(dir.join("store.yml"), store))
            .map_err(|e| format!("cannot write to {}: {e}", dir.display()))?;
        let mut command = postgres::unshared();
        command.arg(interpreter(PATRONI)?).args(["-m", "patroni"]).arg(&dir).current_dir(dir);
        Daemon::start(&format!("patroni-{}", self.name), &mut command)
    }

    /// Waits until Patroni's health check for a role passes: `primary`, `replica` or `synchronous`.
    pub(crate) fn wait_role(self, role: &str) -> Res<()> {
        until(&format!("{} is {role}", self.name), TIMEOUT, || {
            std::thread::sleep(Duration::from_millis(200));
            let (status, body) = http::get((HOST, self.api_port).into(), &format!("/{role}"))?;
            ensure(status == 200, || body)
        })
    }

    pub(crate) fn sql(self, statement: &str) -> Res<String> {
        let server =
            format!("host={HOST} port={} user=postgres dbname=postgres connect_timeout=30", self.sql_port);
        let mut psql = Command::new(postgres::programs()?.join("psql"));
        output(psql.args(["--no-psqlrc", "--tuples-only", "--no-align", "--command", statement, &server]))
    }

    /// Inserts a row and returns its id.
    pub(crate) fn insert(self) -> Res<String> {
        let printed = self.sql("INSERT INTO rows DEFAULT VALUES RETURNING id")?;
        Ok(printed.lines().next().unwrap_or_default().to_owned())
    }
}
