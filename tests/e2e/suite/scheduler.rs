//! The programs of `examples/scheduler` on seven durable nodes, while they and the nodes are killed and paused.
//!
//! A watch records every revision of their collection. The checks replay it, and compare it with the jobs and with what
//! the consumer has printed.
//!
//! | variable | effect |
//! |---|---|
//! | `WIRE_TEST_JOBS=200000` | Submits so many jobs at the start. More are added if the workers run short during the faults |
//! | `WIRE_TEST_JOBS_SECONDS=300` | Stops the workers so long after their start, or after the last fault, instead of finishing all jobs |

use crate::languages::build_go;
use harness::binary::{scratch, workspace};
use harness::daemon::{Daemon, output, signal};
use harness::poll::{ensure, until};
use harness::process::{OVERLAY_PORT, bare_command};
use harness::ring::faults::Fault;
use harness::{Res, Ring};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

const NODES: usize = 7;
/// Enough for the collection's history to reach its limit.
const JOBS_DEFAULT: usize = 5000;
/// The collection's history does not shrink with the number of jobs, so with fewer jobs only the nodes' keys are compared.
const JOBS_FOR_EQUAL_BYTES: usize = 200_000;
const FULLEST_PERCENT_OF_MEAN_MAX: u64 = 130;
/// The quota that the guide sets. The collection may take twice that with its history, and more until it is compacted.
const QUOTA_BYTES: u64 = 1 << 20;
const COLLECTION_BYTES_MAX: u64 = QUOTA_BYTES * 5 / 2;
/// The scheduler stops at this size of the outbox. Each worker may then have up to two batches left.
const OUTBOX_EVENTS_FULL: usize = 500;
const OUTBOX_EVENTS_MAX: usize = OUTBOX_EVENTS_FULL + 4 * 2 * 20;
/// Longer than the TTL of the example's leases.
const NODE_PAUSE: Duration = Duration::from_secs(8);
const TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Scheduler,
    PythonWorker,
    GoWorker,
    Consumer,
}

struct Program {
    role: Role,
    daemon: Daemon,
    is_killed: bool,
}

struct Site {
    /// In the order of their start.
    programs: Vec<Program>,
    ring: Ring,
    go_worker: PathBuf,
    submitted: usize,
}

/// A job's result, with the revision that has recorded it.
#[derive(Debug, PartialEq, Eq)]
struct Event {
    revision: u64,
    job: String,
    result: u64,
}

fn parameter(name: &str) -> Res<Option<usize>> {
    let parse = |text: String| text.parse().map_err(|e| format!("{name} is {text:?}: {e}"));
    std::env::var(name).ok().map(parse).transpose()
}

fn number(value: &Value) -> Res<u64> {
    value.as_u64().ok_or_else(|| format!("{value} is no number"))
}

fn text(value: &Value) -> Res<&str> {
    value.as_str().ok_or_else(|| format!("{value} is no text"))
}

fn json(line: &str) -> Res<Value> {
    serde_json::from_str(line).map_err(|e| format!("{line}: {e}"))
}

fn python(script: &str) -> Command {
    let mut command = Command::new("python3");
    command.arg("-B").arg(workspace().join("examples/scheduler").join(script));
    command.env("PYTHONPATH", workspace().join("client/python/src"));
    command
}

/// Like [`until`], for checks that are too expensive to repeat at once.
fn eventually<T>(what: &str, mut check: impl FnMut() -> Res<T>) -> Res<T> {
    until(what, TIMEOUT, || check().inspect_err(|_| sleep(Duration::from_millis(500))))
}

impl Site {
    fn start(&mut self, role: Role) -> Res<()> {
        let mut command = match role {
            Role::Scheduler => python("scheduler.py"),
            Role::PythonWorker => python("worker.py"),
            Role::GoWorker => Command::new(&self.go_worker),
            Role::Consumer => python("consumer.py"),
        };
        command.env("KVNODE_ENDPOINT", self.ring.endpoints().join(","));
        let daemon = Daemon::start(&format!("{role:?}"), &mut command)?;
        self.programs.push(Program { role, daemon, is_killed: false });
        Ok(())
    }

    fn running(&self, role: Role) -> Res<usize> {
        let index = self.programs.iter().position(|program| program.role == role && !program.is_killed);
        index.ok_or_else(|| format!("no {role:?} runs"))
    }

    fn kill(&mut self, index: usize) -> Res<()> {
        self.check_programs()?;
        self.programs[index].is_killed = true;
        self.programs[index].daemon.kill()
    }

