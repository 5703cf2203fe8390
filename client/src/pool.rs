//! A node and the connections to it.
//!
//! A node that has failed a call is on *cooldown*: other nodes are tried first for a while. A node has
//! *stalled* if it is connected but does not serve, which also moves its watches away. A node is *confirmed*
//! once a readiness check has allowed writes to it.
//!
//! A node that the client has discovered, and was not given, is *pinned*: each call to it names its ring, so
//! that no other ring serves the call if the address is reused.

pub(crate) mod probe;

use crate::Builder;
use crate::authorization::Authorization;
use crate::channel::Channel;
use crate::connector::{self, Connector, LastTlsError, STEP_TIMEOUT, Scheme};
use crate::error::{Error, FailedAttempt, failed};
use crate::link::Link;
use crate::pinned_ring::{PinnedRing, UNKNOWN_RING, refusing_ring};
use crate::transport::Transport;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use probe::Probe;
use std::error::Error as _;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// How long an unreachable endpoint is tried only as a last resort.
const COOLDOWN: Duration = Duration::from_secs(2);
/// A silent connection with open calls is pinged after this, and closed if it stays silent as long again. On
/// a slow link, the ping waits for seconds behind an upload.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// What the builder has set for the connections to each node.
#[derive(Clone, Copy, Debug)]
struct ConnectionOptions {
    count: usize,
    connect_timeout: Option<Duration>,
    combines_calls: bool,
}

/// One server and the connections to it.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) address: String,
    channels: Mutex<Vec<Channel>>,
    /// Counts the uses of `channels`, which take turns.
    next: AtomicUsize,
    cooldown_until: Mutex<Option<Instant>>,
    /// Held while connecting, so that concurrent callers share the new connections.
    connecting: tokio::sync::Mutex<()>,
    options: ConnectionOptions,
    /// The `Authorization` header of each call.
    authorization: Option<Authorization>,
    connector: Connector,
    /// Changes whenever the node is found to have stalled.
    stalls: watch::Sender<()>,
    /// When it last answered a hedged call or sent a watch's message.
    last_answer: Mutex<Option<Instant>>,
    probe: Mutex<Weak<Probe>>,
    /// Whether [`Node::confirm`] has passed since the last failure.
    is_confirmed: AtomicBool,
    /// See [`Node::pinned`].
    is_pinned: bool,
    has_other_ring: AtomicBool,
}

impl Node {
    /// Creates an unconnected node for `HOST:PORT`, which may have a scheme.
    pub(crate) fn new(address: &str, config: &Builder, authorization: Option<Authorization>) -> Node {
        let (scheme, address) = Scheme::of(address, &config.security);
        let connector = Connector {
            security: config.security.clone(),
            scheme,
            refusal: LastTlsError::default(),
            link: Arc::default(),
            ring: config.ring.clone(),
            socket: Arc::default(),
            addresses: Vec::new(),
            step_timeout: config.connect_timeout.unwrap_or(STEP_TIMEOUT),
            first_step_timeout: None,
        };
        let options = ConnectionOptions {
            count: config.connections.max(1),
            connect_timeout: config.connect_timeout,
            combines_calls: config.combines_calls,
        };
        Node::with(address, connector, options, authorization)
    }

    /// Creates an unconnected node for some of the addresses of this one's name.
    pub(crate) fn at(&self, addresses: Vec<SocketAddr>) -> Node {
        let connector = Connector {
            addresses,
            refusal: LastTlsError::default(),
            link: Arc::default(),
            ..self.connector.clone()
        };
        Node::with(self.address.clone(), connector, self.options, self.authorization.clone())
    }

    fn with(
        address: String,
        connector: Connector,
        options: ConnectionOptions,
        authorization: Option<Authorization>,
    ) -> Node {
        Node {
            address,
            channels: Mutex::new(Vec::new()),
            next: AtomicUsize::new(0),
            cooldown_until: Mutex::new(None),
            connecting: tokio::sync::Mutex::new(()),
            authorization,
            options,
            connector,
            stalls: watch::Sender::new(()),
            last_answer: Mutex::default(),
            probe: Mutex::default(),
            is_confirmed: AtomicBool::new(false),
            is_pinned: false,
            has_other_ring: AtomicBool::new(false),
        }
    }

    /// Pins an unconnected node. Its first call names a ring that does not exist, and the refusal tells
    /// [`Node::learn_ring`] the real one.
    pub(crate) fn pinned(mut self) -> Node {
        self.connector.ring = PinnedRing::default();
        self.connector.ring.set(UNKNOWN_RING);
        Node { is_pinned: true, ..self }
    }

