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
//! Source: signal(7), nohup(1).

use rustix::process::Signal as Number;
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

/// The named signals that every Unix system has.
const NAMED: [(StopSignal, Number); 6] = [
    (StopSignal::Interrupt, Number::INT),
    (StopSignal::Terminate, Number::TERM),
    (StopSignal::Hangup, Number::HUP),
    (StopSignal::Quit, Number::QUIT),
    (StopSignal::Alarm, Number::ALARM),
    (StopSignal::CpuLimit, Number::XCPU),
];
const TIMERS: [Number; 2] = [Number::VTALARM, Number::PROF];
/// Signals that are caught and ignored. SIGXFSZ would kill the process when its log reaches the size limit.
const NON_STOP_SIGNALS: [Number; 4] = [Number::USR1, Number::USR2, Number::IO, Number::XFSZ];

/// All shutdown signals.
fn stops() -> impl Iterator<Item = (StopSignal, i32)> {
    let named = NAMED.map(|(signal, number)| (signal, number.as_raw()));
    let power = platform::POWER_FAILURE_SIGNAL.map(|number| (StopSignal::Power, number));
    let others = TIMERS.map(Number::as_raw).into_iter().chain(platform::other_fatal_signals());
    named.into_iter().chain(power).chain(others.map(|number| (StopSignal::Other(number), number)))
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
    /// The signals that are only logged.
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

/// The signal numbers among `numbers` that this process may handle: those that its parent did not set to be
/// ignored, and always SIGINT and SIGTERM.
pub fn not_ignored(numbers: impl IntoIterator<Item = i32>) -> Vec<i32> {
    let mut numbers: Vec<i32> = numbers.into_iter().collect();
    let ignored = platform::ignored_signals(&numbers);
    let always = [Number::INT, Number::TERM].map(Number::as_raw);
    numbers.retain(|number| always.contains(number) || !ignored.contains(number));
    numbers
}

impl StopSignals {
    /// Installs the handlers, which replace the signals' default actions.
    pub fn new() -> io::Result<StopSignals> {
        StopSignals::with(|number| signal(SignalKind::from_raw(number)))
    }

    fn with(register: impl Fn(i32) -> io::Result<Signal>) -> io::Result<StopSignals> {
        let others = NON_STOP_SIGNALS.map(Number::as_raw);
        let handled = not_ignored(stops().map(|(_, number)| number).chain(others));
        let stops = stops()
            .filter(|(_, number)| handled.contains(number))
            .map(|(stop, number)| (stop, register(number)))
            // An emulator such as Valgrind keeps the last real-time signals for itself.
            .filter(|(stop, signal)| signal.is_ok() || !matches!(stop, StopSignal::Other(_)));
        let others = others.into_iter().filter(|number| handled.contains(number));
        Ok(StopSignals {
            stops: stops.map(|(stop, signal)| Ok((stop, signal?))).collect::<io::Result<_>>()?,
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
    fn only_a_second_deliberate_signal_interrupts_a_graceful_leave() {
        use StopSignal::{Hangup, Interrupt, Power, Terminate};
        let taken = |all: &[StopSignal]| {
            let mut shutdown_state = ShutdownState::default();
            all.iter().map(|s| shutdown_state.on_signal(*s)).collect::<Vec<_>>()
        };
        assert_eq!(taken(&[Interrupt, Interrupt]), [true, true]);
        assert_eq!(taken(&[Terminate, Hangup, Power, Terminate]), [true, false, false, true]);
        assert_eq!(taken(&[Hangup, Hangup, Terminate, Interrupt]), [true, false, false, true]);
        // The Swarm stack relies on this, because an engine that shuts down repeats its signal.
        assert_eq!(taken(&[Power, Power, Terminate]), [true, false, false]);
    }

    #[tokio::test]
    async fn only_the_named_signals_must_be_available() {
        let without = |refused: Number| {
            StopSignals::with(|number| {
                if number == refused.as_raw() {
                    return Err(io::ErrorKind::InvalidInput.into());
                }
                signal(SignalKind::window_change())
            })
        };
        assert!(without(Number::PROF).is_ok());
        assert!(without(Number::TERM).is_err());
    }

    #[test]
    fn exit_codes_name_the_signal() {
        let codes: Vec<u8> = stops().map(|(s, _)| s.exit_code()).collect();
        assert_eq!(codes[..6], [130, 143, 129, 131, 142, 152]);
        for (signal, number) in stops() {
            assert_eq!(i32::from(signal.exit_code()), 128 + number);
        }
    }
}
