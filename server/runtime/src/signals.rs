//! Shutdown signals. They are handled explicitly, so that they also work for PID 1.
//!
//! Catchable signals that would terminate the process, such as a hangup or a power failure, make the node
//! leave gracefully. Signals that other servers use for tasks such as reopening logs do not stop it.
//!
//! Invariants:
//! 1. A signal that the parent ignored stays ignored, as `nohup` and shells intend. SIGINT and SIGTERM are
//!    always handled, because scripts use them to stop background jobs.
//! 2. Only a second deliberate signal interrupts a graceful leave. Closing a terminal sends several signals:
//!    from the terminal, its shell and its session.
//!
//! Source: signal(7), nohup(1), proc(5).

use core::ops::RangeInclusive;
use std::io;
use std::task::Poll;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

/// A signal that requests shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    /// SIGINT.
    Interrupt,
    /// SIGTERM.
    Terminate,
    /// SIGHUP: the terminal or connection was closed.
    Hangup,
    /// SIGQUIT: sent from the keyboard, and by some tools to stop servers.
    Quit,
    /// SIGALRM: a timer set by the parent has expired.
    Alarm,
    /// SIGXCPU: the soft limit on CPU time was reached.
    CpuLimit,
    /// SIGPWR: power failure.
    Power,
    /// Any other signal that terminates the process by default.
    Other(i32),
}

/// The named signals and their numbers on Linux.
const NAMED: [(StopSignal, i32); 7] = [
    (StopSignal::Interrupt, 2),
    (StopSignal::Terminate, 15),
    (StopSignal::Hangup, 1),
    (StopSignal::Quit, 3),
    (StopSignal::Alarm, 14),
    (StopSignal::CpuLimit, 24),
    (StopSignal::Power, 30),
];
/// SIGSTKFLT, SIGVTALRM and SIGPROF.
const TIMERS: [i32; 3] = [16, 26, 27];
/// The real-time signals available to applications; the C library reserves the first ones. Container managers
/// send SIGRTMIN+3 to stop a container.
pub const REAL_TIME: RangeInclusive<i32> = 35..=64;
/// SIGUSR1, SIGUSR2, SIGIO and SIGXFSZ. The last would kill the process when its log reaches the size limit.
const NON_STOP_SIGNALS: [i32; 4] = [10, 12, 29, 25];

/// All shutdown signals.
fn stops() -> impl Iterator<Item = (StopSignal, i32)> {
    let others = TIMERS.into_iter().chain(REAL_TIME).map(|number| (StopSignal::Other(number), number));
    NAMED.into_iter().chain(others)
}

impl StopSignal {
    /// Whether a user sends this signal to stop the process, and may repeat it to force an exit.
    fn is_deliberate(self) -> bool {
        matches!(self, StopSignal::Interrupt | StopSignal::Terminate | StopSignal::Quit)
    }

    /// The exit code of a process killed by this signal: 128 plus its number.
    pub fn exit_code(self) -> u8 {
        let number = stops().find(|(s, _)| *s == self).map_or(0, |(_, number)| number);
        128 + u8::try_from(number).unwrap_or(0)
    }
}

/// A stream of shutdown signals.
#[derive(Debug)]
pub struct StopSignals {
    stops: Vec<(StopSignal, Signal)>,
    others: Vec<(i32, Signal)>,
    state: ShutdownState,
}

/// The shutdown signals received so far.
#[derive(Clone, Copy, Debug, Default)]
struct ShutdownState {
    has_begun: bool,
    is_deliberate: bool,
}

impl ShutdownState {
    /// Records a signal and returns whether to act on it: the first signal, and any repeated deliberate one.
    fn on_signal(&mut self, signal: StopSignal) -> bool {
        let is_first = !self.has_begun;
        let is_second = signal.is_deliberate() && self.is_deliberate;
        self.has_begun = true;
        self.is_deliberate |= signal.is_deliberate();
        is_first || is_second
    }
}

/// The mask of ignored signals in `/proc/PID/status`. Bit 0 is signal 1.
fn ignored(status: &str) -> u64 {
    let mask = status.lines().find_map(|l| l.strip_prefix("SigIgn:"));
    mask.and_then(|m| u64::from_str_radix(m.trim(), 16).ok()).unwrap_or(0)
}

fn is_handled(number: i32, ignored: u64) -> bool {
    let is_always = number == 2 || number == 15;
    let bit = u32::try_from(number - 1).unwrap_or(63);
    is_always || ignored.checked_shr(bit).unwrap_or(0) & 1 == 0
}

/// The signal numbers among `numbers` that this process may handle: those that its parent did not set to be ignored, and
/// always SIGINT and SIGTERM.
pub fn not_ignored(numbers: impl IntoIterator<Item = i32>) -> Vec<i32> {
    let ignored = ignored(&std::fs::read_to_string("/proc/self/status").unwrap_or_default());
    numbers.into_iter().filter(|number| is_handled(*number, ignored)).collect()
}

impl StopSignals {
    /// Installs the handlers, which replace the signals' default actions.
    pub fn new() -> io::Result<StopSignals> {
        let ignored = ignored(&std::fs::read_to_string("/proc/self/status").unwrap_or_default());
        let register = |number| signal(SignalKind::from_raw(number));
        let stops = stops().filter(|(_, number)| is_handled(*number, ignored));
        let others = NON_STOP_SIGNALS.into_iter().filter(|number| is_handled(*number, ignored));
        Ok(StopSignals {
            stops: stops.map(|(s, number)| Ok((s, register(number)?))).collect::<io::Result<_>>()?,
            others: others.map(|number| Ok((number, register(number)?))).collect::<io::Result<_>>()?,
            state: ShutdownState::default(),
        })
    }

    /// Waits for the next shutdown signal.
    pub async fn next(&mut self) -> StopSignal {
        core::future::poll_fn(|cx| {
            for (number, signal) in &mut self.others {
                while signal.poll_recv(cx) == Poll::Ready(Some(())) {
                    info!(signal = *number, "ignoring signal; send SIGTERM to stop the node");
                }
            }
            for (stop, signal) in &mut self.stops {
                while signal.poll_recv(cx).is_ready() {
                    if self.state.on_signal(*stop) {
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
    fn inherited_ignores_are_kept_except_for_sigint_and_sigterm() {
        let status = "Name:\tkvnode\nSigIgn:\t0000000000001007\nSigCgt:\t0\n";
        let mask = ignored(status);
        assert!(!is_handled(1, mask) && !is_handled(3, mask), "nohup, and a shell's background");
        assert!(is_handled(2, mask) && is_handled(15, mask) && is_handled(30, mask));
        assert_eq!(ignored("Name:\tkvnode\n"), 0);
    }

    #[test]
    fn only_a_second_deliberate_signal_interrupts_a_graceful_leave() {
        use StopSignal::{Hangup, Interrupt, Power, Terminate};
        let taken = |all: &[StopSignal]| {
            let mut shutdown_state = ShutdownState::default();
            all.iter().map(|s| shutdown_state.on_signal(*s)).collect::<Vec<_>>()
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
