//! The collection workload: writes, leases and watches that last for a whole run.
//!
//! Invariants:
//! 1. No response has a lower revision than one that a client saw before the request.
//! 2. A watch resumes after every fault. It delivers each acknowledged write once, in order and at its
//!    revision, and none that was reported as not applied. So does a new watch that replays the history at
//!    the end.
//! 3. The keys at the end are exactly those that the watch's events lead to.
//! 4. A lease keeps its key until it is revoked or expires. One that is not renewed does expire, and not
//!    early.

mod clients;
mod ledger;

use crate::campaign::{Campaign, RECOVERY_TIMEOUT};
use client::{Client, Page, Revision, Span};
use clients::{EXPIRING, Subject, Writer};
use harness::Res;
use harness::poll::{ensure, until};
use ledger::{LeaseState, Ledger};
use sim::rng::{RngStream, SimRng};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// Each collection is in one partition, so several are needed to involve all nodes.
const COLLECTIONS: usize = 3;
const WRITERS: usize = 2;
const WATCHES: usize = 2;
/// A short deadline keeps the client's backoff short, so that watches resume before the next fault.
const DEADLINE: Duration = Duration::from_secs(1);
/// The ring compacts history after an hour, so a longer run cannot replay it.
const REPLAY_AGE_MAX: Duration = Duration::from_mins(50);

/// The running workload.
#[derive(Debug)]
pub(crate) struct Collections {
    subjects: Vec<Arc<Subject>>,
    writers: Vec<JoinHandle<()>>,
    watchers: Vec<JoinHandle<()>>,
    began: Instant,
}

impl Collections {
    pub(crate) fn start(campaign: &mut Campaign) -> Res<Collections> {
        let granted = campaign.workload_counter("leases granted");
        let delivered = campaign.workload_counter("revisions delivered to watches");
        let (mut subjects, mut writers, mut watchers) = (Vec::new(), Vec::new(), Vec::new());
        for number in 0..COLLECTIONS {
            let ledger = Mutex::new(Ledger { watches: vec![Vec::new(); WATCHES], ..Ledger::default() });
            let subject =
                Arc::new(Subject { name: format!("chaos-{number}"), ledger, stop: AtomicBool::new(false) });
            for index in 0..WATCHES {
                let mut endpoints = campaign.fleet.endpoints();
                endpoints.rotate_left((number + index) % campaign.fleet.len());
                let watch = until("a watch opens", RECOVERY_TIMEOUT, || {
                    let opening = async {
                        let builder =
                            Client::builder(endpoints.clone()).deadline(DEADLINE).route_to_leader(false);
                        builder.connect().await?.collection(&subject.name).watch(Span::all(), None).await
                    };
                    campaign.runtime.block_on(opening).map_err(|e| e.to_string())
                })?;
                watchers.push(campaign.runtime.spawn(Arc::clone(&subject).watch(
                    index,
                    watch,
                    delivered.clone(),
                )));
            }
            for writer_index in (0..).take(WRITERS) {
                let writer = Writer {
                    writer_index,
                    subject: Arc::clone(&subject),
                    endpoints: campaign.fleet.node_endpoints.clone(),
                    draw: SimRng::new(campaign.draw.bits(), RngStream::Workload),
                    granted: granted.clone(),
                };
                writers.push(campaign.runtime.spawn(writer.run()));
            }
            subjects.push(subject);
        }
        Ok(Collections { subjects, writers, watchers, began: Instant::now() })
    }

    pub(crate) fn stop_writers(&self) {
        self.subjects.iter().for_each(|subject| subject.stop.store(true, Ordering::Relaxed));
    }

