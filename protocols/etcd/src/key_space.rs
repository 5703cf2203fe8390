//! Chooses the key space of a request: the listener's, else the user's, else the node's default.
//!
//! A listener or a user can be *bound* to a key space, which gives its clients an etcd cluster of their own.
//!
//! Invariants:
//! 1. A binding chooses, and grants nothing: the caller's permissions apply in whichever key space is chosen.
//! 2. No part of a request names a key space, so the settings and the users bound their number.

use super::errors::to_status;
use super::leadership::Leadership;
use super::{Etcd, EtcdNode};
use auth::Caller;
use http::Extensions;
use http_server::client_identity::ListenerBinding;
use std::net::SocketAddr;
use std::sync::Arc;
use store::Key;
use tonic::Status;

/// What chose a key space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Binding {
    /// The listener that accepted the connection at this address.
    Listener(SocketAddr),
    User,
    /// Neither is bound.
    Default,
}

/// The key space of a request.
#[derive(Clone, Debug)]
pub(super) struct KeySpace {
    pub(super) collection: Key,
    pub(super) binding: Binding,
    pub(super) leadership: Arc<Leadership>,
}

impl EtcdNode {
    pub(super) fn key_space(&self, caller: &Caller, extensions: &Extensions) -> KeySpace {
        let (collection, binding) = if let Some(listener) = extensions.get::<Arc<ListenerBinding>>() {
            (Key::new(listener.key_space.as_bytes()), Binding::Listener(listener.address))
        } else if let Some(collection) = caller.etcd_key_space() {
            (collection, Binding::User)
        } else {
            (self.default_collection.clone(), Binding::Default)
        };
        KeySpace { leadership: self.monitors.of(&collection), collection, binding }
    }
}

impl Etcd {
    /// Whether a binding has chosen the key space. Its status then describes the collection, and not the
    /// node.
    pub(super) fn is_bound(&self) -> bool {
        self.binding != Binding::Default
    }

    /// Whether the user's binding has changed since the call began, so that a new call would get another key
    /// space.
    pub(super) fn is_rebound(&self) -> bool {
        let now = self.api.handle().caller().etcd_key_space();
        match self.binding {
            Binding::Listener(_) => false,
            Binding::User => now.as_ref() != Some(&self.collection),
            Binding::Default => now.is_some_and(|now| now != self.collection),
        }
    }

    /// A login suffices for the status of the default key space. That of a bound one needs some permission in
    /// it.
    pub(super) fn check_status_permission(&self) -> Result<(), Status> {
        if !self.is_bound() {
            return Ok(());
        }
        self.collections().check_any_permission(&self.collection).map_err(|e| to_status(e.into()))
    }
}
