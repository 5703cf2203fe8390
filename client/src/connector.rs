//! Opens the connections to a node: the lookup, TCP, and TLS with an optional fallback to plaintext.

pub(crate) mod socket_state;

use crate::authorization::Authorization;
use crate::link::Link;
use crate::pinned_ring::PinnedRing;
use crate::provider::Provider;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use socket_state::{FrameReader, SocketState};
use std::error::Error as StdError;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tls::{Credentials, Files, MaybeTlsStream, SecretCertificates, explain};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tonic::transport::Uri;
use tower_service::Service;

/// How long a step of connecting to a nearby node may take, before another node is tried.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a socket retransmits unacknowledged data. A commit that was given up must not reach its node
/// after the ring has forgotten the fence of its id, which takes a minute.
const RETRANSMIT_MAX: Duration = Duration::from_secs(20);
/// Like `STEP_TIMEOUT`, while nothing is known of the path. It covers two lost packets at a round trip of
/// 600 ms.
pub(crate) const SLOW_STEP_TIMEOUT: Duration = Duration::from_secs(4);

/// The client's TLS settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientTlsOptions {
    pub(crate) files: Files,
    /// The client's token. If that is a credential, its CAs are trusted besides those of `files`.
    pub(crate) login: Option<Authorization>,
    /// Replaces `files` and `login`.
    pub(crate) provider: Option<Provider<Result<Credentials, tls::Error>>>,
    pub(crate) skips_host_verification: bool,
    pub(crate) falls_back_to_plain: bool,
}

/// Whether an endpoint uses TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scheme {
    /// Without TLS.
    Http,
    /// Over TLS.
    Https,
    /// Over TLS if the server supports it, otherwise plaintext.
    Either,
}

impl Scheme {
    /// The scheme of an endpoint, and the address without it.
    pub(crate) fn of(endpoint: &str, security: &ClientTlsOptions) -> (Scheme, String) {
        let endpoint = endpoint.trim().trim_end_matches('/');
        if let Some(address) = endpoint.strip_prefix("https://") {
            return (Scheme::Https, address.to_owned());
        }
        if let Some(address) = endpoint.strip_prefix("http://") {
            return (Scheme::Http, address.to_owned());
        }
        let scheme = match (security.has_authorities(), security.falls_back_to_plain) {
            (false, _) => Scheme::Http,
            (true, false) => Scheme::Https,
            (true, true) => Scheme::Either,
        };
        (scheme, endpoint.to_owned())
    }
}

impl ClientTlsOptions {
    fn of_credential(&self) -> SecretCertificates {
        SecretCertificates {
            authorities: self.login.iter().flat_map(Authorization::authorities).collect(),
            own: None,
        }
    }

    fn has_authorities(&self) -> bool {
        self.files.ca.is_some() || self.provider.is_some() || !self.of_credential().authorities.is_empty()
    }

    fn load(&self) -> Result<Credentials, tls::Error> {
        self.provider.as_ref().map_or_else(|| self.files.load_with(&self.of_credential()), Provider::get)
    }

    /// Finds the TLS error, if any, in the source chain of `e`.
    pub(crate) fn find_tls_error(&self, e: &(dyn StdError + 'static)) -> Option<tls::Error> {
        let mut next = Some(e);
        while let Some(e) = next {
            if let Some(e) = e.downcast_ref::<io::Error>() {
                let own = || self.load().ok().and_then(|c| c.own().cloned());
                if let Some(problem) = explain(e, own, "its certificate") {
                    return Some(problem);
                }
            }
            next = e.source();
        }
        None
    }
}

/// The TLS error, if any, that closed the last connection to a server. With TLS 1.3, a client learns only
/// after the handshake that its certificate was rejected, and the HTTP/2 layer reduces that error to a
/// string. Each connection has a cell of its own, so that an earlier one cannot set the error.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastTlsError(Arc<Mutex<Arc<OnceLock<tls::Error>>>>);

impl LastTlsError {
    pub(crate) fn get(&self) -> Option<tls::Error> {
        self.0.lock().get().cloned()
    }
}

/// Establishes a channel's connections, including reconnects.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    pub(crate) security: ClientTlsOptions,
    pub(crate) scheme: Scheme,
    pub(crate) refusal: LastTlsError,
    /// The round trip and the traffic of all connections to this node, by which timeouts are extended.
    pub(crate) link: Arc<Link>,
    /// The only ring that may serve the channel's calls, if there is one.
    pub(crate) ring: PinnedRing,
    /// Where the current connection records its local address, and a GOAWAY.
    pub(crate) socket: Arc<SocketState>,
    /// Those addresses of the host name that belong to this node. If it is empty, any address of the name
    /// will do.
    pub(crate) addresses: Vec<SocketAddr>,
    /// The time for each *step* of connecting: the lookup, the TCP handshake and the TLS handshake.
    pub(crate) step_timeout: Duration,
    /// Replaces `step_timeout` for a client's first connection, whose `addresses` have just been looked up.
    pub(crate) first_step_timeout: Option<Duration>,
}

