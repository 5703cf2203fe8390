//! A TCP connection with or without TLS, and the handshakes that establish it.

use crate::diagnosis::diagnosed;
use crate::{Certificate, Error, PeerChain};
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::{ClientConfig, Connection, ServerConfig};
use std::io::{self, IoSlice};
use std::sync::Arc;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// The first byte of every TLS connection: the record type of a handshake.
///
/// Source: RFC 8446, section 5.1.
pub const FIRST_BYTE: u8 = 22;
/// How long a rejected client has to read the TLS alert.
const LINGER: Duration = Duration::from_secs(1);

/// A connection with or without TLS.
#[derive(Debug)]
pub enum MaybeTlsStream {
    /// Plain TCP.
    Plain(TcpStream),
    /// With TLS.
    Tls(Box<TlsStream<TcpStream>>),
}

impl MaybeTlsStream {
    /// The verified certificate of the other side, if it presented one.
    pub fn peer_certificate(&self) -> Option<Certificate> {
        let MaybeTlsStream::Tls(stream) = self else { return None };
        let first = stream.get_ref().1.peer_certificates()?.first()?;
        Certificate::read(first).ok()
    }

    /// The chain that the other side has just presented, if any.
    pub fn peer_chain(&self) -> Option<PeerChain> {
        let MaybeTlsStream::Tls(stream) = self else { return None };
        let certificates = stream.get_ref().1.peer_certificates()?.to_vec();
        Some(PeerChain { certificates, presented_at: UnixTime::now() })
    }

    /// The underlying socket.
    pub fn socket(&self) -> &TcpStream {
        match self {
            MaybeTlsStream::Plain(socket) => socket,
            MaybeTlsStream::Tls(stream) => stream.get_ref().0,
        }
    }

    /// Ready when the next read would return end of file or fail. Consumes nothing, and registers no waker
    /// while there is unread data.
    pub fn poll_eof(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let available = match self {
            MaybeTlsStream::Plain(socket) => socket.poll_peek(context, &mut ReadBuf::new(&mut [0])),
            MaybeTlsStream::Tls(stream) => Pin::new(&mut **stream).poll_fill_buf(context).map_ok(<[u8]>::len),
        };
        if matches!(available, Poll::Ready(Ok(0) | Err(_))) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Splits the stream into its socket and its TLS session state.
    pub fn into_parts(self) -> (TcpStream, Option<Connection>) {
        match self {
            MaybeTlsStream::Plain(socket) => (socket, None),
            MaybeTlsStream::Tls(stream) => match *stream {
                TlsStream::Client(stream) => {
                    let (socket, session) = stream.into_inner();
                    (socket, Some(session.into()))
                }
                TlsStream::Server(stream) => {
                    let (socket, session) = stream.into_inner();
                    (socket, Some(session.into()))
                }
            },
        }
    }
}

/// Whether the other side of a new connection starts a TLS handshake. Only peeks at the socket.
pub async fn speaks_tls(socket: &TcpStream) -> io::Result<bool> {
    let mut first = [0u8];
    Ok(socket.peek(&mut first).await? == 1 && first == [FIRST_BYTE])
}

/// Performs the client handshake, with `host` as the server name.
pub async fn connect(config: Arc<ClientConfig>, host: &str, socket: TcpStream) -> io::Result<MaybeTlsStream> {
    let name = ServerName::try_from(host.to_owned()).map_err(|e| {
        io::Error::other(Error::Other(format!("{host} is not a valid host name or IP address: {e}")))
    })?;
    let (connected, diagnosis) = diagnosed(TlsConnector::from(config).connect(name, socket)).await;
    connected.map(|stream| MaybeTlsStream::Tls(Box::new(stream.into()))).map_err(|e| diagnosis.unwrap_or(e))
}

/// Performs the server handshake. On failure, it lets the client read the alert before closing.
pub async fn accept(config: Arc<ServerConfig>, socket: TcpStream) -> io::Result<MaybeTlsStream> {
    let (accepted, diagnosis) = diagnosed(TlsAcceptor::from(config).accept(socket).into_fallible()).await;
    match accepted {
        Ok(stream) => Ok(MaybeTlsStream::Tls(Box::new(stream.into()))),
        Err((e, mut socket)) => {
            // Closing a socket with unread data sends a reset, which would discard the alert.
            let _ = socket.shutdown().await;
            let mut unread = [0u8; 1024];
            let reading = async { while socket.read(&mut unread).await.is_ok_and(|n| n > 0) {} };
            let _ = timeout(LINGER, reading).await;
            Err(diagnosis.unwrap_or(e))
        }
    }
}

/// Whether a handshake failed because the other side does not speak TLS.
pub fn is_plain(e: &io::Error) -> bool {
    let of_tls = e.get_ref().and_then(|e| e.downcast_ref::<rustls::Error>());
    match of_tls {
        Some(e) => matches!(e, rustls::Error::InvalidMessage(_)),
        None => matches!(e.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset),
    }
}

impl AsyncRead for MaybeTlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut *self {
            MaybeTlsStream::Plain(s) => Pin::new(s).poll_read(context, buffer),
            MaybeTlsStream::Tls(s) => Pin::new(s).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for MaybeTlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            MaybeTlsStream::Plain(s) => Pin::new(s).poll_write(context, bytes),
            MaybeTlsStream::Tls(s) => Pin::new(s).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            MaybeTlsStream::Plain(s) => Pin::new(s).poll_write_vectored(context, parts),
            MaybeTlsStream::Tls(s) => Pin::new(s).poll_write_vectored(context, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            MaybeTlsStream::Plain(s) => s.is_write_vectored(),
            MaybeTlsStream::Tls(s) => s.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            MaybeTlsStream::Plain(s) => Pin::new(s).poll_flush(context),
            MaybeTlsStream::Tls(s) => Pin::new(s).poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            MaybeTlsStream::Plain(s) => Pin::new(s).poll_shutdown(context),
            MaybeTlsStream::Tls(s) => Pin::new(s).poll_shutdown(context),
        }
    }
}
