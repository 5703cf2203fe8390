//! Four shares of `examples/python/index.py`, from the end of an upgrade through the faults of nodes and
//! consumers.
//!
//! The example counts the changes that it applies, and the writers count those that they commit. After the
//! initial listing both numbers must grow alike, so a lost or repeated change shows even if a later one has
//! repaired the index.

use harness::address::loopback;
use harness::binary::{kvnode, scratch, workspace};
use harness::daemon::{Daemon, output, signal};
use harness::poll::{ensure, until};
use harness::release::previous_program;
use harness::{Res, Ring};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

const SHARES: usize = 4;
const TIMEOUT: Duration = Duration::from_mins(3);
/// The changes that the writers commit between two steps.
const CHANGES_PER_STEP: i64 = 100;

struct Site {
    /// They and the writers are killed before the nodes.
    consumers: Vec<Daemon>,
    writers: Daemon,
    ring: Ring,
    /// Those of the first three nodes. The programs learn the others.
    endpoints: String,
}

fn python(script: &str, endpoints: &str) -> Command {
    let mut command = Command::new("python3");
    command.arg("-B").arg(workspace().join(script)).arg(endpoints);
    command.env("PYTHONPATH", workspace().join("client/python/src"));
    command
}

fn helper(endpoints: &str, action: &str) -> Command {
    let mut command = python("tests/e2e/suite/following.py", endpoints);
    command.arg(action);
    command
}

/// Like [`until`], for checks that are too expensive to repeat at once.
fn eventually<T>(what: &str, mut check: impl FnMut() -> Res<T>) -> Res<T> {
    until(what, TIMEOUT, || check().inspect_err(|_| sleep(Duration::from_millis(500))))
}

impl Site {
    /// Starts a consumer of the share with this index.
    fn consumer(&self, index: usize) -> Res<Daemon> {
        let share = [index + 1, SHARES].map(|number| number.to_string());
        Daemon::start("index", python("examples/python/index.py", &self.endpoints).args(share))
    }

    fn numbers(&self, action: &str) -> Res<Vec<i64>> {
        let text = output(&mut helper(&self.endpoints, action))?;
        text.split_whitespace().map(|word| word.parse().map_err(|e| format!("{text}: {e}"))).collect()
    }

    fn await_writes(&self) -> Res<()> {
        let written = || self.numbers("writes").map(|numbers| numbers.iter().sum::<i64>());
        let before = eventually("the writes are counted", written)?;
        eventually("the writers make progress", || {
            ensure(written()? >= before + CHANGES_PER_STEP, || self.writers.explain("they have not"))
        })
    }

    /// Pauses the writers until the index is exact, and returns by how much the applied changes exceed the
    /// written ones.
    fn await_exact(&mut self, after: &str, expected_excess: Option<i64>) -> Res<i64> {
        self.await_writes()?;
        self.ring.administer(&["put", "paused", "true"])?;
        let found = eventually(&format!("the index is exact after {after}"), || {
            let numbers = self.numbers("check")?;
            let (written, applied) = numbers.split_first().ok_or("the check has printed nothing")?;
            let excess = applied.iter().sum::<i64>() - written;
            let all_work = applied.len() == SHARES && applied.iter().all(|changes| *changes > 0);
            let counts = format!("{written} changes were written, and the shares have applied {applied:?}");
            ensure(all_work && expected_excess.is_none_or(|expected| excess == expected), || {
                format!("{counts}; the excess should be {expected_excess:?}")
            })?;
            println!("after {after}, {counts}");
            Ok(excess)
        });
        for consumer in &mut self.consumers {
            ensure(consumer.is_running(), || format!("a consumer has ended:\n{}", consumer.log()))?;
        }
        self.ring.administer(&["del", "paused"])?;
        found
    }

    /// Waits until every consumer has applied all changes of the paused writers, and returns the excess then.
    ///
    /// An index can be exact a moment earlier, if the last changes of a key have created and deleted it.
    fn await_baseline(&mut self) -> Res<i64> {
        let mut excess = self.await_exact("the listing", None)?;
        for _ in 0..3 {
            let next = self.await_exact("further writes", None)?;
            if next == excess {
                return Ok(excess);
            }
            excess = next;
        }
        Err("the applied changes do not grow as the written ones do".to_owned())
    }

    /// Kills one consumer, and pauses another until a second one of its share has taken its lock.
    fn disturb_consumers(&mut self) -> Res<()> {
        self.consumers[0].kill()?;
        self.await_writes()?;
        self.consumers[0] = self.consumer(0)?;
        signal("STOP", &[self.consumers[1].pid()])?;
        let successor = self.consumer(1)?;
        self.consumers.push(successor);
        Ok(())
    }

    /// The paused consumer still has batches that its successor has applied too.
    fn resume_deposed_consumer(&self) -> Res<()> {
        let deposed = &self.consumers[1];
        let refusals = || deposed.log().matches("starting again").count();
        let before = refusals();
        signal("CONT", &[deposed.pid()])?;
        eventually("the deposed consumer is refused", || ensure(refusals() > before, || deposed.log()))
    }
}

pub(crate) fn index_stays_exact() -> Res<()> {
    let plan = Ring::processes(3).program(&previous_program()?).timeout(TIMEOUT);
    let ring = plan.start_durable(&scratch("data")?)?;
    let endpoints = ring.endpoints().join(",");
    let writers = Daemon::start("writers", &mut helper(&endpoints, "write"))?;
    let mut site = Site { consumers: Vec::new(), writers, ring, endpoints };
    // They are refused, and keep trying, until the ring has a history.
    site.consumers = (0..SHARES).map(|index| site.consumer(index)).collect::<Res<_>>()?;
    site.await_writes()?;

    site.ring.use_program(kvnode()?);
    site.ring.rolling_restart()?;
    site.ring.finish_upgrade()?;
    site.ring.administer(&["keep-history", "object/", "--for", "1h"])?;
    let excess = Some(site.await_baseline()?);

    site.await_writes()?;
    site.ring.kill_all()?;
    site.ring.start_missing()?;
    site.await_exact("a kill of all nodes", excess)?;

    site.ring.add(loopback(5))?;
    site.ring.add(loopback(6))?;
    site.ring.wait_healthy()?;
    site.await_exact("a scale-out", excess)?;

    site.ring.rolling_restart()?;
    site.await_exact("a rolling restart", excess)?;

    site.disturb_consumers()?;
    site.await_exact("the kill and the pause of a consumer", excess)?;
    site.resume_deposed_consumer()?;
    site.await_exact("the return of the deposed consumer", excess).map(drop)
}
