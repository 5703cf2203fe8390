//! A ring that was created by accident *yields* to an older one, and closes to clients. This file in the data
//! directory keeps a durable node of such a ring closed through its restarts, whether or not the older ring
//! can be reached.
//!
//! Invariant: the file counts only for the node that it names. A node that was dissolved has a new id.

use platform::atomic_file::{self, Readers};
use ring::{NodeId, NodeRef, RingId};
use std::fs;
use std::path::{Path, PathBuf};
use storage::DataDir;
use tracing::warn;

pub(super) fn path(dir: &DataDir) -> PathBuf {
    dir.path().join("secured-yielded")
}

fn encode(own: NodeId, older: RingId, member: NodeRef) -> String {
    format!("{own} {older} {} {}\n", member.id, member.addr)
}

fn decode(text: &str, own: NodeId) -> Option<(RingId, NodeRef)> {
    let [node, ring, id, addr, ..] = text.split_whitespace().collect::<Vec<_>>()[..] else { return None };
    let member = NodeRef { id: id.parse().ok()?, addr: addr.parse().ok()? };
    (node == own.to_string()).then_some((ring.parse().ok()?, member))
}

/// The ring to which the directory's node has yielded, and a member of that ring.
pub(super) fn read(dir: &DataDir) -> Option<(RingId, NodeRef)> {
    let path = path(dir);
    let (ring, member) = decode(&fs::read_to_string(&path).ok()?, dir.node_id().ok()??)?;
    let fix = "if that ring is gone for good, delete the file and restart this node";
    warn!(%ring, file = %path.display(), fix, "staying closed to clients: this node has yielded to an older ring");
    Some((ring, member))
}

pub(super) fn write(path: &Path, own: NodeId, older: RingId, member: NodeRef) {
    if let Err(error) = atomic_file::write(path, encode(own, older, member).as_bytes(), Readers::OnlyOwner) {
        warn!(file = %path.display(), %error, "cannot record that this node has yielded");
    }
}

pub(super) fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        warn!(file = %path.display(), %error, fix = "delete the file", "this node will close again when it restarts");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_line_keeps_its_meaning_and_counts_only_for_its_node() {
        let line = "n-8000000000000001 r-00000000000000aa n-0000000000000002 [fd00::4]:14195\n";
        let own = "n-8000000000000001".parse().unwrap();
        let (ring, member) = decode(line, own).unwrap();
        assert_eq!(encode(own, ring, member), line);
        assert_eq!(decode(line, member.id), None);
    }
}
