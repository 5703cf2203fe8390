//! A client's socket, of which the first bytes were read to tell the protocol.

use bytes::{Buf, Bytes, BytesMut};
use core::pin::Pin;
use core::task::{Context, Poll};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tls::Stream as Socket;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// What a client of HTTP/2 begins with.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// What a client speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    /// HTTP/1.1, or something that is no HTTP at all.
    Http1,
    /// The same, beginning with a call of JSON-RPC.
    JsonRpc,
    /// HTTP/2.
    Http2,
}

/// Whether a request begins as those to the pages of JSON-RPC do. One that comes in small parts is not known by it, and
/// is answered all the same.
fn is_json_rpc(first: &[u8]) -> bool {
    first.starts_with(b"POST /api/") || first.starts_with(b"POST /jsonrpc.yaws")
}

/// The socket, which gives what was read already before it reads on.
#[derive(Debug)]
pub(super) struct Stream {
    protocol: Protocol,
    first: Bytes,
    socket: Socket,
    has_read: Arc<AtomicBool>,
}

/// A stream on its way to another runtime.
pub(super) struct Parts {
    first: Bytes,
    socket: Moved,
}

enum Moved {
    Plain(std::net::TcpStream),
    /// The socket cannot be taken out. It is still the first runtime that is told when there is something to read, and
    /// wakes whoever reads it.
    Tls(Socket),
}

impl Stream {
    /// Reads until the first bytes say what the client speaks; none if it ends before.
    pub(super) async fn begin(mut socket: Socket) -> Option<(Protocol, Stream)> {
        let mut first = BytesMut::with_capacity(PREFACE.len());
        loop {
            let room = PREFACE.len() - first.len();
            let read =
                (&mut socket).take(u64::try_from(room).unwrap_or(0)).read_buf(&mut first).await.ok()?;
            if read == 0 {
                return None;
            }
            let protocol = match PREFACE.starts_with(&first) {
                false if is_json_rpc(&first) => Protocol::JsonRpc,
                false => Protocol::Http1,
                true if first.len() == PREFACE.len() => Protocol::Http2,
                true => continue,
            };
            let stream = Stream { protocol, first: first.freeze(), socket, has_read: Arc::default() };
            return Some((protocol, stream));
        }
    }

    /// The same stream, of which these bytes are read again.
    pub(super) fn unread(self, mut bytes: BytesMut) -> Stream {
        bytes.extend_from_slice(&self.first);
        Stream { first: bytes.freeze(), ..self }
    }

    /// Tells whether anything of HTTP/2 was read since it was last set to false.
    pub(super) fn has_read(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.has_read)
    }

    /// To be made anew by another runtime.
    pub(super) fn into_parts(self) -> io::Result<Parts> {
        let socket = match self.socket {
            Socket::Plain(socket) => Moved::Plain(socket.into_std()?),
            secure @ Socket::Tls(_) => Moved::Tls(secure),
        };
        Ok(Parts { first: self.first, socket })
    }

    /// Made anew in the present runtime, for HTTP/1.1.
    pub(super) fn from_parts(Parts { first, socket }: Parts) -> io::Result<Stream> {
        let socket = match socket {
            Moved::Plain(socket) => Socket::Plain(TcpStream::from_std(socket)?),
            Moved::Tls(secure) => secure,
        };
        Ok(Stream { protocol: Protocol::Http1, first, socket, has_read: Arc::default() })
    }
}

impl AsyncRead for Stream {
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
        let read = Pin::new(&mut self.socket).poll_read(context, buffer);
        if read.is_ready() && self.protocol == Protocol::Http2 {
            self.has_read.store(true, Ordering::Relaxed);
        }
        read
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, parts)
    }

    /// HTTP/2 then copies values up to 1 KiB beside what is around them, and writes an answer once and not twice.
    fn is_write_vectored(&self) -> bool {
        self.protocol != Protocol::Http2
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
