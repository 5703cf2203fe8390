//! Consul's keys and sessions, stored in one collection (`docs/design/consul-layout.md`).
//!
//! Invariants:
//! 1. A request reads all its records at one revision. Its writes are one transaction, which applies only if what they depend on is unchanged.
//! 2. A session is a lease, and each of its locks is a key of that lease. The session and its locks therefore end in one log entry.
//! 3. A caller is authorized for the keys that it names. The records behind them are read and written with the node's own permissions.
//!
//! `layout` defines the records and `reader` reads them. `draft` applies operations to them, `commit` turns the result into a transaction, and
//! `transact` repeats these steps after a conflict.

mod blocking;
mod commit;
pub(crate) mod draft;
pub(crate) mod layout;
mod lock_delay;
pub(crate) mod reader;
mod sessions;
#[cfg(test)]
mod tests;
mod transact;

use crate::response::Error;
use auth::{Caller, Permission, Scope};
use errors::Diagnostic;
use layout::{Kind, Session};
use service::Api;
use service::collections::{CollectionError, Collections};
use service::error::collection_error;
use store::collection::Txn;
use store::{CollectionEdit, EditResult, Key};

/// The collection of Consul's keys, as one caller uses it.
pub(crate) struct Keyspace<'a> {
    api: &'a Api,
    caller: &'a Caller,
    name: Key,
}

impl<'a> Keyspace<'a> {
    pub(crate) fn new(api: &'a Api, caller: &'a Caller) -> Keyspace<'a> {
        Keyspace { api, caller, name: Key::new(api.info().consul_collection.as_bytes()) }
    }

    pub(crate) fn authorize_read(&self, scope: Scope<'_>) -> Result<(), Diagnostic> {
        self.caller.authorize(Permission::ReadIn(&self.name, scope))
    }

    pub(crate) fn authorize_write(&self, scope: Scope<'_>) -> Result<(), Diagnostic> {
        self.caller.authorize(Permission::WriteIn(&self.name, scope))
    }

    /// Whoever renews, destroys or locks with a session must be allowed to write all keys that it holds.
    async fn authorize_session(&self, session: &Session) -> Result<(), Error> {
        if self.caller.may(Permission::WriteIn(&self.name, Scope::All)) {
            return Ok(());
        }
        let (_, lease) =
            self.collections().lease(&self.name, session.lease).await.map_err(|e| self.error(e))?;
        let records = lease.map(|lease| lease.keys).unwrap_or_default();
        let keys: Vec<Key> = records.iter().filter_map(Kind::split).map(|(key, _)| key).collect();
        Ok(self.caller.authorize_lease(&self.name, session.lease, &keys)?)
    }

    fn collections(&self) -> &Collections {
        self.api.collections()
    }

    async fn txn(&self, txn: Txn) -> Result<EditResult, CollectionError> {
        self.collections().edit(&self.name, CollectionEdit::Txn(txn)).await
    }

    fn error(&self, error: CollectionError) -> Error {
        collection_error(&self.name, error).into()
    }
}
