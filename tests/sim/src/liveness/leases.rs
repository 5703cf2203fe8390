//! The clients that hold leases while faults last.
//!
//! Checks:
//! 1. A lease that its client keeps renewing never ends, not even after a time without a quorum.
//! 2. A lease that is not renewed has ended after [`LATE_FACTOR`] times its TTL. Each new leader may restart
//!    the TTL, so this bounds how often a sick node can move the leadership.

use core::time::Duration;
use messages::collections::{Query, QueryData};
use messages::{Reply, Request};
use ring::Time;
use store::{CollectionEdit, Key, LeaseId};

/// How many times its TTL an abandoned lease may last.
pub const LATE_FACTOR: u32 = 5;
/// How often a lease is renewed within its TTL.
const RENEWALS_PER_TTL: u32 = 4;

/// A client with one lease at a time. It does not wait for a reply before its next renewal.
#[derive(Debug)]
pub struct LeaseHolder {
    collection: Key,
    ttl: Duration,
    is_renewing: bool,
    /// The lease that it asked for last.
    lease: LeaseId,
    granted_at: Option<Time>,
    next_request: Time,
}

impl LeaseHolder {
    /// A client that renews its lease, or abandons it. The TTL is rounded up to whole seconds.
    pub fn new(collection: Key, ttl: Duration, is_renewing: bool) -> LeaseHolder {
        let ttl = Duration::from_secs(ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0));
        LeaseHolder {
            collection,
            ttl,
            is_renewing,
            lease: LeaseId(0),
            granted_at: None,
            next_request: Time(0),
        }
    }

    /// Renews from now on, even if it was to abandon its lease.
    pub fn keep_renewing(&mut self) {
        self.is_renewing = true;
    }

    /// Does not count the time until `now` against an abandoned lease, because there was no quorum.
    pub fn on_quorum_returned(&mut self, now: Time) {
        self.granted_at = self.granted_at.map(|_| now);
    }

    /// The request that is due, if any, and the lease that it is about.
    pub fn poll_request(&mut self, now: Time) -> Option<(LeaseId, Request)> {
        let is_waiting =
            !self.is_renewing && self.granted_at.is_some_and(|at| now < at + self.ttl * LATE_FACTOR);
        if now < self.next_request || is_waiting {
            return None;
        }
        self.next_request = now + self.ttl / RENEWALS_PER_TTL;
        let collection = self.collection.clone();
        if self.granted_at.is_none() {
            self.lease.0 += 1;
            let edit = CollectionEdit::Grant { lease: self.lease, ttl_s: self.ttl.as_secs() };
            return Some((self.lease, Request::Edit { collection, edit }));
        }
        let query = if self.is_renewing { Query::Renew(vec![self.lease]) } else { Query::Lease(self.lease) };
        Some((self.lease, Request::Query { collection, query }))
    }

    /// Handles the reply to a request about `lease`. Returns the coverage point that it has reached, if any.
    ///
    /// # Errors
    ///
    /// The evidence, if the lease has ended early or has not ended in time.
    pub fn on_reply(
        &mut self,
        now: Time,
        lease: LeaseId,
        reply: &Reply,
    ) -> Result<Option<&'static str>, String> {
        if lease != self.lease {
            return Ok(None);
        }
        if matches!(reply, Reply::Edited(edited) if edited.is_ok()) {
            self.granted_at = Some(now);
        }
        let (Reply::Queried(result), Some(granted_at)) = (reply, self.granted_at) else { return Ok(None) };
        let name = || {
            format!(
                "lease {} of {:?} with a TTL of {:?}, granted at {granted_at},",
                lease.0, self.collection, self.ttl
            )
        };
        match result.as_ref().as_ref().map(|result| &result.data) {
            Ok(QueryData::Renewed(all)) if all.iter().all(|(_, ttl_s)| ttl_s.is_some()) => {
                Ok(Some("lease renewed"))
            }
            Ok(QueryData::Renewed(_)) => Err(format!("{} has ended although it was being renewed", name())),
            Ok(QueryData::Lease(Some(view))) => {
                Err(format!("{} was never renewed and has {} ms left", name(), view.remaining_ms))
            }
            Ok(QueryData::Lease(None)) => {
                self.granted_at = None;
                Ok(Some("abandoned lease ended"))
            }
            Ok(_) | Err(_) => Ok(None),
        }
    }
}
