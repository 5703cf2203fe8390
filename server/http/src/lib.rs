//! The client port: one listener for HTTP/1.1 and HTTP/2, shared by all protocols that implement
//! [`protocol::Protocol`].
//!
//! A connection's first byte shows whether it uses TLS, and the next bytes identify the HTTP version. HTTP/2
//! connections stay on their client thread (`runtime::event_loop::ClientThreads`), where a protocol may
//! answer a call on its fast path. So do HTTP/1 connections that a protocol claims. `Router` serves
//! everything else, which is the *slow path*, on the runtime in which [`ClientServer::new`] was called, so
//! that it cannot delay small writes.

mod accounted_body;
mod admission;
mod authority;
pub mod body;
mod body_error;
mod call_stream;
pub mod client_identity;
pub mod deadline;
mod frames;
pub mod grpc_body;
mod http1;
mod http2;
mod idle_connections;
mod inbound;
mod liveness;
pub mod loading;
mod outbox;
pub mod pages;
pub mod protocol;
mod relay;
mod repetition;
pub mod request_stream;
mod router;
pub mod stream;
pub mod text;
pub mod transcoder;
pub mod unary;

use admission::{ConnectionAdmission, ConnectionLimits, REFUSAL_TIME};
use client_identity::{ClientAddress, ClientIdentity, ListenerBinding};
use core::pin::pin;
use futures_util::future::select_all;
use idle_connections::IdleConnections;
use protocol::{ClientConnection, Constructor, Protocol, ProtocolSetup};
use router::Router;
use runtime::budget::Connection;
use runtime::event_loop::{ClientListener, ClientThreads, CoreHandle};
use runtime::handle::NodeHandle;
use runtime::node_tls::RotationWatch;
use runtime::{listener, task};
use service::Api;
use service::info::ServerInfo;
use service::readiness::Readiness;
use service::sampler::sample_periodically;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use stream::{ClientStream, HttpVersion};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

/// An error of a body.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// How long to wait for the headers of the next HTTP/1.1 request. Scalaris clients keep one connection open
/// through long pauses, and not all of them reconnect if it was closed.
pub const HEAD_TIMEOUT: Duration = Duration::from_mins(10);
/// Closes connections that never send anything, because they use up slots.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_mins(1);
/// How much longer such a connection is kept once shutdown has begun.
const FIRST_BYTE_AT_SHUTDOWN: Duration = Duration::from_secs(1);
/// At shutdown, how long TCP handshakes in progress may take to complete.
const ACCEPT_GRACE: Duration = Duration::from_millis(20);
/// Disconnects a client that reads nothing for this long: its response may hold many megabytes.
const UNREAD_MAX: Duration = Duration::from_mins(1);
/// How long a client that has closed its sending side may wait for responses: longer than the deadline of an
/// operation. TCP does not distinguish it from a client that has gone.
pub const HALF_CLOSED_MAX: Duration = Duration::from_secs(10);
/// How long an exiting node waits for the first request of a new HTTP/2 connection.
const FIRST_REQUEST_AT_EXIT: Duration = Duration::from_millis(250);
/// How long open calls may take to end after the shutdown began.
const DRAIN_MAX: Duration = Duration::from_secs(6);

/// The server for the client port, before it is given its listener.
pub struct ClientServer {
    api: Api,
    /// The first that claims a path serves it.
    protocols: Vec<Box<dyn Protocol>>,
    /// The runtime of the slow path.
    runtime: Handle,
    admission: ConnectionAdmission,
    /// Connections that have not sent anything yet.
    idle: IdleConnections,
    /// Further listeners, not yet registered with a runtime, each with the etcd key space that it is bound
    /// to.
    etcd_listeners: Vec<(std::net::TcpListener, Option<String>)>,
    /// No connection is accepted before this is cancelled.
    opened: Option<CancellationToken>,
    readiness: Readiness,
    shutdown: CancellationToken,
    /// Cancelled when the listeners and all connections have ended.
    served: CancellationToken,
}

