//! Writers that record acknowledged writes, and check that none is lost.
//!
//! Each writer has its own keys and writes increasing numbers to them, one operation at a time. A read may
//! therefore return only the last acknowledged number or one whose outcome is unknown.
//!
//! Invariants:
//! 1. A number that was reported as not applied is never read.
//! 2. A number below the last acknowledged or read one is read only if its own outcome is unknown.
//! 3. Every key that was ever acknowledged is read at the end, through every given node.

use crate::Res;
use crate::poll::until;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The three outcomes of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The write was applied exactly once.
    Done,
    /// The write was not applied and never will be.
    NotDone(String),
    /// The write may have been applied, or may still be.
    Unknown(String),
}

/// A client that is connected to one node.
pub trait Client: Send {
    /// Writes text.
    fn put(&mut self, key: &str, value: &str) -> WriteOutcome;
    /// Reads text.
    fn get(&mut self, key: &str) -> Res<Option<String>>;
}

/// Makes a client for an endpoint.
pub type Connect = Arc<dyn Fn(&str) -> Box<dyn Client> + Send + Sync>;

/// What a writer knows of one of its keys.
#[derive(Clone, Debug, Default)]
struct KeyExpectation {
    /// The highest number acknowledged or read.
    confirmed: u64,
    /// Numbers whose outcome is not known.
    unknown: BTreeSet<u64>,
}

impl KeyExpectation {
    fn check(&mut self, key: &str, read: Option<&str>) -> Res<()> {
        let Some(text) = read else {
            return if self.confirmed == 0 {
                Ok(())
            } else {
                Err(format!("{key} is missing, but held {}", self.confirmed))
            };
        };
        let number: u64 = text.parse().map_err(|_| format!("{key} holds {text:?}, which no writer wrote"))?;
        if number != self.confirmed && !self.unknown.contains(&number) {
            return Err(format!(
                "{key} holds {number}; acknowledged or read: {}, unknown: {:?}",
                self.confirmed, self.unknown
            ));
        }
        self.confirmed = self.confirmed.max(number);
        Ok(())
    }
}

/// What the writers saw.
#[derive(Debug, Default)]
pub struct LoadReport {
    known: BTreeMap<String, KeyExpectation>,
    acknowledged_at: Vec<Instant>,
    /// Reads that were answered.
    pub reads: u64,
    /// Operations that failed, with the endpoint and the reason.
    pub failures: Vec<(String, String)>,
    /// Consistency violations that the writers observed.
    pub violations: Vec<String>,
}

impl LoadReport {
    /// Writes acknowledged.
    pub fn writes(&self) -> usize {
        self.acknowledged_at.len()
    }

    /// The longest time between `from` and `to` during which no write was acknowledged.
    pub fn longest_gap(&self, from: Instant, to: Instant) -> Duration {
        let mut at: Vec<Instant> =
            self.acknowledged_at.iter().copied().filter(|t| *t > from && *t < to).collect();
        at.extend([from, to]);
        at.sort_unstable();
        at.windows(2).map(|w| w[1].saturating_duration_since(w[0])).max().unwrap_or_default()
    }

    /// Reads every key through every endpoint; an error names what is missing or wrong.
    pub fn verify(&mut self, connect: &Connect, endpoints: &[String]) -> Res<()> {
        let mut wrong = std::mem::take(&mut self.violations);
        for endpoint in endpoints {
            let mut client = connect(endpoint);
            for (key, known) in &mut self.known {
                let read = until(&format!("{key} is read at {endpoint}"), Duration::from_secs(15), || {
                    client.get(key)
                })?;
                if let Err(e) = known.check(key, read.as_deref()) {
                    wrong.push(format!("at {endpoint}: {e}"));
                }
            }
        }
        match wrong.len() {
            0 => Ok(()),
            n => Err(format!("{n} violations, the first: {}", wrong[..n.min(5)].join("; "))),
        }
    }

    fn merge(&mut self, other: LoadReport) {
        self.known.extend(other.known);
        self.acknowledged_at.extend(other.acknowledged_at);
        self.reads += other.reads;
        self.failures.extend(other.failures);
        self.violations.extend(other.violations);
    }
}

/// Running writers. Dropping the value stops them.
pub struct Load {
    stop: Arc<AtomicBool>,
    endpoints: Arc<Mutex<Vec<String>>>,
    writers: Vec<JoinHandle<LoadReport>>,
}

