//! The Rust client of kvnode, a peer-to-peer strongly consistent key-value store.
//!
//! A [`Client`] keeps connections to several nodes, fails over between them, routes requests directly to the
//! leader of a key where it can, and retries within a deadline when that is safe. It never retries a write
//! whose outcome is unknown: that is [`Error::Unknown`]. Every other error means "not applied". With several
//! endpoints, it checks that a node is ready before it sends the first write there.
//!
//! ```no_run
//! use client::{Client, Condition, Value};
//!
//! # async fn example() -> Result<(), client::Error> {
//! let kv = Client::connect(["10.2.1.3:8000", "10.2.1.4:8000"]).await?;
//! let version = kv.put("greeting", Value::string("hello")).await?;
//! let entry = kv.get("greeting").await?.expect("it was just written");
//! assert_eq!((entry.value.as_str(), entry.version), (Some("hello"), version));
//!
//! // Replaces the value only if no other client changed it in between.
//! kv.put_if("greeting", Value::string("hello again"), Condition::Version(version)).await?;
//! # Ok(())
//! # }
//! ```

mod attempts;
mod authorization;
mod backup;
mod batch;
mod call_stream;
mod calls;
mod change_watch;
mod channel;
mod collection;
mod collection_admin;
mod connector;
mod discovery;
mod endpoints;
mod error;
mod find;
#[doc(hidden)]
pub mod forward;
mod hedge;
mod history;
mod key_watch;
mod keys;
mod lease_ref;
mod link;
mod pinned_ring;
mod plain_keys;
mod pool;
mod provider;
mod raw;
mod retries;
mod route;
mod single_key;
mod single_writes;
mod snapshot;
mod stale;
mod stream;
pub mod testing;
mod transaction;
mod transport;
mod unary;
mod users;

pub use backup::Backup;
pub use batch::{Answer, Operation};
pub use change_watch::{ChangeAction, ChangeBatch, ChangeCause, ChangeEvent, ChangeWatch, WatchChanges};
#[doc(hidden)]
pub use channel::Channel;
pub use collection::{
    Blocker, Collection, Compare, Edit, Edited, Event, History, Item, Leadership, Lease, Lock,
    Outcome as EditOutcome, Page, Range, Revision, RevisionSummary, Revisions, Span, Summary, UndoOptions,
    Watch,
};
pub use error::{Detail, Error, Outcome};
pub use find::{Document, Filter, Find, FindPage};
pub use history::{PlainChange, PlainHistory};
pub use key_watch::{KeyChanges, KeyWatch, Mirror, Start};
pub use keys::{Keys, Listed, ListedPage, Listing, Pages, PrefixDeletion, Size, Usage};
pub use lease_ref::LeaseRef;
pub use plain_keys::{Description, KeyPage, ListedKey, Ttl};
pub use proto::v1;
pub use snapshot::Snapshot;
pub use stale::Stale;
pub use store::patch::Patch;
pub use store::{Condition, Data, Value};
pub use tls::Files;
pub use transaction::{Guard, Holding, Transaction};

use attempts::Effect;
use authorization::{Authorization, TokenProvider};
use connector::{ClientTlsOptions, Scheme};
use endpoints::Endpoints;
use link::timeout_moving;
use parking_lot::RwLock;
use pool::Node;
use provider::Provider;
use retries::Retries;
use route::{Routes, Target};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// A key's value and its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The value.
    pub value: Value,
    /// The version, which increases with each change to the key.
    pub version: u64,
}

/// The result of a delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// Whether the key existed.
    pub existed: bool,
    /// The version of the deletion or, if the key did not exist, the last version that the ring remembers.
    pub version: u64,
}

/// Configures a client; see [`Client::builder`].
#[derive(Clone, Debug)]
pub struct Builder {
    endpoints: Vec<String>,
    deadline: Duration,
    waits_for_transfers: bool,
    connect_timeout: Option<Duration>,
    expands_names: bool,
    connections: usize,
    is_routing: bool,
    combines_calls: bool,
    /// Whether writes get tickets, in case a proxy repeats them.
    expects_proxies: bool,
    /// The only ring that may serve the calls, if one is set.
    ring: pinned_ring::PinnedRing,
    pub(crate) security: ClientTlsOptions,
    token: Option<Token>,
    token_file: Option<PathBuf>,
    token_provider: Option<TokenProvider>,
}

