//! The client port: one listener for HTTP/1.1 and h2c gRPC.
//!
//! A connection's first byte tells whether it speaks TLS ([`crate::secure`]), and the first ones after that tell the two apart. gRPC's connections stay on the thread of the event loop, where the
//! usual calls of `kvnode.v1.Kv` are answered ([`calls`]), and so do those of JSON-RPC ([`posts`]).
//! Everything else is answered by [`Front`] on the runtime that
//! [`Clients::new`] was called in, so that nothing of it delays a small write.

mod admission;
mod authority;
mod calls;
mod deadline;
mod drain;
mod frames;
mod front;
mod http1;
mod inbound;
mod kept;
mod lingering;
mod liveness;
mod pages;
mod posts;
mod readiness;
mod refusal;
mod relay;
mod shown;
mod silent;
mod stream;

pub(crate) use deadline::late;
pub use drain::Drain;
pub(crate) use lingering::lingering;
pub use readiness::{Check, PROBE_KEY, Readiness};
pub(crate) use relay::{ClientBody, has_room};

use crate::dashboard::Dashboard;
use crate::event_loop::EventLoop;
use crate::grpc::{Api, ServerInfo};
use crate::handle::NodeHandle;
use crate::room::Share;
use crate::task;
use admission::{Admission, Admitted, Places, REFUSAL_TIME};
use calls::Calls;
use core::pin::pin;
use front::Front;
use posts::Posts;
use shown::Shown;
use silent::Silent;
use socket2::{SockFilter, SockRef};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use stream::{Protocol, Stream};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic_health::server::HealthReporter;

/// How long a client may take until the head of its next HTTP/1.1 request has come. Those of Scalaris keep one
/// connection for all that they do, with pauses, and not each of them opens another if it finds that one closed.
const HEAD_TIMEOUT: Duration = Duration::from_secs(600);
/// Who connects and says nothing takes the place of others.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for one that is there when the node ends.
const FIRST_BYTE_AT_END: Duration = Duration::from_secs(1);
/// When a node ends, whoever has begun to connect is awaited for so long.
const LAST_CONNECTIONS: Duration = Duration::from_millis(20);
/// A client that takes nothing of its answer for so long is let go: the answer may be of many megabytes.
const UNREAD_MAX: Duration = Duration::from_secs(60);
/// How long the body of a request to a page may take to come.
pub(crate) const BODY_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a client that has closed its sending side may wait for responses: longer than the deadline of an operation. TCP does
/// not distinguish it from a client that has gone.
const HALF_CLOSED_MAX: Duration = Duration::from_secs(10);
/// How long an exiting node waits for the first request of a new HTTP/2 connection.
const FIRST_REQUEST_AT_EXIT: Duration = Duration::from_millis(250);
/// How long open calls may take to end after the shutdown began.
const DRAIN_MAX: Duration = Duration::from_secs(6);

/// What answers clients, before it has its listener.
pub struct Clients {
    api: Api,
    front: Front,
    /// Where `front` answers.
    runtime: Handle,
    admission: Admission,
    /// Connections that have said nothing yet.
    silent: Silent,
    /// A second listener. It belongs to no runtime yet.
    also: Option<std::net::TcpListener>,
    /// No connection is accepted before this is cancelled.
    opened: Option<CancellationToken>,
    readiness: Readiness,
    shutdown: CancellationToken,
    served: CancellationToken,
}

impl Clients {
    /// To be called within the runtime that shall answer whatever may take long. `shutdown` ends the listening, and each
    /// connection after its open calls.
    pub fn new(handle: NodeHandle, info: ServerInfo, shutdown: CancellationToken) -> io::Result<Clients> {
        let info = Arc::new(ServerInfo { shutdown: shutdown.child_token(), ..info });
        let (drain, streams) = (info.drain.clone(), info.shutdown.clone());
        task::spawn(async move {
            streams.run_until_cancelled(drain.exiting()).await;
            streams.cancel();
        });
        let health = HealthReporter::new();
        let readiness = Readiness::new(handle.clone(), Arc::clone(&info));
        task::spawn(readiness.clone().run(health.clone(), shutdown.clone()));
        info.traffic.room.set(info.memory_bytes_max, kept_for_clients(&info));
        let places = Places::new(info.connections_max);
        let admission = Admission::new(places.served, places.refused);
        task::spawn(Arc::clone(&info.access).keep_current(shutdown.clone()));
        let api = Api::new(handle, info);
        let dashboard = Dashboard::start(api.clone(), readiness.clone(), shutdown.clone());
        let front = Front::new(&api, readiness.clone(), health, dashboard)?;
        let served = CancellationToken::new();
        let (runtime, silent) = (Handle::current(), Silent::new(places.silent));
        Ok(Clients {
            api,
            front,
            runtime,
            admission,
            silent,
            also: None,
            opened: None,
            readiness,
            shutdown,
            served,
        })
    }