    /// Stops the clients, checks the invariants, and records a failure if one is broken.
    pub(crate) fn finish(self, campaign: &mut Campaign) {
        println!("checking the collections");
        self.stop_writers();
        let runtime = Arc::clone(&campaign.runtime);
        let panics = self.writers.into_iter().filter_map(|writer| runtime.block_on(writer).err());
        let mut problems: Vec<String> = panics.map(|e| e.to_string()).collect();
        for subject in &self.subjects {
            let can_replay = self.began.elapsed() < REPLAY_AGE_MAX;
            let checked = check(&runtime, campaign.fleet.endpoints(), subject, can_replay);
            let mut ledger = subject.ledger();
            campaign.tally.count("writes to collections", u64::try_from(ledger.writes.len()).unwrap_or(0));
            // One loss causes many violations of each kind.
            ledger.violations.sort();
            ledger.violations.dedup_by_key(|violation| violation.replace(|c: char| c.is_ascii_digit(), ""));
            let found = ledger.violations.iter().cloned().chain(checked.unwrap_or_else(|e| vec![e]));
            problems.extend(found.map(|problem| format!("collection {}: {problem}", subject.name)));
        }
        self.watchers.iter().for_each(JoinHandle::abort);
        if !problems.is_empty() {
            campaign.fail(campaign.tally.rounds, &problems.join("\n"));
        }
    }
}

/// Returns the broken invariants of a collection that is no longer written, or an error if it cannot be read.
fn check(runtime: &Runtime, endpoints: Vec<String>, subject: &Subject, can_replay: bool) -> Res<Vec<String>> {
    let kv = runtime.block_on(Client::connect(endpoints)).map_err(|e| e.to_string())?;
    let page = final_state(runtime, &kv, subject)?;
    let leases = subject.ledger().leases.clone();
    for (lease, _) in leases.into_values().filter(|(_, state)| *state == LeaseState::Held) {
        match runtime.block_on(subject.renew(&kv, lease)) {
            Ok(()) | Err(client::Error::NotFound(_)) => {}
            Err(e) => return Err(format!("lease {lease} cannot be renewed: {e}")),
        }
    }
    let caught_up = until("the watches deliver the last write", RECOVERY_TIMEOUT, || {
        let ledger = subject.ledger();
        let positions: Vec<u64> = ledger.watches.iter().map(|w| w.last().map_or(0, |r| r.revision)).collect();
        let is_over = !ledger.violations.is_empty() || positions.iter().all(|at| *at >= page.revision);
        ensure(is_over, || format!("they are at {positions:?} of {}", page.revision))
    });
    let replayed = can_replay.then(|| runtime.block_on(replay(&kv, &subject.name, page.revision)));

    let ledger = subject.ledger();
    let check_watch = |name: &str, delivered: &[Revision]| {
        ledger.check_watch(delivered, &page.items).map_err(|e| format!("{name}: {e}"))
    };
    let mut results = vec![caught_up, ledger.check_leases(&page.items).map_err(|e| format!("leases: {e}"))];
    results.extend(ledger.watches.iter().map(|delivered| check_watch("a watch", delivered)));
    results.extend(replayed.map(|delivered| check_watch("the replayed history", &delivered?)));
    Ok(results.into_iter().filter_map(Result::err).collect())
}

/// Waits until the short leases have expired, and returns all keys at the revision of one last write.
fn final_state(runtime: &Runtime, kv: &Client, subject: &Subject) -> Res<Page> {
    let list = |span| runtime.block_on(kv.collection(&subject.name).list(span)).map_err(|e| e.to_string());
    let mut attempt = 0;
    until("leases that are not renewed expire", RECOVERY_TIMEOUT, || {
        let left = list(Span::prefix(EXPIRING))?.items;
        ensure(left.is_empty(), || format!("these keys are left: {left:?}"))?;
        attempt += 1;
        let writing = subject.put(kv, "last", format!("last.{attempt}"), 0);
        let (revision, page) = (runtime.block_on(writing).map_err(|e| e.to_string())?, list(Span::all())?);
        ensure(page.revision == revision, || "the collection is still changing".to_owned()).map(|()| page)
    })
}

/// The history up to revision `last`, from a new watch.
async fn replay(kv: &Client, name: &str, last: u64) -> Res<Vec<Revision>> {
    let reading = async {
        let mut watch = kv.collection(name).watch(Span::all(), Some(1)).await?;
        let mut delivered = Vec::new();
        while watch.position() <= last {
            delivered.push(watch.next().await?);
        }
        Ok::<_, client::Error>(delivered)
    };
    match tokio::time::timeout(RECOVERY_TIMEOUT, reading).await {
        Ok(delivered) => delivered.map_err(|e| format!("the history cannot be replayed: {e:?}")),
        Err(_) => Err(format!("the history does not reach revision {last}")),
    }
}
