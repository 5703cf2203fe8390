//! Command-line options.

use clap::Parser;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use std::num::ParseIntError;
use std::time::Duration;

const AFTER_HELP: &str = "Faults:
  kill             kill -9 of one node; restarted in several ways
  pause            SIGSTOP and SIGCONT of one node
  restart          SIGTERM of one node, restarted at the same address
  partition-one, partition-halves, partition-one-way, partition-partial
  packets          an MTU black hole at one node; it must be reported, then no call may fail
  all              one of the above, at random
or a campaign of its own:
  rejoin           kill -9 of the first node, restarted with itself as the only seed
  stall            all nodes paused at once, or all links down, for --stall
  rolling          every node in turn stopped and started; no call may fail
  upgrade          the same, from the previous release to this one and back; then for good, on to disks, and kill-ring
  bank             1 000 accounts under transactions, kills and partitions
  start            the time from the start of all processes to a committed write, and until all serve
or, always with --storage durable, under transactions, leases and watches:
  kill-ring        kill -9 of all nodes at once; restarted in random order
  stop-ring        the same with SIGTERM
  power-cut        the same, and every disk loses what was not synced; needs loop devices
  lose-writes      a test of the checkers: all nodes restart from earlier copies; must fail
or, also durable:
  full-disk        all disks fill up, and are freed again; needs loop devices

KVNODE_CHAOS_DIR names the directory for logs and diagnostics (target/chaos), and WIRE_TEST_BINARY a prebuilt
kvnode. tests/build-previous builds the previous release, or WIRE_TEST_PREVIOUS_BINARY names its binary.
Exit code 77: this machine cannot create the namespaces or disk images that a run needs.";

/// The fault or campaign to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChaosFault {
    Kill,
    Pause,
    Restart,
    One,
    Halves,
    OneWay,
    Partial,
    Packets,
    All,
    Rejoin,
    Stall,
    Rolling,
    Upgrade,
    Bank,
    Start,
    Outage(Outage),
    FullDisk,
}

/// A way in which all nodes end at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    Kill,
    Stop,
    PowerCut,
    LoseWrites,
}

impl ChaosFault {
    pub(crate) fn name(self) -> &'static str {
        NAMES.iter().find(|(_, fault)| *fault == self).map_or("", |(name, _)| name)
    }

    /// Whether it hits all nodes, which therefore need data directories.
    pub(crate) fn is_ring_wide(self) -> bool {
        matches!(self, ChaosFault::Outage(_) | ChaosFault::FullDisk)
    }

    /// The size of each node's disk image, if the fault needs images.
    pub(crate) fn image_bytes(self) -> Option<u64> {
        let is_power_cut = self == ChaosFault::Outage(Outage::PowerCut);
        // A small volume has small segments, so that power cuts also hit segment changes and checkpoints.
        is_power_cut.then_some(64 << 20).or((self == ChaosFault::FullDisk).then_some(24 << 20))
    }
}

const NAMES: [(&str, ChaosFault); 20] = [
    ("kill", ChaosFault::Kill),
    ("pause", ChaosFault::Pause),
    ("restart", ChaosFault::Restart),
    ("partition-one", ChaosFault::One),
    ("partition-halves", ChaosFault::Halves),
    ("partition-one-way", ChaosFault::OneWay),
    ("partition-partial", ChaosFault::Partial),
    ("packets", ChaosFault::Packets),
    ("all", ChaosFault::All),
    ("rejoin", ChaosFault::Rejoin),
    ("stall", ChaosFault::Stall),
    ("rolling", ChaosFault::Rolling),
    ("upgrade", ChaosFault::Upgrade),
    ("bank", ChaosFault::Bank),
    ("start", ChaosFault::Start),
    ("kill-ring", ChaosFault::Outage(Outage::Kill)),
    ("stop-ring", ChaosFault::Outage(Outage::Stop)),
    ("power-cut", ChaosFault::Outage(Outage::PowerCut)),
    ("lose-writes", ChaosFault::Outage(Outage::LoseWrites)),
    ("full-disk", ChaosFault::FullDisk),
];