    /// Answers at a second listener, too.
    pub fn also_at(self, listener: Option<TcpListener>) -> io::Result<Clients> {
        Ok(Clients { also: listener.map(TcpListener::into_std).transpose()?, ..self })
    }

    /// Done when the node has read through a quorum for the first time.
    pub fn first_read(&self) -> impl Future<Output = ()> + Send + use<> {
        self.readiness.clone().first_read()
    }

    /// Leaves connections in the listen backlog until `opened` is cancelled.
    pub fn accepting_after(self, opened: CancellationToken) -> Clients {
        Clients { opened: Some(opened), ..self }
    }

    /// Done when the listening and all connections have ended, or have had their time for that.
    pub fn ended(&self) -> impl Future<Output = ()> + Send + use<> {
        let (served, shutdown) = (self.served.clone(), self.shutdown.clone());
        async move {
            let late = async {
                shutdown.cancelled().await;
                tokio::time::sleep(DRAIN_MAX).await;
            };
            tokio::select! {
                () = served.cancelled() => {}
                () = late => tracing::warn!("clients' calls were still open after {DRAIN_MAX:?} and were cut"),
            }
        }
    }

    /// Serves clients until the shutdown, on the thread of the event loop.
    pub(crate) async fn serve(mut self, listener: TcpListener, event_loop: EventLoop) {
        if let Some(opened) = self.opened.take() {
            opened.cancelled().await;
        }
        let also = self.also.take().and_then(|l| match TcpListener::from_std(l) {
            Ok(listener) => Some(listener),
            Err(e) => {
                tracing::error!(error = %e, "clients are not answered at the second address");
                None
            }
        });
        let served = Arc::new(self.served.clone().drop_guard());
        let this = Rc::new(self);
        let mut end = pin!(async {
            this.shutdown.cancelled().await;
            [Some(&listener), also.as_ref()].into_iter().flatten().for_each(take_no_more);
            tokio::time::sleep(LAST_CONNECTIONS).await;
        });
        loop {
            let stream = tokio::select! {
                // Who has connected is answered before the listening ends.
                biased;
                accepted = either(&listener, also.as_ref()) => match accepted {
                    Ok((stream, _)) => stream,
                    Err(e) => {
                        // Out of file descriptors, or a connection that was gone at once: neither ends the server.
                        tracing::warn!(error = %e, "cannot accept a client's connection");
                        tokio::time::sleep(Duration::from_millis(20)).await;
                        continue;
                    }
                },
                () = &mut end => break,
            };
            if let Err(e) = prepare(&stream) {
                tracing::debug!(error = %e, "cannot set an option of a client's connection");
            }
            let (this, event_loop, served) = (Rc::clone(&this), event_loop.clone(), Arc::clone(&served));
            task::spawn_local(this.connection(stream, event_loop, served));
        }
    }

    async fn connection(self: Rc<Self>, stream: TcpStream, event_loop: EventLoop, served: Arc<DropGuard>) {
        let opened_at = Instant::now();
        // Its first call may be on the way: that one is refused, rather than left in doubt.
        let too_late = async {
            self.shutdown.cancelled().await;
            tokio::time::sleep(FIRST_BYTE_AT_END).await;
        };
        let crowded_out = self.silent.enter(self.admission.free());
        let begun = tokio::select! {
            () = too_late => None,
            _ = crowded_out => None,
            begun = tokio::time::timeout(FIRST_BYTE_TIMEOUT, self.begin(stream)) => begun.ok().flatten(),
        };
        let Some((begun, shown)) = begun else { return };
        // Only who speaks takes a place.
        let (share, closing) = (Share::new(&self.api.info().traffic.room), self.shutdown.child_token());
        let Some(admitted) = self.admission.admit(&share, &closing).await else {
            let limit = self.admission.limit();
            return tracing::debug!(limit, "a client's connection was closed: there is no room");
        };
        let mut front = self.front.clone();
        front.shown = shown;
        front.share = share;
        front.opened_at = opened_at;
        front.refused_above = (!admitted.is_served).then(|| self.admission.limit());
        let ended = match begun {
            (Protocol::JsonRpc, stream) if front.shown != Shown::Plaintext => {
                let posts =
                    Posts { clients: &self, front: &front, event_loop: &event_loop, closing: &closing };
                match limited(&admitted, &self.shutdown, &closing, posts.serve(stream)).await {
                    Ok(Some(unusual)) => return self.hand_over(unusual, front, closing, (admitted, served)),
                    ended => ended.map(drop),
                }
            }
            (Protocol::Http1 | Protocol::JsonRpc, stream) => {
                return self.hand_over(stream, front, closing, (admitted, served));
            }
            (Protocol::Http2, stream) => {
                let calls = Calls::new(Rc::clone(&self), front, event_loop, closing.clone());
                let connection = async { calls::serve(stream, calls).await.map_err(io::Error::other) };
                limited(&admitted, &self.shutdown, &closing, connection).await
            }
        };
        if let Err(e) = ended {
            tracing::debug!(error = %e, "a client's connection ended");
        }
    }

