//! What a client protocol implements in order to be served on the client port.
//!
//! The port's *router* applies each path's `Route`, and passes the request to its protocol. A protocol claims
//! paths with [`Protocol::route`], and answers them with [`Protocol::call`] in a runtime apart from the
//! connection's thread, which is the *slow path*. That is all that it needs.
//!
//! It may also serve its most frequent calls on the connection's thread, where nothing may block. A *packed*
//! call is one of many that share a stream.

use crate::body::ClientBody;
use crate::client_identity::{ClientAddress, ClientIdentity};
use crate::pages;
use crate::request_stream::RequestStream;
use crate::stream::ClientStream;
use crate::unary::{FastCall, Responder};
use auth::Caller;
use bytes::Bytes;
use errors::{Diagnostic, TOO_MANY_CONNECTIONS};
use futures_util::future::{BoxFuture, LocalBoxFuture};
use http::{HeaderMap, Request, Response};
use runtime::budget::{Account, Connection};
use runtime::event_loop::CoreHandle;
use service::Api;
use service::readiness::Readiness;
use std::io;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

/// The response to a request on the slow path.
pub type ResponseFuture = BoxFuture<'static, Result<Response<Body>, !>>;

/// Creates a protocol. It is called once, in the runtime of the slow path.
pub type Constructor = fn(&ProtocolSetup) -> io::Result<Box<dyn Protocol>>;

/// What a protocol is created from.
#[derive(Clone)]
pub struct ProtocolSetup {
    /// The node, with its own permissions. [`Api::on_behalf_of`] restricts it to a caller's.
    pub api: Api,
    /// Whether the node can serve.
    pub readiness: Readiness,
    /// Cancelled when the client port closes.
    pub shutdown: CancellationToken,
}

/// A client protocol on the client port.
pub trait Protocol: Send + Sync {
    /// How requests for `path` are treated; `None` if the path is not this protocol's.
    fn route(&self, path: &str) -> Option<Route>;

    /// Answers a request for one of its paths. `api` has the call's account, and its caller if the route asks
    /// for that.
    fn call(&self, api: Api, request: Request<ClientBody>) -> ResponseFuture;

    /// The response to a request, other than gRPC, that was refused before [`Protocol::call`].
    fn error_response(&self, _path: &str, report: &Diagnostic) -> Response<Body> {
        pages::error_response(report)
    }

    /// Whether an uncompressed gRPC call of `path` can be served on the connection's thread now.
    fn fast_path(&self, _path: &str) -> Option<FastPath> {
        None
    }

    /// Names the tenant of a call on the fast path while its message is still arriving.
    fn identify(&self, _request: &Request<()>, _account: &Account) {}

    /// Whether the message of a call on the fast path needs [`Protocol::call`] after all.
    fn declines(&self, _request: &Request<()>, _message: &[u8]) -> bool {
        false
    }

    /// Authenticates and answers a call for which [`Protocol::fast_path`] returned [`FastPath::Unary`].
    fn serve_unary(&self, call: FastCall<'_, Bytes>) {
        call.responder.send_status(tonic::Status::unimplemented(call.request.uri().path()));
    }

    /// Authenticates and answers a call for which [`Protocol::fast_path`] returned [`FastPath::Stream`].
    fn serve_stream(&self, call: FastCall<'_, RequestStream>) {
        call.responder.send_status(tonic::Status::unimplemented(call.request.uri().path()));
    }

    /// How a call on a stream of [`FastPath::Calls`] is served. It has no `message` if that is still
    /// arriving.
    fn packing(&self, _path: &str, _message: Option<&[u8]>) -> Packing {
        Packing::Unsupported
    }

    /// Answers a call for which [`Protocol::packing`] returned [`Packing::Fast`].
    fn serve_packed(&self, call: PackedCall<'_>) {
        call.responder.send_status(tonic::Status::unimplemented(call.path));
    }

    /// Whether [`Protocol::serve_http1`] should get an HTTP/1 connection that begins with these bytes, at
    /// most 24.
    fn claims_http1(&self, _first: &[u8]) -> bool {
        false
    }

    /// Serves a connection on its thread until it ends, or returns it at the first request for the slow path.
    fn serve_http1<'a>(
        &'a self,
        _connection: &'a ClientConnection,
        _core: &'a CoreHandle,
        stream: ClientStream,
    ) -> LocalBoxFuture<'a, io::Result<Option<ClientStream>>> {
        Box::pin(core::future::ready(Ok(Some(stream))))
    }
}

