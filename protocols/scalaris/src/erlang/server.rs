//! The listener of the Erlang interface, which admits connections and runs their handshakes.
//!
//! Scalaris' clients connect as Erlang nodes do. They ask the port mapper *epmd* for the *distribution port*
//! of a node's name, and then prove on that port that they know the cookie.

use crate::api::latencies::Latencies;
use crate::erlang::epmd::{self, PortMapper, Registration};
use crate::erlang::name::{NodeNames, host_addresses};
use crate::erlang::nodes::ProcessNodes;
use crate::erlang::state::ServerState;
use crate::erlang::{connection, handshake};
use config::erlang::Cookie;
use config::sources::Sources;
use core::time::Duration;
use futures_util::future::join_all;
use runtime::event_loop::{ClientListener, ClientThreads, CoreHandle};
use runtime::{listener, task};
use rustix::process::{Resource, getrlimit};
use service::Api;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Disconnects a client that reads nothing, or whose machine does not respond, for this long.
const UNRESPONSIVE_MAX: Duration = Duration::from_mins(1);
/// How long calls in flight may take after the shutdown began.
const DRAIN_MAX: Duration = Duration::from_secs(6);
/// A frame may be this many times the largest value. A long string takes two bytes per character, and a call
/// may have two values.
const FRAME_VALUES: usize = 4;
/// Space for keys, logs and request lists, however small the limit on values is.
const FRAME_OVERHEAD_BYTES: usize = 1 << 20;

/// The bound ports of the Erlang interface.
pub struct Server {
    addr: SocketAddr,
    listeners: Vec<std::net::TcpListener>,
    mappers: Vec<PortMapper>,
    names: NodeNames,
}

/// What the server needs from its node.
pub struct ServerSetup {
    /// The node, with its own permissions.
    pub api: Api,
    /// The secret that clients must know.
    pub cookie: Cookie,
    /// The user whose permissions clients have, if authentication is on.
    pub user: Option<String>,
    /// No connection is accepted before this is cancelled.
    pub opened: CancellationToken,
    /// Closes the listener.
    pub shutdown: CancellationToken,
}

impl Server {
    /// Takes over `listener`, and makes it findable through epmd at `epmd_port`, unless that is `None`. A
    /// `name` without a host gets the `advertised` address.
    pub async fn new(
        listener: TcpListener,
        name: &str,
        advertised: IpAddr,
        epmd_port: Option<u16>,
    ) -> io::Result<Server> {
        let addr = listener.local_addr()?;
        let host_addresses = if name.contains('@') { Vec::new() } else { host_addresses().await };
        let mut listeners = vec![listener.into_std()?];
        if addr.ip() == Ipv4Addr::LOCALHOST {
            // The Java client dials this machine by its host name, which Debian resolves to 127.0.1.1. Such
            // an extra address is skipped if it cannot be bound.
            for ip in host_addresses.iter().filter(|ip| ip.is_ipv4() && ip.is_loopback() && **ip != addr.ip())
            {
                listeners.extend(
                    listener::bind(SocketAddr::new(*ip, addr.port())).await.and_then(TcpListener::into_std),
                );
            }
        }
        let names = NodeNames::new(name, advertised, host_addresses);
        let mut mappers = Vec::new();
        for (listener, port) in listeners.iter().filter_map(|listener| Some((listener, epmd_port?))) {
            let at = SocketAddr::new(listener.local_addr()?.ip(), port);
            mappers.push(PortMapper::start(at, Registration::new(names.alive(), addr.port())).await);
        }
        Ok(Server { addr, listeners, mappers, names })
    }

    /// The address of the distribution port.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The name that clients dial.
    pub fn name(&self) -> &str {
        self.names.full()
    }