impl ClientServer {
    /// Must be called in the runtime that will serve slow-path requests. `shutdown` stops the listener, and
    /// closes each connection after its calls in flight.
    pub fn new(
        handle: NodeHandle,
        info: ServerInfo,
        protocols: &[Constructor],
        shutdown: CancellationToken,
    ) -> io::Result<ClientServer> {
        // Streams such as watches end with this token, at the shutdown or as soon as the node begins to exit.
        let info = Arc::new(ServerInfo { shutdown: shutdown.child_token(), ..info });
        let (drain, streams) = (info.drain.clone(), info.shutdown.clone());
        task::spawn(async move {
            streams.run_until_cancelled(drain.exiting()).await;
            streams.cancel();
        });
        let readiness = Readiness::new(handle.clone(), Arc::clone(&info));
        task::spawn(readiness.clone().run(shutdown.clone()));
        let limits = ConnectionLimits::new(info.settings.connections_max);
        let admission = ConnectionAdmission::new(limits.served, limits.refused);
        task::spawn(Arc::clone(&info.access).watch_users_file(shutdown.clone()));
        let api = Api::new(handle, info);
        task::spawn(api.clone().follow_indexes(shutdown.clone()));
        task::spawn(api.clone().follow_history_rules(shutdown.clone()));
        task::spawn(sample_periodically(api.clone(), shutdown.clone()));
        let setup =
            ProtocolSetup { api: api.clone(), readiness: readiness.clone(), shutdown: shutdown.clone() };
        let protocols = protocols.iter().map(|create| create(&setup)).collect::<io::Result<_>>()?;
        Ok(ClientServer {
            api,
            protocols,
            runtime: Handle::current(),
            admission,
            idle: IdleConnections::new(limits.idle),
            etcd_listeners: Vec::new(),
            opened: None,
            readiness,
            shutdown,
            served: CancellationToken::new(),
        })
    }

    /// The node with its own permissions, for protocols that have their own port.
    pub fn api(&self) -> &Api {
        &self.api
    }

    /// Also serves clients on these listeners. Each may be bound to an etcd key space.
    pub fn with_etcd_listeners(
        self,
        listeners: Vec<(TcpListener, Option<String>)>,
    ) -> io::Result<ClientServer> {
        let listeners =
            listeners.into_iter().map(|(listener, key_space)| Ok((listener.into_std()?, key_space)));
        Ok(ClientServer { etcd_listeners: listeners.collect::<io::Result<_>>()?, ..self })
    }

    /// Completes after the node's first successful quorum read.
    pub fn first_read(&self) -> impl Future<Output = ()> + Send + use<> {
        self.readiness.clone().first_read()
    }

    /// Leaves connections in the listen backlog until `opened` is cancelled.
    pub fn accepting_after(self, opened: CancellationToken) -> ClientServer {
        ClientServer { opened: Some(opened), ..self }
    }

    /// Completes when the listener and all connections have closed, or the drain timeout has expired.
    pub fn ended(&self) -> impl Future<Output = ()> + Send + use<> {
        let (served, shutdown) = (self.served.clone(), self.shutdown.clone());
        async move {
            let late = async {
                shutdown.cancelled().await;
                tokio::time::sleep(DRAIN_MAX).await;
            };
            tokio::select! {
                () = served.cancelled() => {}
                () = late => tracing::warn!("aborted client calls that were still in flight after {DRAIN_MAX:?}"),
            }
        }
    }

    /// What the event loop runs in order to serve `listener`. Must be called in the runtime that created the
    /// listener.
    pub fn listen_on(self, listener: TcpListener) -> io::Result<ClientListener> {
        // A tokio listener is tied to the runtime that created it.
        let listener = listener.into_std()?;
        Ok(Box::new(move |threads| {
            task::spawn_local(self.serve(TcpListener::from_std(listener)?, threads));
            Ok(())
        }))
    }