    fn signal(&self, index: usize, name: &str) -> Res<()> {
        signal(name, &[self.programs[index].daemon.pid()])
    }

    fn count_in_log(&self, index: usize, part: &str) -> usize {
        self.programs[index].daemon.log().matches(part).count()
    }

    /// The programs carry on only after errors that say "not applied", so an unknown outcome ends them.
    fn check_programs(&mut self) -> Res<()> {
        self.programs.iter_mut().try_for_each(|Program { role, daemon, is_killed }| {
            ensure(*is_killed || daemon.is_running(), || format!("a {role:?} has ended:\n{}", daemon.log()))
        })
    }

    fn submit(&mut self, jobs: usize) -> Res<()> {
        let range = [self.submitted + 1, self.submitted + jobs].map(|number| number.to_string());
        output(python("submit.py").args(range).env("KVNODE_ENDPOINT", self.ring.endpoints().join(",")))?;
        self.submitted += jobs;
        Ok(())
    }

    /// What a receiver gets from the consumers, if it drops the revisions that it has seen.
    fn delivered(&self) -> Vec<Event> {
        let parse = |line: &str| {
            let (revision, rest) = line.split_once('\t')?;
            let (job, result) = rest.split_once('\t')?;
            Some(Event {
                revision: revision.parse().ok()?,
                job: job.to_owned(),
                result: result.parse().ok()?,
            })
        };
        let mut events: Vec<Event> = Vec::new();
        for consumer in self.programs.iter().filter(|program| program.role == Role::Consumer) {
            for event in consumer.daemon.log().lines().filter_map(parse) {
                if events.last().is_none_or(|last| event.revision > last.revision) {
                    events.push(event);
                }
            }
        }
        events
    }

    /// Submits jobs unless so many are unfinished.
    fn supply(&mut self, jobs: usize) -> Res<()> {
        match (self.delivered().len() + jobs).saturating_sub(self.submitted) {
            0 => Ok(()),
            missing => self.submit(missing),
        }
    }

    fn await_results(&mut self, count: usize) -> Res<()> {
        eventually(&format!("{count} results are delivered"), || {
            if let Err(why) = self.check_programs() {
                return Ok(Err(why));
            }
            let delivered = self.delivered().len();
            ensure(delivered >= count, || format!("there are {delivered}")).map(Ok)
        })?
    }

    /// Waits for further results, and leaves the workers busy.
    fn await_progress(&mut self, after: &str) -> Res<()> {
        let count = self.delivered().len() + 30;
        self.supply(100)?;
        self.await_results(count).map_err(|why| format!("after {after}: {why}"))?;
        println!("{count} results after {after}");
        self.supply(200)
    }

    fn count_keys(&self, prefix: &str) -> Res<usize> {
        Ok(self.ring.administer(&["ls", prefix, "--collection", "control"])?.lines().count())
    }

    fn await_no_keys(&self, prefix: &str) -> Res<()> {
        eventually(&format!("no key has the prefix {prefix}"), || {
            let count = self.count_keys(prefix)?;
            ensure(count == 0, || format!("there are {count}"))
        })
    }

    /// The scheduler that holds the lock, and its token.
    fn elected(&self) -> Res<(usize, u64)> {
        let locks = self.ring.query(0, &["locks", "scheduler", "--collection", "control"])?;
        let holder = &locks["locks"][0]["holder"];
        let owner = text(&holder["owner"])?;
        let is_owner = |program: &Program| owner.ends_with(&format!(":{}", program.daemon.pid()));
        let index = self.programs.iter().position(is_owner).ok_or_else(|| format!("{owner} is unknown"))?;
        Ok((index, number(&holder["token"])?))
    }

    fn await_elected(&self, after_token: u64) -> Res<(usize, u64)> {
        eventually("a scheduler is elected", || {
            let (index, token) = self.elected()?;
            ensure(token > after_token, || format!("the token is still {token}")).map(|()| (index, token))
        })
    }

    fn collection(&self) -> Res<Value> {
        let list = self.ring.query(0, &["collection", "list"])?;
        let control = list["collections"].as_array().into_iter().flatten().find(|c| c["name"] == "control");
        control.cloned().ok_or_else(|| format!("the collection is not in {list}"))
    }

    fn collection_leader(&self) -> Res<usize> {
        eventually("the collection has a leader", || {
            let address = &self.collection()?["leader"]["address"];
            let is_leader = |index: &usize| *address == format!("{}:{OVERLAY_PORT}", self.ring.ip(*index));
            (0..NODES).find(is_leader).ok_or_else(|| format!("{address} is unknown"))
        })
    }

