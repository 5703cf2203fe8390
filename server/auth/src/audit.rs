//! The audit log: who changed, listed or administered what, and who was refused (`docs/guide/security.md`).
//!
//! No protocol decides what is recorded. Refusals are recorded where callers are authenticated and
//! authorized, and requests where they are submitted to the core.
//!
//! Invariants:
//! 1. A line has no value and no credential. Of the record of a user or a role, it has only the permissions.
//! 2. Every submitted change is recorded once. If it gets no reply, its outcome is `unknown`.
//! 3. A line has a revision only if its operation wrote that revision, because operators pass it to `undo`.

mod entry;
mod log;
mod permissions;
mod requests;
mod revisions;
mod writer;

pub(crate) use entry::{Entry, Outcome};
pub use log::{AuditLog, MemoryMeter};
pub use revisions::{add_revision_read, remove_revision_read};

use errors::Code;
use messages::{Reply, Request};
use std::net::SocketAddr;
use std::sync::Arc;

/// A client's connection to a node that has an audit log: that log, and the client's address.
#[derive(Clone, Debug)]
pub struct AuditSource(Arc<(Arc<AuditLog>, String)>);

impl AuditSource {
    pub(crate) fn new(log: &Arc<AuditLog>, address: SocketAddr) -> AuditSource {
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        AuditSource(Arc::new((Arc::clone(log), address.to_string())))
    }

    pub(crate) fn record(&self, user: Option<&str>, entry: &Entry<'_>, outcome: Outcome) {
        let (log, address) = &*self.0;
        log.append(|line| entry.write(line, user, address, outcome));
    }

    /// Records a client that was refused before it was identified. `user` must name an existing user, because
    /// people type passwords in the place of names.
    pub fn record_failed_login(&self, user: Option<&str>, code: &Code) {
        self.record(user, &Entry::new("authenticate"), Outcome::Denied(code.code));
    }
}

/// A submitted request, which is recorded when its outcome is known.
#[derive(Debug)]
pub struct AuditedRequest {
    source: AuditSource,
    user: Option<Arc<str>>,
    /// `None` once it is recorded.
    request: Option<Request>,
}

impl AuditedRequest {
    /// Begins to audit a request. One that lists keys is recorded at once. Returns `None` unless the request
    /// has an outcome to wait for.
    pub fn begin(source: &AuditSource, user: Option<Arc<str>>, request: &Request) -> Option<AuditedRequest> {
        if let Some(entry) = requests::listing(request) {
            source.record(user.as_deref(), &entry, Outcome::Allowed);
        }
        let mut has_entries = false;
        requests::describe(request, None, &mut |_, _| has_entries = true);
        has_entries.then(|| AuditedRequest { source: source.clone(), user, request: Some(request.clone()) })
    }

    /// Records the request with its reply, if it has got one.
    pub fn finish(&mut self, reply: Option<&Reply>) {
        let Some(request) = self.request.take() else { return };
        requests::describe(&request, reply, &mut |entry, outcome| {
            self.source.record(self.user.as_deref(), &entry, outcome);
        });
    }
}

impl Drop for AuditedRequest {
    fn drop(&mut self) {
        self.finish(None);
    }
}
