//! Opens connections to one HTTP server: with or without TLS, and directly or through a proxy.

use super::proxy::Proxy;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use errors::duration_text;
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use std::io;
use std::sync::Arc;
use tls::MaybeTlsStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Gives up on `work` after a time.
pub(super) async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let done = tokio::time::timeout(limit, work).await;
    done.map_err(|_| io::Error::other(format!("it did not answer within {}", duration_text(limit))))?
}

/// The way to a server.
pub(super) struct Route {
    /// As in a URL, so an IPv6 address has brackets.
    pub(super) host: String,
    pub(super) port: u16,
    /// `None` for plain HTTP.
    pub(super) trust: Option<tls::Credentials>,
    pub(super) proxy: Option<Proxy>,
}

impl Route {
    /// The proxy, if it sees the requests. One that relays TLS does not.
    pub(super) fn forwarding_proxy(&self) -> Option<&Proxy> {
        self.proxy.as_ref().filter(|_| self.trust.is_none())
    }

    async fn connect(&self) -> io::Result<MaybeTlsStream> {
        let host = net::bare_host(&self.host);
        let socket = match &self.proxy {
            None => net::connect(host, self.port).await?,
            Some(proxy) if self.trust.is_some() => {
                proxy.tunnel(&format!("{}:{}", self.host, self.port)).await?
            }
            Some(proxy) => proxy.connect().await?,
        };
        let Some(trust) = &self.trust else { return Ok(MaybeTlsStream::Plain(socket)) };
        let config = trust.to_server_or_self_signed(&["http/1.1"]).map_err(io::Error::other)?;
        tls::connect(config, host, socket).await
    }
}

/// A [`Route`], as the pool of connections calls it.
#[derive(Clone)]
pub(super) struct Connector(pub(super) Arc<Route>);

impl tower_service::Service<Uri> for Connector {
    type Response = RoutedStream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<RoutedStream>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let route = Arc::clone(&self.0);
        Box::pin(async move {
            let stream = TokioIo::new(within(CONNECT_TIMEOUT, route.connect()).await?);
            Ok(RoutedStream { stream, is_forwarded: route.forwarding_proxy().is_some() })
        })
    }
}

pub(super) struct RoutedStream {
    stream: TokioIo<MaybeTlsStream>,
    /// Whether a request has to name the whole URL, for a proxy.
    is_forwarded: bool,
}

impl Connection for RoutedStream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_forwarded)
    }
}

impl Read for RoutedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl Write for RoutedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
