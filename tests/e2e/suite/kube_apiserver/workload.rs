//! A writer that creates and deletes ConfigMaps, and an API watch that must report its writes.
//!
//! The writer makes one call at a time and never repeats one, so the order of its acknowledged writes is the
//! order in which the watch must report them. A failed call may or may not have taken effect, and is left out
//! of the checks.

use super::server::{Api, Read, TIMEOUT};
use harness::Res;
use harness::daemon::Daemon;
use harness::poll::{ensure, until};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

pub(crate) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// kube-apiserver sends its calls to the nodes in turn, so this many reach each node more than once.
const WRITES_PER_WAIT: usize = 6;

/// A write, as a watch event names it: `ADDED` or `DELETED`, and the object's name.
type Write = (String, String);

/// What the acknowledged writes of all workloads imply.
#[derive(Default)]
pub(crate) struct History {
    present: BTreeSet<String>,
    deleted: BTreeSet<String>,
}

impl History {
    /// Checks that no acknowledged creation or deletion was lost.
    pub(crate) fn verify(&self) -> Res<()> {
        self.verify_at(Api::DEFAULT)
    }

    pub(crate) fn verify_at(&self, api: Api) -> Res<()> {
        let names = until("a list", TIMEOUT, || api.list(CONFIG_MAPS, Read::Consistent))?.names;
        let lost: Vec<_> = self.present.difference(&names).collect();
        ensure(lost.is_empty(), || format!("acknowledged objects are lost: {lost:?}"))?;
        let resurrected: Vec<_> = self.deleted.intersection(&names).collect();
        ensure(resurrected.is_empty(), || format!("deleted objects are listed: {resurrected:?}"))
    }
}

/// What a workload saw.
pub(crate) struct Report {
    acknowledged: Vec<Write>,
    /// Objects that were created, and that no call tried to delete.
    kept: Vec<String>,
    elapsed: Duration,
    pub(crate) failures: Vec<String>,
    /// When each call began, and its error if it failed.
    pub(crate) calls: Vec<(Instant, Res<()>)>,
    /// The server ended the watch, which tells a client to list again.
    pub(crate) watch_ended: bool,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (writes, failures) = (self.acknowledged.len(), self.failures.len());
        let watch = if self.watch_ended { "was ended" } else { "saw them all" };
        write!(f, "{:.1?}, {failures} failed calls, {writes} writes; the watch {watch}", self.elapsed)
    }
}

#[derive(Default)]
struct Progress {
    writes: AtomicUsize,
    stop: AtomicBool,
}

/// A running writer and watch. If a test fails, the writer ends with the test's process.
pub(crate) struct Workload {
    watch: Daemon,
    writer: JoinHandle<Report>,
    progress: Arc<Progress>,
}

impl Workload {
    /// Starts both, and waits until the watch reports a write. Names of objects begin with `prefix`.
    pub(crate) fn start(prefix: &str, call_timeout: Duration) -> Res<Workload> {
        Workload::start_paced(prefix, call_timeout, Duration::ZERO)
    }

    /// The same, with a pause before each object.
    pub(crate) fn start_paced(prefix: &str, call_timeout: Duration, pause: Duration) -> Res<Workload> {
        Workload::start_at(Api::DEFAULT, prefix, call_timeout, pause)
    }

    /// The same, at one of several APIs.
    pub(crate) fn start_at(api: Api, prefix: &str, call_timeout: Duration, pause: Duration) -> Res<Workload> {
        let version = until("a list", TIMEOUT, || api.list(CONFIG_MAPS, Read::Consistent))?.resource_version;
        let mut command = api.curl(&format!("{CONFIG_MAPS}?watch=true&resourceVersion={version}"));
        let watch = Daemon::start("kube-watch", command.arg("--no-buffer"))?;
        let progress = Arc::new(Progress::default());
        let (prefix, shared) = (prefix.to_owned(), Arc::clone(&progress));
        let writer = std::thread::spawn(move || write(api, &prefix, call_timeout, pause, &shared));
        until("the first watch event", TIMEOUT, || ensure(!events(&watch).is_empty(), || watch.log()))?;
        Ok(Workload { watch, writer, progress })
    }

    /// Waits until several more writes are acknowledged.
    pub(crate) fn wait_for_writes(&self) -> Res<()> {
        let writes = || self.progress.writes.load(Ordering::Relaxed);
        let before = writes();
        until("writes continue", TIMEOUT, || {
            let more = writes() - before;
            ensure(more >= WRITES_PER_WAIT, || format!("{more} were acknowledged"))
        })
    }

    /// Stops the writer. Checks that the watch reported its writes in order, once each, and either all of
    /// them or all up to the point at which the server ended the watch.
    pub(crate) fn finish(self, history: &mut History) -> Res<Report> {
        let Workload { mut watch, writer, progress } = self;
        progress.stop.store(true, Ordering::Relaxed);
        let mut report = writer.join().map_err(|_| "the writer panicked")?;
        let expected = &report.acknowledged;
        let seen = until("the watch reports the last write, or ends", TIMEOUT, || {
            report.watch_ended = !watch.is_running();
            let seen: Vec<Write> = events(&watch).into_iter().filter(|e| expected.contains(e)).collect();
            let is_over = report.watch_ended || seen.last() == expected.last();
            ensure(is_over, || format!("it is silent after {} of {} writes", seen.len(), expected.len()))?;
            Ok(seen)
        })?;
        ensure(expected.starts_with(&seen), || format!("the watch reported {seen:?} for {expected:?}"))?;
        history.present.extend(report.kept.iter().cloned());
        let deletions = expected.iter().filter(|(kind, _)| kind == "DELETED");
        history.deleted.extend(deletions.map(|(_, name)| name.clone()));
        Ok(report)
    }
}

/// Creates objects until it is stopped, and deletes every second one.
fn write(api: Api, prefix: &str, timeout: Duration, pause: Duration, progress: &Progress) -> Report {
    let started = Instant::now();
    let (mut acknowledged, mut kept, mut calls) = (Vec::new(), Vec::new(), Vec::new());
    let mut record = |kind: &str, name: &str, request: &dyn Fn() -> Res<Value>| {
        let (began, result) = (Instant::now(), request().map(drop));
        let is_acknowledged = result.is_ok();
        if is_acknowledged {
            acknowledged.push((kind.to_owned(), name.to_owned()));
            progress.writes.fetch_add(1, Ordering::Relaxed);
        }
        calls.push((began, result));
        is_acknowledged
    };
    for number in (0u32..).take_while(|_| !progress.stop.load(Ordering::Relaxed)) {
        std::thread::sleep(pause);
        let name = format!("{prefix}-{number}");
        let object = json!({ "metadata": { "name": name } });
        if !record("ADDED", &name, &|| api.call("POST", CONFIG_MAPS, Some(&object), timeout)) {
            continue;
        }
        if number % 2 == 0 {
            kept.push(name);
        } else {
            record("DELETED", &name, &|| api.call("DELETE", &format!("{CONFIG_MAPS}/{name}"), None, timeout));
        }
    }
    let failures = calls.iter().filter_map(|(_, result)| result.clone().err()).collect();
    Report { acknowledged, kept, elapsed: started.elapsed(), failures, calls, watch_ended: false }
}

/// The events that a watch has printed so far, one per line.
fn events(watch: &Daemon) -> Vec<Write> {
    let event = |line: &str| {
        let event: Value = serde_json::from_str(line).ok()?;
        Some((event["type"].as_str()?.to_owned(), event["object"]["metadata"]["name"].as_str()?.to_owned()))
    };
    watch.log().lines().filter_map(event).collect()
}
