//! Creates, renews and destroys sessions.

use super::Keyspace;
use super::commit::put;
use super::layout::{self, Session, SessionRecord};
use super::reader::Reader;
use crate::params::Consistency;
use crate::response::Error;
use core::time::Duration;
use errors::Diagnostic;
use messages::collections::{Query, QueryData};
use service::collections::CollectionError;
use store::collection::Txn;
use store::{CollectionEdit, LeaseId, StoreError};
use tracing::debug;

/// As in Consul, a session ends after twice its TTL. Patroni relies on that.
const TTL_FACTOR: u32 = 2;
/// The lease of a session without a TTL: a hundred years.
const UNLIMITED_TTL_S: u64 = 36_525 * 24 * 3600;

impl Keyspace<'_> {
    /// Creates a session and returns its ID.
    pub(crate) async fn create_session(
        &self,
        record: SessionRecord,
        ttl: Option<Duration>,
    ) -> Result<String, Error> {
        let id = random_uuid()?;
        let ttl_s =
            ttl.map(|ttl| ttl * TTL_FACTOR).map(|ttl| ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0));
        // Without a quorum this read fails with a definite error. The outcome of a grant could be unknown.
        self.collections().revision(&self.name).await.map_err(|e| self.error(e))?;
        self.store_session(&id, record, ttl_s.unwrap_or(UNLIMITED_TTL_S)).await.map_err(|e| self.error(e))?;
        Ok(id)
    }

    async fn store_session(
        &self,
        id: &str,
        mut record: SessionRecord,
        ttl_s: u64,
    ) -> Result<(), CollectionError> {
        let (lease, _) = self.collections().grant(&self.name, None, ttl_s).await?;
        if let Some(delay) = record.delay() {
            record.delay_lease = self.collections().grant(&self.name, None, ttl_s + delay.ttl_s()).await?.0.0;
        }
        self.txn(Txn::unconditional(put(layout::session_key(id), Some(layout::encode(&record)), lease)))
            .await?;
        Ok(())
    }

    /// Restarts the TTL of a session. `None` if it does not exist.
    pub(crate) async fn renew_session(&self, id: &str) -> Result<Option<Session>, Error> {
        let Some(session) = Reader::new(self, Consistency::Default).session(id).await? else {
            return Ok(None);
        };
        self.authorize_session(&session).await?;
        // One query, so that the lease of the lock delay never ends first.
        let leases = Query::Renew(vec![session.lease, LeaseId(session.record.delay_lease)]);
        let result = self.collections().query(&self.name, leases).await.map_err(|e| self.error(e))?;
        let QueryData::Renewed(renewed) = result.data else {
            return Err(self.error(CollectionError::UnexpectedReply));
        };
        if renewed.iter().all(|(lease, ttl_s)| ttl_s.is_some() || *lease == LeaseId::NONE) {
            return Ok(Some(session));
        }
        // A new leader can restart the shorter lease in full and the longer from its logged time. The session is overdue then.
        self.revoke(session.lease).await.map_err(|e| self.error(e))?;
        Ok(None)
    }

    /// Ends a session, if it exists, and in the same step its locks.
    pub(crate) async fn destroy_session(&self, id: &str) -> Result<(), Error> {
        let Some(session) = Reader::new(self, Consistency::Default).session(id).await? else { return Ok(()) };
        self.authorize_session(&session).await?;
        self.revoke(session.lease).await.map_err(|e| self.error(e))?;
        if let Some(delay) = session.record.delay()
            && let Err(error) = self.start_delays(delay, LeaseId(session.record.delay_lease)).await
        {
            debug!(
                ?error,
                "cannot start a session's lock delays; each starts with the next attempt to lock its key"
            );
        }
        Ok(())
    }

    pub(super) async fn revoke(&self, lease: LeaseId) -> Result<(), CollectionError> {
        match self.collections().edit(&self.name, CollectionEdit::Revoke { lease }).await {
            Ok(_) | Err(CollectionError::Store(StoreError::LeaseNotFound)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

fn random_uuid() -> Result<String, Diagnostic> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|e| {
        Diagnostic::new(errors::INTERNAL, "cannot choose a session ID", e.to_string(), "please report this")
    })?;
    let hex = format!("{:032x}", u128::from_be_bytes(bytes));
    Ok([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
}
