//! A node process with a data directory, which a test can stop and start again.

use crate::common::folder::{ExitAndOutput, Folder, run};
use crate::common::launch::{self, Requests, wait_for};
use harness::process::Node;
use std::net::Ipv4Addr;
use std::path::Path;

/// Dropping it is `kill -9`.
pub(super) struct Process<'a> {
    folder: &'a Folder,
    pub(super) node: Node,
    /// The data directory within the folder.
    dir: String,
    pub(super) ip: String,
}

impl<'a> Process<'a> {
    /// Starts a node at `ip`, with these join addresses and further flags.
    pub(super) fn spawn(
        folder: &'a Folder,
        dir: &str,
        ip: Ipv4Addr,
        join: &[Ipv4Addr],
        flags: &[&str],
    ) -> Process<'a> {
        let node = folder.hosts(launch::nodes_at(&[ip])).flags(&["--data-dir", dir]).flags(flags);
        let node = node.spawn_joining(0, join).unwrap();
        Process { folder, node, dir: dir.to_owned(), ip: ip.to_string() }
    }

    /// Like [`Process::spawn`], with another program.
    pub(super) fn spawn_program(
        folder: &'a Folder,
        program: &Path,
        dir: &str,
        ip: Ipv4Addr,
        join: &[Ipv4Addr],
    ) -> Process<'a> {
        let nodes = folder.with_program(launch::nodes_at(&[ip]).flags(&["--data-dir", dir]), program);
        Process {
            folder,
            node: nodes.spawn_joining(0, join).unwrap(),
            dir: dir.to_owned(),
            ip: ip.to_string(),
        }
    }

    pub(super) fn feature_level(&self) -> serde_json::Value {
        self.wait_status("it answers", |_| true)["durability"]["feature_level"].clone()
    }

    /// Starts the directories `a`, `b` and `c` at these addresses, and waits until the ring can lose a node.
    pub(super) fn ring(folder: &'a Folder, at: [Ipv4Addr; 3]) -> [Process<'a>; 3] {
        Process::ring_with(folder, at, &[])
    }

    pub(super) fn ring_with(folder: &'a Folder, at: [Ipv4Addr; 3], flags: &[&str]) -> [Process<'a>; 3] {
        let ring = [0, 1, 2].map(|i| Process::spawn(folder, ["a", "b", "c"][i], at[i], &at, flags));
        ring.iter().for_each(Process::wait_fully_replicated);
        ring
    }

    pub(super) fn log(&self) -> String {
        self.node.log()
    }

    pub(super) fn wait_log(&self, part: &str) {
        self.node.wait_log(part, launch::TIMEOUT).unwrap();
    }

    pub(super) fn page(&self, path: &str) -> String {
        self.node.http_get(path).map(|response| response.body).unwrap_or_default()
    }

    pub(super) fn wait_ready(&self) {
        wait_for("it is ready", || match self.page("/readyz") {
            page if page == "ready\n" => Ok(()),
            page => Err(format!("{page}\n{}", self.log())),
        });
    }

    /// Waits until this node is ready in a ring of three durable nodes, none of which is absent.
    pub(super) fn wait_fully_replicated(&self) {
        self.wait_status("the ring is fully replicated", |s| {
            let durability = &s["durability"];
            s["tolerated_failures"] == 1
                && durability["members_durable"] == 3
                && durability["absent"].as_array().is_some_and(Vec::is_empty)
        });
        self.wait_ready();
    }

    pub(super) fn wait_status(
        &self,
        what: &str,
        condition: impl Fn(&serde_json::Value) -> bool,
    ) -> serde_json::Value {
        wait_for(what, || {
            let (_, text) = self.cli(&["status", "-o", "json"]);
            serde_json::from_str(&text)
                .ok()
                .filter(&condition)
                .ok_or_else(|| format!("{text}\n{}", self.log()))
        })
    }

    pub(super) fn id(&self) -> String {
        self.wait_status("it has an id", |s| s["node"].is_string())["node"].as_str().unwrap().to_owned()
    }

    pub(super) fn cli(&self, args: &[&str]) -> ExitAndOutput {
        run(self.folder.kvnode().args(["--endpoint", &self.ip, "--timeout", "20s"]).args(args))
    }

    /// Runs a command until it succeeds, and returns its output.
    pub(super) fn ok(&self, args: &[&str]) -> String {
        wait_for("the command succeeds", || match self.cli(args) {
            (Some(0), text) => Ok(text),
            (_, text) => Err(format!("{args:?}: {text}\n{}", self.log())),
        })
    }

    pub(super) fn terminate(&self) {
        self.node.signal("TERM").unwrap();
    }

    /// Waits until the process exits with this code, and returns its log.
    pub(super) fn exits_with(mut self, code: i32) -> String {
        let (status, _) = self.node.wait_exit(launch::TIMEOUT).unwrap();
        assert_eq!(status.code(), Some(code), "{}", self.log());
        self.log()
    }

    pub(super) fn has_set_aside(&self) -> bool {
        self.folder.path(&self.dir).join("set-aside-1/identity").exists()
    }
}
