//! HAProxy and Traefik in front of three hosts with agents, while the ring loses its quorum, restarts empty,
//! and is restored.
//!
//! Each host runs a node, an agent and one container. The container is an instance of `web` by its label, and
//! one of `api` by a single request to the agent. HAProxy asks each host's agent about `api`, and Traefik
//! follows the catalog.

use crate::deployment::SETTLES_WITHIN;
use crate::discovery_recipe::{IMPORT_BUSYBOX, prints, recipe, shell};
use harness::binary::scratch;
use harness::machines::Machine;
use harness::place::Place;
use harness::poll::{ensure, until};
use harness::{Res, Ring, http};
use serde_json::{Value as Json, json};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

const BACK_WITHIN: Duration = Duration::from_secs(15);
/// Longer than the lease of a host, three of HAProxy's checks, and Traefik's interval.
const OUTAGE: Duration = Duration::from_secs(25);
const HAPROXY: &str = "127.0.0.1:81";
const TRAEFIK: [&str; 2] = ["-H Host:web 127.0.0.1", "-H Host:api 127.0.0.1"];
const HAPROXY_CONFIG: &str = "global\n maxconn 100\nlisten api\n mode http\n bind 127.0.0.1:81\n balance roundrobin\n \
    timeout connect 5s\n timeout client 9s\n timeout server 9s\n option httpchk GET /v1/agent/health/service/name/api\n";

struct Site {
    machines: Vec<Machine>,
    /// What the container of each host answers.
    names: Vec<String>,
}

impl Site {
    fn start_programs(&mut self, logs: &Path) -> Res<()> {
        let [agent, server, _, traefik] = recipe(&self.machines[0].address())?;
        let in_background = |machine: &Machine, name: &str, line: &str| {
            shell(machine, &format!("exec >>{}/{name}.log 2>&1; {line}", logs.display()))
        };
        let mut config = HAPROXY_CONFIG.to_owned();
        for host in &self.machines {
            shell(host, IMPORT_BUSYBOX)?;
            in_background(
                host,
                &format!("agent-{}", host.ip()),
                &agent.replace('&', "--http-listen 0.0.0.0 &"),
            )?;
            self.names.push(shell(host, &server)?.chars().take(12).collect());
            register(host, "api")?;
            config += &format!(" server {0} {0}:8080 check port 8500\n", host.ip());
        }
        self.machines.iter().try_for_each(|host| {
            until("the instance passes", SETTLES_WITHIN, || {
                shell(host, "curl -fsS 127.0.0.1:8500/v1/agent/health/service/name/api")
            })
            .map(drop)
        })?;
        let file = logs.join("haproxy.cfg");
        std::fs::write(&file, config).map_err(|e| e.to_string())?;
        in_background(&self.machines[0], "haproxy", &format!("haproxy -db -f {} &", file.display()))?;
        in_background(&self.machines[0], "traefik", &traefik).map(drop)
    }

    /// Checks that no request to a proxy fails, and that exactly these containers answer.
    fn reaches(&self, proxy: &str, names: &[String]) -> Res<()> {
        let script = format!("for i in 1 2 3 4 5 6; do curl -fsS --max-time 5 {proxy}/hostname; done");
        prints(&self.machines[0], &script, names).map_err(|e| format!("{proxy}: {e}"))
    }

    fn serves(&self) -> Res<()> {
        TRAEFIK.into_iter().chain([HAPROXY]).try_for_each(|proxy| self.reaches(proxy, &self.names))
    }

    fn keeps_serving(&self, time: Duration) -> Res<()> {
        let began = Instant::now();
        while began.elapsed() < time {
            self.serves()?;
            sleep(Duration::from_millis(500));
        }
        Ok(())
    }

    fn wait_until_back(&self, ring: &Ring, services: &[&str]) -> Res<()> {
        let (began, node) = (Instant::now(), ring.node(0)?.client_addr());
        until("all services are back", BACK_WITHIN, || {
            services.iter().try_for_each(|service| {
                let (_, body) = http::get(node, &format!("/v1/health/service/{service}?passing"))?;
                let count = serde_json::from_str::<Vec<Json>>(&body).unwrap_or_default().len();
                ensure(count == self.machines.len(), || format!("{service}: {body}"))
            })
        })?;
        println!("{services:?} are in the catalog after {:.1?}", began.elapsed());
        until("the proxies serve", BACK_WITHIN.saturating_sub(began.elapsed()), || self.serves())
    }
}

fn register(host: &Machine, name: &str) -> Res<()> {
    let check = json!({ "HTTP": format!("http://{}:8080/hostname", host.ip()), "Interval": "10s" });
    let body = json!({ "Name": name, "Port": 8080, "Check": check });
    let request = format!("curl -fsS -X PUT 127.0.0.1:8500/v1/agent/service/register -d '{body}'");
    until("the agent takes the registration", SETTLES_WITHIN, || shell(host, &request)).map(drop)
}

fn lose_quorum(site: &Site, ring: &Ring) -> Res<()> {
    ring.nodes().skip(1).try_for_each(|node| node.signal("STOP"))?;
    site.keeps_serving(OUTAGE)?;
    ensure(ring.administer(&["put", "key", "value", "--timeout", "2s"]).is_err(), || {
        "the ring has a quorum".to_owned()
    })?;
    for (enable, names) in [(true, &site.names[1..]), (false, &site.names[..])] {
        shell(
            &site.machines[0],
            &format!("curl -fsS -X PUT 127.0.0.1:8500/v1/agent/service/maintenance/api?enable={enable}"),
        )?;
        until("HAProxy follows maintenance mode", SETTLES_WITHIN, || site.reaches(HAPROXY, names))?;
    }
    ring.nodes().skip(1).try_for_each(|node| node.signal("CONT"))?;
    site.keeps_serving(BACK_WITHIN)?;
    ring.wait_healthy()
}

pub(crate) fn on_three_hosts() -> Res<()> {
    let machines: Vec<Machine> = (11..=13).map(Machine::with_engine).collect::<Res<_>>()?;
    machines.iter().try_for_each(Machine::wait_engine)?;
    let (mut site, logs) = (Site { machines, names: Vec::new() }, scratch("logs")?);
    let builder = Ring::in_places(site.machines.iter().map(Place::of).collect());
    let mut ring = builder.start()?;
    site.start_programs(&logs)?;
    until("the proxies serve", SETTLES_WITHIN, || site.serves())?;
    let backup = logs.join("ring.backup").display().to_string();
    ring.administer(&["backup", &backup])?;
    site.machines.iter().try_for_each(|host| register(host, "later"))?;

    lose_quorum(&site, &ring)?;

    ring.kill_all()?;
    ring.spawn_missing()?;
    ring.wait_ready()?;
    site.wait_until_back(&ring, &["web", "api", "later"])?;

    ring.kill_all()?;
    let ring = builder.flags(&["--await-restore"]).start()?;
    site.keeps_serving(Duration::from_secs(5))?;
    ring.administer(&["restore", &backup])?;
    site.wait_until_back(&ring, &["web", "api", "later"])?;
    // The leases from the backup end within this time.
    site.keeps_serving(BACK_WITHIN)?;

    let log = std::fs::read_to_string(logs.join("haproxy.log")).map_err(|e| e.to_string())?;
    ensure(log.matches("is DOWN").count() == 1, || format!("HAProxy has dropped a healthy backend: {log}"))
}
