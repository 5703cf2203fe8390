//! Transfers through an HAProxy that sends a request again to another node, while nodes are killed and paused.

use harness::binary::{scratch, workspace};
use harness::daemon::Daemon;
use harness::poll::{ensure, until};
use harness::ring::faults::Fault;
use harness::{Res, Ring, http};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

const PROXY: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 8080));
/// Its timeout is shorter than a failover, so it also repeats requests that are still running.
const HAPROXY: &str = r#"
global
  maxconn 100
  log stdout format raw local0
listen kvnode
  mode http
  bind 127.0.0.1:8080
  log global
  log-format "retries=%rc"
  timeout connect 1s
  timeout client 60s
  timeout server 700ms
  option http-buffer-request
  option redispatch 1
  retries 10
  retry-on conn-failure empty-response response-timeout
"#;
const FAULT_TIME: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn transfers() -> Res<()> {
    let folder = scratch("proxy")?;
    let mut ring = Ring::processes(3).start_durable(&folder)?;
    let servers = (0..3).map(|index| format!("  server node{index} {}\n", ring.endpoint(index)));
    let (config, stop) = (folder.join("haproxy.cfg"), folder.join("stop"));
    std::fs::write(&config, HAPROXY.to_owned() + &servers.collect::<String>()).map_err(|e| e.to_string())?;
    let haproxy = Daemon::start("haproxy", Command::new("haproxy").args(["-db", "-f"]).arg(&config))?;
    until("HAProxy serves", TIMEOUT, || http::get(PROXY, "/readyz"))?;

    let mut python = Command::new("python3");
    python.env("PYTHONPATH", workspace().join("client/python/src")).arg("-B");
    python.arg(workspace().join("tests/e2e/suite/retrying_proxy.py")).arg(PROXY.to_string()).arg(&stop);
    let mut clients = Daemon::start("transfers", &mut python)?;
    for (fault, index) in [Fault::Kill, Fault::Pause].into_iter().cycle().zip((0..3).cycle()).take(6) {
        sleep(FAULT_TIME);
        ring.inject(fault, index)?;
        sleep(FAULT_TIME);
        ring.recover(fault, index)?;
    }
    std::fs::write(&stop, "").map_err(|e| e.to_string())?;
    let status = until("the clients end", TIMEOUT, || clients.ended().ok_or_else(|| "they run".to_owned()))?;
    ensure(status.success(), || clients.explain("the transfers do not add up"))?;
    let log = haproxy.log();
    let repeated = log.lines().filter(|line| line.starts_with("retries=") && *line != "retries=0").count();
    println!("{}HAProxy repeated {repeated} requests", clients.log());
    ensure(repeated > 0, || haproxy.explain("no request was repeated"))
}