impl Connector {
    pub(crate) fn step_timeout(&self) -> Duration {
        self.link.allow(self.first_step_timeout.unwrap_or(self.step_timeout))
    }

    /// The addresses to call. An address that the name has lost may belong to another service by now, so the
    /// name's present addresses are used instead. A failed lookup keeps the known ones.
    async fn current_addresses(&self, uri: &Uri) -> io::Result<Vec<SocketAddr>> {
        if self.addresses.is_empty() {
            return resolve(uri, self.step_timeout().max(SLOW_STEP_TIMEOUT)).await;
        }
        if self.first_step_timeout.is_none()
            && let Ok(current) = resolve(uri, self.step_timeout()).await
            && !self.addresses.iter().all(|address| current.contains(address))
        {
            return Ok(current);
        }
        Ok(self.addresses.clone())
    }

    async fn open(&self, addresses: &[SocketAddr]) -> io::Result<TcpStream> {
        let began = Instant::now();
        let socket = step("no connection", self.step_timeout(), net::connect_any(addresses)).await?;
        // The TCP handshake takes one round trip. Timeouts grow with that, so it is capped.
        self.link.set_round_trip(began.elapsed().min(STEP_TIMEOUT));
        net::limit_retransmissions(&socket, RETRANSMIT_MAX)?;
        Ok(socket)
    }

    async fn connect(&self, uri: &Uri) -> io::Result<MaybeTlsStream> {
        let addresses = self.current_addresses(uri).await?;
        if self.scheme != Scheme::Http {
            let credentials = self.security.load().map_err(io::Error::other)?;
            let config = match self.security.skips_host_verification {
                true => credentials.to_node(&["h2"]),
                false => credentials.to_server(&["h2"]),
            };
            let host = net::bare_host(uri.host().unwrap_or_default());
            let handshake =
                tls::connect(config.map_err(io::Error::other)?, host, self.open(&addresses).await?);
            match step("no TLS handshake", self.step_timeout(), handshake).await {
                // The server speaks no TLS, so a new connection is opened below.
                Err(e) if self.scheme == Scheme::Either && tls::is_plain(&e) => {}
                connected => return connected,
            }
        }
        self.open(&addresses).await.map(MaybeTlsStream::Plain)
    }
}

pub(crate) async fn resolve(uri: &Uri, limit: Duration) -> io::Result<Vec<SocketAddr>> {
    let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("http") { 80 } else { 443 });
    step("no answer from DNS", limit, net::resolve(uri.host().unwrap_or_default(), port)).await
}

async fn step<T>(failure: &str, limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| {
        io::Error::new(io::ErrorKind::TimedOut, format!("{failure} within {}", errors::duration_text(limit)))
    };
    timeout(limit, work).await.map_err(late)?
}

impl Service<Uri> for Connector {
    type Response = TokioIo<MonitoredStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<MonitoredStream>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        self.first_step_timeout = None;
        Box::pin(async move {
            let stream = connector.connect(&uri).await?;
            let Connector { security, refusal, link, socket, .. } = connector;
            socket.set_local_address(stream.socket().local_addr()?);
            let ended = Arc::default();
            *refusal.0.lock() = Arc::clone(&ended);
            Ok(TokioIo::new(MonitoredStream {
                stream,
                security,
                ended,
                link,
                socket,
                frames: FrameReader::default(),
            }))
        })
    }
}

/// A connection that records its traffic, each GOAWAY, and the TLS error that closed it.
#[derive(Debug)]
pub(crate) struct MonitoredStream {
    stream: MaybeTlsStream,
    security: ClientTlsOptions,
    ended: Arc<OnceLock<tls::Error>>,
    link: Arc<Link>,
    socket: Arc<SocketState>,
    frames: FrameReader,
}

impl AsyncRead for MonitoredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        let (this, data) = (&mut *self, &buffer.filled()[before..]);
        this.link.count(data.len());
        this.frames.read(data, &this.socket);
        if let Err(e) = &read
            && let Some(problem) = self.security.find_tls_error(e)
        {
            // Keep the first error, which causes the later ones.
            let _ = self.ended.set(problem);
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for MonitoredStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes));
        Poll::Ready(written.inspect(|bytes| self.link.count(*bytes)))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, parts));
        Poll::Ready(written.inspect(|bytes| self.link.count(*bytes)))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