    /// Accepts clients until the shutdown, on the thread of the event loop.
    async fn serve(mut self, listener: TcpListener, threads: ClientThreads) {
        if let Some(opened) = self.opened.take() {
            opened.cancelled().await;
        }
        let mut listeners = vec![(listener, None)];
        for (listener, key_space) in core::mem::take(&mut self.etcd_listeners) {
            match TcpListener::from_std(listener) {
                Ok(listener) => listeners.push((listener, key_space)),
                Err(e) => tracing::error!(error = %e, "cannot serve clients at an address of --etcd-listen"),
            }
        }
        let mut turn = 0;
        let served = Arc::new(self.served.clone().drop_guard());
        let this = Arc::new(self);
        let mut end = pin!(async {
            this.shutdown.cancelled().await;
            listeners.iter().for_each(|(listener, _)| drop_new_connections(listener));
            tokio::time::sleep(ACCEPT_GRACE).await;
        });
        loop {
            // The listeners take turns, so that none is starved.
            let in_turn = listeners.iter().cycle().skip(turn).take(listeners.len());
            let accepted = select_all(in_turn.map(|(listener, _)| Box::pin(listener::accept(listener))));
            let ((stream, _), offset, _) = tokio::select! {
                // Accept pending connections before closing the listener.
                biased;
                accepted = accepted => accepted,
                () = &mut end => break,
            };
            let index = (turn + offset) % listeners.len();
            let key_space = listeners[index].1.clone();
            turn = index + 1;
            if let Err(e) = prepare(&stream) {
                tracing::debug!(error = %e, "cannot set a socket option on a client connection");
            }
            let (this, served) = (Arc::clone(&this), Arc::clone(&served));
            threads
                .assign(stream, move |stream, core| this.connection(stream, key_space, core, served))
                .await;
        }
    }

    async fn connection(
        self: Arc<Self>,
        stream: TcpStream,
        key_space: Option<String>,
        core: CoreHandle,
        served: Arc<DropGuard>,
    ) {
        let opened_at = Instant::now();
        // A call without an address would be missing in the audit log. Its client has already reset the
        // connection.
        let Ok(from) = stream.peer_addr() else { return };
        // At shutdown, the connection's first call may be in flight. Wait and reject it, so that its outcome
        // is not unknown.
        let too_late = async {
            self.shutdown.cancelled().await;
            tokio::time::sleep(FIRST_BYTE_AT_SHUTDOWN).await;
        };
        let rotations = RotationWatch::new(self.api.info().tls());
        // This completes if too many connections have sent nothing, and this one has to make room.
        let evicted = self.idle.enter(self.admission.free());
        let detected_stream = tokio::select! {
            () = too_late => None,
            _ = evicted => None,
            detected_stream = tokio::time::timeout(FIRST_BYTE_TIMEOUT, self.negotiate(stream, key_space)) => detected_stream.ok().flatten(),
        };
        let Some(((version, stream), identity)) = detected_stream else { return };
        // Only a connection that has sent something takes a slot, which counts towards the limit on
        // connections. With `over_limit`, it stays open briefly so that its calls can be rejected. Cancelling
        // `closing` evicts it.
        let (info, closing) = (self.api.info(), self.shutdown.child_token());
        let accounts = Arc::new(Connection::with_audit(&info.budget, info.access.audit_source(from)));
        let Some((slot, over_limit)) = self.admission.admit(&accounts, &closing).await else {
            return tracing::debug!("closed a client connection: connection limit reached");
        };
        let stream = stream.with_accounts(&accounts);
        // The connection is closed if a later rotation of CAs or secrets leaves its client's certificate
        // untrusted.
        let trust =
            rotations.distrusted(stream.transport()).map(|distrusted| self.close_after(distrusted, &closing));
        let (runtime, address) = (self.runtime.clone(), ClientAddress(from.ip().to_canonical()));
        let client =
            ClientConnection { runtime, identity, address, accounts, over_limit, opened_at, closing };
        let router = Arc::new(Router { server: Arc::clone(&self), client });
        if version == HttpVersion::Http2 {
            return with_close_deadline(&router, http2::serve(stream, Arc::clone(&router), core)).await;
        }
        // A protocol that claims the connection serves it on this thread. It returns the stream if the slow
        // path has to serve the rest. A client that is not accepted, as for lack of TLS, gets no fast path.
        let claimed = self.protocols.iter().find(|protocol| protocol.claims_http1(stream.first()));
        let rest = match claimed.filter(|_| router.client.identity.is_accepted()) {
            Some(protocol) => {
                with_close_deadline(&router, protocol.serve_http1(&router.client, &core, stream)).await
            }
            None => Some(stream),
        };
        let Some(stream) = rest.map(ClientStream::move_to_runtime) else { return };
        task::spawn_on(&self.runtime, async move {
            let connection = async { http1::serve(stream.await?, Arc::clone(&router)).await };
            with_close_deadline(&router, connection).await;
            drop((slot, served, trust));
        });
    }

