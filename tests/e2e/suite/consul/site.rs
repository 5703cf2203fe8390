//! A durable ring with TLS and users, set up for Consul's clients as the manual says.

use crate::dns::TIMEOUT;
use harness::binary::workspace;
use harness::daemon::{Daemon, output};
use harness::poll::{ensure, until};
use harness::process::bare_command;
use harness::ring::secured::CA_FILE;
use harness::{Res, Ring};
use serde_json::Value as Json;
use std::process::Command;

const PAGE: &str = "docs/reference/consul.md";

pub(super) struct Site {
    pub(super) ring: Ring,
    /// The token of the client under test.
    pub(super) token: String,
    /// The token with which the test looks at the ring.
    observer: String,
    agent_token: String,
    agent: Option<Daemon>,
    /// The nodes in the order of the manual's addresses. The first is the preferred leader of the keys.
    pub(super) nodes: Vec<usize>,
}

impl Site {
    /// `grants` are the client's permissions, as the flags for each collection.
    pub(super) fn start(grants: &[&str]) -> Res<Site> {
        let mut ring = Ring::namespaces(3)?.prepare()?;
        ring.use_data_dirs();
        ring.secure()?;
        let mut grants = grants
            .iter()
            .map(|flags| flags.split(' ').map(|word| word.trim_matches('\'')).collect::<Vec<_>>());
        let token = ring.add_user("app", &grants.next().ok_or("the client has no permissions")?)?;
        grants.try_for_each(|flags| ring.grant("app", &flags))?;
        let observer = ring.add_user("observer", &["--write", ""])?;
        let agent_token =
            ring.add_user("agent", &["--collection", "services", "--write", "", "--checks", "--monitor"])?;
        ring.start_missing()?;
        Ok(Site { nodes: ring.replicas("consul")?, ring, token, observer, agent_token, agent: None })
    }

    /// Gives the client the permissions that the manual lists for this user.
    pub(super) fn start_for(user: &str) -> Res<Site> {
        let page = page()?;
        let rows = page.lines().filter(|row| row.starts_with(&format!("| {user} ")));
        Site::start(
            &rows.flat_map(|row| row.split('`')).filter(|code| code.starts_with("--")).collect::<Vec<_>>(),
        )
    }

    /// Kills the agent if there is one, and starts one at Consul's default address that is given only the
    /// first node.
    pub(super) fn restart_agent(&mut self) -> Res<()> {
        self.agent = None;
        let flags = ["agent", "--endpoint", &self.ring.endpoint(self.nodes[0]), "--ca-file", CA_FILE];
        let agent = self.agent.insert(Daemon::start(
            "agent",
            bare_command()?.args(flags).env("KVNODE_TOKEN", &self.agent_token),
        )?);
        until("the agent is ready", TIMEOUT, || {
            ensure(["is alive", "3 nodes"].iter().all(|line| agent.log().contains(line)), || agent.log())
        })?;
        curl("http://127.0.0.1:8500/v1/status/leader", &["--oauth2-bearer", &self.observer]).map(drop)
    }

    /// The manual's code block with this beginning, adapted to the ring.
    pub(super) fn snippet(&self, beginning: &str) -> Res<String> {
        let page = page()?;
        let mut blocks = page.split("```").filter_map(|block| Some(block.split_once('\n')?.1));
        let block = blocks
            .find(|block| block.starts_with(beginning))
            .ok_or_else(|| format!("{PAGE} has no {beginning}"))?;
        let mut text = block.replace("ca.pem", CA_FILE).replace("TOKEN", &self.token);
        for (address, node) in ["10.2.1.2", "10.2.1.3", "10.2.1.4"].into_iter().zip(&self.nodes) {
            text = text.replace(address, &self.ring.ip(*node).to_string());
        }
        Ok(text)
    }

    /// One of HashiCorp's programs, with the client's token and none of the environment's settings.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", "/run");
        command.env("CHECKPOINT_DISABLE", "1").env("CONSUL_HTTP_TOKEN", &self.token).current_dir("/run");
        command
    }

    /// The `consul` command at a node.
    pub(super) fn consul(&self, node: usize, args: &[&str]) -> Command {
        let mut command = self.command("consul");
        command.env("CONSUL_HTTP_ADDR", format!("https://{}", self.ring.endpoint(node)));
        command.env("CONSUL_CACERT", CA_FILE).args(args);
        command
    }

    /// Calls the last node as the observer, with these arguments of `curl`.
    pub(super) fn call(&self, path: &str, args: &[&str]) -> Res<Json> {
        let url = format!("https://{}/v1/{path}", self.ring.endpoint(self.nodes[2]));
        curl(&url, &[&["--cacert", CA_FILE, "--oauth2-bearer", &self.observer], args].concat())
    }

    /// Waits until `health/service/QUERY` lists the instances with exactly these ports.
    pub(super) fn wait_ports(&self, query: &str, ports: &[u16]) -> Res<()> {
        until(&format!("{query} lists {ports:?}"), TIMEOUT, || {
            let list = self.call(&format!("health/service/{query}"), &[])?;
            let found: Vec<Json> =
                list.as_array().into_iter().flatten().map(|entry| entry["Service"]["Port"].clone()).collect();
            ensure(found == ports, || list.to_string())
        })
    }
}

fn page() -> Res<String> {
    std::fs::read_to_string(workspace().join(PAGE)).map_err(|e| format!("cannot read {PAGE}: {e}"))
}

/// The JSON of a successful response, or null if it is empty.
pub(super) fn curl(url: &str, args: &[&str]) -> Res<Json> {
    let body = output(
        Command::new("curl")
            .args(["-sS", "--fail-with-body", "--noproxy", "*", "--max-time", "60", url])
            .args(args),
    )?;
    if body.is_empty() { Ok(Json::Null) } else { serde_json::from_str(&body).map_err(|_| body) }
}

pub(super) fn write(path: &str, text: &str) -> Res<()> {
    std::fs::write(path, text).map_err(|e| format!("cannot write {path}: {e}"))
}
