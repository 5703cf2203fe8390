//! The signals that ask a process to go. Handled explicitly, so that they work as PID 1 too.
//!
//! Whatever would end the process by default and can be handled makes a node hand over first: a terminal that is closed,
//! a machine that loses its power. Signals that ask other servers for something, as to open their logs anew, end nothing.
//!
//! Keeps:
//! 1. A signal that the parent had ignored stays ignored, as `nohup` and shells mean it. SIGINT and SIGTERM are always
//!    heard: scripts stop with them what they have started in the background.
//! 2. Only who asks twice ends a node that hands over: a closed terminal sends several signals, of itself and by its shell
//!    and session.
//!
//! Source: signal(7), nohup(1), proc(5).

use core::ops::RangeInclusive;
use std::io;
use std::task::Poll;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

/// A signal that asks the process to go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    /// SIGINT.
    Interrupt,
    /// SIGTERM.
    Terminate,
    /// SIGHUP: the terminal or connection was closed.
    Hangup,
    /// SIGQUIT: a key of the terminal, and what some tools send to servers.
    Quit,
    /// SIGALRM: a time that the parent has set is over.
    Alarm,
    /// SIGXCPU: the limit on processor time is near.
    ProcessorTime,
    /// SIGPWR: the machine loses its power.
    Power,
    /// Another one that would end the process by default.
    Other(i32),
}

/// Those with names, and their numbers on Linux.
const NAMED: [(StopSignal, i32); 7] = [
    (StopSignal::Interrupt, 2),
    (StopSignal::Terminate, 15),
    (StopSignal::Hangup, 1),
    (StopSignal::Quit, 3),
    (StopSignal::Alarm, 14),
    (StopSignal::ProcessorTime, 24),
    (StopSignal::Power, 30),
];
/// SIGSTKFLT, SIGVTALRM and SIGPROF. The real-time signals follow, of which managers of containers send SIGRTMIN+3 to end
/// one; the first numbers belong to the C library.
const TIMERS: [i32; 3] = [16, 26, 27];
/// The real-time signals that are free for applications.
pub const REAL_TIME: RangeInclusive<i32> = 35..=64;
/// SIGUSR1, SIGUSR2, SIGIO, and SIGXFSZ, with which a log that may not grow any more would end the process.
const OTHERS: [i32; 4] = [10, 12, 29, 25];

/// All that ask the process to go.
fn stops() -> impl Iterator<Item = (StopSignal, i32)> {
    let others = TIMERS.into_iter().chain(REAL_TIME).map(|number| (StopSignal::Other(number), number));
    NAMED.into_iter().chain(others)
}

impl StopSignal {
    /// Whether somebody sends it to end this process, and may lose patience.
    fn is_deliberate(self) -> bool {
        matches!(self, StopSignal::Interrupt | StopSignal::Terminate | StopSignal::Quit)
    }

    /// The exit code of a process that this signal ended: 128 and its number.
    pub fn exit_code(self) -> u8 {
        let number = stops().find(|(s, _)| *s == self).map_or(0, |(_, number)| number);
        128 + u8::try_from(number).unwrap_or(0)
    }
}

/// The signals as they come.
#[derive(Debug)]
pub struct StopSignals {
    stops: Vec<(StopSignal, Signal)>,
    others: Vec<(i32, Signal)>,
    asked: Asked,
}

/// What the process was asked so far.
#[derive(Clone, Copy, Debug, Default)]
struct Asked {
    has_begun: bool,
    is_deliberate: bool,
}

impl Asked {
    /// Whether one more signal changes anything: the first one does, and the second deliberate one.
    fn takes(&mut self, signal: StopSignal) -> bool {
        let is_first = !self.has_begun;
        let is_second = signal.is_deliberate() && self.is_deliberate;
        self.has_begun = true;
        self.is_deliberate |= signal.is_deliberate();
        is_first || is_second
    }
}

/// The signals that the process was started to ignore: a bit for each, from 1.
fn ignored(status: &str) -> u64 {
    let mask = status.lines().find_map(|l| l.strip_prefix("SigIgn:"));
    mask.and_then(|m| u64::from_str_radix(m.trim(), 16).ok()).unwrap_or(0)
}

fn is_heard(number: i32, ignored: u64) -> bool {
    let is_always = number == 2 || number == 15;
    let bit = u32::try_from(number - 1).unwrap_or(63);
    is_always || ignored.checked_shr(bit).unwrap_or(0) & 1 == 0
}

/// The signal numbers among `numbers` that this process may handle: those that its parent did not set to be ignored, and
/// always SIGINT and SIGTERM.
pub fn not_ignored(numbers: impl IntoIterator<Item = i32>) -> Vec<i32> {
    let ignored = ignored(&std::fs::read_to_string("/proc/self/status").unwrap_or_default());
    numbers.into_iter().filter(|number| is_heard(*number, ignored)).collect()
}

impl StopSignals {
    /// From now on the signals come here and end nothing by themselves.
    pub fn new() -> io::Result<StopSignals> {
        let ignored = ignored(&std::fs::read_to_string("/proc/self/status").unwrap_or_default());
        let hear = |number| signal(SignalKind::from_raw(number));
        let stops = stops().filter(|(_, number)| is_heard(*number, ignored));
        let others = OTHERS.into_iter().filter(|number| is_heard(*number, ignored));
        Ok(StopSignals {
            stops: stops.map(|(s, number)| Ok((s, hear(number)?))).collect::<io::Result<_>>()?,
            others: others.map(|number| Ok((number, hear(number)?))).collect::<io::Result<_>>()?,
            asked: Asked::default(),
        })
    }

    /// The next signal that asks the process to go.
    pub async fn next(&mut self) -> StopSignal {
        core::future::poll_fn(|cx| {
            for (number, signal) in &mut self.others {
                while signal.poll_recv(cx) == Poll::Ready(Some(())) {
                    info!(signal = *number, "a signal that asks a kvnode for nothing; SIGTERM ends it");
                }
            }
            for (stop, signal) in &mut self.stops {
                while signal.poll_recv(cx).is_ready() {
                    if self.asked.takes(*stop) {
                        return Poll::Ready(*stop);
                    }
                }
            }
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_parent_ignores_stays_ignored_but_for_the_two_that_scripts_send() {
        let status = "Name:\tkvnode\nSigIgn:\t0000000000001007\nSigCgt:\t0\n";
        let mask = ignored(status);
        assert!(!is_heard(1, mask) && !is_heard(3, mask), "nohup, and a shell's background");
        assert!(is_heard(2, mask) && is_heard(15, mask) && is_heard(30, mask));
        assert_eq!(ignored("Name:\tkvnode\n"), 0);
    }

    #[test]
    fn only_who_asks_twice_ends_a_node_that_hands_over() {
        use StopSignal::{Hangup, Interrupt, Power, Terminate};
        let taken = |all: &[StopSignal]| {
            let mut asked = Asked::default();
            all.iter().map(|s| asked.takes(*s)).collect::<Vec<_>>()
        };
        assert_eq!(taken(&[Interrupt, Interrupt]), [true, true]);
        assert_eq!(taken(&[Terminate, Hangup, Power, Terminate]), [true, false, false, true]);
        assert_eq!(taken(&[Hangup, Hangup, Terminate, Interrupt]), [true, false, false, true]);
    }

    #[test]
    fn exit_codes_name_the_signal() {
        let codes: Vec<u8> = stops().map(|(s, _)| s.exit_code()).collect();
        assert_eq!(codes[..10], [130, 143, 129, 131, 142, 152, 158, 144, 154, 155]);
        assert_eq!(codes.last(), Some(&192));
    }
}
