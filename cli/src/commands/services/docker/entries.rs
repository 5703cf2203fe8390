//! Keeps a changing set of *entries*, the keys that register containers, in one collection and on one lease.
//!
//! Invariants:
//! 1. An entry that is deleted, altered or lost in an outage is restored, unless another lease has taken it.
//! 2. An entry is deleted only while it is on a lease of this process. Its address may by now belong to a
//!    container on another host.
//! 3. A lease that could not be renewed is revoked only after all entries have moved to a new one.

use crate::commands::services::log::log;
use crate::commands::services::registration::{WRITE_INTERVAL, is_denied, is_refusal};
use crate::outage::retry_reason;
use agent::log::Level;
use client::{Client, Collection, Compare, Edit, Error, Lease, Revision, Span, Value, Watch};
use formats::discovery::records::Kind;
use proto::v1::compare::{Relation, Target};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// How often an entry that the user may not write is tried again.
const DENIED_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The values of entries, by key.
pub(super) type Instances = BTreeMap<String, Value>;

/// The entries of one process.
pub(super) struct Entries {
    client: Client,
    services: Collection,
    /// What all their keys start with.
    prefix: &'static str,
    ttl: Duration,
    lease: Option<Lease>,
    /// A lost lease to which entries may still be attached.
    superseded: Option<Lease>,
    /// The keys that this process may have written, each with the value that the ring is known to have.
    /// `None` means that the value is uncertain, so the key is written again.
    written: BTreeMap<String, Option<Value>>,
    /// The wanted keys that the user may not write, which are already reported.
    denied: BTreeSet<String>,
    /// Whether a pass over all entries has ever succeeded. From then on, even a refusal is retried.
    has_registered: bool,
    /// The last failure, which is already reported.
    problem: Option<String>,
}

impl Entries {
    pub(super) fn new(client: &Client, collection: &str, prefix: &'static str, ttl: Duration) -> Entries {
        let written = BTreeMap::new();
        Entries {
            client: client.clone(),
            services: client.collection(collection),
            prefix,
            ttl,
            lease: None,
            superseded: None,
            written,
            denied: BTreeSet::new(),
            has_registered: false,
            problem: None,
        }
    }

    /// Keeps the ring's entries equal to `wanted` until the future is dropped. It returns only if the ring
    /// refuses the first registration as a whole.
    pub(super) async fn follow(&mut self, mut wanted: watch::Receiver<Instances>) -> Error {
        loop {
            let next_attempt = Instant::now() + WRITE_INTERVAL;
            match self.maintain(&mut wanted).await {
                Ok(()) => {}
                Err(e) if !self.has_registered && is_refusal(&e) => return e,
                Err(e) => {
                    if matches!(e, Error::NotFound(_)) {
                        // The lease has ended before its renewal noticed, so the next attempt needs another.
                        self.lease = None;
                    }
                    // A lasting failure is logged once, and not at every attempt.
                    let problem = Some(e.to_string());
                    if self.problem != problem {
                        self.problem = problem;
                        let reason = retry_reason(&self.client, &e).await;
                        log(Level::Error, format!("cannot register containers, retrying: {reason}"));
                    }
                }
            }
            sleep_until(next_attempt).await;
        }
    }

    /// Ends without deleting the entries, so that a successor that starts within the TTL takes them over
    /// without a gap.
    pub(super) fn leave_to_expire(self) {
        // Dropping a lease would revoke it.
        std::mem::forget((self.lease, self.superseded));
    }

