//! A client socket whose first bytes were read to detect the protocol. It replays those bytes to the server
//! of that protocol.
//!
//! It also ends a connection whose client has *stalled*: the client does not read its watches while the node
//! needs their memory.

use super::frames::{self, PREFACE};
use bytes::{Buf, Bytes, BytesMut};
use core::future::ready;
use core::pin::Pin;
use core::task::{Context, Poll};
use futures_util::future::BoxFuture;
use runtime::budget::{Connection, Stall};
use std::io::{self, IoSlice};
use std::sync::Arc;
use tls::MaybeTlsStream as Socket;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The preface and the frames that precede a client's first request are far shorter than this.
const OPENING_BYTES_MAX: usize = 4 << 10;

/// The detected version of HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HttpVersion {
    /// HTTP/1.1, or something that is no HTTP at all.
    Http1,
    /// HTTP/2.
    Http2,
}

/// A socket that replays the bytes already read before it reads more.
#[derive(Debug)]
pub struct ClientStream {
    /// The bytes that were read ahead, and have yet to be replayed.
    first: Bytes,
    socket: Socket,
    /// What the connection's calls hold of the node's memory. `None` until `with_accounts`.
    accounts: Option<Arc<Connection>>,
    /// Runs while the connection has a watch, and the socket takes nothing.
    stall: Option<Stall>,
}

impl ClientStream {
    /// Reads until the protocol is known; `None` if the connection closes first.
    pub(super) async fn detect(mut socket: Socket) -> Option<(HttpVersion, ClientStream)> {
        let mut first = BytesMut::with_capacity(PREFACE.len());
        loop {
            let missing_bytes = PREFACE.len() - first.len();
            let read = (&mut socket)
                .take(u64::try_from(missing_bytes).unwrap_or(0))
                .read_buf(&mut first)
                .await
                .ok()?;
            if read == 0 {
                return None;
            }
            let protocol = match PREFACE.starts_with(&first) {
                false => HttpVersion::Http1,
                true if first.len() == PREFACE.len() => HttpVersion::Http2,
                true => continue,
            };
            let stream = ClientStream { first: first.freeze(), socket, accounts: None, stall: None };
            return Some((protocol, stream));
        }
    }

    /// Makes writes fail if the connection has watches, and its client does not read while memory is short.
    pub(super) fn with_accounts(self, accounts: &Arc<Connection>) -> ClientStream {
        ClientStream { accounts: Some(Arc::clone(accounts)), ..self }
    }

    /// Passes on the result of a write, unless the socket has been full for too long.
    #[inline]
    fn unless_stalled<T>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match &self.accounts {
            Some(accounts) if written.is_pending() && accounts.open_watches() > 0 => {
                // This is ready only when the stall has to end the connection. Until then the write stays
                // pending.
                let ended = self.stall.get_or_insert_with(Stall::begin).poll_socket(accounts, context);
                ended.map(|()| {
                    Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read its watch"))
                })
            }
            Some(_) | None => {
                self.stall = None;
                written
            }
        }
    }

    /// The bytes that were read to detect the version.
    pub(super) fn first(&self) -> &[u8] {
        &self.first
    }

    /// The connection underneath.
    pub(super) fn transport(&self) -> &Socket {
        &self.socket
    }

    /// Pushes `bytes` back, so that they are read again.
    pub fn unread(self, mut bytes: BytesMut) -> ClientStream {
        bytes.extend_from_slice(&self.first);
        ClientStream { first: bytes.freeze(), ..self }
    }

    /// Reads ahead until an HTTP/2 client has started a request; false if it disconnects or sends too much
    /// else.
    pub(super) async fn read_until_request(&mut self) -> bool {
        let mut opening = BytesMut::from(&self.first[..]);
        while !frames::has_request(&opening) {
            if opening.len() > OPENING_BYTES_MAX
                || !self.socket.read_buf(&mut opening).await.is_ok_and(|n| n > 0)
            {
                return false;
            }
        }
        self.first = opening.freeze();
        true
    }

    /// Ready when everything was read and the client will send no more. Consumes nothing, and registers no
    /// waker while there is unread data.
    pub(super) fn poll_eof(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.first.is_empty() { self.socket.poll_eof(context) } else { Poll::Pending }
    }

    /// The socket's pending error. After end of file, this is the only sign that the client has reset the
    /// connection.
    pub(super) fn take_error(&self) -> Option<io::Error> {
        self.socket.socket().take_error().unwrap_or_else(Some)
    }

    /// Detaches the stream from the current runtime. The future attaches it to the one that polls it.
    pub(super) fn move_to_runtime(self) -> BoxFuture<'static, io::Result<ClientStream>> {
        // The TCP socket cannot be extracted from a TLS stream. It stays registered with the original
        // runtime, which wakes the reader.
        let Socket::Plain(socket) = self.socket else { return Box::pin(ready(Ok(self))) };
        let (first, socket, accounts) = (self.first, socket.into_std(), self.accounts);
        Box::pin(async {
            Ok(ClientStream {
                first,
                socket: Socket::Plain(TcpStream::from_std(socket?)?),
                accounts,
                stall: None,
            })
        })
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.first.has_remaining() {
            let n = self.first.len().min(buffer.remaining());
            buffer.put_slice(&self.first.split_to(n));
            return Poll::Ready(Ok(()));
        }
        match Pin::new(&mut self.socket).poll_read(context, buffer) {
            // A TLS client may half-close without close_notify. HTTP's own framing detects a truncated
            // request.
            Poll::Ready(Err(e)) if e.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            read @ (Poll::Ready(_) | Poll::Pending) => read,
        }
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(context, bytes);
        self.unless_stalled(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(context, parts);
        self.unless_stalled(context, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.socket).poll_flush(context);
        // A flush with nothing to write is no sign that the client reads.
        if flushed.is_ready() { flushed } else { self.unless_stalled(context, flushed) }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