/// A bearer token, redacted in `Debug` output.
#[derive(Clone)]
struct Token(String);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl Builder {
    /// Sets the bearer token, created by `kvnode user`, for nodes that require a login.
    ///
    /// It may be a credential from `kvnode user add --credential`. Endpoints without a scheme then use TLS,
    /// and the client trusts the nodes of that ring under any host name.
    pub fn token(mut self, token: impl Into<String>) -> Builder {
        self.token = Some(Token(token.into()));
        self
    }

    /// Takes the token or credential from a file, and reads that again every second and after a refusal, so
    /// that it can be rotated.
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Builder {
        self.token_file = Some(path.into());
        self
    }

    /// Asks `current` for the token, unless one is set. For holders of a ring's secret, and not a stable
    /// interface.
    #[doc(hidden)]
    pub fn default_token(mut self, current: impl Fn() -> String + Send + Sync + 'static) -> Builder {
        self.token_provider = Some(Provider::new(move || Ok(current())));
        self
    }

    /// Asks `current` for the certificates of each connection. For nodes and the command line, and not a
    /// stable interface.
    #[doc(hidden)]
    pub fn tls_credentials(
        mut self,
        current: impl Fn() -> Result<tls::Credentials, tls::Error> + Send + Sync + 'static,
    ) -> Builder {
        self.security.provider = Some(Provider::new(current));
        self
    }

    /// Sets the deadline for an operation, including all retries. Default: 10 s.
    pub fn deadline(mut self, deadline: Duration) -> Builder {
        self.deadline = deadline;
        self
    }

    /// Whether the deadline is postponed, by up to five minutes, while data flows to or from the node. Large
    /// values and batches then succeed on a slow link. Default: false.
    pub fn wait_for_transfers(mut self, waits: bool) -> Builder {
        self.waits_for_transfers = waits;
        self
    }

    /// Whether each address of a host name is an endpoint of its own. Otherwise all calls for that name share
    /// the connection to one of them. Default: true.
    pub fn expand_names(mut self, expands: bool) -> Builder {
        self.expands_names = expands;
        self
    }

    /// Sets the timeout for establishing a connection. By default, the lookup and the TCP and TLS handshakes
    /// may each take 4 s for the first connection. Later handshakes get 1 s and two round trips.
    pub fn connect_timeout(mut self, timeout: Duration) -> Builder {
        self.connect_timeout = Some(timeout);
        self
    }

    /// Sets the number of connections to each node, used round-robin. Default: 1.
    pub fn connections(mut self, connections: usize) -> Builder {
        self.connections = connections;
        self
    }

    /// Whether to discover the members and send each request first to the leader of its key or collection. A
    /// batch or transaction goes to the leader of one of its keys, and listings are spread over the nearest
    /// members. The endpoints serve if no member is reachable at its advertised address. Default: true.
    pub fn route_to_leader(mut self, is_routing: bool) -> Builder {
        self.is_routing = is_routing;
        self
    }

    /// Whether the calls to a node share one stream. Each call keeps its own deadline, retries and result,
    /// and none waits for another. Without it, a write takes one more log entry, which keeps a proxy from
    /// repeating it. Default: true.
    pub fn combine_calls(mut self, combines: bool) -> Builder {
        self.combines_calls = combines;
        self
    }

    /// Sends each call as a plain gRPC stub does: on its own, and without a ticket. For benchmarks, and not a
    /// stable interface.
    #[doc(hidden)]
    pub fn plain_calls(self, is_plain: bool) -> Builder {
        Builder { combines_calls: !is_plain, expects_proxies: !is_plain, ..self }
    }

    /// Sets the CA certificate (PEM) used to verify servers. Endpoints without a scheme then use TLS, like
    /// those with `https://`. The TLS files are reloaded for each connection.
    pub fn ca_file(mut self, ca: impl Into<PathBuf>) -> Builder {
        self.security.files.ca = Some(ca.into());
        self
    }