    /// Closes a connection after `event`, unless the returned task was dropped before.
    fn close_after(
        &self,
        event: impl Future<Output = ()> + Send + 'static,
        closing: &CancellationToken,
    ) -> tokio::task::JoinSet<()> {
        let (mut task, closing) = (tokio::task::JoinSet::new(), closing.clone());
        let close = async move {
            event.await;
            closing.cancel();
        };
        task.spawn_on(close, &self.runtime);
        task
    }

    /// Performs the TLS handshake if the client starts one, then detects the protocol.
    async fn negotiate(
        &self,
        socket: TcpStream,
        key_space: Option<String>,
    ) -> Option<((HttpVersion, ClientStream), ClientIdentity)> {
        let (remote, address) = (socket.peer_addr().ok()?, socket.local_addr().ok()?);
        let info = self.api.info();
        let (socket, mut identity) = client_identity::identify(socket, info.tls().map(Arc::as_ref)).await?;
        identity.check_address(&info.access, remote.ip(), address.ip());
        identity.listener = key_space.map(|key_space| Arc::new(ListenerBinding { key_space, address }));
        let (protocol, mut stream) = ClientStream::detect(socket).await?;
        if protocol == HttpVersion::Http2 && self.api.info().drain.is_exiting() {
            refuse_unless_used(&mut stream).await?;
        }
        Some(((protocol, stream), identity))
    }
}

/// Runs a connection. One that is over the limit or was evicted is closed after [`REFUSAL_TIME`].
async fn with_close_deadline<T: Default>(
    router: &Router,
    connection: impl Future<Output = Result<T, impl std::error::Error>>,
) -> T {
    let too_late = async {
        if router.client.over_limit.is_none() {
            router.client.closing.cancelled().await;
            if router.server.shutdown.is_cancelled() {
                // During shutdown, calls get the full drain timeout instead.
                core::future::pending::<()>().await;
            }
        }
        tokio::time::sleep(REFUSAL_TIME).await;
    };
    tokio::select! {
        biased;
        () = task::poll_when_woken(too_late) => T::default(),
        ended = connection => ended.inspect_err(|error| tracing::debug!(%error, "client connection closed")).unwrap_or_default(),
    }
}

/// Keeps gRPC load balancers off an exiting node. Returns `None` if it has refused the connection.
///
/// They reconnect right after GOAWAY, and send calls to every connection on which the server's SETTINGS have
/// arrived. Without SETTINGS their attempt fails, and they use the other endpoints. A client that sends a
/// request without waiting is served.
async fn refuse_unless_used(stream: &mut ClientStream) -> Option<()> {
    if tokio::time::timeout(FIRST_REQUEST_AT_EXIT, stream.read_until_request()).await == Ok(true) {
        return Some(());
    }
    // A request may be on its way, and this tells its client that a retry is safe.
    stream.write_all(frames::GOAWAY_UNPROCESSED).await.ok()?;
    stream.shutdown().await.ok()?;
    None
}

/// Makes the kernel drop new SYN packets. Closing a listener resets the connections in its backlog, and a
/// client that had sent a write on one would not know its outcome. A client whose SYN is dropped retries,
/// here or at another node.
fn drop_new_connections(listener: &TcpListener) {
    if let Err(e) = platform::drop_new_connections(listener) {
        tracing::debug!(error = %e, "cannot block new connections; late clients may see a reset");
    }
}

fn prepare(stream: &TcpStream) -> io::Result<()> {
    net::configure(stream)?;
    platform::set_send_timeout(stream, UNREAD_MAX)
}