    /// Takes the ID of a pinned node's ring from the refusal of its first call. Returns whether that had one.
    pub(crate) fn learn_ring(&self, refusal: &Status) -> bool {
        match refusing_ring(refusal) {
            Some(ring) if self.is_pinned => {
                self.connector.ring.set(ring);
                true
            }
            Some(_) | None => false,
        }
    }

    /// Whether a node of another ring has answered at the address of a pinned node.
    pub(crate) fn has_other_ring(&self) -> bool {
        self.has_other_ring.load(Ordering::Relaxed)
    }

    pub(crate) fn scheme(&self) -> Scheme {
        self.connector.scheme
    }

    /// See [`Node::at`].
    pub(crate) fn addresses(&self) -> &[SocketAddr] {
        &self.connector.addresses
    }

    pub(crate) fn link(&self) -> &Link {
        &self.connector.link
    }

    /// The timeout for a call that the node answers at once.
    pub(crate) fn answer_timeout(&self) -> Duration {
        self.connector.step_timeout()
    }

    /// All addresses of the node's name.
    pub(crate) async fn resolve(&self, limit: Duration) -> io::Result<Vec<SocketAddr>> {
        connector::resolve(self.endpoint().map_err(io::Error::other)?.uri(), limit).await
    }

    pub(crate) fn cannot_connect(&self, why: String) -> Error {
        Error::CannotConnect { tried: vec![(self.address.clone(), why)] }
    }

    /// Whether the node may be tried first, because it has not failed recently.
    pub(crate) fn is_healthy(&self) -> bool {
        self.cooldown_until.lock().is_none_or(|t| t <= Instant::now())
    }

    /// Deprioritizes the node after a failure.
    pub(crate) fn start_cooldown(&self) {
        *self.cooldown_until.lock() = Some(Instant::now() + COOLDOWN);
        self.is_confirmed.store(false, Ordering::Relaxed);
    }

    /// Records that the node is connected but does not serve, so that its watches move to another node.
    pub(crate) fn stall(&self) {
        self.start_cooldown();
        self.stalls.send_replace(());
    }

    /// Records that it is alive.
    pub(crate) fn answered(&self) {
        *self.last_answer.lock() = Some(Instant::now());
    }

    /// A call that was sent at `sent` is overdue. The node has stalled unless it has answered others since:
    /// moving the watches of a node that is merely busy would add load, and make the next node slow too.
    pub(crate) fn overdue(&self, sent: Instant) {
        if self.last_answer.lock().is_none_or(|answer| answer < sent) {
            self.stall();
        }
    }

    /// Reports each later call of [`Node::stall`].
    pub(crate) fn stalls(&self) -> watch::Receiver<()> {
        self.stalls.subscribe()
    }

    /// Checks the node's health periodically, for as long as the result is kept.
    pub(crate) fn probe(self: &Arc<Node>) -> Arc<Probe> {
        let mut shared = self.probe.lock();
        shared.upgrade().unwrap_or_else(|| {
            let probe = Arc::new(Probe::start(Arc::clone(self)));
            *shared = Arc::downgrade(&probe);
            probe
        })
    }

    /// Returns one of the node's connections, connecting first if there are none.
    pub(crate) async fn channel(&self) -> Result<Channel, Error> {
        if let Some(channel) = self.ready() {
            return Ok(channel);
        }
        let _guard = self.connecting.lock().await;
        match self.ready() {
            Some(channel) => Ok(channel),
            None => self.connect(None).await,
        }
    }

    /// Checks that the node is ready, before the first write is sent to it. A paused or isolated node accepts
    /// connections, and so does a proxy whose node is down, such as the one behind Docker's published ports.
    /// A write could not fail over from there, because its outcome would be unknown. As the last resort, a
    /// silent or unready node passes: it may only be slow, or still have a quorum for this key.
    pub(crate) async fn confirm(&self, channel: Channel, is_last_resort: bool) -> Result<Channel, Error> {
        if self.is_confirmed.load(Ordering::Relaxed) {
            return Ok(channel);
        }
        // Boxed, because every call would otherwise have its size.
        Box::pin(self.check_readiness(channel, is_last_resort)).await
    }

    async fn check_readiness(&self, channel: Channel, is_last_resort: bool) -> Result<Channel, Error> {
        let mut health = HealthClient::new(channel.clone());
        let check = tokio::time::timeout(self.answer_timeout(), health.check(HealthCheckRequest::default()));
        let why = match check.await {
            // Only transport errors have a source. `true` tells `failed` that the check is a read.
            Ok(Err(status)) if status.source().is_some() => {
                let error = self.failed(&status, true).error;
                if error.is_tls_failure() || matches!(error, Error::CannotConnect { .. }) {
                    return Err(error);
                }
                innermost(&status)
            }
            Err(_) if !is_last_resort => {
                format!("no response within {}", errors::duration_text(self.answer_timeout()))
            }
            Ok(Ok(health)) if !is_last_resort && health.get_ref().status() == ServingStatus::NotServing => {
                "it is not ready".to_owned()
            }
            // The node is ready, has answered with an error and so is alive, or is the last resort.
            Ok(_) | Err(_) => {
                self.is_confirmed.store(true, Ordering::Relaxed);
                return Ok(channel);
            }
        };
        Err(self.cannot_connect(why))
    }

