//! The descendants of this process, read from `/proc`.
//!
//! Source: proc_pid_status(5), pid_namespaces(7); prctl(2) on `PR_SET_CHILD_SUBREAPER`.

use crate::types::Process;
use rustix::process::{Pid, getpid, set_child_subreaper};
use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

/// The fields of `/proc/PID/status` that are needed here.
#[derive(Debug, PartialEq, Eq)]
struct ProcStatus {
    /// The ID in each nested PID namespace, starting with that of `/proc`. `unshare --pid` keeps the outer
    /// `/proc`.
    pids: Vec<i32>,
    /// The same for its process group.
    groups: Vec<i32>,
    /// In the namespace of `/proc`.
    parent: i32,
}

impl ProcStatus {
    fn read(directory: &Path) -> Option<ProcStatus> {
        // The process name in it need not be UTF-8.
        ProcStatus::parse(&String::from_utf8_lossy(&fs::read(directory.join("status")).ok()?))
    }

    fn parse(text: &str) -> Option<ProcStatus> {
        let field = |name: &str| -> Option<Vec<i32>> {
            let line = text.lines().find_map(|line| line.strip_prefix(name))?;
            line.split_whitespace().map(|number| number.parse().ok()).collect()
        };
        Some(ProcStatus {
            pids: field("NSpid:").or_else(|| field("Pid:"))?,
            groups: field("NSpgid:").unwrap_or_default(),
            parent: *field("PPid:")?.first()?,
        })
    }
}

/// The descendants of this process.
#[derive(Debug)]
pub struct Descendants {
    /// This process's ID in `/proc`.
    root: i32,
    /// How many levels this process's PID namespace is below that of `/proc`.
    depth: usize,
}

impl Descendants {
    /// Whether an orphaned descendant becomes a child of this process.
    pub const ADOPTS_ORPHANS: bool = true;

    /// Makes this process the parent of every descendant that is orphaned from now on.
    pub fn track() -> io::Result<Descendants> {
        set_child_subreaper(Some(getpid()))?;
        let own = ProcStatus::read(Path::new("/proc/self")).map(|status| status.pids).unwrap_or_default();
        let root = *own.first().ok_or_else(|| io::Error::other("/proc is not mounted"))?;
        Ok(Descendants { root, depth: own.len() - 1 })
    }

    /// Other platforms have to remember the started command to find it once it is orphaned. Here, this does
    /// nothing, because an orphan stays a descendant.
    pub fn follow(&mut self, _command: Pid) {}

    /// All descendants except `excluded` and their descendants, parents first.
    pub fn list(&mut self, excluded: &[Pid]) -> Vec<Process> {
        let mut children: BTreeMap<i32, Vec<ProcStatus>> = BTreeMap::new();
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let entries = entries.filter(|e| e.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit));
        for status in entries.filter_map(|entry| ProcStatus::read(&entry.path())) {
            children.entry(status.parent).or_default().push(status);
        }
        // The ID in this process's namespace. `/proc` shows 0 for a group that has no ID there.
        let local = |ids: &[i32]| ids.get(self.depth).copied().filter(|id| *id > 0).and_then(Pid::from_raw);
        let (mut found, mut parents) = (Vec::new(), vec![self.root]);
        while let Some(parent) = parents.pop() {
            for child in children.remove(&parent).unwrap_or_default() {
                if let Some(pid) = local(&child.pids).filter(|pid| !excluded.contains(pid)) {
                    found.push(Process { pid, group: local(&child.groups) });
                    parents.extend(child.pids.first());
                }
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_read_with_and_without_namespace_fields() {
        let plain = "Name:\tPPid: 9\nPid:\t41\nPPid:\t40\nTracerPid:\t0\n";
        assert_eq!(ProcStatus::parse(plain), Some(ProcStatus { pids: vec![41], groups: vec![], parent: 40 }));
        let nested = format!("{plain}NSpid:\t41\t2\nNSpgid:\t39\t0\n");
        assert_eq!(
            ProcStatus::parse(&nested),
            Some(ProcStatus { pids: vec![41, 2], groups: vec![39, 0], parent: 40 })
        );
    }
}