/// Fault injection on real processes, checked against the clients' histories
#[derive(Clone, Copy, Debug, Parser)]
#[command(name = "kvnode-chaos", after_help = AFTER_HELP, args_override_self = true, term_width = 0)]
pub(crate) struct Options {
    /// The fault to inject in each round, from the list below
    #[arg(long, value_name = "NAME", default_value = "all", value_parser = fault)]
    pub(crate) fault: ChaosFault,
    /// With mixed, every second node runs the previous release
    #[arg(long = "versions", value_name = "NAME", default_value = "current")]
    #[arg(action = clap::ArgAction::Set, value_parser = switch("current", "mixed"))]
    pub(crate) is_mixed: bool,
    /// With durable, every node has a --data-dir
    #[arg(long = "storage", value_name = "NAME", default_value = "memory")]
    #[arg(action = clap::ArgAction::Set, value_parser = switch("memory", "durable"))]
    pub(crate) is_durable: bool,
    /// How many rounds
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub(crate) rounds: u64,
    /// How many nodes, 3 to 9; from 1 with the last five faults; up to 200 with --fault start
    #[arg(long, value_name = "N", default_value_t = 5)]
    pub(crate) nodes: usize,
    /// The random seed
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Single-key writers, and clients with a mixed workload
    #[arg(long, value_name = "W,M", default_value = "24,8", value_parser = pair)]
    pub(crate) clients: (usize, usize),
    /// How long a stall lasts
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = seconds)]
    pub(crate) stall: Duration,
    /// Stop after this many failed rounds
    #[arg(long = "failures", value_name = "N", default_value_t = 3)]
    pub(crate) failures_max: usize,
    /// The hard time limit for the run
    #[arg(long, value_name = "SECONDS", default_value = "3600", value_parser = seconds)]
    pub(crate) limit: Duration,
    /// Only check whether this machine supports the run
    #[arg(long = "can-run")]
    pub(crate) is_check: bool,
    /// This is the inner process, which the sandbox has started
    #[arg(long = "inside", hide = true)]
    pub(crate) is_inside: bool,
}

impl Options {
    /// Adjusts the options to what the fault needs.
    pub(crate) fn normalized(mut self) -> Options {
        self.is_durable |= self.fault.is_ring_wide();
        // The ring must be large enough to tolerate one faulty node, and small enough for the fault to
        // matter.
        let nodes_min = if self.fault.is_ring_wide() { 1 } else { 3 };
        self.nodes = self.nodes.clamp(nodes_min, if self.fault == ChaosFault::Start { 200 } else { 9 });
        self.failures_max = self.failures_max.max(1);
        self
    }
}

fn fault(text: &str) -> Result<ChaosFault, &'static str> {
    NAMES.iter().find(|(name, _)| *name == text).map(|(_, fault)| *fault).ok_or("no fault has this name")
}

/// Parses `off` as false and `on` as true.
fn switch(off: &'static str, on: &'static str) -> impl TypedValueParser<Value = bool> {
    PossibleValuesParser::new([off, on]).map(move |text| text == on)
}

fn pair(text: &str) -> Result<(usize, usize), &'static str> {
    let numbers = text.split_once(',').and_then(|(a, b)| a.parse().ok().zip(b.parse().ok()));
    numbers.ok_or("expected two numbers, separated by a comma")
}

fn seconds(text: &str) -> Result<Duration, ParseIntError> {
    text.parse().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_flags_are_parsed_and_invalid_ones_rejected() {
        let parse = |text: &str| {
            Options::try_parse_from(["kvnode-chaos"].into_iter().chain(text.split(' ')))
                .map(Options::normalized)
        };
        let o = parse("--fault partition-halves --rounds 7 --clients 3,2").unwrap();
        assert_eq!((o.fault, o.rounds, o.clients), (ChaosFault::Halves, 7, (3, 2)));
        assert!(!o.is_durable && !o.is_mixed && !o.is_check && !o.is_inside);
        assert!(parse(crate::sandbox::INSIDE).unwrap().is_inside);
        assert_eq!(parse("--rounds 1 --rounds 2").unwrap().rounds, 2);
        assert_eq!(parse("--nodes 100 --fault start").unwrap().nodes, 100);
        assert_eq!(parse("--nodes 100").unwrap().nodes, 9);
        let o = parse("--nodes 1 --fault kill-ring").unwrap();
        assert_eq!((o.nodes, o.is_durable), (1, true));
        let o = parse("--storage durable --versions mixed").unwrap();
        assert!(o.is_durable && o.is_mixed);
        assert!(parse("--fault earthquake").is_err());
        assert!(parse("--rounds").is_err());
        assert!(parse("--round 5").is_err());
    }
}
