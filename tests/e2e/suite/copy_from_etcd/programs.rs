//! etcdctl and a `kvnode copy` that follows, as processes.

use harness::Res;
use harness::daemon::{Daemon, output, signal};
use harness::poll::{ensure, until};
use harness::process::bare_command;
use serde_json::Value;
use std::process::Command;
use std::time::Duration;

pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);

/// etcdctl with its connection flags.
pub(crate) struct Ctl(pub(crate) Vec<String>);

impl Ctl {
    pub(crate) fn new(endpoint: &str, flags: &[&str]) -> Ctl {
        let common = ["--endpoints", endpoint, "--command-timeout=30s", "--dial-timeout=30s"];
        Ctl(common.iter().chain(flags).map(|&flag| flag.to_owned()).collect())
    }

    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").env("no_proxy", "*").env("NO_PROXY", "*").args(&self.0).args(args);
        command
    }

    pub(crate) fn run(&self, args: &[&str]) -> Res<String> {
        output(&mut self.command(args))
    }

    pub(crate) fn json(&self, args: &[&str]) -> Res<Value> {
        let text = self.run(&[args, &["-w", "json"]].concat())?;
        serde_json::from_str(&text).map_err(|e| format!("{e}: {text:.200}"))
    }

    /// Waits until a key has this value. An empty value stands for a missing key.
    pub(crate) fn wait_for(&self, key: &str, value: &str) -> Res<()> {
        until(&format!("{key} is {value:?}"), TIMEOUT, || {
            let found = self.run(&["get", key, "--print-value-only"])?;
            ensure(found == value, || format!("it is {found:?}"))
        })
    }

    /// Grants a lease, and returns its id in hexadecimal.
    pub(crate) fn grant(&self, ttl_s: &str) -> Res<String> {
        let text = self.run(&["lease", "grant", ttl_s])?;
        Ok(text.split(' ').nth(1).unwrap_or_default().trim_start_matches('0').to_owned())
    }
}

/// `kvnode copy --follow -o json`.
pub(crate) struct Follower(Daemon);

impl Follower {
    /// Starts it, and waits until the first pass is done.
    pub(crate) fn start(args: &[&str]) -> Res<Follower> {
        let mut command = bare_command()?;
        command.args(["copy", "--follow", "--timeout", "30s", "-o", "json"]).args(args);
        let mut daemon = Daemon::start("copy", &mut command)?;
        until("the copy follows", TIMEOUT, || match (daemon.is_running(), daemon.log()) {
            (_, log) if log.contains("\"following\"") => Ok(Ok(())),
            (true, log) => Err(log),
            (false, log) => Ok(Err(format!("the copy has ended: {log}"))),
        })??;
        Ok(Follower(daemon))
    }

    pub(crate) fn signal(&self, name: &str) -> Res<()> {
        signal(name, &[self.0.pid()])
    }

    /// Waits until it ends, and returns its result or its error.
    pub(crate) fn result(mut self) -> Res<Value> {
        until("the copy ends", TIMEOUT, || ensure(!self.0.is_running(), || self.0.log()))?;
        let log = self.0.log();
        serde_json::from_str(log.lines().last().unwrap_or_default()).map_err(|e| format!("{e}: {log}"))
    }

    /// Cuts over, which must succeed without a warning.
    pub(crate) fn cut_over(self) -> Res<Value> {
        self.signal("INT")?;
        let result = self.result()?;
        let is_clean = result["warnings"].as_array().is_some_and(Vec::is_empty);
        ensure(is_clean, || format!("the cut-over ended with {result}")).map(|()| result)
    }
}