impl Load {
    /// Starts `writers` writers with `keys` keys each, prefixed with `name`. They use the endpoints
    /// round-robin.
    pub fn start(name: &str, connect: &Connect, endpoints: &[String], writers: usize, keys: u64) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let shared = Arc::new(Mutex::new(endpoints.to_vec()));
        let writers = (0..writers)
            .map(|w| {
                let writer = Writer {
                    prefix: format!("{name}-{w}"),
                    keys,
                    first: w,
                    connect: connect.clone(),
                    endpoints: shared.clone(),
                    stop: stop.clone(),
                    clients: BTreeMap::new(),
                    report: LoadReport::default(),
                };
                std::thread::spawn(move || writer.run())
            })
            .collect();
        Load { stop, endpoints: shared, writers }
    }

    /// From now on these endpoints are used.
    pub fn use_endpoints(&self, endpoints: &[String]) {
        *self.endpoints.lock().unwrap_or_else(PoisonError::into_inner) = endpoints.to_vec();
    }

    /// Stops the writers and returns their merged report.
    pub fn finish(mut self) -> Res<LoadReport> {
        self.stop.store(true, Ordering::Relaxed);
        let mut report = LoadReport::default();
        for writer in self.writers.drain(..) {
            report.merge(writer.join().map_err(|_| "a writer panicked".to_owned())?);
        }
        Ok(report)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for writer in self.writers.drain(..) {
            // A panic of a writer was printed where it happened.
            let _ = writer.join();
        }
    }
}

struct Writer {
    prefix: String,
    keys: u64,
    first: usize,
    connect: Connect,
    endpoints: Arc<Mutex<Vec<String>>>,
    stop: Arc<AtomicBool>,
    clients: BTreeMap<String, Box<dyn Client>>,
    report: LoadReport,
}

impl Writer {
    fn run(mut self) -> LoadReport {
        let mut number = 0u64;
        while !self.stop.load(Ordering::Relaxed) {
            number += 1;
            let key = format!("{}-{}", self.prefix, number % self.keys);
            self.write(&key, number);
            if number.is_multiple_of(4) {
                self.read(&key, number);
            }
        }
        self.report
    }

    fn endpoint(&mut self, sequence: u64) -> String {
        let endpoints = self.endpoints.lock().unwrap_or_else(PoisonError::into_inner);
        // An unused blocking client does not drive its connection, so a leaving node would wait for it.
        self.clients.retain(|endpoint, _| endpoints.contains(endpoint));
        let at = self.first.wrapping_add(usize::try_from(sequence).unwrap_or(0)) % endpoints.len();
        endpoints[at].clone()
    }

    fn write(&mut self, key: &str, number: u64) {
        let endpoint = self.endpoint(number);
        let connect = &self.connect;
        let client = self.clients.entry(endpoint.clone()).or_insert_with(|| connect(&endpoint));
        let known = self.report.known.entry(key.to_owned()).or_default();
        match client.put(key, &number.to_string()) {
            WriteOutcome::Done => {
                known.confirmed = number;
                self.report.acknowledged_at.push(Instant::now());
            }
            WriteOutcome::NotDone(reason) => self.report.failures.push((endpoint, reason)),
            WriteOutcome::Unknown(reason) => {
                known.unknown.insert(number);
                self.report.failures.push((endpoint, reason));
            }
        }
    }

    fn read(&mut self, key: &str, number: u64) {
        let endpoint = self.endpoint(number + 1);
        let connect = &self.connect;
        let client = self.clients.entry(endpoint.clone()).or_insert_with(|| connect(&endpoint));
        match client.get(key) {
            Ok(read) => {
                self.report.reads += 1;
                let known = self.report.known.entry(key.to_owned()).or_default();
                if let Err(e) = known.check(key, read.as_deref()) {
                    self.report.violations.push(format!("at {endpoint}: {e}"));
                }
            }
            Err(reason) => self.report.failures.push((endpoint, reason)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(confirmed: u64, open: &[u64]) -> KeyExpectation {
        KeyExpectation { confirmed, unknown: open.iter().copied().collect() }
    }

    #[test]
    fn a_lost_write_is_noticed() {
        assert!(known(7, &[]).check("k", None).is_err());
        assert!(known(7, &[]).check("k", Some("6")).is_err());
        assert!(known(0, &[3]).check("k", None).is_ok());
    }

    #[test]
    fn a_read_may_return_an_unknown_write_but_not_an_unwritten_value() {
        assert!(known(7, &[8]).check("k", Some("7")).is_ok());
        assert!(known(7, &[8]).check("k", Some("8")).is_ok());
        assert!(known(7, &[8]).check("k", Some("9")).is_err());
        assert!(known(7, &[8]).check("k", Some("other")).is_err());
    }

    #[test]
    fn reads_never_go_back_in_time() {
        let mut k = known(7, &[8]);
        assert!(k.check("k", Some("8")).is_ok());
        assert!(k.check("k", Some("7")).is_err());
    }

    #[test]
    fn the_longest_gap_counts_from_the_beginning_to_the_end() {
        let t = Instant::now();
        let at = |ms| t + Duration::from_millis(ms);
        let report = LoadReport { acknowledged_at: vec![at(100), at(150), at(400)], ..LoadReport::default() };
        assert_eq!(report.longest_gap(t, at(500)), Duration::from_millis(250));
        assert_eq!(report.longest_gap(t, at(1000)), Duration::from_millis(600));
    }
}
