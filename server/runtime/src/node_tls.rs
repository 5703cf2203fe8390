//! TLS for the client and overlay ports, with certificates that change while the node runs.
//!
//! Invariants:
//! 1. Handshakes run on the runtime in which [`NodeTls::load`] was called, off the event loop's thread.
//! 2. Invalid files change nothing: the previous certificates stay in use, and the error is a finding.
//! 3. No connection outlasts the secret that has authenticated its other side. A node trusts several secrets,
//!    and issues its certificate from one. In a *rotation*, another is promoted to that role, or one is
//!    retired, which ends the trust in it.

mod sources;

use crate::task;
use auth::identity::CertificateNames;
use config::security::{TlsMode, TlsSettings};
use core::future::pending;
use core::pin::Pin;
use core::time::Duration;
use parking_lot::{Mutex, RwLock};
use secret::LoadedSecrets;
use sources::{CertificateSources, Issued, RENEW_BEFORE_S};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tls::{Certificate, ClientConfig, Credentials, Expiry, MaybeTlsStream, ServerConfig};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

/// How often the files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// How long a handshake may take.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Seconds between the warnings about a certificate that expires soon.
const REMIND_INTERVAL: i64 = 86_400;

/// Failed handshakes of clients are logged as a warning at most this often per error code.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// The TLS configurations that are in force.
#[derive(Debug)]
struct Configs {
    for_clients: Arc<ServerConfig>,
    for_nodes: Arc<ServerConfig>,
    to_nodes: Arc<ClientConfig>,
    /// Like `to_nodes`, but its handshake says that this node is in no ring.
    to_nodes_while_joining: Arc<ClientConfig>,
    credentials: Credentials,
    /// `None` at a node without a secret.
    issued: Option<Issued>,
}

impl Configs {
    fn new(sources: &CertificateSources, accepts: TlsMode) -> Result<Configs, tls::Error> {
        let credentials = sources.credentials()?;
        Ok(Configs {
            for_clients: credentials.for_clients(accepts == TlsMode::ClientCertificates)?,
            for_nodes: credentials.for_nodes()?,
            to_nodes: credentials.to_node(&[])?,
            to_nodes_while_joining: credentials.to_node(&[tls::JOINING_PROTOCOL])?,
            credentials,
            issued: sources.issued.clone(),
        })
    }
}

/// This node's TLS state.
#[derive(Debug)]
pub struct NodeTls {
    security: TlsSettings,
    current: RwLock<Arc<Configs>>,
    /// Changes after a secret was promoted or retired.
    rotations: watch::Sender<()>,
    problems: Mutex<Vec<String>>,
    runtime: Handle,
    /// When a client's failed handshake was last logged, by error code.
    warned_at: Mutex<BTreeMap<&'static str, Instant>>,
}

/// Tells a connection about the rotations of the secret. It is created before the handshake, so that it
/// misses none.
#[derive(Debug)]
pub struct RotationWatch(Option<(Arc<NodeTls>, watch::Receiver<()>)>);

impl RotationWatch {
    /// Starts to watch. At a node without a secret, nothing ever happens.
    pub fn new(tls: Option<&Arc<NodeTls>>) -> RotationWatch {
        let with_secret = tls.filter(|tls| tls.current().issued.is_some());
        RotationWatch(with_secret.map(|tls| (Arc::clone(tls), tls.rotations.subscribe())))
    }

    /// Waits until a secret was promoted or retired.
    pub(crate) async fn next(&mut self) -> Arc<NodeTls> {
        let Some((tls, rotations)) = &mut self.0 else { return pending().await };
        rotations.changed().await.expect("the sender lives as long as `tls`");
        Arc::clone(tls)
    }