    fn disturb_workers(&mut self, role: Role) -> Res<()> {
        self.kill(self.running(role)?)?;
        self.start(role)?;
        self.await_progress(&format!("the kill of a {role:?}"))?;

        let index = self.running(role)?;
        self.signal(index, "STOP")?;
        let log = self.programs[index].daemon.log();
        let name = log.lines().rev().find_map(|line| Some(line.split_once("working as ")?.1));
        self.await_no_keys(name.ok_or_else(|| format!("the worker has no name: {log}"))?)?;
        self.signal(index, "CONT")?;
        eventually("the worker returns", || {
            self.check_programs()?;
            let has_returned = self.count_in_log(index, "working as ") > log.matches("working as ").count();
            ensure(has_returned, || self.programs[index].daemon.log())
        })?;
        self.await_progress(&format!("the pause of a {role:?}"))
    }

    fn disturb_schedulers(&mut self) -> Res<()> {
        let (index, token) = self.await_elected(0)?;
        self.kill(index)?;
        self.start(Role::Scheduler)?;
        self.await_elected(token)?;
        self.await_progress("the kill of the scheduler")?;

        // A read that the pause has interrupted may fail, and the scheduler then never tries to write.
        for _ in 0..3 {
            let (index, token) = eventually("the scheduler has its jobs", || {
                let (index, token) = self.elected()?;
                let has_begun = self.count_in_log(index, &format!("elected with the token {token}\n")) > 0;
                ensure(has_begun, || "it is listing them".to_owned()).map(|()| (index, token))
            })?;
            let counts = |site: &Site| {
                ["starting again", "after KV-CON-002"].map(|part| site.count_in_log(index, part))
            };
            self.signal(index, "STOP")?;
            let [restarts, refusals] = counts(self);
            self.await_elected(token)?;
            self.signal(index, "CONT")?;
            eventually("the deposed scheduler starts again", || {
                self.supply(200)?;
                self.check_programs()?;
                ensure(counts(self)[0] > restarts, || self.programs[index].daemon.log())
            })?;
            self.await_progress("the pause of the scheduler")?;
            if counts(self)[1] > refusals {
                return Ok(());
            }
        }
        Err("no deposed scheduler was refused".to_owned())
    }

    fn disturb_consumer(&mut self) -> Res<()> {
        self.kill(self.running(Role::Consumer)?)?;
        self.supply(OUTBOX_EVENTS_MAX + 100)?;
        eventually("the outbox fills", || {
            let events = self.count_keys("outbox/")?;
            ensure(events >= OUTBOX_EVENTS_FULL, || format!("it has {events} events"))
        })?;
        self.await_no_keys("claim/")?;
        self.start(Role::Consumer)?;
        self.await_results(self.delivered().len() + OUTBOX_EVENTS_FULL)?;
        self.await_progress("the kill of the consumer")
    }

    fn disturb_node(&mut self, fault: Fault, index: usize, what: &str) -> Res<()> {
        self.ring.inject(fault, index)?;
        if fault == Fault::Pause {
            sleep(NODE_PAUSE);
        }
        self.await_progress(&format!("a {fault:?} of {what}"))?;
        self.ring.recover(fault, index)?;
        self.await_progress("its return")
    }

    /// Compares a figure that each node reports in its status.
    fn check_balance(&self, figure: &str) -> Res<()> {
        let read = |index| number(&self.ring.query(index, &["status"])?[figure]);
        let figures: Vec<u64> = (0..NODES).map(read).collect::<Res<_>>()?;
        let mean = figures.iter().sum::<u64>() / u64::try_from(NODES).map_err(|e| e.to_string())?;
        let percent = (figures.iter().max().unwrap_or(&0) * 100).div_ceil(mean);
        println!("the nodes have {figures:?} {figure}, and the fullest has {percent} % of the mean");
        ensure(percent <= FULLEST_PERCENT_OF_MEAN_MAX, || format!("the nodes' {figure} are unequal"))
    }

    fn check_sizes(&self) -> Res<()> {
        let bytes = number(&self.collection()?["bytes"])?;
        println!("the collection has {bytes} bytes with its history");
        ensure(bytes <= COLLECTION_BYTES_MAX, || "the collection is too large".to_owned())?;
        self.check_balance("keys")?;
        if self.submitted >= JOBS_FOR_EQUAL_BYTES {
            self.check_balance("bytes")?;
        }
        Ok(())
    }
}

