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
                       home             kill -9 of the first node, restarted with itself as the only seed
                       stall            all nodes paused at once, or all links down, for --stall
                       rolling          every node in turn stopped and started; no call may fail
                       upgrade          the same, from the last release to this one and back
                       bank             1 000 accounts under transactions, kills and partitions
                       start            the time from the start of all processes to a committed write, and until all serve
  --versions NAME    current, or mixed: every second node runs the last release (current)
  --rounds N         how many rounds (10)
  --nodes N          how many nodes, 3 to 9 (5); up to 200 with --fault start
  --seed S           random seed (1)
  --clients W,M      single-key writers, and clients with a mixed workload (24,8)
  --stall SECONDS    how long a stall lasts (30)
  --failures N       stop after this many failed rounds (3)
  --limit SECONDS    hard time limit for the run (3600)

KVNODE_CHAOS_DIR names the directory for logs and diagnostics (target/chaos), and WIRE_TEST_BINARY a prebuilt
kvnode. tests/build-previous builds the last release, or WIRE_TEST_PREVIOUS_BINARY names its binary.
Exit code 77: this machine cannot create the namespaces that a run needs.";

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
    Home,
    Stall,
    Rolling,
    Upgrade,
    Bank,
    Start,
}

pub(crate) const NAMES: [(&str, ChaosFault); 15] = [
    ("kill", ChaosFault::Kill),
    ("pause", ChaosFault::Pause),
    ("restart", ChaosFault::Restart),
    ("partition-one", ChaosFault::One),
    ("partition-halves", ChaosFault::Halves),
    ("partition-one-way", ChaosFault::OneWay),
    ("partition-partial", ChaosFault::Partial),
    ("packets", ChaosFault::Packets),
    ("all", ChaosFault::All),
    ("home", ChaosFault::Home),
    ("stall", ChaosFault::Stall),
    ("rolling", ChaosFault::Rolling),
    ("upgrade", ChaosFault::Upgrade),
    ("bank", ChaosFault::Bank),
    ("start", ChaosFault::Start),
];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) fault: ChaosFault,
    /// Whether every second node runs the last release.
    pub(crate) is_mixed: bool,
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
        // The ring must be large enough to tolerate one faulty node, and small enough for the fault to matter.
        o.nodes = o.nodes.clamp(3, if o.fault == ChaosFault::Start { 200 } else { 9 });
        Ok(o)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_read_and_others_refused() {
        let parse = |text: &str| {
            let args: Vec<String> = text.split(' ').map(str::to_owned).collect();
            Options::parse(&args)
        };
        let o = parse("--fault partition-halves --rounds 7 --clients 3,2").unwrap();
        assert_eq!((o.fault, o.rounds, o.clients), (ChaosFault::Halves, 7, (3, 2)));
        assert_eq!(parse("--nodes 100 --fault start").unwrap().nodes, 100);
        assert_eq!(parse("--nodes 100").unwrap().nodes, 9);
        assert!(parse("--fault earthquake").is_err());
        assert!(parse("--rounds").is_err());
        assert!(parse("--round 5").is_err());
    }
}
