//! Three nodes with data directories.

use harness::Res;
use harness::address::loopback;
use harness::binary::kvnode;
use harness::process::Node;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The last octets of the nodes' addresses, unless others are given.
const NODES: Range<u8> = 12..15;

/// A durable ring. Dropping it kills the nodes and removes their data.
#[derive(Debug)]
pub struct DurableRing {
    /// The running nodes. Clearing it kills them.
    pub nodes: Vec<Node>,
    data: PathBuf,
    program: PathBuf,
    last_octets: Range<u8>,
    env: Vec<(String, String)>,
}

impl DurableRing {
    /// Starts a ring whose data is in a new directory under `parent`, and waits until it is fully replicated.
    pub fn start(parent: &Path) -> Res<DurableRing> {
        DurableRing::start_with(parent, &[])
    }

    /// The same, with these environment variables.
    pub fn start_with(parent: &Path, env: &[(&str, &str)]) -> Res<DurableRing> {
        DurableRing::start_of(kvnode()?, NODES, parent, env)
    }

    /// A ring of this program, at the addresses with these last octets. `{ip}` in a variable stands for the node's address.
    pub fn start_of(
        program: &Path,
        last_octets: Range<u8>,
        parent: &Path,
        env: &[(&str, &str)],
    ) -> Res<DurableRing> {
        let data = parent.join(format!("kvnode-benches-ring-{}-{}", std::process::id(), last_octets.start));
        let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        std::fs::create_dir_all(&data).map_err(|e| format!("{}: {e}", data.display()))?;
        let mut ring = DurableRing { nodes: Vec::new(), data, program: program.to_owned(), last_octets, env };
        ring.restart()?;
        ring.wait_fully_replicated()?;
        Ok(ring)
    }

    /// Adds nodes at the next addresses. It does not wait for them.
    pub fn grow(&mut self, count: u8) -> Res<()> {
        self.last_octets.end += count;
        self.restart()
    }

    /// Waits until all nodes are ready, and all partitions have their replicas.
    pub fn wait_fully_replicated(&mut self) -> Res<()> {
        self.nodes.iter_mut().try_for_each(Node::wait_ready)?;
        self.nodes.iter().try_for_each(Node::wait_fully_replicated)
    }

    /// The nodes' process ids.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Node::pid).collect()
    }

    /// Starts the nodes that do not run, from their data if they have any.
    pub fn restart(&mut self) -> Res<()> {
        let join: Vec<String> =
            self.last_octets.clone().take(3).map(|last| loopback(last).to_string()).collect();
        let join = join.join(",");
        for ip in self.last_octets.clone().skip(self.nodes.len()).map(loopback) {
            let (listen, directory) = (ip.to_string(), self.data.join(ip.to_string()));
            let args = ["--listen", &listen, "--join", &join, "--data-dir", &directory.to_string_lossy()];
            let values: Vec<String> =
                self.env.iter().map(|(_, value)| value.replace("{ip}", &listen)).collect();
            let env: Vec<(&str, &str)> =
                self.env.iter().zip(&values).map(|((name, _), value)| (&**name, &**value)).collect();
            self.nodes.push(Node::start_program(&self.program, ip, &args, &env)?);
        }
        Ok(())
    }

    /// The size of the first node's files.
    pub fn disk_bytes(&self) -> u64 {
        let files = std::fs::read_dir(self.data.join(loopback(self.last_octets.start).to_string()))
            .into_iter()
            .flatten();
        files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
    }
}

impl Drop for DurableRing {
    fn drop(&mut self) {
        self.nodes.clear();
        // A leftover directory only takes space.
        let _ = std::fs::remove_dir_all(&self.data);
    }
}
