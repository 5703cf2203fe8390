//! Creates, renews, lists and ends Consul's sessions, and checks that a caller may use the one that it names.
//!
//! A session is a lease with a record. Its *lock delay* is the time after its end in which nobody can acquire
//! its locks, and is kept by a second lease.

use super::Keyspace;
use super::reader::Reader;
use crate::params::Consistency;
use crate::response::Error;
use consul_keys::layout::{self, Session, SessionRecord};
use consul_keys::sessions;
use core::time::Duration;
use errors::Diagnostic;
use runtime::task;
use store::collection::{KeyRange, RangeQuery};
use store::{CollectionEdit, LeaseId};

const PAGE_SESSIONS_MAX: u64 = 500;

impl Keyspace<'_> {
    /// Creates a session and returns its ID.
    pub(crate) async fn create_session(
        &self,
        record: SessionRecord,
        ttl: Option<Duration>,
    ) -> Result<String, Error> {
        let id = layout::session_id(&record.node, random_bits()?);
        // This read only tests for a quorum. Without one it fails with a definite error, whereas the outcome
        // of granting the session's lease could be unknown.
        self.collections().revision(&self.name).await.map_err(|e| self.error(e))?;
        let owner = self.api.info().access.has_users().then(|| self.caller.name().to_owned());
        sessions::create(self, &id, SessionRecord { owner, ..record }, ttl).await?;
        Ok(id)
    }

    /// Restarts the TTL of a session. `None` if it does not exist.
    pub(crate) async fn renew_session(&self, id: &str) -> Result<Option<Session>, Error> {
        let Some(session) = Reader::new(self, Consistency::Default).session(id).await? else {
            return Ok(None);
        };
        self.authorize_session(&session).await?;
        Ok(sessions::renew(self, &session).await?.then_some(session))
    }

    /// Ends a session, if it exists, and in the same step its locks.
    pub(crate) async fn destroy_session(&self, id: &str) -> Result<(), Error> {
        let Some(session) = Reader::new(self, Consistency::Default).session(id).await? else { return Ok(()) };
        self.authorize_session(&session).await?;
        self.end_session(&session).await
    }

    /// The first sessions of `span`, and the rest of the span if it has more. It is for the node's own work,
    /// and authorizes nothing.
    pub(crate) async fn session_page(
        &self,
        span: KeyRange,
    ) -> Result<(Vec<Session>, Option<KeyRange>), Error> {
        let range = RangeQuery { limit: PAGE_SESSIONS_MAX, ..RangeQuery::of(span) };
        let page = self.collections().list(&self.name, &range).await.map_err(|e| self.error(e))?;
        let next = page.items.last().filter(|_| page.has_more).map(|last| layout::joined(&last.key, b"\0"));
        let sessions = page.items.iter().filter_map(Session::from_item).collect();
        Ok((sessions, next.map(|from| KeyRange { from, ..range.span })))
    }

    /// Like [`Keyspace::destroy_session`], without authorization.
    ///
    /// The lock delay normally starts on a new lease. If that cannot be granted, `destroy` returns the delay,
    /// and a task revokes the session's own delay lease after it.
    pub(crate) async fn end_session(&self, session: &Session) -> Result<(), Error> {
        if let Some(delay) = sessions::destroy(self, session).await? {
            let (collections, name) = (self.collections().clone(), self.name.clone());
            let revoke = CollectionEdit::Revoke { lease: LeaseId(session.record.delay_lease) };
            task::spawn(async move {
                tokio::time::sleep(delay).await;
                // If this fails too, each delay starts with the next attempt to lock its key.
                let _ = collections.edit(&name, revoke).await;
            });
        }
        Ok(())
    }
}

fn random_bits() -> Result<u128, Diagnostic> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|e| {
        Diagnostic::new(errors::INTERNAL, "cannot choose a session ID", e.to_string(), "please report this")
    })?;
    Ok(u128::from_be_bytes(bytes))
}
