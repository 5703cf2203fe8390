//! TLS connections, with an optional fallback to plaintext.

use core::pin::Pin;
use core::task::{Context, Poll, ready};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::error::Error as StdError;
use std::io;
use std::sync::{Arc, OnceLock};
use tls::{Files, MaybeTlsStream, explain};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tonic::transport::Uri;
use tower_service::Service;

/// The client's TLS settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientTlsOptions {
    pub(crate) files: Files,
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
        let scheme = match (security.files.ca.is_some(), security.falls_back_to_plain) {
            (false, _) => Scheme::Http,
            (true, false) => Scheme::Https,
            (true, true) => Scheme::Either,
        };
        (scheme, endpoint.to_owned())
    }
}

impl ClientTlsOptions {
    async fn connect(&self, uri: &Uri, scheme: Scheme) -> io::Result<MaybeTlsStream> {
        let host = uri.host().unwrap_or_default();
        let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host).to_owned();
        let port = uri.port_u16().unwrap_or(443);
        let open = async || {
            let socket = TcpStream::connect((host.as_str(), port)).await?;
            socket.set_nodelay(true).map(|()| socket)
        };
        let credentials = self.files.load().map_err(io::Error::other)?;
        let config = if self.skips_host_verification {
            credentials.to_node(&["h2"])
        } else {
            credentials.to_server(&["h2"])
        };
        match tls::connect(config.map_err(io::Error::other)?, &host, open().await?).await {
            Err(e) if scheme == Scheme::Either && tls::is_plain(&e) => {
                open().await.map(MaybeTlsStream::Plain)
            }
            connected => connected,
        }
    }

    /// Finds the TLS error, if any, in the source chain of `e`.
    pub(crate) fn find_tls_error(&self, e: &(dyn StdError + 'static)) -> Option<tls::Error> {
        let mut next = Some(e);
        while let Some(e) = next {
            if let Some(e) = e.downcast_ref::<io::Error>() {
                let own = || self.files.load().ok().and_then(|c| c.own().cloned());
                if let Some(problem) = explain(e, own, "its certificate") {
                    return Some(problem);
                }
            }
            next = e.source();
        }
        None
    }
}

/// The TLS error, if any, that closed the last connection to a server. With TLS 1.3, a client learns only after
/// the handshake that its certificate was rejected, and the HTTP/2 layer reduces that error to a string.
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
}

impl Service<Uri> for Connector {
    type Response = TokioIo<MonitoredStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<MonitoredStream>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Connector { security, scheme, refusal } = self.clone();
        Box::pin(async move {
            let stream = security.connect(&uri, scheme).await?;
            let ended = Arc::default();
            *refusal.0.lock() = Arc::clone(&ended);
            Ok(TokioIo::new(MonitoredStream { stream, security, ended }))
        })
    }
}

/// A connection that records the TLS error that closed it.
#[derive(Debug)]
pub(crate) struct MonitoredStream {
    stream: MaybeTlsStream,
    security: ClientTlsOptions,
    ended: Arc<OnceLock<tls::Error>>,
}

impl AsyncRead for MonitoredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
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
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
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
