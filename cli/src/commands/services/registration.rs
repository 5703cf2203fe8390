//! Keeps one key of a service's instance, its *entry*, in step with the instance's health.
//!
//! Invariants:
//! 1. While the service is healthy, an entry that is deleted, altered or lost in an outage is restored.
//! 2. While it is unhealthy, no lease is renewed, so the entry expires even if the ring cannot be reached.
//! 3. A lease that could not be renewed is revoked only after the entry has moved to a new one. The ring may
//!    have kept that lease through the outage, and revoking it first would delete the entry.

use crate::outage::retry_reason;
use crate::output::print_stderr;
use client::{Client, Collection, Edit, Error, Item, Lease, Span, Value};
use futures_util::future::try_join_all;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

/// The shortest time between two writes of the entry. It paces retries, and writes that compete with another
/// writer.
pub(super) const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// How long deregistration may delay an exit. Container engines kill a process ten seconds after SIGTERM.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(3);

/// The value that the entry should have, or why there should be none. `None` before the first result of the
/// checks.
pub(super) type Wanted = Option<Result<Value, String>>;

/// The entry of one instance of a service.
#[derive(Debug)]
pub(super) struct Registration {
    client: Client,
    services: Collection,
    /// The instance, for messages.
    label: String,
    key: String,
    ttl: Duration,
    lease: Option<Lease>,
    /// A lost lease to which the entry may still be attached (invariant 3). Dropping a lease revokes it.
    superseded: Option<Lease>,
    has_registered: bool,
}

impl Registration {
    pub(super) fn new(client: &Client, collection: &str, label: String, key: String, ttl: Duration) -> Self {
        let (client, services) = (client.clone(), client.collection(collection));
        Registration {
            client,
            services,
            label,
            key,
            ttl,
            lease: None,
            superseded: None,
            has_registered: false,
        }
    }

    /// Follows `health` until this is dropped. It returns only if the ring refuses the first registration: a
    /// service that is already in use is never stopped because of the registry.
    pub(super) async fn follow(&mut self, mut health: watch::Receiver<Wanted>) -> Error {
        loop {
            let current = health.borrow_and_update().clone();
            let changed = async {
                // Without a sender the health never changes again, so the last result stays in force.
                if health.changed().await.is_err() {
                    std::future::pending().await
                }
            };
            match current {
                None => changed.await,
                Some(Err(why)) => {
                    // With a lease, `deregister` prints the reason instead.
                    if self.lease.is_none() && self.superseded.is_none() {
                        print_stderr(format!("{} is unhealthy: {why}", self.label));
                    }
                    self.deregister(&why).await;
                    changed.await;
                }
                Some(Ok(value)) => tokio::select! {
                    Err(refusal) = self.maintain(&value) => return refusal,
                    () = changed => {}
                },
            }
        }
    }

    /// Removes the entry, if there is one.
    pub(super) async fn deregister(&mut self, why: &str) {
        let leases: Vec<Lease> = [self.lease.take(), self.superseded.take()].into_iter().flatten().collect();
        if leases.is_empty() {
            return;
        }
        let problem =
            match timeout(DEREGISTER_TIMEOUT, try_join_all(leases.into_iter().map(Lease::revoke))).await {
                Ok(Ok(_)) => return print_stderr(format!("deregistered {}: {why}", self.label)),
                Ok(Err(e)) => e.to_string(),
                Err(_) => "no node answers".to_owned(),
            };
        print_stderr(format!(
            "cannot deregister {} ({why}), so its entry will expire instead: {problem}",
            self.label
        ));
    }

    /// Writes the entry, and writes it again whenever it is lost or altered (invariant 1). Returns only if
    /// the ring refuses it before any registration has succeeded.
    async fn maintain(&mut self, value: &Value) -> Result<!, Error> {
        let mut last_problem = None;
        loop {
            let next_write = Instant::now() + WRITE_INTERVAL;
            match self.register(value).await {
                Ok(revision) => {
                    print_stderr(format!("registered {}", self.label));
                    (self.has_registered, last_problem) = (true, None);
                    let why = self.wait_for_change(value, revision).await;
                    print_stderr(format!("registering {} again: {why}", self.label));
                }
                Err(e) if !self.has_registered && is_refusal(&e) => return Err(e),
                Err(e) => {
                    // `NotFound` means that the lease has ended before its renewal noticed, so another is
                    // needed.
                    self.lease.take_if(|_| matches!(e, Error::NotFound(_)));
                    let problem = Some(e.to_string());
                    if problem != last_problem {
                        let reason = retry_reason(&self.client, &e).await;
                        print_stderr(format!("cannot register {}, retrying: {reason}", self.label));
                    }
                    last_problem = problem;
                }
            }
            sleep_until(next_write).await;
        }
    }

    /// Writes the entry, and returns the revision.
    async fn register(&mut self, value: &Value) -> Result<u64, Error> {
        if let Some(lost) = self.lease.take_if(|lease| lease.is_lost()) {
            self.superseded.get_or_insert(lost);
        }
        let lease = match &self.lease {
            Some(lease) => lease,
            None => self.lease.insert(self.services.lease(self.ttl).await?),
        };
        let written = self.services.edit(Edit::new().put_with(&self.key, value, lease.id())).await?;
        self.superseded = None;
        Ok(written.revision)
    }

    /// Waits until the entry that was written at `revision` may no longer be right, and says why.
    async fn wait_for_change(&self, value: &Value, revision: u64) -> String {
        let Some(lease) = &self.lease else { return "it has no lease".to_owned() };
        // The same value under any lease (0 means none) counts as intact. So another process that registers
        // the same instance is left alone, and this one takes over when that entry goes.
        let is_intact = |item: &Item| item.value.as_ref() == Some(value) && item.lease != 0;
        let changed = async {
            let mut watch = self.services.watch(Span::key(&self.key), Some(revision + 1)).await?;
            loop {
                if let Some(event) = watch.next().await?.events.iter().find(|e| !is_intact(&e.item)) {
                    let verb = if event.item.value.is_some() { "altered" } else { "deleted" };
                    return Ok::<_, Error>(format!("its entry was {verb}"));
                }
            }
        };
        tokio::select! {
            () = lease.lost() => "its lease has ended".to_owned(),
            why = changed => match why {
                Ok(why) => why,
                // A user who may write but not read can only follow the lease.
                Err(e) if is_denied(&e) => {
                    print_stderr(format!("cannot watch the entry of {}: {e}", self.label));
                    lease.lost().await;
                    "its lease has ended".to_owned()
                }
                Err(e) => format!("cannot watch its entry: {e}"),
            },
        }
    }
}

/// Whether the user lacks a permission.
pub(super) fn is_denied(e: &Error) -> bool {
    e.detail().is_some_and(|d| d.code == errors::PERMISSION_DENIED.code)
}

/// Whether retrying is futile, as with a wrong token. An overloaded node rejects requests too, but only for a
/// while, and such errors have the exit code `Timeout`.
pub(super) fn is_refusal(e: &Error) -> bool {
    let exit = e.detail().and_then(|d| errors::lookup(&d.code)).map(|code| code.exit);
    matches!(e, Error::Rejected(_)) && exit != Some(errors::Exit::Timeout)
}
