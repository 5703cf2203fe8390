//! Registers the API with the client port.

use super::Etcd;
use super::endpoint::EtcdEndpoint;
use super::fast_path;
use super::keep_alive::KEEP_ALIVE_PATH;
use super::leadership::requires_leader;
use super::watch::WATCH_PATH;
use auth::Caller;
use bytes::Bytes;
use http::Request;
use http_server::body::ClientBody;
use http_server::protocol::{FastPath, FromPublic, Protocol, ProtocolSetup, ResponseFuture, Route};
use http_server::request_stream::RequestStream;
use http_server::unary::FastCall;
use runtime::budget::Account;
use runtime::task;
use service::Api;
use std::io;
use std::sync::Arc;

struct EtcdProtocol(Arc<EtcdEndpoint>);

/// The etcd API on a node's client port.
pub fn protocol(setup: &ProtocolSetup) -> io::Result<Box<dyn Protocol>> {
    // The endpoint replaces this caller for each request (see `route`).
    let api = setup.api.on_behalf_of(Caller::UNAUTHENTICATED);
    Ok(Box::new(EtcdProtocol(Arc::new(EtcdEndpoint::new(&api, setup.readiness.clone())))))
}

impl Protocol for EtcdProtocol {
    /// The endpoint authenticates callers itself, because etcd has its own headers and errors for that.
    fn route(&self, path: &str) -> Option<Route> {
        EtcdEndpoint::serves(path).then(|| Route {
            // A public address may always send a health probe, and anything else only if the node requires a
            // login.
            from_public: if EtcdEndpoint::is_probe(path) { FromPublic::Probe } else { FromPublic::Login },
            has_deadline: true,
            is_cancelled_by_eof: waits_for_a_lock(path),
            is_cheap_stream: path == WATCH_PATH,
            ..Route::default()
        })
    }

    fn call(&self, _: Api, request: Request<ClientBody>) -> ResponseFuture {
        let endpoint = Arc::clone(&self.0);
        Box::pin(async move { Ok(endpoint.handle(request).await) })
    }

    fn fast_path(&self, path: &str) -> Option<FastPath> {
        let kind = match path {
            KEEP_ALIVE_PATH => Some(FastPath::Stream),
            _ => fast_path::method(path).map(|_| FastPath::Unary),
        };
        kind.filter(|_| self.0.has_fast_path())
    }

    /// Names the tenant of a call on the fast path whose message is still arriving. If its login is invalid,
    /// it counts for the user `nobody`.
    fn identify(&self, request: &Request<()>, account: &Account) {
        let caller =
            self.0.caller(request.headers(), request.extensions()).unwrap_or_else(|_| Caller::nobody());
        account.charge_to_user(&caller);
        account.charge_to_collection(&self.0.node.key_space(&caller, request.extensions()).collection);
    }

    fn serve_unary(&self, call: FastCall<'_, Bytes>) {
        self.0.serve_fast_path(call);
    }

    /// Serves the keep-alives of leases, which are the only stream on the fast path.
    fn serve_stream(&self, call: FastCall<'_, RequestStream>) {
        let caller = match self.0.log_in(call.responder.account(), call.request) {
            Ok(caller) => caller,
            Err(status) => return call.responder.send_status(status),
        };
        let requires_leader = requires_leader(call.request.headers());
        let key_space = self.0.node.key_space(&caller, call.request.extensions());
        let etcd = Etcd { requires_leader, ..self.0.node.serve(call.responder.account(), caller, key_space) };
        task::spawn_local(etcd.serve_keep_alive(call.core.clone(), call.body, call.responder));
    }
}

/// Whether a request queues for a lock or an election of the JSON gateway. End of file cancels it at once, as
/// in etcd: a client that has gone must not be granted the lock.
fn waits_for_a_lock(path: &str) -> bool {
    path.ends_with("/lock/lock") || path.ends_with("/election/campaign")
}
