//! An HAProxy that sends a request again to another node. It buffers each request for that, and so passes no
//! stream of calls.

use super::driver::Language;
use super::site::{Site, TIMEOUT};
use harness::daemon::Daemon;
use harness::poll::{ensure, until};
use harness::ring::NODES;
use harness::{Res, http};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

/// Its timeout is shorter than a failover, so it also repeats requests that are still running.
const DEFAULTS: &str = r#"
global
  maxconn 100
  log stdout format raw local0
defaults
  mode http
  log global
  log-format "%f retries=%rc"
  timeout connect 1s
  timeout client 60s
  timeout server 700ms
  option http-buffer-request
  option redispatch 1
  retries 10
  retry-on conn-failure empty-response response-timeout
"#;
/// The name, the port and the protocol's option of each listener.
pub(super) const JSON: (&str, u16, &str) = ("json", 8080, "");
pub(super) const GRPC: (&str, u16, &str) = ("grpc", 8081, "proto h2");

pub(super) fn endpoint(language: Language) -> String {
    let (_, port, _) = if matches!(language, Language::Python | Language::Asyncio) { JSON } else { GRPC };
    format!("127.0.0.1:{port}")
}

/// The sections for both protocols, each with these rules.
pub(super) fn listeners(site: &Site, rules: &str) -> Res<String> {
    let mut lines = Vec::new();
    for (name, port, protocol) in [JSON, GRPC] {
        lines.push(format!("listen {name}\n  bind 127.0.0.1:{port} {protocol}\n{rules}"));
        for index in 0..NODES {
            lines.push(format!("  server node{index} {} {protocol}\n", site.node(index)?.endpoint()));
        }
    }
    Ok(lines.concat())
}

pub(super) fn await_serving() -> Res<()> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, JSON.1));
    until("the proxy serves", TIMEOUT, || http::get(address, "/readyz")).map(drop)
}

/// It needs a private network.
pub(super) fn start(site: &Site) -> Res<Daemon> {
    let config = site.path("haproxy.cfg");
    std::fs::write(&config, DEFAULTS.to_owned() + &listeners(site, "")?).map_err(|e| e.to_string())?;
    let haproxy = Daemon::start("haproxy", Command::new("haproxy").args(["-db", "-f", &config]))?;
    await_serving().map(|()| haproxy)
}

pub(super) fn check_repeated(haproxy: &Daemon) -> Res<()> {
    let log = haproxy.log();
    [JSON, GRPC].into_iter().try_for_each(|(name, ..)| {
        let retries = log.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(" retries="));
        let repeated = retries.filter(|count| *count != "0").count();
        println!("HAProxy repeated {repeated} {name} requests");
        ensure(repeated > 0, || haproxy.explain(&format!("no {name} request was repeated")))
    })
}
