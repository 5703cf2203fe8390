//! The sending side of a connection, with or without TLS.
//!
//! A TLS session buffers ciphertext until the socket accepts it, so a writer may have unsent data even after
//! it has consumed all its input.

use bytes::Buf;
use std::io::{self, IoSlice, Write};
use tls::{Connection, MaybeTlsStream};
use tokio::io::AsyncWriteExt;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// Bytes encrypted before yielding to other tasks.
const ENCRYPTED_AT_ONCE_MAX: usize = 256 << 10;

/// The sending side of a connection.
#[derive(Debug)]
pub(super) struct Writer {
    socket: OwnedWriteHalf,
    session: Option<Box<Connection>>,
}

/// Splits a connection. The peer sends nothing more, so the read half needs no decryption.
pub(super) fn split(stream: MaybeTlsStream) -> (OwnedReadHalf, Writer) {
    let (socket, session) = stream.into_parts();
    let (reader, socket) = socket.into_split();
    (reader, Writer { socket, session: session.map(Box::new) })
}

impl Writer {
    /// Whether the TLS session has buffered data for the socket.
    pub(super) fn has_unsent(&self) -> bool {
        self.session.as_ref().is_some_and(|s| s.wants_write())
    }

    /// Consumes as many bytes as possible without blocking.
    pub(super) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(session) = &mut self.session else { return self.socket.try_write(bytes) };
        let mut taken = 0;
        loop {
            while session.wants_write() {
                match session.write_tls(&mut NonBlockingWriter(&self.socket)) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(_) => {}
                    Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(taken),
                    Err(e) => return Err(e),
                }
            }
            let rest = bytes.get(taken..).unwrap_or_default();
            if rest.is_empty() {
                return Ok(taken);
            }
            taken += session.writer().write(rest)?;
        }
    }

    /// Writes all of `bytes`, and any buffered data.
    pub(super) async fn write_all(&mut self, bytes: &mut impl Buf) -> io::Result<()> {
        if self.session.is_none() {
            return self.socket.write_all_buf(bytes).await;
        }
        loop {
            let part = bytes.chunk();
            let taken = self.try_write(&part[..part.len().min(ENCRYPTED_AT_ONCE_MAX)])?;
            bytes.advance(taken);
            if self.has_unsent() {
                self.socket.writable().await?;
            } else if bytes.has_remaining() {
                tokio::task::yield_now().await;
            } else {
                return Ok(());
            }
        }
    }
}

/// Adapts the socket's non-blocking writes to [`Write`].
struct NonBlockingWriter<'a>(&'a OwnedWriteHalf);

impl Write for NonBlockingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
