//! The signals that the *supervisor*, a process such as `kvnode lock`, forwards to the command that it runs.
//!
//! Invariants:
//! 1. The command receives a terminal's Ctrl-C once. It shares the supervisor's process group there, so the
//!    kernel has already delivered the signal, and many programs skip their cleanup on a second one.
//! 2. A signal that was ignored at startup, as under `nohup`, stays ignored here and in the command, except
//!    SIGINT and SIGTERM.

use platform::{POWER_FAILURE_SIGNAL, is_from_terminal, other_fatal_signals};
use runtime::signals::not_ignored;
use rustix::process::Signal;
use signal_hook::iterator::backend::SignalDelivery;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use std::collections::VecDeque;
use std::io;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

/// All signals of every Unix system that can be caught, except those that report this process's own faults,
/// children and I/O.
const FORWARDED: [Signal; 14] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::TERM,
    Signal::URG,
    Signal::XCPU,
    Signal::XFSZ,
    Signal::VTALARM,
    Signal::PROF,
    Signal::WINCH,
    Signal::IO,
];
/// Forwarded only without a terminal. At a terminal, the shell suspends and resumes the whole process group.
const JOB_CONTROL: [Signal; 2] = [Signal::TSTP, Signal::CONT];
/// What a terminal sends to its foreground process group.
const FROM_TERMINAL: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::WINCH];

/// Whether this process has a controlling terminal, wherever its standard input comes from.
pub(super) fn has_terminal() -> bool {
    std::fs::File::open("/dev/tty").is_ok()
}

/// While this exists, the forwarded signals have no effect on this process.
#[derive(Debug)]
pub(super) struct Signals {
    delivery: SignalDelivery<UnixStream, WithRawSiginfo>,
    pending: VecDeque<i32>,
}

impl Signals {
    pub(super) fn new() -> io::Result<Signals> {
        let job_control = if has_terminal() { &[][..] } else { &JOB_CONTROL };
        let common = FORWARDED.iter().chain(job_control).map(|s| s.as_raw());
        let numbers = not_ignored(common.chain(POWER_FAILURE_SIGNAL).chain(other_fatal_signals()));
        let (reader, writer) = UnixStream::pair()?;
        let delivery = SignalDelivery::with_pipe(reader, writer.into_std()?, WithRawSiginfo, numbers)?;
        Ok(Signals { delivery, pending: VecDeque::new() })
    }

    /// The number of the next signal to forward. Cancel safe.
    pub(super) async fn next(&mut self) -> i32 {
        loop {
            if let Some(number) = self.pending.pop_front() {
                return number;
            }
            // The byte is only a wake-up, and `delivery` keeps the writing end open.
            let _ = self.delivery.get_read_mut().read_u8().await;
            for info in self.delivery.pending() {
                // Every signal is forwarded, unless the terminal has sent it to the command as well
                // (invariant 1).
                if !FROM_TERMINAL.map(Signal::as_raw).contains(&info.si_signo)
                    || !is_from_terminal(info.si_code)
                {
                    self.pending.push_back(info.si_signo);
                }
            }
        }
    }
}