    /// Reads the first bytes of a connection, after those of TLS if it speaks that.
    async fn begin(&self, socket: TcpStream) -> Option<((Protocol, Stream), Shown)> {
        let (socket, shown) = match self.api.info().secure() {
            None => (tls::Stream::Plain(socket), Shown::Nothing),
            Some(secure) if tls::speaks_tls(&socket).await.ok()? => {
                let (socket, names) = secure.accept_client(socket).await.ok()?;
                (socket, names.map_or(Shown::Nothing, Shown::Certificate))
            }
            Some(secure) if secure.accepts_plain() => (tls::Stream::Plain(socket), Shown::Nothing),
            Some(_) => (tls::Stream::Plain(socket), Shown::Plaintext),
        };
        let (protocol, mut stream) = Stream::begin(socket).await?;
        if protocol == Protocol::Http2 && self.api.info().drain.is_exiting() {
            refuse_unless_used(&mut stream).await?;
        }
        Some(((protocol, stream), shown))
    }

    /// Has a connection of HTTP/1.1 served where nothing waits for the event loop's thread.
    fn hand_over(
        &self,
        stream: Stream,
        front: Front,
        closing: CancellationToken,
        held: (Admitted, Arc<DropGuard>),
    ) {
        let stream = match stream.into_parts() {
            Ok(parts) => parts,
            Err(e) => return tracing::debug!(error = %e, "a client's connection cannot be handed over"),
        };
        let (shutdown, drain) = (self.shutdown.clone(), self.api.info().drain.clone());
        task::spawn_on(&self.runtime, async move {
            let connection =
                async { http1::serve(Stream::from_parts(stream)?, front, drain, closing.clone()).await };
            if let Err(e) = limited(&held.0, &shutdown, &closing, connection).await {
                tracing::debug!(error = %e, "a client's connection ended");
            }
            drop(held);
        });
    }
}

/// The same, closed after a while if it is one too many or has made place for another, even if the client would go on.
async fn limited<T: Default>(
    admitted: &Admitted,
    shutdown: &CancellationToken,
    closing: &CancellationToken,
    connection: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let too_late = async {
        if admitted.is_served {
            closing.cancelled().await;
            if shutdown.is_cancelled() {
                // All calls have the time that the end of the node leaves them.
                core::future::pending::<()>().await;
            }
        }
        tokio::time::sleep(REFUSAL_TIME).await;
    };
    tokio::select! {
        biased;
        () = task::seldom(too_late) => Ok(T::default()),
        ended = connection => ended,
    }
}

/// Keeps gRPC load balancers off an exiting node; none if the connection was refused.
///
/// They reconnect right after GOAWAY, and send calls to every connection on which the server's SETTINGS have arrived. Without
/// SETTINGS their attempt fails, and they use the other endpoints. A client that sends a request without waiting is served.
async fn refuse_unless_used(stream: &mut Stream) -> Option<()> {
    if tokio::time::timeout(FIRST_REQUEST_AT_EXIT, stream.read_until_request()).await == Ok(true) {
        return Some(());
    }
    // A request may be on its way, and this tells its client that a retry is safe.
    stream.write_all(frames::GOAWAY_UNPROCESSED).await.ok()?;
    stream.shutdown().await.ok()?;
    None
}

/// Bytes reserved for requests and responses: a quarter of the limit, but no more than three of the longest values. On a small node
/// up to a third, so that any value it could accept can be read.
fn kept_for_clients(info: &ServerInfo) -> usize {
    let longest = info.message_bytes_max();
    longest.min(info.memory_bytes_max / 3).max((info.memory_bytes_max / 4).min(3 * longest))
}

/// Has the system let nobody else connect. Connections that nobody has accepted are reset when their listener is closed, and whoever
/// had sent a change on one would not know whether it was done. Who comes now tries again, here or elsewhere.
///
/// Source: Linux, "Linux Socket Filtering": a filter of a socket that listens sees the header of TCP first.
fn take_no_more(listener: &TcpListener) {
    const FLAGS: u32 = 13;
    const SYN: u32 = 2;
    let filter = [
        SockFilter::new(0x30, 0, 0, FLAGS), // takes that byte
        SockFilter::new(0x45, 0, 1, SYN),   // goes on one further where this is not among them
        SockFilter::new(0x06, 0, 0, 0),     // drops the packet
        SockFilter::new(0x06, 0, 0, u32::MAX),
    ];
    if let Err(e) = SockRef::from(listener).attach_filter(&filter) {
        tracing::debug!(error = %e, "clients that connect at the last moment may be left in doubt");
    }
}

/// The next connection at one of two listeners.
async fn either(listener: &TcpListener, also: Option<&TcpListener>) -> io::Result<(TcpStream, SocketAddr)> {
    let Some(also) = also else { return listener.accept().await };
    tokio::select! {
        accepted = listener.accept() => accepted,
        accepted = also.accept() => accepted,
    }
}

fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_user_timeout(Some(UNREAD_MAX))
}
