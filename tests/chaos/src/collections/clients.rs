//! The writers and watchers of one collection.

use super::ledger::{LeaseState, Ledger, WriteOutcome};
use crate::campaign::Counter;
use crate::endpoint::NodeEndpoints;
use client::{Client, Edit, Error, Outcome, Range, Span, Value, Watch, v1};
use sim::rng::SimRng;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The prefix of the keys whose leases expire during the run.
pub(super) const EXPIRING: &str = "expiring-";
const SHORT_TTL: Duration = Duration::from_secs(1);
const LONG_TTL: Duration = Duration::from_hours(24);
const PLAIN_KEYS: u64 = 8;

/// What the clients of one collection share.
#[derive(Debug)]
pub(super) struct Subject {
    pub(super) name: String,
    pub(super) ledger: Mutex<Ledger>,
    pub(super) stop: AtomicBool,
}

impl Subject {
    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes a key, with a lease unless that is 0, and records the outcome. `value` must be unique.
    pub(super) async fn put(&self, kv: &Client, key: &str, value: String, lease: i64) -> Result<u64, Error> {
        let floor = self.ledger().revision_max + 1;
        let edit = Edit::new().put_with(key, &Value::string(&value), lease);
        let result = kv.collection(&self.name).edit(edit).await.map(|edited| edited.revision);
        let mut ledger = self.ledger();
        let outcome = match &result {
            Ok(revision) => {
                ledger.observe(floor, *revision);
                WriteOutcome::Acknowledged { revision: *revision }
            }
            Err(e) if e.outcome() == Outcome::Unknown => WriteOutcome::Unknown,
            Err(_) => WriteOutcome::NotApplied,
        };
        ledger.writes.insert(value, (key.to_owned(), outcome));
        result
    }

    /// Renews a lease that must exist.
    pub(super) async fn renew(&self, kv: &Client, lease: i64) -> Result<(), Error> {
        let result = kv.renew_lease(v1::RenewRequest { collection: self.name.clone(), lease }).await;
        if let Err(Error::NotFound(_)) = &result {
            self.ledger().violations.push(format!("LOST: lease {lease} cannot be renewed"));
        }
        result.map(drop)
    }

    /// Records what a watch delivers, and resumes it after every outage. Returns only if it cannot continue.
    pub(super) async fn watch(self: Arc<Subject>, index: usize, mut watch: Watch, delivered: Counter) {
        loop {
            let revision = match watch.next().await {
                Ok(revision) => revision,
                Err(Error::Unavailable(_) | Error::Unknown(_) | Error::CannotConnect { .. }) => continue,
                Err(e) => return self.ledger().violations.push(format!("a watch cannot resume: {e:?}")),
            };
            let mut ledger = self.ledger();
            for item in revision.events.iter().map(|event| &event.item).filter(|item| item.value.is_none()) {
                if let Some(&(lease, LeaseState::Expiring(earliest))) = ledger.leases.get(&item.key)
                    && Instant::now() < earliest
                {
                    ledger.violations.push(format!("lease {lease} has expired early"));
                }
            }
            ledger.observe(0, revision.revision);
            ledger.watches[index].push(revision);
            delivered.increment();
        }
    }
}

/// A client that reads and writes keys, and grants and revokes leases.
#[derive(Debug)]
pub(super) struct Writer {
    pub(super) writer_index: u64,
    pub(super) subject: Arc<Subject>,
    pub(super) endpoints: NodeEndpoints,
    pub(super) draw: SimRng,
    /// Counts the long leases that were granted with their key.
    pub(super) granted: Counter,
}

impl Writer {
    pub(super) async fn run(mut self) {
        let mut held = VecDeque::new();
        let mut number = 0u64;
        while !self.subject.stop.load(Ordering::Relaxed) {
            number += 1;
            tokio::time::sleep(self.draw.millis(2, 20)).await;
            let Some(node) = self.draw.pick(&self.endpoints.open()) else { continue };
            let Ok(kv) = node.status_client().await else { continue };
            let value = format!("{}.{number}", self.writer_index);
            // Calls may fail during a fault. The ledger has what they imply.
            let _ = match self.draw.below(10) {
                0..=1 => {
                    let key = format!("held-{value}");
                    let result = self.grant(&kv, &key, value, LONG_TTL).await;
                    result.map(|lease| held.push_back((key, lease)))
                }
                2 => self.grant(&kv, &format!("{EXPIRING}{value}"), value, SHORT_TTL).await.map(drop),
                // Half as frequent as grants, so leases have been through more and more outages when they are
                // revoked.
                3 => self.revoke_oldest(&kv, &mut held).await,
                4..=5 => self.read_revision(&kv).await,
                _ => {
                    let key = format!("plain-{}", self.draw.below(PLAIN_KEYS));
                    self.subject.put(&kv, &key, value, 0).await.map(drop)
                }
            };
        }
    }

    async fn grant(&self, kv: &Client, key: &str, value: String, ttl: Duration) -> Result<i64, Error> {
        let is_long = ttl == LONG_TTL;
        let state = if is_long { LeaseState::Held } else { LeaseState::Expiring(Instant::now() + ttl) };
        let lease = kv.collection(&self.subject.name).grant(ttl).await?;
        let written = self.subject.put(kv, key, value, lease).await;
        if is_long && let Err(Error::NotFound(_)) = &written {
            self.subject.ledger().violations.push(format!("LOST: lease {lease}, right after its grant"));
        }
        written?;
        self.subject.ledger().leases.insert(key.to_owned(), (lease, state));
        if is_long {
            self.granted.increment();
        }
        Ok(lease)
    }

    async fn revoke_oldest(&self, kv: &Client, held: &mut VecDeque<(String, i64)>) -> Result<(), Error> {
        let Some((key, lease)) = held.pop_front() else { return Ok(()) };
        self.subject.renew(kv, lease).await?;
        let request = v1::RevokeRequest { collection: self.subject.name.clone(), lease };
        let state = match kv.revoke_lease(request).await {
            // The client retries a revocation, so an earlier attempt may have succeeded.
            Ok(_) | Err(Error::NotFound(_)) => LeaseState::Revoked,
            Err(_) => LeaseState::Unknown,
        };
        self.subject.ledger().leases.insert(key, (lease, state));
        Ok(())
    }

    async fn read_revision(&self, kv: &Client) -> Result<(), Error> {
        let floor = self.subject.ledger().revision_max;
        let page = kv.collection(&self.subject.name).range(Range::of(Span::key("plain-0"))).await?;
        self.subject.ledger().observe(floor, page.revision);
        Ok(())
    }
}
