//! Unmodified Prometheus and Traefik, with the configurations of the manual, on a ring with TLS and users.

use crate::dns::TIMEOUT;
use harness::binary::workspace;
use harness::daemon::Daemon;
use harness::network::HOST;
use harness::poll::{ensure, until};
use harness::process::bare_command;
use harness::ring::NODES;
use harness::ring::faults::Fault;
use harness::ring::secured::CA_FILE;
use harness::{Res, Ring, http};
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::process::Command;

/// A build of Prometheus that has Consul discovery, which Debian's lacks.
pub(crate) const PROMETHEUS: &str = "prometheus-conda";
const CONFIG_FILE: &str = "/run/client.yml";

/// A secured ring, and the node that the client under test uses.
struct Setup {
    ring: Ring,
    reader: String,
    writer: String,
    /// The node that leads the services.
    leader: usize,
    /// Another one.
    own: usize,
}

impl Setup {
    fn start() -> Res<Setup> {
        let mut ring = Ring::namespaces(3)?.prepare()?;
        ring.secure()?;
        let (reader, writer) = (
            ring.add_user("reader", &["--collection", "services", "--read", ""])?,
            ring.add_user("writer", &["--collection", "services", "--write", ""])?,
        );
        ring.start_missing()?;
        let leader = ring.replicas("services")?[0];
        Ok(Setup { ring, reader, writer, leader, own: (leader + 1) % NODES })
    }

    /// Writes `base` and the YAML block of a page that begins with `first_line`, with its commented settings
    /// turned on.
    fn configure(&self, page: &str, first_line: &str, base: &str) -> Res<()> {
        let manual = std::fs::read_to_string(workspace().join(page)).map_err(|e| e.to_string())?;
        let mut blocks = manual.split("```").filter_map(|block| block.strip_prefix("yaml\n"));
        let block = blocks
            .find(|block| block.starts_with(first_line))
            .ok_or(format!("{page} has no {first_line}"))?;
        let text = block.replace("# ", "").replace("10.2.1.2:8000", &self.ring.endpoint(self.own));
        let text = text.replace("TOKEN", &self.reader).replace("ca.pem", CA_FILE);
        std::fs::write(CONFIG_FILE, format!("{base}{text}"))
            .map_err(|e| format!("cannot write {CONFIG_FILE}: {e}"))
    }

    /// Serves a page that is a metric with its port, and registers it until the result is dropped.
    fn start_instance(&self, port: u16) -> Res<Daemon> {
        let listener =
            TcpListener::bind((HOST, port)).map_err(|e| format!("cannot listen at {port}: {e}"))?;
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                BufReader::new(&client).lines().map_while(Result::ok).find(String::is_empty);
                let _ = write!(client, "HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\nport {port}\n");
            }
        });
        let (address, endpoints) = (format!("{HOST}:{port}"), self.ring.endpoints().join(","));
        let mut command = bare_command()?;
        command.args(["register", "web", &address, "--health", &format!("http://{address}/"), "--ttl", "4s"]);
        command.args(["--tag", "metrics", "--meta", "version=2.1", "--tag", "traefik.enable=true"]);
        command.args(["--tag", "traefik.http.routers.web.rule=PathPrefix(`/web`)"]);
        Daemon::start(
            "register",
            command.args(["--endpoint", &endpoints, "--ca-file", CA_FILE, "--token", &self.writer]),
        )
    }

    /// Instances come and go while the leader is down, and while the client's own node is. `seen` returns the
    /// ports in use.
    fn run_faults(&mut self, seen: impl Fn() -> Res<BTreeSet<String>>) -> Res<()> {
        let wait_for = |ports: &[u16]| {
            let expected: BTreeSet<String> = ports.iter().map(u16::to_string).collect();
            until(&format!("the client uses {ports:?}"), TIMEOUT, || {
                seen().and_then(|seen| ensure(seen == expected, || format!("it uses {seen:?}")))
            })
        };
        let (first, second) = (self.start_instance(9001)?, self.start_instance(9002)?);
        wait_for(&[9001, 9002])?;

        self.ring.inject(Fault::Kill, self.leader)?;
        let _third = self.start_instance(9003)?;
        drop(first);
        wait_for(&[9002, 9003])?;
        self.ring.recover(Fault::Kill, self.leader)?;

        self.ring.inject(Fault::Kill, self.own)?;
        wait_for(&[9002, 9003])?;
        let _fourth = self.start_instance(9004)?;
        drop(second);
        self.ring.recover(Fault::Kill, self.own)?;
        wait_for(&[9003, 9004])
    }
}

pub(crate) fn prometheus() -> Res<()> {
    let mut setup = Setup::start()?;
    setup.configure("docs/guide/discovery.md", "scrape_configs:", "global: {scrape_interval: 1s}\n")?;
    let args = [
        "--config.file",
        CONFIG_FILE,
        "--storage.tsdb.path=/run/tsdb",
        "--web.listen-address=127.0.0.1:9090",
    ];
    let prometheus = Daemon::start("prometheus", Command::new(PROMETHEUS).args(args))?;
    // The samples that the instances serve, with the labels from their name and metadata.
    let scraped = || {
        let path = "/api/v1/query?query=port%7Bjob=%22web%22,version=%222.1%22%7D";
        let (_, body) = http::get((Ipv4Addr::LOCALHOST, 9090).into(), path)?;
        let json: Json = serde_json::from_str(&body).map_err(|_| body)?;
        let series = json["data"]["result"].as_array().into_iter().flatten();
        Ok(series.filter_map(|series| Some(series["value"][1].as_str()?.to_owned())).collect())
    };
    setup.run_faults(scraped).map_err(|e| prometheus.explain(&e))
}

pub(crate) fn traefik() -> Res<()> {
    let mut setup = Setup::start()?;
    let base = "global: {checkNewVersion: false, sendAnonymousUsage: false}\nentryPoints: {web: {address: '127.0.0.1:8080'}}\n";
    setup.configure("docs/reference/consul.md", "providers:", base)?;
    let traefik = Daemon::start("traefik", Command::new("traefik").args(["--configFile", CONFIG_FILE]))?;
    // Traefik balances by round robin, so these requests reach every instance.
    let routed = || {
        let request = |_| match http::get((Ipv4Addr::LOCALHOST, 8080).into(), "/web")? {
            (200, body) => Ok(body.trim_start_matches("port").trim().to_owned()),
            (status, body) => Err(format!("Traefik answers {status}: {body}")),
        };
        (0..8).map(request).collect()
    };
    setup.run_faults(routed).map_err(|e| traefik.explain(&e))
}