    /// Returns what the event loop runs in order to serve clients, and a future that serves epmd until the
    /// shutdown and then waits for the calls in flight. Must be called in the runtime for expensive work.
    pub fn start(self, setup: ServerSetup) -> (ClientListener, impl Future<Output = ()> + Send + use<>) {
        let ServerSetup { api, cookie, user, opened, shutdown } = setup;
        let sources = sources(&api);
        let slot_count = connections_max(api.info().settings.connections_max);
        let slots = Arc::new(Semaphore::new(usize::try_from(slot_count).unwrap_or(1)));
        let state = Arc::new(ServerState {
            frame_bytes_max: FRAME_VALUES * api.info().settings.core.value_bytes_max + FRAME_OVERHEAD_BYTES,
            api,
            runtime: Handle::current(),
            names: self.names,
            nodes: ProcessNodes::default(),
            cookie,
            creation: epmd::creation(),
            user,
            latencies: Latencies::default(),
            slots: Arc::clone(&slots),
        });
        let (listeners, mappers, closing) = (self.listeners, self.mappers, shutdown.clone());
        let listen = move |threads: ClientThreads| {
            for listener in listeners {
                let serving = Arc::clone(&state).serve(
                    TcpListener::from_std(listener)?,
                    threads.clone(),
                    opened.clone(),
                );
                let closing = closing.clone();
                task::spawn_local(async move { _ = closing.run_until_cancelled(serving).await });
            }
            Ok(())
        };
        let ended = async move {
            let mappers = mappers.into_iter().map(|mapper| mapper.run(&sources));
            shutdown.run_until_cancelled(join_all(mappers)).await;
            // Without any mapper, the line above returns at once.
            shutdown.cancelled().await;
            // Each connection holds a slot, so all slots are free once all connections have ended.
            let _ = timeout(DRAIN_MAX, slots.acquire_many(slot_count)).await;
        };
        (Box::new(listen), ended)
    }
}

/// The addresses from which the distribution port and epmd accept connections. A node that requires a login
/// has a secret cookie, which is a credential, so it accepts any address.
fn sources(api: &Api) -> Sources {
    let access = &api.info().access;
    if access.has_users() { Sources::Any } else { access.sources().clone() }
}

impl ServerState {
    async fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        threads: ClientThreads,
        opened: CancellationToken,
    ) {
        opened.cancelled().await;
        let sources = sources(&self.api);
        loop {
            let (stream, _) = listener::accept_from(&listener, &sources).await;
            // A connection over the limit is closed. Its client has not sent a call yet, so it has nothing to
            // resend.
            let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() else {
                let fix = "raise --connections-max (KVNODE_CONNECTIONS_MAX) or the limit on open files";
                warn!(fix, "closed an Erlang client's connection: connection limit reached");
                continue;
            };
            let this = Arc::clone(&self);
            let serve = move |stream, core| async move {
                if let Err(error) = this.connection(stream, core, slot).await {
                    debug!(%error, "Erlang connection closed");
                }
            };
            threads.assign(stream, serve).await;
        }
    }

    async fn connection(
        self: Arc<Self>,
        mut stream: TcpStream,
        core: CoreHandle,
        slot: OwnedSemaphorePermit,
    ) -> io::Result<()> {
        let from = stream.peer_addr()?;
        net::configure(&stream)?;
        platform::set_send_timeout(&stream, UNRESPONSIVE_MAX)?;
        let handshake = handshake::accept(&mut stream, &self.names, self.cookie.as_str(), self.creation);
        let Some(accepted) =
            self.api.info().shutdown.run_until_cancelled(timeout(HANDSHAKE_TIMEOUT, handshake)).await
        else {
            return Ok(());
        };
        let node = accepted?.inspect_err(|error| {
            if error.kind() == io::ErrorKind::PermissionDenied {
                warn!(%from, cause = %error, "an Erlang client failed to connect");
                if let Some(audit) = self.api.info().access.audit_source(from) {
                    audit.record_failed_login(None, errors::UNAUTHENTICATED);
                }
            }
        })?;
        connection::serve(stream, node, self, core, slot).await
    }
}

/// This port takes at most a quarter of the file descriptors, because the client port and the peers need the
/// rest.
fn connections_max(configured: usize) -> u32 {
    let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
    u32::try_from(configured.min(files.unwrap_or(usize::MAX) / 4)).unwrap_or(u32::MAX)
}
