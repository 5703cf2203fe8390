//! Command-line options.

use std::time::Duration;

pub(crate) const USAGE: &str =
    "kvnode-chaos: fault injection on real processes, checked against the clients' histories

  --fault NAME       the fault to inject in each round (all):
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
  --storage NAME     memory, or durable: every node has a --data-dir (memory)
  --versions NAME    current, or mixed: every second node runs the previous release (current)
  --rounds N         how many rounds (10)
  --nodes N          how many nodes, 3 to 9 (5); from 1 with the last five faults; up to 200 with --fault start
  --seed S           random seed (1)
  --clients W,M      single-key writers, and clients with a mixed workload (24,8)
  --stall SECONDS    how long a stall lasts (30)
  --failures N       stop after this many failed rounds (3)
  --limit SECONDS    hard time limit for the run (3600)

KVNODE_CHAOS_DIR names the directory for logs and diagnostics (target/chaos), and WIRE_TEST_BINARY a prebuilt
kvnode. The previous release is the last one, or the commit in WIRE_TEST_PREVIOUS_RELEASE. tests/build-previous builds it,
or WIRE_TEST_PREVIOUS_BINARY names its binary.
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

#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) fault: ChaosFault,
    /// Whether every second node runs the previous release.
    pub(crate) is_mixed: bool,
    /// Whether the nodes start with data directories.
    pub(crate) is_durable: bool,
    pub(crate) rounds: u64,
    pub(crate) nodes: usize,
    pub(crate) seed: u64,
    /// The numbers of single-key writers and of mixed-workload clients.
    pub(crate) clients: (usize, usize),
    pub(crate) stall: Duration,
    pub(crate) failures_max: usize,
    pub(crate) limit: Duration,
}

impl Options {
    pub(crate) fn parse(args: &[String]) -> Result<Options, String> {
        let mut o = Options {
            fault: ChaosFault::All,
            is_mixed: false,
            is_durable: false,
            rounds: 10,
            nodes: 5,
            seed: 1,
            clients: (24, 8),
            stall: Duration::from_secs(30),
            failures_max: 3,
            limit: Duration::from_secs(3600),
        };
        let mut args = args.iter();
        while let Some(flag) = args.next() {
            let value = args.next().ok_or_else(|| format!("{flag} needs a value\n\n{USAGE}"))?;
            let wrong = || format!("{flag} {value}: invalid option or value\n\n{USAGE}");
            let number = |text: &str| text.parse::<u64>().map_err(|_| wrong());
            let size = |text: &str| text.parse::<usize>().map_err(|_| wrong());
            match flag.as_str() {
                "--fault" => o.fault = NAMES.iter().find(|n| n.0 == value).ok_or_else(wrong)?.1,
                "--versions" if value == "mixed" || value == "current" => o.is_mixed = value == "mixed",
                "--storage" if value == "durable" || value == "memory" => o.is_durable = value == "durable",
                "--rounds" => o.rounds = number(value)?,
                "--nodes" => o.nodes = size(value)?,
                "--seed" => o.seed = number(value)?,
                "--stall" => o.stall = Duration::from_secs(number(value)?),
                "--failures" => o.failures_max = size(value)?.max(1),
                "--limit" => o.limit = Duration::from_secs(number(value)?),
                "--clients" => {
                    let (writers, mixers) = value.split_once(',').ok_or_else(wrong)?;
                    o.clients = (size(writers)?, size(mixers)?);
                }
                _ => return Err(wrong()),
            }
        }
        o.is_durable |= o.fault.is_ring_wide();
        // The ring must be large enough to tolerate one faulty node, and small enough for the fault to matter.
        let nodes_min = if o.fault.is_ring_wide() { 1 } else { 3 };
        o.nodes = o.nodes.clamp(nodes_min, if o.fault == ChaosFault::Start { 200 } else { 9 });
        Ok(o)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_flags_are_parsed_and_invalid_ones_rejected() {
        let parse = |text: &str| {
            let args: Vec<String> = text.split(' ').map(str::to_owned).collect();
            Options::parse(&args)
        };
        let o = parse("--fault partition-halves --rounds 7 --clients 3,2").unwrap();
        assert_eq!((o.fault, o.rounds, o.clients), (ChaosFault::Halves, 7, (3, 2)));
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