    /// Writes all entries, and then each change, until the lease is lost.
    async fn maintain(&mut self, wanted: &mut watch::Receiver<Instances>) -> Result<(), Error> {
        if let Some(lost) = self.lease.take_if(|lease| lease.is_lost()) {
            log(Level::Warn, "registering all containers again: their lease has ended");
            // Invariant 3: dropping the lease would revoke it, and delete the entries that are still on it.
            self.superseded.get_or_insert(lost);
        }
        let lease = match &self.lease {
            Some(lease) => lease.id(),
            None => self.lease.insert(self.services.lease(self.ttl).await?).id(),
        };
        let mut changes = self.services.watch(Span::prefix(self.prefix), None).await?;
        // The watch has missed whatever happened before it began, so every entry is written again.
        self.written.values_mut().for_each(|value| *value = None);
        loop {
            let instances = wanted.borrow_and_update().clone();
            self.write(&instances, lease).await?;
            // All entries are on the current lease now, so the superseded one is dropped, which revokes it.
            (self.superseded, self.has_registered, self.problem) = (None, true, None);
            let Some(current) = &self.lease else { return Ok(()) };
            // This waits for a reason to write again. `damaged` has the keys that someone else has deleted or
            // altered.
            let damaged = tokio::select! {
                () = current.lost() => return Ok(()),
                Ok(()) = wanted.changed() => BTreeSet::new(),
                () = sleep(DENIED_RETRY_INTERVAL), if !self.denied.is_empty() => BTreeSet::new(),
                damaged = next_damage(&mut changes, &instances, lease) => damaged?,
            };
            self.written.extend(damaged.into_iter().map(|key| (key, None)));
        }
    }

    /// Deletes the entries that are no longer wanted, and writes those that are new, changed or uncertain. An
    /// entry for which the user has no permission is logged once, and does not hold up the others.
    async fn write(&mut self, instances: &Instances, lease: i64) -> Result<(), Error> {
        let gone: Vec<String> =
            self.written.keys().filter(|key| !instances.contains_key(*key)).cloned().collect();
        for key in gone {
            self.written.insert(key.clone(), None);
            let is_ours = Compare::new(Span::key(&key), Relation::Equal, Target::Lease(lease));
            let was_denied = self.denied.remove(&key);
            match self.services.edit(Edit::new().when(is_ours).delete(Span::key(&key))).await {
                Ok(_) => log(Level::Info, format!("deregistered {}", describe(&key))),
                Err(e) if !is_denied(&e) => return Err(e),
                Err(_) if was_denied => {}
                Err(e) => log(Level::Error, format!("cannot deregister {}: {e}", describe(&key))),
            }
            self.written.remove(&key);
        }
        for (key, value) in instances {
            let written = self.written.entry(key.clone()).or_default();
            if written.as_ref() != Some(value) {
                // If the write fails or is cancelled, the ring may have either value.
                *written = None;
                match self.services.edit(Edit::new().put_with(key, value, lease)).await {
                    Ok(_) => {
                        *written = Some(value.clone());
                        self.denied.remove(key);
                        log(Level::Info, format!("registered {}", describe(key)));
                    }
                    Err(e) if !is_denied(&e) => return Err(e),
                    Err(e) => {
                        let is_new = self.denied.insert(key.clone());
                        if is_new {
                            log(Level::Error, format!("cannot register {}, retrying: {e}", describe(key)));
                        }
                    }
                }
            }
        }
        Ok(())
    }
}

/// Waits for a revision that deletes or alters some of the instances, and returns their keys. Cancel safe.
async fn next_damage(
    changes: &mut Watch,
    instances: &Instances,
    lease: i64,
) -> Result<BTreeSet<String>, Error> {
    loop {
        let Revision { events, .. } = changes.next().await?;
        let damaged: BTreeSet<String> = events
            .into_iter()
            .map(|event| event.item)
            .filter(|item| {
                let Some(value) = instances.get(&item.key) else { return false };
                // A deleted entry has no lease. One that is on another lease has a new owner, and is left
                // alone.
                item.lease == 0 || item.lease == lease && item.value.as_ref() != Some(value)
            })
            .map(|item| item.key)
            .collect();
        if !damaged.is_empty() {
            return Ok(damaged);
        }
    }
}

/// Describes a key for the log: `web/10.0.0.5:80` becomes "web at 10.0.0.5:80".
fn describe(key: &str) -> String {
    key.replacen(Kind::Report.prefix(), "the failure of ", 1).replacen('/', " at ", 1)
}