    /// Sets the client certificate and its private key (PEM), for mutual TLS.
    pub fn cert_files(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Builder {
        self.security.files.certificate = Some(certificate.into());
        self.security.files.key = Some(key.into());
        self
    }

    /// Sets the CA certificate, client certificate and key at once.
    pub fn files(mut self, files: Files) -> Builder {
        self.security.files = files;
        self
    }

    /// Whether to skip host name verification and accept any server certificate signed by the CA. Use it only
    /// if the CA issues server certificates to this ring's nodes alone; they can then have any address.
    /// Default: false.
    pub fn danger_skip_host_verification(mut self, skips: bool) -> Builder {
        self.security.skips_host_verification = skips;
        self
    }

    /// Whether endpoints without a scheme fall back to plaintext if the server does not speak TLS. Use it
    /// while migrating a ring to TLS. Default: false.
    pub fn falls_back_to_plain(mut self, falls_back: bool) -> Builder {
        self.security.falls_back_to_plain = falls_back;
        self
    }

    /// Connects to one of the endpoints.
    pub async fn connect(self) -> Result<Client, Error> {
        let unconnected = self.build()?;
        let client = Client(Arc::new(Inner { first: unconnected.endpoints.connect().await?, ..unconnected }));
        client.follow_members();
        Ok(client)
    }

    /// A client that connects at its first call. For `kvnode agent`, and not a stable interface.
    #[doc(hidden)]
    pub fn connect_lazily(self) -> Result<Client, Error> {
        Ok(Client(Arc::new(self.build()?)))
    }

    fn build(mut self) -> Result<Inner, Error> {
        let token = self.token.as_ref().map(|token| token.0.as_str());
        let authorization =
            Authorization::new(token, self.token_file.as_deref(), self.token_provider.clone())?;
        self.security.login.clone_from(&authorization);
        let endpoints = Arc::new(Endpoints::new(&self, authorization.as_ref()));
        Ok(Inner {
            first: endpoints.nodes().first().cloned().ok_or(Error::CannotConnect { tried: Vec::new() })?,
            endpoints,
            discovered: RwLock::new(BTreeMap::new()),
            routes: RwLock::default(),
            points: transaction::Points::default(),
            refreshed: RwLock::new(None),
            is_refused: AtomicBool::new(false),
            cursor: AtomicUsize::new(0),
            config: self,
            authorization,
        })
    }
}

/// A cloneable client; clones share the connections.
#[derive(Clone, Debug)]
pub struct Client(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    endpoints: Arc<Endpoints>,
    /// The node for calls that never fail over.
    first: Arc<Node>,
    /// Members that are reachable at their advertised address, by node ID.
    discovered: RwLock<BTreeMap<String, Arc<Node>>>,
    routes: RwLock<Routes>,
    /// Recent log positions, by which commits are applied at most once.
    points: transaction::Points,
    /// When the last refresh of `discovered` and `routes` began.
    refreshed: RwLock<Option<Instant>>,
    /// Whether a node has refused to name the members at the last refresh.
    is_refused: AtomicBool,
    /// Where calls without a route start: an index into the endpoints' nodes followed by `discovered`, modulo
    /// their number.
    cursor: AtomicUsize,
    config: Builder,
    /// The `Authorization` header of each call.
    authorization: Option<Authorization>,
}

impl Inner {
    /// Creates a node for a discovered member, with the scheme of the first configured endpoint.
    fn new_member_node(&self, address: &str) -> Node {
        let new = |endpoint: &str| Node::new(endpoint, &self.config, self.authorization.clone());
        match self.first.scheme() {
            Scheme::Https => new(&format!("https://{address}")),
            Scheme::Http => new(&format!("http://{address}")),
            Scheme::Either => new(address),
        }
    }
}

impl Client {
    /// Connects with the defaults to any of `endpoints`, each `HOST:PORT`, `http://HOST:PORT` or
    /// `https://HOST:PORT`. A name with several addresses is several endpoints.
    pub async fn connect<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Result<Client, Error> {
        Client::builder(endpoints).connect().await
    }

    /// Returns a builder for configuring a client before it connects.
    pub fn builder<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Builder {
        Builder {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            deadline: Duration::from_secs(10),
            waits_for_transfers: false,
            connect_timeout: None,
            expands_names: true,
            connections: 1,
            is_routing: true,
            combines_calls: true,
            expects_proxies: true,
            ring: pinned_ring::PinnedRing::default(),
            token: None,
            token_file: None,
            token_provider: None,
            security: ClientTlsOptions::default(),
        }
    }

    /// The deadline for a transaction, including all retries.
    pub(crate) fn transaction_deadline(&self) -> Duration {
        self.0.config.deadline
    }

    /// The node to try in attempt number `attempt`. Only the first attempt, 0, follows the routes to leaders.
    fn pick(&self, target: Target<'_>, attempt: usize) -> Option<Arc<Node>> {
        let inner = &self.0;
        if attempt == 0
            && let Some(routed) = inner.routes.read().node_for(target)
        {
            return Some(routed);
        }
        let (configured, learned) = (inner.endpoints.nodes(), inner.discovered.read());
        let all = || configured.iter().chain(learned.values());
        // Try the endpoints in order, starting at the current one. Those that failed recently come last.
        let start_index = inner.cursor.load(Ordering::Relaxed);
        let n = configured.len() + learned.len();
        let rotated = || all().cycle().skip(start_index % n.max(1)).take(n);
        let fit = rotated().find(|node| node.is_healthy());
        fit.or_else(|| rotated().next()).cloned()
    }

