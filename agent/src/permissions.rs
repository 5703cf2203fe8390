//! A cache of what the agent's callers may do with services, as a node has last reported it. The agent knows
//! no users, and needs this to authorize callers during an outage.
//!
//! Invariants:
//! 1. A node is asked with the caller's credentials alone.
//! 2. Permissions count while no node answers, until their token expires. They are dropped as soon as a node
//!    refuses the credentials.

use crate::forward::{Forwarder, with_authorization};
use auth::Caller;
use bytes::Bytes;
use core::time::Duration;
use errors::Diagnostic;
use formats::discovery::host::{PERMISSIONS_PATH, ServicePermissions};
use http::{Request, StatusCode};
use parking_lot::Mutex;
use runtime::budget::{Account, Budget, Class, Grant};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::{Instant, sleep, timeout};

/// Beyond so many callers, the one that has been idle for longest is forgotten.
const CALLERS_MAX: usize = 1024;
/// How often all permissions are read again, so that an outage revives no revoked token.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// Older permissions are read again when they are used.
const AGE_MAX: Duration = Duration::from_secs(1);
/// How long a request waits for such a new reading, before the older permissions are used.
const REFRESH_WAIT: Duration = Duration::from_millis(250);

struct Seen {
    permissions: ServicePermissions,
    /// When a node last answered, or when a request last began to refresh the permissions.
    asked_at: Instant,
    used_at: Instant,
    _memory: Grant,
}

pub(crate) struct Permissions {
    forwarder: Forwarder,
    budget: Arc<Budget>,
    /// By the header `Authorization`.
    seen: Mutex<BTreeMap<String, Seen>>,
    has_changed: AtomicBool,
}

/// The request for the permissions of the caller with this header.
fn question(authorization: &str) -> Option<Request<Bytes>> {
    with_authorization(Request::get(PERMISSIONS_PATH).body(Bytes::new()).ok()?, authorization)
}

impl Permissions {
    pub(crate) fn new(forwarder: Forwarder, budget: Arc<Budget>) -> Arc<Permissions> {
        Arc::new(Permissions {
            forwarder,
            budget,
            seen: Mutex::default(),
            has_changed: AtomicBool::new(false),
        })
    }