/// What the client port does for the requests of a path.
#[derive(Clone, Copy, Debug, Default)]
pub struct Route {
    /// The router refuses callers that it cannot authenticate. Otherwise the path needs no login, or the
    /// protocol authenticates.
    pub needs_auth: bool,
    /// Which requests from a public address the router passes on.
    pub from_public: FromPublic,
    /// The router refuses requests without the gRPC content type.
    pub is_grpc_only: bool,
    /// The requests are gRPC calls in JSON, so the connection limit applies to them too.
    pub is_transcoded: bool,
    /// The router enforces the `grpc-timeout` header.
    pub has_deadline: bool,
    /// gRPC calls beyond the connection limit reach the protocol, marked with [`OverConnectionLimit`].
    pub refuses_over_limit_itself: bool,
    /// An HTTP/1 client that closes its sending side cancels the request at once.
    pub is_cancelled_by_eof: bool,
    /// The response is a long-lived stream that is cheap to poll, so the task of its HTTP/2 connection sends
    /// it. The protocol charges its frames itself, because many streams share them.
    pub is_cheap_stream: bool,
    /// What a call means for its HTTP/2 connection when the node leaves.
    pub draining: Draining,
}

/// Which requests from an address that is neither private nor trusted reach a protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FromPublic {
    /// Those that the router can authenticate, even if the path needs no login.
    #[default]
    Authenticated,
    /// All, at a node that requires a login. The protocol authenticates them, or serves what a client needs
    /// to log in.
    Login,
    /// All. The path is a health probe.
    Probe,
}

/// A node that leaves moves its clients to other nodes. This says what a call means for the move of its
/// connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Draining {
    /// Any node could have answered the call, so its connection is moved.
    #[default]
    Move,
    /// The call is meant for this node, and changes nothing about the connection.
    Ignore,
    /// The client must keep the connection while the node leaves.
    Keep,
}

/// The kinds of gRPC call that are served on the connection's thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FastPath {
    /// One request and one response. A large request takes the slow path anyway.
    Unary,
    /// The protocol reads and writes the HTTP/2 stream itself.
    Stream,
    /// The stream carries unary calls, as `kvnode.v1.Calls` describes.
    Calls,
}

/// How a call that shares a stream with others is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packing {
    /// By [`Protocol::serve_packed`], on the connection's thread.
    Fast,
    /// By [`Protocol::call`].
    Slow,
    /// The method needs a request of its own.
    Unsupported,
}

/// An authenticated unary call on the fast path.
pub struct PackedCall<'a> {
    /// Submits requests.
    pub core: &'a CoreHandle,
    /// The path of its method.
    pub path: &'a str,
    /// The headers of its request, or of its stream.
    pub headers: &'a HeaderMap,
    /// Who has made it.
    pub caller: Caller,
    /// The encoded request.
    pub message: Bytes,
    /// Sends the response.
    pub responder: Responder,
}

/// What the calls of a connection share.
pub struct ClientConnection {
    /// The runtime of the slow path, and for expensive work.
    pub runtime: Handle,
    /// What the connection says about its client.
    pub identity: ClientIdentity,
    pub(crate) address: ClientAddress,
    /// Opens the account of each call.
    pub accounts: Arc<Connection>,
    /// Set if the connection exceeds the limit. Its calls are then rejected.
    pub(crate) over_limit: Option<OverConnectionLimit>,
    /// When the connection was accepted.
    pub opened_at: Instant,
    /// Cancelled to close the connection after its calls in flight.
    pub closing: CancellationToken,
}

/// Marks a call on a connection beyond the limit, which is refused. Holds the limit.
#[derive(Clone, Copy, Debug)]
pub struct OverConnectionLimit(pub usize);

impl OverConnectionLimit {
    /// The error for such a call.
    pub fn diagnostic(self) -> Diagnostic {
        Diagnostic::new(
            TOO_MANY_CONNECTIONS,
            "the node has too many connections; nothing was applied",
            format!("{} client connections are open, which is the limit", self.0),
            "use another node, share connections, or raise --connections-max (KVNODE_CONNECTIONS_MAX)",
        )
    }
}

/// Whether the request has the gRPC content type.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    let kind = request.headers().get(http::header::CONTENT_TYPE);
    kind.is_some_and(|t| t.as_bytes().starts_with(b"application/grpc"))
}
