//! Nodes that have a root token, and commands against them.

use super::folder::Folder;
use super::launch;
use harness::process::Node;
use harness::ring::builder::Builder;
use std::net::Ipv4Addr;

pub(crate) const ROOT_TOKEN: &str = "the-root-token-of-the-tests";

/// The exit code, standard output and standard error of a command.
#[derive(Debug)]
pub(crate) struct Ran {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Ran {
    /// The standard output of a command that must have succeeded.
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.out
    }

    #[track_caller]
    pub(crate) fn fails(&self, code: i32, text: &str) {
        assert!(self.code == Some(code) && self.err.contains(text), "expected {code} and {text:?}: {self:?}");
    }
}

impl Folder {
    /// Nodes of a new ring that run in this folder, with the root token.
    pub(crate) fn rooted_nodes(&self, ips: &[Ipv4Addr]) -> Builder {
        self.hosts(launch::new_ring_at(ips)).env(&[("KVNODE_ROOT_TOKEN", ROOT_TOKEN)])
    }

    /// Runs a command whose words are separated by single spaces. `''` is an empty word.
    pub(crate) fn run_as(&self, token: &str, node: &Node, line: &str) -> Ran {
        let words = line.split(' ').map(|word| if word == "''" { "" } else { word });
        let env = [("KVNODE_TOKEN", token.to_owned()), ("KVNODE_ENDPOINT", node.endpoint())];
        let ran = self.kvnode().args(words).envs(env).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
        Ran { code: ran.status.code(), out: text(&ran.stdout), err: text(&ran.stderr) }
    }

    pub(crate) fn root(&self, node: &Node, line: &str) -> Ran {
        self.run_as(ROOT_TOKEN, node, line)
    }

    /// Waits until the first node counts all of them, and has no finding.
    pub(crate) fn wait_healthy(&self, token: &str, nodes: &[Node]) {
        launch::wait_for("the ring is healthy", || {
            let ran = self.run_as(token, &nodes[0], "status");
            let is_healthy = ran.code == Some(0) && ran.out.starts_with(&format!("{} node", nodes.len()));
            if is_healthy && nodes.iter().all(Node::is_ready) { Ok(()) } else { Err(format!("{ran:?}")) }
        });
    }

    /// A healthy ring with the root token, and with these flags.
    pub(crate) fn rooted_ring<const N: usize>(&self, flags: &[&str]) -> [Node; N] {
        let nodes =
            self.rooted_nodes(&harness::address::addresses::<N>()).flags(flags).spawn_nodes().unwrap();
        self.wait_healthy(ROOT_TOKEN, &nodes);
        nodes.try_into().unwrap()
    }
}
