//! Three nodes with data directories.

use harness::Res;
use harness::address::loopback;
use harness::process::Node;
use std::path::{Path, PathBuf};

/// The last octets of the durable nodes' addresses.
const NODES: [u8; 3] = [12, 13, 14];

/// A durable ring. Dropping it kills the nodes and removes their data.
#[derive(Debug)]
pub struct DurableRing {
    /// The running nodes. Clearing it kills them.
    pub nodes: Vec<Node>,
    data: PathBuf,
    env: &'static [(&'static str, &'static str)],
}

impl DurableRing {
    /// Starts a ring whose data is in a new directory under `parent`, and waits until it is fully replicated.
    pub fn start(parent: &Path) -> Res<DurableRing> {
        DurableRing::start_with(parent, &[])
    }

    /// The same, with these environment variables.
    pub fn start_with(parent: &Path, env: &'static [(&'static str, &'static str)]) -> Res<DurableRing> {
        let data = parent.join(format!("kvnode-benches-ring-{}", std::process::id()));
        std::fs::create_dir_all(&data).map_err(|e| format!("{}: {e}", data.display()))?;
        let mut ring = DurableRing { nodes: Vec::new(), data, env };
        ring.restart()?;
        for node in &mut ring.nodes {
            node.wait_ready()?;
        }
        ring.nodes.iter().try_for_each(Node::wait_fully_replicated)?;
        Ok(ring)
    }

    /// Starts all nodes, from their data if they have any.
    pub fn restart(&mut self) -> Res<()> {
        let join = NODES.map(|last| loopback(last).to_string()).join(",");
        for ip in NODES.map(loopback) {
            let (listen, directory) = (ip.to_string(), self.data.join(ip.to_string()));
            let args = ["--listen", &listen, "--join", &join, "--data-dir", &directory.to_string_lossy()];
            self.nodes.push(Node::start_with(ip, &args, self.env)?);
        }
        Ok(())
    }

    /// The size of the first node's files.
    pub fn disk_bytes(&self) -> u64 {
        let files = std::fs::read_dir(self.data.join(loopback(NODES[0]).to_string())).into_iter().flatten();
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
