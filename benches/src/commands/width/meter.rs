//! The CPU time of a system's servers during a round, and their profile.

use benches::usage::ThreadTimes;
use harness::Res;
use harness::daemon::{Daemon, signal};
use harness::poll::{ensure, until};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::time::sleep;

pub(crate) const IDLE_TIME: Duration = Duration::from_secs(3);
/// The time for the work that servers do after they have answered.
const SETTLING: Duration = Duration::from_millis(120);
/// A round starts once the servers use less than this in [`SETTLING`], or after so many of those.
const SETTLED_MS_MAX: f64 = 12.0;
const SETTLINGS_MAX: u32 = 25;
/// The time that `perf` gets to attach, and to write its file.
const PERF_START_TIME: Duration = Duration::from_secs(1);
const PERF_ENDS_WITHIN: Duration = Duration::from_mins(1);

/// The calls of one interface with one input.
pub(crate) struct Round {
    pub(crate) runs: u32,
    /// The file for a profile of the servers.
    pub(crate) profile: Option<PathBuf>,
}

/// A run of `perf record`. Dropping it completes the file.
pub(crate) struct Profiler(Daemon);

impl Profiler {
    pub(crate) fn start(file: &Path, pids: &[u32]) -> Res<Profiler> {
        let (pids, mut command) = (Vec::from_iter(pids.iter().map(u32::to_string)), Command::new("perf"));
        command.args(["record", "-F", "2000", "-o"]).arg(file).args(["-p", &pids.join(",")]);
        let mut perf = Daemon::start("perf", &mut command)?;
        std::thread::sleep(PERF_START_TIME);
        if perf.is_running() { Ok(Profiler(perf)) } else { Err(perf.log()) }
    }
}

impl Drop for Profiler {
    fn drop(&mut self) {
        let interrupted = signal("INT", &[self.0.pid()]);
        let has_ended = || ensure(!self.0.is_running(), || "it still runs".to_owned());
        if let Err(reason) = interrupted.and_then(|()| until("perf ends", PERF_ENDS_WITHIN, has_ended)) {
            eprintln!("a profile is incomplete: {reason}");
        }
    }
}

/// The servers of one system.
#[derive(Clone, Default)]
pub(crate) struct Meter {
    pids: Vec<u32>,
    /// The share of a core that they use without any calls.
    idle_share: f64,
}

/// The start of a round.
pub(crate) struct Reading {
    times: ThreadTimes,
    began: Instant,
    _profiler: Option<Profiler>,
}

impl Meter {
    pub(crate) fn new(pids: Vec<u32>) -> Meter {
        Meter { pids, idle_share: 0.0 }
    }

    fn read(&self, profiler: Option<Profiler>) -> Res<Reading> {
        Ok(Reading { times: ThreadTimes::read(&self.pids)?, began: Instant::now(), _profiler: profiler })
    }

    /// Their CPU time beyond the idle use.
    fn busy_ms_since(&self, start: &Reading) -> Res<f64> {
        let used: Duration = ThreadTimes::read(&self.pids)?.since(&start.times).sum();
        Ok((used.as_secs_f64() - self.idle_share * start.began.elapsed().as_secs_f64()).max(0.0) * 1e3)
    }

    /// Call it once, while the servers have no calls.
    pub(crate) async fn measure_idle_use(&mut self) -> Res<()> {
        let start = self.read(None)?;
        sleep(IDLE_TIME).await;
        self.idle_share = self.busy_ms_since(&start)? / 1e3 / start.began.elapsed().as_secs_f64();
        Ok(())
    }

    /// Waits until the servers have finished the preparation of a round.
    pub(crate) async fn start(&self, round: &Round) -> Res<Reading> {
        for _ in 0..SETTLINGS_MAX {
            let start = self.read(None)?;
            sleep(SETTLING).await;
            if self.busy_ms_since(&start)? < SETTLED_MS_MAX {
                break;
            }
        }
        self.read(round.profile.as_deref().map(|file| Profiler::start(file, &self.pids)).transpose()?)
    }

    /// The CPU time for one call of the round, in ms.
    pub(crate) async fn finish(&self, start: Reading, round: &Round) -> Res<f64> {
        sleep(SETTLING).await;
        Ok(self.busy_ms_since(&start)? / f64::from(round.runs))
    }
}