/// The collection, as the revisions of a watch have changed it.
#[derive(Default)]
struct History {
    /// The tokens of the schedulers that hold the lock or wait for it, by their keys.
    candidates: BTreeMap<String, u64>,
    /// The tokens with which jobs were assigned.
    tokens: BTreeSet<u64>,
    /// The workers that each job was assigned to, in order.
    workers: BTreeMap<String, Vec<String>>,
    claimed: BTreeSet<String>,
    finished: BTreeSet<String>,
    events: Vec<Event>,
    outbox_events: usize,
}

impl History {
    fn replay(log: &str) -> Res<History> {
        let mut history = History::default();
        for line in log.lines().filter(|line| line.starts_with('{')) {
            history.apply(&json(line)?).map_err(|why| format!("{why}: {line}"))?;
        }
        Ok(history)
    }

    fn apply(&mut self, change: &Value) -> Res<()> {
        let revision = number(&change["revision"])?;
        let events = change["events"].as_array().ok_or("there are no events")?;
        for event in events {
            let (key, value) = (text(&event["key"])?, &event["value"]);
            match (key.split_once('/'), event["deleted"] == true) {
                (Some(("scheduler", _)), false) => drop(self.candidates.insert(key.to_owned(), revision)),
                (Some(("scheduler", _)), true) => drop(self.candidates.remove(key)),
                (Some(("claim", job)), false) => self.claim(job, value)?,
                (Some(("claim", job)), true) => drop(self.claimed.remove(job)),
                (Some(("outbox", job)), false) => {
                    let claim = format!("claim/{job}");
                    let is_released = events.iter().any(|e| e["key"] == claim && e["deleted"] == true);
                    ensure(is_released, || format!("{job} was finished without releasing a claim"))?;
                    ensure(self.finished.insert(job.to_owned()), || format!("{job} was finished twice"))?;
                    self.events.push(Event {
                        revision,
                        job: job.to_owned(),
                        result: number(&value["result"])?,
                    });
                    self.outbox_events += 1;
                    ensure(self.outbox_events <= OUTBOX_EVENTS_MAX, || "the outbox is too large".to_owned())?;
                }
                (Some(("outbox", _)), true) => self.outbox_events -= 1,
                _ => {}
            }
        }
        Ok(())
    }

    fn claim(&mut self, job: &str, claim: &Value) -> Res<()> {
        let (token, holder) = (number(&claim["token"])?, self.candidates.values().min());
        ensure(holder == Some(&token), || format!("a deposed scheduler wrote while {holder:?} led"))?;
        ensure(self.tokens.last() <= Some(&token), || "the token went back".to_owned())?;
        ensure(!self.finished.contains(job), || format!("{job} was assigned after its end"))?;
        ensure(self.claimed.insert(job.to_owned()), || format!("{job} has two claims"))?;
        self.tokens.insert(token);
        self.workers.entry(job.to_owned()).or_default().push(text(&claim["worker"])?.to_owned());
        Ok(())
    }

    /// Checks that a plain key shows exactly the commits that the collection shows.
    fn check_job(&self, key: &str, job: &Value) -> Res<()> {
        let workers = self.workers.get(key).map_or(&[][..], Vec::as_slice);
        let (state, result) = match (self.finished.contains(key), workers) {
            (true, _) => ("done", Some(number(&job["number"])?.pow(2))),
            (false, []) => ("queued", None),
            (false, _) => ("running", None),
        };
        let agrees = job["state"] == state
            && job["result"].as_u64() == result
            && job["attempts"] == workers.len()
            && job["worker"].as_str() == workers.last().map(String::as_str);
        ensure(agrees, || format!("{key} is {job}, but should be {state} after the claims of {workers:?}"))
    }

    /// Checks that the faults have had their effects.
    fn check_coverage(&self) -> Res<()> {
        println!("{} schedulers have assigned jobs", self.tokens.len());
        ensure(self.tokens.len() >= 3, || format!("only the tokens {:?} were used", self.tokens))?;
        ["worker/python-", "worker/go-"].into_iter().try_for_each(|kind| {
            let (mut finished, mut lost) = (0, 0);
            for job in &self.finished {
                let (last, earlier) = self.workers[job].split_last().ok_or("a job has no worker")?;
                finished += usize::from(last.starts_with(kind));
                lost += earlier.iter().filter(|worker| worker.starts_with(kind)).count();
            }
            println!("{kind}* has finished {finished} jobs, and lost {lost} that another has finished");
            ensure(finished > 0 && lost > 0, || format!("{kind}* has not both finished and lost jobs"))
        })
    }
}

