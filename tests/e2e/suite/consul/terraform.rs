//! Unmodified Terraform with its state in the ring. It uses only the built-in provider, so it downloads
//! nothing.

use super::site::{Site, write};
use crate::dns::TIMEOUT;
use harness::Res;
use harness::daemon::{Daemon, output};
use harness::poll::{ensure, until};
use std::process::Command;

/// The first `apply` holds the lock until the file `applying` is removed.
const MODULE: &str = r#"
resource "terraform_data" "slow" {
  provisioner "local-exec" {
    command = "touch applying; while [ -e applying ]; do sleep 0.1; done"
  }
}
output "text" {
  value     = file("text")
  sensitive = true
}
"#;

fn terraform(site: &Site, args: &str) -> Command {
    let mut command = site.command("terraform");
    command.env("TF_CLI_ARGS", "-no-color").args(args.split(' '));
    command
}

fn expect_failure(site: &Site, args: &str, reason: &str) -> Res<()> {
    let result = output(&mut terraform(site, args));
    ensure(result.as_ref().is_err_and(|e| e.contains(reason)), || format!("terraform {args}: {result:?}"))
}

/// Stores a text in the state and reads it back. Returns the number of keys that the state has.
fn store(site: &Site, text: &str) -> Res<usize> {
    write("/run/text", text)?;
    output(&mut terraform(site, "apply -auto-approve -lock-timeout=60s"))?;
    let stored = output(&mut terraform(site, "output -raw text"))?;
    ensure(stored == text, || format!("{} bytes came back as {} others", text.len(), stored.len()))?;
    Ok(site.call("kv/terraform/?keys", &[])?.as_array().map_or(0, Vec::len))
}

pub(crate) fn state() -> Res<()> {
    let site = Site::start_for("Terraform")?;
    site.call("kv/vault/core", &["-X", "PUT", "-d", "42"])?;
    write("/run/main.tf", &(site.snippet("terraform {")? + MODULE))?;
    write("/run/text", "first")?;
    expect_failure(&site, "init -backend-config=path=vault/core", "403")?;
    output(&mut terraform(&site, "init -reconfigure"))?;

    let mut holder = Daemon::start("terraform", &mut terraform(&site, "apply -auto-approve"))?;
    until("Terraform applies", TIMEOUT, || std::fs::metadata("/run/applying").map_err(|_| holder.log()))?;
    expect_failure(&site, "plan", "Error acquiring the state lock")?;
    std::fs::remove_file("/run/applying").map_err(|e| e.to_string())?;
    until("Terraform ends", TIMEOUT, || ensure(!holder.is_running(), String::new))?;
    ensure(holder.log().contains("Apply complete"), || holder.log())?;

    let large: String = (1_000_000..1_600_000).map(|number| number.to_string()).collect();
    let keys = (store(&site, &large)?, store(&site, "small")?);
    ensure(keys.0 > 8 && keys.1 == 1, || format!("the large and the small state have {keys:?} keys"))?;
    ensure(site.call("kv/vault/core?raw", &[])? == 42, || "another user's key has changed".to_owned())
}
