//! The descendants of this process, read from `ps`.
//!
//! An orphan becomes a child of init. It is still found if an earlier listing has shown it, or if it is in
//! the process group of the followed command. Any other orphan is lost.

use super::program::run;
use crate::types::Process;
use rustix::process::{Pid, getpid};
use std::io;

/// A line of `ps`.
#[derive(Clone, Debug)]
struct Entry {
    process: Process,
    parent: Option<Pid>,
    /// The start time, which tells the process from a later one with the same ID.
    started: String,
}

impl Entry {
    /// `None` for a process that has exited and is not yet reaped.
    fn parse(line: &str) -> Option<Entry> {
        let mut words = line.split_whitespace();
        let mut id = || words.next()?.parse().ok().filter(|id| *id > 0).and_then(Pid::from_raw);
        let (process, parent) = (Process { pid: id()?, group: id() }, id());
        (!words.next()?.starts_with('Z')).then(|| Entry { process, parent, started: words.collect() })
    }

    fn is_same(&self, other: &Entry) -> bool {
        self.process.pid == other.process.pid && self.started == other.started
    }
}

/// All running processes, except `ps` itself.
fn all_processes() -> Option<Vec<Entry>> {
    let columns = ["-A", "-o", "pid=", "-o", "pgid=", "-o", "ppid=", "-o", "stat=", "-o", "lstart="];
    let (ps, output) = run("/bin/ps", &columns)?;
    let entries = output.lines().filter_map(Entry::parse);
    Some(entries.filter(|entry| entry.process.pid.as_raw_pid().cast_unsigned() != ps).collect())
}

/// The descendants of this process.
#[derive(Debug)]
pub struct Descendants {
    /// The followed command, until neither it nor a member of its group is left. Its ID may then be reused.
    command: Option<Pid>,
    last_listing: Vec<Entry>,
}

impl Descendants {
    /// Whether an orphaned descendant becomes a child of this process.
    pub const ADOPTS_ORPHANS: bool = false;

    /// Starts to track the descendants.
    pub fn track() -> io::Result<Descendants> {
        all_processes().ok_or_else(|| io::Error::other("/bin/ps cannot list the processes"))?;
        Ok(Descendants { command: None, last_listing: Vec::new() })
    }

    /// Counts a descendant, and the process group that it leads, even after they are orphaned.
    pub fn follow(&mut self, command: Pid) {
        self.command = Some(command);
    }

    /// All descendants except `excluded` and their descendants, parents first. If `ps` fails, this is the
    /// previous result.
    pub fn list(&mut self, excluded: &[Pid]) -> Vec<Process> {
        if let Some(mut others) = all_processes() {
            others.retain(|entry| !excluded.contains(&entry.process.pid));
            self.last_listing = self.select(others);
        }
        self.last_listing.iter().map(|entry| entry.process).collect()
    }

    /// Finds the descendants among all processes. It starts from those that are known to be descendants and
    /// whose parents are not, and adds their children level by level.
    fn select(&mut self, mut others: Vec<Entry>) -> Vec<Entry> {
        let command = self.command;
        let is_followed =
            |e: &Entry| command.is_some_and(|id| e.process.pid == id || e.process.group == Some(id));
        self.command = command.filter(|_| others.iter().any(is_followed));
        let is_known = |e: &Entry| {
            e.parent == Some(getpid())
                || is_followed(e)
                || self.last_listing.iter().any(|last| last.is_same(e))
        };
        let known: Vec<Pid> = others.iter().filter(|e| is_known(e)).map(|e| e.process.pid).collect();
        let is_root = |e: &mut Entry| is_known(e) && !e.parent.is_some_and(|parent| known.contains(&parent));
        let mut found: Vec<Entry> = others.extract_if(.., is_root).collect();
        let mut next = 0;
        while let Some(parent) = found.get(next).map(|entry| entry.process.pid) {
            found.extend(others.extract_if(.., |entry| entry.parent == Some(parent)));
            next += 1;
        }
        found
    }
}
