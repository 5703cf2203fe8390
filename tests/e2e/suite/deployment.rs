//! Checks that the cases of all deployments share.

use harness::poll::{ensure, until};
use harness::release::Release;
use harness::{Res, binary, cli};
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Generous, because a restarted machine's engine first has to find its swarm.
pub(crate) const SETTLES_WITHIN: Duration = Duration::from_mins(1);
/// Several times the probation after which a memory-only node creates a ring.
const PROBATIONS: Duration = Duration::from_secs(3);

/// A node, and the flags with which the command line reaches it.
pub(crate) struct Target(Vec<String>);

impl Target {
    /// A node without TLS and users.
    pub(crate) fn at(endpoint: &str) -> Target {
        Target::with(endpoint, &[])
    }

    pub(crate) fn with(endpoint: &str, flags: &[&str]) -> Target {
        Target(["--endpoint", endpoint].iter().chain(flags).map(|&word| word.to_owned()).collect())
    }

    fn words<'a>(&'a self, args: &[&'a str]) -> Vec<&'a str> {
        args.iter().copied().chain(self.0.iter().map(String::as_str)).collect()
    }

    pub(crate) fn run(&self, args: &[&str]) -> Res<cli::Output> {
        cli::run(&self.words(args))
    }

    /// Runs a command that must succeed, and returns its output.
    pub(crate) fn succeeds(&self, args: &[&str]) -> Res<String> {
        let out = self.run(args)?;
        ensure(out.code == Some(0), || format!("{args:?} gave {out:?}"))?;
        Ok(out.stdout)
    }

    pub(crate) fn status(&self) -> Res<Value> {
        cli::json(&self.words(&["status"]))
    }

    /// The node's id.
    pub(crate) fn id(&self) -> Res<String> {
        let status = self.status()?;
        status["node"].as_str().map(str::to_owned).ok_or_else(|| format!("no node in {status}"))
    }

    /// Waits until the node is ready, in a ring of three that tolerates the loss of one.
    pub(crate) fn wait_fully_replicated(&self) -> Res<Value> {
        until(&format!("{} sees a whole ring", self.0[1]), SETTLES_WITHIN, || {
            self.succeeds(&["healthcheck"])?;
            let status = self.status()?;
            let is_fully_replicated = status["members_alive"] == 3
                && status["tolerated_failures"] == 1
                && status["fully_replicated"] == true;
            ensure(is_fully_replicated, || format!("its status is {status}")).map(|()| status)
        })
    }

    /// Waits for a whole ring that survives a restart, and checks that `greeting` is still "hello".
    pub(crate) fn wait_durable_with_greeting(&self) -> Res<()> {
        let status = self.wait_fully_replicated()?;
        let durability = &status["durability"];
        ensure(durability["survives_restart"] == true && durability["members_durable"] == 3, || {
            format!("the ring is not durable: {status}")
        })?;
        let read = self.succeeds(&["get", "greeting"])?;
        ensure(read == "hello", || format!("{} gives {read:?}", self.0[1]))
    }

    /// Checks that a node with an empty data directory, whose peers are down, stays outside any ring.
    pub(crate) fn creates_no_ring(&self) -> Res<()> {
        until("the wiped node answers", SETTLES_WITHIN, || self.status())?;
        let began = Instant::now();
        while began.elapsed() < PROBATIONS {
            let status = self.status()?;
            ensure(status["phase"] != "member", || format!("it has created a second ring: {status}"))?;
            sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// Removes the member whose data directory was lost, once the ring reports it as absent.
    pub(crate) fn remove(&self, id: &str) -> Res<()> {
        until("the lost node is removed", SETTLES_WITHIN, || self.succeeds(&["remove", id, "--yes"]))
            .map(drop)
    }
}

/// Extracts the deployment files of the previous release into `folder`.
pub(crate) fn extract_previous(folder: &Path) -> Res<()> {
    let commit = Release::previous()?.commit;
    let extract =
        format!("git archive {commit} deploy Dockerfile LICENSE THIRD-PARTY-NOTICES | tar -x -C \"$0\"");
    let status =
        Command::new("sh").args(["-c", &extract]).arg(folder).current_dir(binary::workspace()).status();
    ensure(status.is_ok_and(|s| s.success()), || format!("{extract} failed"))
}