/// Stops the workers, and compares the three records of their work.
fn check_results(site: &mut Site, watch: &Daemon) -> Res<usize> {
    for role in [Role::PythonWorker, Role::GoWorker] {
        while let Ok(index) = site.running(role) {
            site.kill(index)?;
        }
    }
    site.await_no_keys("worker/")?;
    site.await_no_keys("outbox/")?;
    site.check_programs()?;
    site.ring.administer(&["put", "end", "now", "--collection", "control"])?;
    eventually("the watch has every revision", || {
        ensure(watch.log().contains(r#""key":"end""#), || watch.explain("it lacks the last one"))
    })?;

    let (history, delivered) = (History::replay(&watch.log())?, site.delivered());
    ensure(delivered == history.events, || {
        let difference = delivered.iter().zip(&history.events).find(|(got, wanted)| got != wanted);
        format!("{} of {} events were delivered: {difference:?}", delivered.len(), history.events.len())
    })?;
    let listing = site.ring.administer(&["ls", "job/", "--values"])?;
    let mut results = BTreeMap::new();
    for line in listing.lines() {
        let (key, value) = line.split_once('\t').ok_or_else(|| format!("{line} has no value"))?;
        let job = json(value)?;
        history.check_job(key, &job)?;
        results.insert(key, job["result"].as_u64());
    }
    ensure(results.len() == site.submitted, || {
        format!("{} of {} jobs exist", results.len(), site.submitted)
    })?;
    let wrong = delivered.iter().find(|event| results.get(event.job.as_str()) != Some(&Some(event.result)));
    ensure(wrong.is_none(), || format!("{wrong:?} differs from its job"))?;
    history.check_coverage().map(|()| delivered.len())
}

pub(crate) fn faults() -> Res<()> {
    let jobs = parameter("WIRE_TEST_JOBS")?.unwrap_or(JOBS_DEFAULT);
    let seconds = parameter("WIRE_TEST_JOBS_SECONDS")?.and_then(|seconds| u64::try_from(seconds).ok());
    let go_worker = build_go("worker", &[workspace().join("examples/scheduler/worker.go")])?;
    let ring = Ring::processes(NODES).timeout(TIMEOUT).start_durable(&scratch("data")?)?;
    ring.administer(&["collection", "quota", "control", &QUOTA_BYTES.to_string()])?;
    ring.administer(&["index", "add", "state", "--prefix", "job/"])?;
    let mut command = bare_command()?;
    command.args(["watch", "--collection", "control", "-o", "json"]);
    let watch = Daemon::start("watch", command.env("KVNODE_ENDPOINT", ring.endpoints().join(",")))?;
    eventually("the watch begins", || ensure(watch.log().contains("watching from"), || watch.log()))?;

    let (mut site, began) = (Site { programs: Vec::new(), ring, go_worker, submitted: 0 }, Instant::now());
    site.submit(jobs)?;
    println!("{jobs} jobs were submitted in {} s", began.elapsed().as_secs());
    let began = Instant::now();
    for role in [Role::Scheduler, Role::PythonWorker, Role::GoWorker] {
        site.start(role)?;
        site.start(role)?;
    }
    site.start(Role::Consumer)?;
    site.await_progress("the start")?;

    site.disturb_workers(Role::PythonWorker)?;
    site.disturb_workers(Role::GoWorker)?;
    site.disturb_schedulers()?;
    site.disturb_consumer()?;
    for fault in [Fault::Kill, Fault::Pause] {
        site.disturb_node(fault, site.collection_leader()?, "the collection's leader")?;
        let replicas = site.ring.replicas("control")?;
        let other = (0..NODES).find(|index| !replicas.contains(index)).ok_or("all nodes are replicas")?;
        site.disturb_node(fault, other, "a node with only jobs")?;
    }

    let has_time = || seconds.is_none_or(|seconds| began.elapsed().as_secs() < seconds);
    while has_time() && site.delivered().len() < site.submitted {
        site.await_results(site.submitted.min(site.delivered().len() + 200))?;
    }
    let elapsed = began.elapsed();
    let finished = check_results(&mut site, &watch)?;
    println!("{finished} of {} jobs were finished in {} s", site.submitted, elapsed.as_secs());
    site.check_sizes()
}