    /// A future that ends when a rotation leaves the other side's certificate untrusted. `None` if this node
    /// has no secret, or the other side has shown no certificate.
    pub fn distrusted(mut self, stream: &MaybeTlsStream) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        let chain = self.0.as_ref().and_then(|_| stream.peer_chain())?;
        Some(Box::pin(async move {
            loop {
                let tls = self.next().await;
                let (configs, chain) = (tls.current(), chain.clone());
                // The whole chain is verified again, because the issuer's name would prove nothing: the
                // retired key can sign an intermediate CA of any name.
                if !tls.offload(async move { configs.credentials.trusts(&chain) }).await.unwrap_or(false) {
                    return;
                }
            }
        }))
    }
}

impl NodeTls {
    /// Loads or issues the certificates. The calling runtime will run the handshakes and renew the
    /// certificates.
    pub fn load(
        security: TlsSettings,
        secrets: Option<Arc<LoadedSecrets>>,
    ) -> Result<Arc<NodeTls>, tls::Error> {
        let mut sources = CertificateSources::load(&security, secrets, tls::now())?;
        let secure = Arc::new(NodeTls {
            current: RwLock::new(Arc::new(Configs::new(&sources, security.mode)?)),
            security,
            rotations: watch::Sender::default(),
            problems: Mutex::new(sources.problems(tls::now())),
            runtime: Handle::current(),
            warned_at: Mutex::default(),
        });
        let following = Arc::downgrade(&secure);
        task::spawn(async move {
            let mut reminded = 0;
            loop {
                sleep(RELOAD_INTERVAL).await;
                let Some(secure) = following.upgrade() else { return };
                if sources.renew(tls::now()) {
                    match Configs::new(&sources, secure.security.mode) {
                        Ok(configs) => secure.replace(configs),
                        Err(e) => warn!(code = e.code(), fix = e.fix(), "keeping the old certificates: {e}"),
                    }
                }
                *secure.problems.lock() = sources.problems(tls::now());
                secure.warn_if_expiring(&mut reminded);
            }
        });
        Ok(secure)
    }

    fn replace(&self, configs: Configs) {
        let names = configs.credentials.own().map(Certificate::names_text).unwrap_or_default();
        let before = self.secret_ids();
        *self.current.write() = Arc::new(configs);
        // A secret that was only added to the end of the list affects no connection.
        if !self.secret_ids().starts_with(&before) {
            self.rotations.send_replace(());
        }
        info!(names, "reloaded the certificates");
    }

    /// The ids of the trusted secrets, starting with the one in use.
    pub fn secret_ids(&self) -> Vec<String> {
        self.current().issued.as_ref().map(|issued| issued.from.ids()).unwrap_or_default()
    }

    /// Messages for the operator about certificates that cannot be loaded or issued, or that need a renewal
    /// which [`NodeTls::expiry`] does not show.
    pub fn problems(&self) -> Vec<String> {
        self.problems.lock().clone()
    }

    /// Logs a warning if the certificate expires soon. `reminded` is the Unix time of the last such warning.
    fn warn_if_expiring(&self, reminded: &mut i64) {
        let (now, present) = (tls::now(), self.current());
        let Some(own) = present.credentials.own().filter(|c| c.not_after - now < RENEW_BEFORE_S) else {
            return;
        };
        if now - *reminded > REMIND_INTERVAL {
            *reminded = now;
            let hours_left = (own.not_after - now) / 3600;
            warn!(
                hours_left,
                fix = "renew it; the new files are reloaded automatically",
                "the certificate of this node expires soon"
            );
        }
    }

    fn current(&self) -> Arc<Configs> {
        Arc::clone(&self.current.read())
    }

    /// When the certificates that are in use expire.
    pub fn expiry(&self) -> Expiry {
        self.current().credentials.expiry()
    }

    /// Whether plaintext connections are accepted too.
    pub fn accepts_plain(&self) -> bool {
        self.security.mode == TlsMode::Both
    }

