//! TLS for the client and overlay ports, with hot reloading of the certificate files.
//!
//! Invariants:
//! 1. Handshakes run on the runtime in which [`NodeTls::load`] was called, off the event loop's thread.
//! 2. Invalid files change nothing: the previous certificates stay in use, and the error is logged.

use crate::task;
use auth::identity::CertificateNames;
use config::security::{TlsMode, TlsSettings};
use core::time::Duration;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tls::{Certificate, ClientConfig, Contents, Credentials, Expiry, MaybeTlsStream, ServerConfig};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

/// How often the files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// How long a handshake may take.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Seconds before the certificate's expiry from which a warning is logged once a day.
const RENEW_BEFORE: i64 = 14 * 86_400;
const REMIND_INTERVAL: i64 = 86_400;

/// Failed handshakes of clients are logged as a warning at most this often per error code.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The TLS configurations built from the files.
#[derive(Debug)]
struct Configs {
    for_clients: Arc<ServerConfig>,
    for_nodes: Arc<ServerConfig>,
    to_nodes: Arc<ClientConfig>,
    own: Option<Certificate>,
    expiry: Expiry,
}

impl Configs {
    fn new(credentials: &Credentials, accepts: TlsMode) -> Result<Configs, tls::Error> {
        credentials.check_node()?;
        Ok(Configs {
            for_clients: credentials.for_clients(accepts == TlsMode::ClientCertificates)?,
            for_nodes: credentials.for_nodes()?,
            to_nodes: credentials.to_node(&[])?,
            own: credentials.own().cloned(),
            expiry: credentials.expiry(),
        })
    }
}

/// This node's TLS state.
#[derive(Debug)]
pub struct NodeTls {
    security: TlsSettings,
    current: RwLock<Arc<Configs>>,
    runtime: Handle,
    /// When a client's failed handshake was last logged, by error code.
    warned_at: Mutex<BTreeMap<&'static str, Instant>>,
}

impl NodeTls {
    /// Loads the files. The calling runtime will run the handshakes and reload the files when they change.
    pub fn load(security: TlsSettings) -> Result<Arc<NodeTls>, tls::Error> {
        let contents = security.files.contents()?;
        let configs = Configs::new(&security.files.load_from(&contents)?, security.mode)?;
        let present = RwLock::new(Arc::new(configs));
        let secure = Arc::new(NodeTls {
            security,
            current: present,
            runtime: Handle::current(),
            warned_at: Mutex::default(),
        });
        let following = Arc::downgrade(&secure);
        task::spawn(async move {
            let (mut contents, mut last, mut reminded) = (contents, None, 0);
            loop {
                sleep(RELOAD_INTERVAL).await;
                let Some(secure) = following.upgrade() else { return };
                secure.reload(&mut contents, &mut last);
                secure.warn_if_expiring(&mut reminded);
            }
        });
        Ok(secure)
    }

    /// Reloads the files if they have changed. `last` is the previous check's error, so that it is logged only
    /// once. Files may briefly be inconsistent while they are being replaced.
    fn reload(&self, contents: &mut Contents, last: &mut Option<tls::Error>) {
        let files = &self.security.files;
        let read = files.contents().and_then(|new| {
            if new == *contents {
                return Ok(None);
            }
            let configs = Configs::new(&files.load_from(&new)?, self.security.mode)?;
            Ok(Some((new, configs)))
        });
        match read {
            Ok(None) => *last = None,
            Ok(Some((new, configs))) => {
                let names = configs.own.as_ref().map(Certificate::names_text).unwrap_or_default();
                info!(names, "reloaded the certificates");
                (*contents, *last) = (new, None);
                *self.current.write() = Arc::new(configs);
            }
            Err(e) => {
                if last.as_ref().is_some_and(|l| l.code() == e.code()) {
                    return;
                }
                warn!(
                    code = e.code(),
                    fix = e.fix(),
                    "cannot use the new certificates, keeping the old ones: {e}"
                );
                *last = Some(e);
            }
        }
    }

    /// Logs a warning if the certificate expires soon.
    fn warn_if_expiring(&self, reminded: &mut i64) {
        let (now, present) = (tls::now(), self.current());
        let Some(own) = present.own.as_ref().filter(|c| c.not_after - now < RENEW_BEFORE) else { return };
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
        self.current().expiry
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
        let config = Arc::clone(&self.current().to_nodes);
        let handshake = async move { tls::connect(config, &addr.ip().to_string(), socket).await };
        self.offload(handshake).await?
    }

    /// The TLS error behind `e`, if there is one.
    pub fn explain(&self, e: &io::Error) -> Option<tls::Error> {
        tls::explain(e, || self.current().own.clone(), "its certificate")
    }

    /// The file of the trusted CAs.
    pub fn ca_file(&self) -> Option<std::path::PathBuf> {
        self.security.files.ca.clone()
    }

    /// Configures a client for other nodes with this node's TLS settings.
    pub fn configure(&self, builder: client::Builder) -> client::Builder {
        let builder = builder.files(self.security.files.clone());
        builder.danger_skip_host_verification(true).falls_back_to_plain(self.accepts_plain())
    }
}