    /// Whether a node has reported anything new since the last call.
    pub(crate) fn take_has_changed(&self) -> bool {
        self.has_changed.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn get(&self, authorization: &str) -> Option<ServicePermissions> {
        self.seen.lock().get(authorization).map(|seen| seen.permissions.clone())
    }

    /// Remembers a caller's permissions. Without the memory for them, the caller is forgotten.
    pub(crate) fn insert(&self, authorization: String, permissions: ServicePermissions) {
        let bounds = permissions.ranges.iter().flat_map(|range| range.until.iter().chain([&range.key]));
        let texts = permissions.read.iter().chain(&permissions.write).chain(bounds).chain([&authorization]);
        let bytes = texts.map(|text| size_of::<String>() + text.len()).sum();
        let (mut seen, now) = (self.seen.lock(), Instant::now());
        let used_at = seen.remove(&authorization).map_or(now, |old| old.used_at);
        if seen.len() >= CALLERS_MAX
            && let Some(idle) = seen.iter().min_by_key(|(_, seen)| seen.used_at).map(|(key, _)| key.clone())
        {
            seen.remove(&idle);
        }
        if let Ok(_memory) = Account::of_node(&self.budget).reserve(Class::Requests, bytes) {
            seen.insert(authorization, Seen { permissions, asked_at: now, used_at, _memory });
        }
    }

    /// Reads a caller's permissions from a node into the cache. `None` if no usable response came. An error
    /// other than 403 leaves the cache as it is (invariant 2).
    async fn ask(&self, authorization: &str) -> Option<()> {
        let request = question(authorization)?;
        let response = self.forwarder.forward(request, &Account::of_node(&self.budget)).await.ok()?;
        let before = self.get(authorization);
        if response.status().is_success() {
            self.insert(authorization.to_owned(), serde_json::from_slice(response.body()).ok()?);
        } else if response.status() == StatusCode::FORBIDDEN {
            self.seen.lock().remove(authorization);
        }
        self.has_changed.fetch_or(before != self.get(authorization), Ordering::Relaxed);
        Some(())
    }

    /// Whether this header logs in as a user. A node without a login accepts any token, and names no user.
    pub(crate) async fn is_of_user(self: &Arc<Self>, authorization: &str) -> Result<bool, Diagnostic> {
        let is_user = |name: &str| name != Caller::UNAUTHENTICATED.name();
        if authorization.is_empty() {
            return Ok(false);
        }
        // Only a user is remembered, so that strangers cannot displace the known callers.
        if self.get(authorization).is_none() {
            let Some(request) = question(authorization) else { return Ok(false) };
            let response = self.forwarder.forward(request, &Account::of_node(&self.budget)).await?;
            if response.status().is_server_error() {
                return Err(Diagnostic::new(
                    errors::NODE_NOT_READY,
                    "the agent cannot check the token yet; nothing was applied",
                    format!("a node has answered with the status {}", response.status()),
                    "retry; 'kvnode status' shows the ring's problems",
                ));
            }
            match serde_json::from_slice::<ServicePermissions>(response.body()) {
                Ok(permissions) if is_user(&permissions.user) => {
                    self.insert(authorization.to_owned(), permissions)
                }
                Ok(_) | Err(_) => return Ok(false),
            }
            self.has_changed.store(true, Ordering::Relaxed);
        }
        Ok(self.caller(authorization).await.is_some_and(|caller| is_user(caller.name())))
    }

    /// Learns from a node's response to a caller. A refusal may mean that the caller has lost a permission.
    pub(crate) async fn observe(self: &Arc<Self>, authorization: &str, status: StatusCode) {
        let is_known =
            self.seen.lock().get_mut(authorization).map(|seen| seen.used_at = Instant::now()).is_some();
        // Asks about a known caller who was refused, and about an unknown one who was not.
        if is_known == (status == StatusCode::FORBIDDEN) {
            self.ask_briefly(authorization, AGE_MAX).await;
        }
    }

    /// Waits at most `wait` for a node's answer. A later answer still updates the cache.
    async fn ask_briefly(self: &Arc<Self>, authorization: &str, wait: Duration) {
        let (this, authorization) = (Arc::clone(self), authorization.to_owned());
        let _ = timeout(wait, tokio::spawn(async move { this.ask(&authorization).await })).await;
    }

    /// The caller with these credentials, if a node has accepted them.
    pub(crate) async fn caller(self: &Arc<Self>, authorization: &str) -> Option<Caller> {
        // `None` for an unknown caller, who has to wait for a node. Otherwise it says whether this request is
        // to refresh the permissions. Setting `asked_at` keeps concurrent requests from asking too.
        let is_due = self.seen.lock().get_mut(authorization).map(|seen| {
            seen.used_at = Instant::now();
            let is_due = seen.asked_at.elapsed() >= AGE_MAX;
            if is_due {
                seen.asked_at = seen.used_at;
            }
            is_due
        });
        match is_due {
            None => self.ask(authorization).await?,
            Some(true) => self.ask_briefly(authorization, REFRESH_WAIT).await,
            Some(false) => {}
        }
        let valid = self.get(authorization).filter(|seen| seen.expiry_s.is_none_or(|at| at > auth::now_s()));
        valid.as_ref().map(Caller::with_service_permissions)
    }

    pub(crate) async fn refresh_periodically(&self) -> ! {
        loop {
            sleep(REFRESH_INTERVAL).await;
            let all = Vec::from_iter(self.seen.lock().keys().cloned());
            for authorization in all {
                self.ask(&authorization).await;
            }
        }
    }
}
