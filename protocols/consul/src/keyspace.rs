//! Consul's keys and sessions, stored in one collection (`docs/design/consul-layout.md`).
//!
//! Invariants:
//! 1. A request reads all its records at one revision.
//! 2. A caller is authorized for the keys that it names. The records behind them are read and written with
//!    the node's own permissions.
//!
//! The crate `consul_keys` defines the records and changes them. Here, `reader` reads them, `transact`
//! repeats an attempt after a conflict, and `blocking` waits for changes. `range_indexes` and `key_changes`
//! find the `X-Consul-Index` of a prefix.

mod blocking;
mod key_changes;
pub(crate) mod range_indexes;
pub(crate) mod reader;
mod sessions;
mod transact;

use crate::response::Error;
use auth::{Caller, Permission, Scope};
use consul_keys::backend::Backend;
use consul_keys::layout::{self, Session};
use errors::Diagnostic;
use messages::collections::LeaseView;
use range_indexes::RangeIndexes;
use service::Api;
use service::collections::{CollectionError, Collections};
use service::error::collection_error;
use store::{CollectionEdit, EditResult, Key, LeaseId, StoreError};

/// The collection of Consul's keys, as one caller uses it.
pub(crate) struct Keyspace<'a> {
    pub(crate) api: &'a Api,
    pub(crate) caller: &'a Caller,
    indexes: &'a RangeIndexes,
    name: Key,
}

impl<'a> Keyspace<'a> {
    pub(crate) fn new(api: &'a Api, caller: &'a Caller, indexes: &'a RangeIndexes) -> Keyspace<'a> {
        Keyspace { api, caller, indexes, name: Key::new(api.info().settings.consul_collection.as_bytes()) }
    }

    pub(crate) fn may_read_any(&self) -> bool {
        self.caller.may(Permission::ReadIn(&self.name, Scope::Any))
    }

    pub(crate) fn authorize_read(&self, scope: Scope<'_>) -> Result<(), Diagnostic> {
        self.caller.authorize(Permission::ReadIn(&self.name, scope))
    }

    /// Records a refusal of the whole request in the audit log.
    pub(crate) fn refuse(&self, report: Diagnostic) -> Diagnostic {
        self.caller.refuse(Permission::ReadIn(&self.name, Scope::Any), report)
    }

    pub(crate) fn authorize_write(&self, scope: Scope<'_>) -> Result<(), Diagnostic> {
        self.caller.authorize(Permission::WriteIn(&self.name, scope))
    }

    /// A user that renews, destroys or locks with a session must be allowed to write all keys that it holds.
    /// Every reader of a held key sees the session's ID, so the session of another user needs permission for
    /// the whole collection.
    async fn authorize_session(&self, session: &Session) -> Result<(), Error> {
        if self.caller.may(Permission::WriteIn(&self.name, Scope::All)) {
            return Ok(());
        }
        if session.record.owner.as_ref().is_some_and(|owner| owner != self.caller.name()) {
            return Ok(self.authorize_write(Scope::All)?);
        }
        // The session's own record is exempt from the check. Any other record on its lease needs the
        // permission for the key to which it belongs, which `key_of` gives.
        let (as_caller, record) =
            (self.collections().on_behalf_of(self.caller.clone()), layout::session_key(&session.id));
        let key_of =
            |stored: &Key| layout::Kind::split(stored).map_or_else(|| stored.clone(), |(key, _)| key);
        as_caller
            .check_leases(&self.name, &[session.lease], Some(record), key_of)
            .await
            .map_err(|e| self.error(e))
    }

    fn collections(&self) -> &Collections {
        self.api.collections()
    }

    fn error(&self, error: CollectionError) -> Error {
        collection_error(&self.name, error).into()
    }
}

impl Backend for Keyspace<'_> {
    type Error = Error;

    async fn edit(&self, edit: CollectionEdit) -> Result<Option<EditResult>, Error> {
        match self.collections().edit(&self.name, edit).await {
            Err(CollectionError::Store(StoreError::LeaseNotFound)) => Ok(None),
            edited => edited.map(Some).map_err(|e| self.error(e)),
        }
    }

    async fn grant(&self, ttl_s: u64) -> Result<LeaseId, Error> {
        Ok(self.collections().grant(&self.name, None, ttl_s).await.map_err(|e| self.error(e))?.0)
    }

    async fn lease(&self, lease: LeaseId, needs_keys: bool) -> Result<Option<LeaseView>, Error> {
        Ok(self.collections().lease(&self.name, lease, needs_keys).await.map_err(|e| self.error(e))?.1)
    }

    async fn renew(&self, leases: Vec<LeaseId>) -> Result<bool, Error> {
        self.collections().renew_all(&self.name, leases).await.map_err(|e| self.error(e))
    }
}