    /// Runs a handshake off the event loop's thread. Dropping the future aborts it, which frees its socket.
    async fn offload<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let mut only = JoinSet::new();
        only.spawn_on(handshake, &self.runtime);
        let done = only.join_next().await.ok_or_else(|| io::Error::other("no handshake"))?;
        done.map_err(io::Error::other)
    }

    async fn accept(&self, config: Arc<ServerConfig>, socket: TcpStream) -> io::Result<MaybeTlsStream> {
        let handshake = async { timeout(HANDSHAKE_MAX, tls::accept(config, socket)).await };
        // The socket stays registered with the event loop, which serves it afterwards.
        self.offload(handshake).await?.map_err(io::Error::other)?
    }

    /// Performs the TLS handshake with a client, and returns the names in its certificate.
    pub async fn accept_client(
        &self,
        socket: TcpStream,
    ) -> io::Result<(MaybeTlsStream, Option<CertificateNames>)> {
        let from = socket.peer_addr()?;
        let accepted = self.accept(Arc::clone(&self.current().for_clients), socket).await;
        let stream = accepted.inspect_err(|e| self.log_failure(from, e))?;
        let names =
            stream.peer_certificate().map(|c| CertificateNames { names: c.names.into(), is_node: c.is_node });
        Ok((stream, names))
    }

    /// Logs why a client's handshake failed. The client itself sees only an alert.
    fn log_failure(&self, from: SocketAddr, e: &io::Error) {
        let Some(cause) = self.explain(e) else {
            return debug!(%from, "TLS handshake with a client failed: {e}");
        };
        let mut warned_at = self.warned_at.lock();
        if warned_at.get(cause.code()).is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return debug!(%from, code = cause.code(), "TLS handshake with a client failed: {cause}");
        }
        warned_at.insert(cause.code(), Instant::now());
        warn!(%from, code = cause.code(), fix = cause.fix(), "TLS handshake with a client failed: {cause}");
    }

    /// Performs the TLS handshake on an inbound peer connection.
    pub(crate) async fn accept_node(&self, socket: TcpStream) -> io::Result<MaybeTlsStream> {
        self.accept(Arc::clone(&self.current().for_nodes), socket).await
    }

    /// Performs the TLS handshake on an outbound peer connection.
    pub async fn connect(&self, addr: SocketAddr, socket: TcpStream) -> io::Result<MaybeTlsStream> {
        self.connect_as(true, addr, socket).await
    }

    /// Like [`NodeTls::connect`]. A node that is in no ring says so, because the other side must not report
    /// itself as unready when a handshake fails that is not with a member.
    pub(crate) async fn connect_as(
        &self,
        is_member: bool,
        addr: SocketAddr,
        socket: TcpStream,
    ) -> io::Result<MaybeTlsStream> {
        let config = match is_member {
            true => Arc::clone(&self.current().to_nodes),
            false => Arc::clone(&self.current().to_nodes_while_joining),
        };
        let handshake = async move { tls::connect(config, &addr.ip().to_string(), socket).await };
        self.offload(handshake).await?
    }

    /// The TLS error behind `e`, if there is one.
    pub fn explain(&self, e: &io::Error) -> Option<tls::Error> {
        tls::explain(e, || self.current().credentials.own().cloned(), "its certificate")
    }

    /// The file of the trusted CAs.
    pub fn ca_file(&self) -> Option<std::path::PathBuf> {
        self.security.files.ca.clone()
    }

    /// Configures a client for other nodes with this node's TLS settings.
    pub fn configure(self: &Arc<Self>, builder: client::Builder) -> client::Builder {
        let this = Arc::clone(self);
        // The files on disk may be unreadable, and `status` must still reach the other nodes to report that.
        let builder = builder.tls_credentials(move || Ok(this.current().credentials.clone()));
        // A node may have any address, so only its certificate's issuer is verified, and not its host name.
        builder.danger_skip_host_verification(true).falls_back_to_plain(self.accepts_plain())
    }
}