    /// Like [`Node::confirm`], but an earlier check does not count, and a node that is not ready never
    /// passes.
    pub(crate) async fn confirm_again(&self, channel: Channel) -> Result<Channel, Error> {
        self.is_confirmed.store(false, Ordering::Relaxed);
        self.confirm(channel, false).await
    }

    /// The next of the open connections in turn. `None` if there are none yet.
    fn ready(&self) -> Option<Channel> {
        let channels = self.channels.lock();
        let i = self.next.fetch_add(1, Ordering::Relaxed);
        channels.get(i.checked_rem(channels.len()).unwrap_or(0)).cloned()
    }

    /// Opens the node's connections. The future is boxed, because an `async fn` is compiled again in each
    /// crate that awaits it, and this one contains the whole HTTP/2 client.
    pub(crate) fn connect(
        &self,
        first_step_timeout: Option<Duration>,
    ) -> BoxFuture<'_, Result<Channel, Error>> {
        Box::pin(self.connect_with(Connector { first_step_timeout, ..self.connector.clone() }))
    }

    fn endpoint(&self) -> Result<Endpoint, String> {
        let scheme = if self.scheme() == Scheme::Http { "http" } else { "https" };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{}", self.address))
            .map_err(|e| format!("not an address: {e}"))?
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE);
        Ok(match self.options.connect_timeout {
            Some(limit) => endpoint.connect_timeout(limit),
            None => endpoint,
        })
    }

    async fn connect_with(&self, connector: Connector) -> Result<Channel, Error> {
        let endpoint = self.endpoint().map_err(|why| self.cannot_connect(why))?;
        let failed = |e: tonic::transport::Error| match connector.security.find_tls_error(&e) {
            Some(problem) => Error::tls_failure(&self.address, &problem),
            None => self.cannot_connect(innermost(&e)),
        };
        let mut opened = Vec::with_capacity(self.options.count);
        for _ in 0..self.options.count {
            let own = Connector { socket: Arc::default(), ..connector.clone() };
            let socket = Arc::clone(&own.socket);
            let inner = endpoint.connect_with_connector(own).await.map_err(failed)?;
            let (authorization, ring) = (self.authorization.clone(), self.connector.ring.clone());
            let transport = Transport { inner, authorization, ring, socket };
            opened.push(Channel::new(transport, self.options.combines_calls));
        }
        let first = opened.first().cloned().ok_or_else(|| self.cannot_connect("no connection".into()))?;
        let mut channels = self.channels.lock();
        // `connect` can be called without the lock `connecting`, so another caller may have been first.
        if channels.is_empty() {
            *channels = opened;
        }
        *self.cooldown_until.lock() = None;
        Ok(first)
    }

    /// Classifies a gRPC status, recognizing TLS failures. `is_read` says that the operation is safe to
    /// repeat.
    pub(crate) fn failed(&self, status: &Status, is_read: bool) -> FailedAttempt {
        if self.is_pinned && refusing_ring(status).is_some() {
            self.has_other_ring.store(true, Ordering::Relaxed);
            let error = self.cannot_connect("its address has passed to another ring".to_owned());
            return FailedAttempt { error, is_safe_to_retry: true, is_connection: true };
        }
        // The other TLS errors prove that the call was not run. These two can also occur mid-call, when the
        // outcome is unknown.
        let is_refused = |p: &tls::Error| !matches!(p, tls::Error::NoTls | tls::Error::Other(_));
        // Only transport errors have a source; a status sent by the server has none.
        let broke = status.source().is_some();
        let problem = || {
            self.connector
                .security
                .find_tls_error(status)
                .or_else(|| self.connector.refusal.get())
                .filter(is_refused)
        };
        match broke.then(problem).flatten() {
            Some(problem) => FailedAttempt {
                error: Error::tls_failure(&self.address, &problem),
                is_safe_to_retry: true,
                is_connection: true,
            },
            None => failed(status, &self.address, is_read),
        }
    }
}

fn innermost(e: &dyn std::error::Error) -> String {
    let mut e = e;
    while let Some(inner) = e.source() {
        e = inner;
    }
    e.to_string()
}
