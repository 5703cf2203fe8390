//! An unmodified Nomad agent that registers a job's service, and waits for its check.

use super::site::{Site, curl, write};
use crate::dns::TIMEOUT;
use harness::Res;
use harness::daemon::{Daemon, output};
use harness::network::HOST;
use harness::poll::{ensure, until};
use std::process::Command;

/// The fingerprinters for clouds would call their metadata addresses.
const AGENT: &str = r#"
disable_update_check = true
data_dir = "/run/nomad"
server {
  enabled = true
  bootstrap_expect = 1
}
client {
  enabled = true
  network_interface = "machines"
  cpu_total_compute = 1000
  options = {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean"
    "driver.allowlist" = "raw_exec"
  }
}
plugin "raw_exec" {
  config { enabled = true }
}
"#;

/// The check passes while the file `/run/www/health` exists.
const JOB: &str = r#"
job "web" {
  group "web" {
    update { min_healthy_time = "1s" }
    network {
      port "http" { static = 9001 }
    }
    service {
      name = "web"
      port = "http"
      tags = ["job"]
      check {
        type = "http"
        path = "/health"
        interval = "1s"
        timeout = "1s"
      }
    }
    task "server" {
      driver = "raw_exec"
      config {
        command = "python3"
        args = ["-m", "http.server", "--directory", "/run/www", "9001"]
      }
    }
  }
}
"#;

/// Nomad removes every service with such an ID that its agent lists and that it does not know.
const OF_ANOTHER_HOST: &str = r#"{"ID": "_nomad-task-other", "Name": "web", "Port": 9002}"#;

fn deploy(site: &Site) -> Res<()> {
    let url = format!("http://{HOST}:4646");
    let nomad = |args: &str| output(site.command("nomad").env("NOMAD_ADDR", &url).args(args.split(' ')));
    let has_status = |path: &str, status: &str| {
        let list = curl(&format!("{url}/v1/{path}"), &[])?;
        ensure(list[0]["Status"] == status, || list.to_string())
    };
    site.wait_ports("nomad-client?passing", &[4646])?;
    until("the client is ready", TIMEOUT, || has_status("nodes", "ready"))?;
    nomad("job run -detach web.hcl")?;
    until("the check has run", TIMEOUT, || {
        let checks = site.call("health/checks/web", &[])?;
        ensure(checks[0]["Output"].as_str().is_some_and(|text| !text.is_empty()), || checks.to_string())
    })?;
    site.wait_ports("web?passing", &[9002])?;
    has_status("deployments", "running")?;

    write("/run/www/health", "")?;
    site.wait_ports("web?passing&tag=job", &[9001])?;
    until("the deployment ends", TIMEOUT, || has_status("deployments", "successful"))?;
    nomad("job stop -detach web")?;
    site.wait_ports("web", &[9002])
}

pub(crate) fn job() -> Res<()> {
    let site = Site::start_for("Nomad")?;
    site.call(
        "agent/service/register",
        &["-X", "PUT", "-H", "X-Kvnode-Agent: 10.77.0.9", "-d", OF_ANOTHER_HOST],
    )?;
    // Nomad must leave no control groups behind. This mount, which is private to the test, hides them, and
    // only root needs them.
    output(Command::new("mount").args(["-t", "ramfs", "none", "/sys/fs/cgroup"]))?;
    std::fs::create_dir("/run/www").map_err(|e| e.to_string())?;
    write("/run/agent.hcl", &format!("bind_addr = \"{HOST}\"\n{}{AGENT}", site.snippet("consul {")?))?;
    write("/run/web.hcl", JOB)?;
    let args = ["--map-user=65534", "--map-group=65534", "nomad", "agent", "-config", "agent.hcl"];
    let agent = Daemon::start("nomad", site.command("unshare").args(args))?;
    deploy(&site).map_err(|e| agent.explain(&e))?;
    ensure(!agent.log().contains("upgrade Consul"), || agent.explain("Nomad finds the version too old"))
}
