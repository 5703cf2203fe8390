//! Two unmodified Vault servers that use the ring for storage, for their lock and for registration.

use super::failover::{self, Pair};
use super::site::{Site, curl, write};
use crate::dns::TIMEOUT;
use harness::daemon::Daemon;
use harness::network::HOST;
use harness::poll::until;
use harness::{Res, http};
use serde_json::{Value as Json, json};
use std::sync::atomic::{AtomicU32, Ordering};

/// Each server also uses the next port.
const PORTS: [u16; 2] = [8200, 8210];

#[derive(Default)]
struct Vault {
    root_token: String,
    writes: AtomicU32,
}

impl Vault {
    fn call(&self, server: usize, method: &str, path: &str, body: &Json) -> Res<Json> {
        let (url, token) = (
            format!("http://{HOST}:{}/v1/{path}", PORTS[server]),
            format!("X-Vault-Token: {}", self.root_token),
        );
        curl(&url, &["-X", method, "-H", &token, "-d", &body.to_string()])
    }
}

impl Pair for Vault {
    fn is_active(&self, server: usize) -> bool {
        http::get((HOST, PORTS[server]).into(), "/v1/sys/leader")
            .is_ok_and(|(_, body)| body.contains(r#""is_self":true"#))
    }

    fn write(&self, server: usize) -> Res<String> {
        let name = self.writes.fetch_add(1, Ordering::Relaxed).to_string();
        self.call(server, "PUT", &format!("cubbyhole/{name}"), &json!({ "name": name })).map(|_| name)
    }

    fn records(&self, server: usize) -> Res<Vec<String>> {
        let list = self.call(server, "LIST", "cubbyhole", &json!({}))?;
        let read = |name: &str| {
            let secret = self.call(server, "GET", &format!("cubbyhole/{name}"), &json!({}))?;
            Ok(secret["data"]["name"].as_str().unwrap_or_default().to_owned())
        };
        list["data"]["keys"].as_array().into_iter().flatten().filter_map(Json::as_str).map(read).collect()
    }

    fn wait_listed(&self, site: &Site, server: usize) -> Res<()> {
        site.wait_ports("vault?passing&tag=active", &[PORTS[server]])
    }

    fn wait_standby(&self, site: &Site, server: usize) -> Res<()> {
        site.wait_ports("vault?passing&tag=standby", &[PORTS[server]])
    }
}

fn start(site: &Site, port: u16) -> Res<Daemon> {
    let (file, storage) = (format!("/run/vault-{port}.hcl"), site.snippet("storage \"consul\"")?);
    let config = format!(
        r#"{storage}
        api_addr = "http://{HOST}:{port}"
        disable_mlock = true
        listener "tcp" {{
          address = "{HOST}:{port}"
          tls_disable = true
        }}"#
    );
    write(&file, &config)?;
    let server =
        Daemon::start(&format!("vault-{port}"), site.command("vault").args(["server", "-config", &file]))?;
    until("Vault listens", TIMEOUT, || http::get((HOST, port).into(), "/v1/sys/health"))
        .map_err(|e| server.explain(&e))?;
    Ok(server)
}

pub(crate) fn faults() -> Res<()> {
    let mut site = Site::start_for("Vault")?;
    site.restart_agent()?;
    let servers = PORTS.iter().map(|port| start(&site, *port)).collect::<Res<Vec<_>>>()?;
    let mut vault = Vault::default();
    let secrets = vault.call(0, "PUT", "sys/init", &json!({ "secret_shares": 1, "secret_threshold": 1 }))?;
    vault.root_token = secrets["root_token"].as_str().ok_or("Vault returned no root token")?.to_owned();
    for server in 0..2 {
        vault.call(server, "PUT", "sys/unseal", &json!({ "key": secrets["keys"][0] }))?;
    }
    failover::run(&mut site, &vault, servers)
}