    /// Retries `call` until it succeeds, fails in a way that is not safe to retry, or the deadline passes.
    async fn run<T, F, A>(&self, target: Target<'_>, is_read: bool, call: F) -> Result<(T, Arc<Node>), Error>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<T, Status>>,
    {
        let effect = if is_read { Effect::Read } else { Effect::Write };
        self.run_within(self.attempt_max(target, effect), target, effect, call).await
    }

    /// Whether a stream has ended with the token that opened it, and the token file may have another by now.
    pub(crate) fn may_have_new_token(&self, error: &Error) -> bool {
        error.is_unauthenticated() && self.0.authorization.as_ref().is_some_and(Authorization::follows_file)
    }

    /// Like [`Client::run`], for a call with any effect.
    async fn run_as<T, F, A>(
        &self,
        target: Target<'_>,
        effect: Effect,
        call: F,
    ) -> Result<(T, Arc<Node>), Error>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<T, Status>>,
    {
        self.run_within(self.attempt_max(target, effect), target, effect, call).await
    }

    /// Reads what a node knows about its ring. Every node answers at once, so a silent one is skipped if
    /// there is another.
    async fn ask_any<T, F, A>(&self, call: F) -> Result<T, Error>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let endpoints = u32::try_from(self.0.endpoints.count()).unwrap_or(u32::MAX);
        let attempt_max = self.0.config.deadline / endpoints.clamp(1, 4);
        Ok(self.run_within(attempt_max, Target::Endpoint, Effect::Read, call).await?.0.into_inner())
    }

    /// A write cannot be repeated after a timeout, so its attempt gets the whole deadline. So does a call
    /// whose result depends on the node.
    fn attempt_max(&self, target: Target<'_>, effect: Effect) -> Duration {
        let is_brief = target != Target::Endpoint && effect != Effect::Write;
        if is_brief { self.attempt_timeout() } else { self.0.config.deadline }
    }

    /// The timeout for one attempt of a retryable call. It leaves time to fail over from an unresponsive
    /// node, if there is another. It is a little more than half of the deadline, because by default a node
    /// reports a missing quorum after exactly half.
    pub(crate) fn attempt_timeout(&self) -> Duration {
        let has_other = self.0.endpoints.count() > 1 || self.0.discovered.read().len() > 1;
        if has_other { self.0.config.deadline / 20 * 11 } else { self.0.config.deadline }
    }

    /// When an attempt at `node` is abandoned. It was sent at `sent` and would end at `until`, but a transfer
    /// in progress may postpone that.
    fn deadline_at(&self, node: &Node, sent: Instant, until: Instant) -> Instant {
        if self.0.config.waits_for_transfers { node.link().postpone(sent, until) } else { until }
    }

    /// Like [`Client::run`], but abandons an attempt after `attempt_max`. That doubles when every endpoint
    /// has been too slow.
    pub(crate) fn run_within<T, F, A>(
        &self,
        attempt_max: Duration,
        target: Target<'_>,
        effect: Effect,
        call: F,
    ) -> impl Future<Output = Result<(T, Arc<Node>), Error>>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<T, Status>>,
    {
        self.run_since(Instant::now(), attempt_max, target, effect, call)
    }

    /// Like [`Client::run_within`], for one step of an operation whose deadline counts from `begin`.
    pub(crate) async fn run_since<T, F, A>(
        &self,
        begin: Instant,
        attempt_max: Duration,
        target: Target<'_>,
        effect: Effect,
        call: F,
    ) -> Result<(T, Arc<Node>), Error>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<T, Status>>,
    {
        self.refresh_in_background();
        let (mut retries, mut failed) = (Retries::new(self, begin, attempt_max, target, effect), None);
        loop {
            let (sending, channel);
            (retries, sending, channel) = retries.next(failed).await?;
            // A failure without a status is a timeout. `next` then decides whether and where to try again.
            let status = match timeout_moving(|| retries.deadline_of(&sending), call(channel)).await {
                Ok(Ok(answer)) => return Ok((answer, sending.node)),
                Ok(Err(status)) => Some(status),
                Err(_) => None,
            };
            failed = Some((sending, status));
        }
    }
}
