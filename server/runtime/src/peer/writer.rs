//! Non-blocking writes to a connection, with or without TLS.
//!
//! A TLS session buffers ciphertext until the socket accepts it, so a writer may have unsent data even after
//! it has consumed all its input.

use std::io::{self, IoSlice, Write};
use std::rc::Rc;
use tls::{Connection, MaybeTlsStream};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tracing::debug;

/// A write of at least this size is sent so that the kernel appends no later write to its last segment, which
/// would evade the limit on unsent bytes. Smaller writes may share their packets.
const UNMERGED_BYTES_MIN: usize = 4 << 10;

/// The sending side of a connection.
#[derive(Debug)]
pub(super) struct Writer {
    /// The link's task waits on it. The peer sends nothing after the handshake, so reading needs no
    /// decryption.
    pub(super) socket: Rc<TcpStream>,
    session: Option<Box<Connection>>,
}

impl Writer {
    pub(super) fn new(stream: MaybeTlsStream) -> Writer {
        let (socket, session) = stream.into_parts();
        Writer { socket: Rc::new(socket), session: session.map(Box::new) }
    }

    /// Makes the socket count as full while it holds this many unsent bytes.
    pub(super) fn limit_unsent(&self, bytes: usize) {
        if let Err(e) = platform::limit_unsent(&*self.socket, u32::try_from(bytes).unwrap_or(u32::MAX)) {
            debug!("cannot set a socket option: {e}");
        }
    }

    /// Whether the TLS session has buffered data for the socket.
    pub(super) fn has_unsent(&self) -> bool {
        self.session.as_ref().is_some_and(|s| s.wants_write())
    }

    /// Consumes bytes until none are left or the socket is full, and returns their number.
    pub(super) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (mut socket, mut taken) = (NonBlockingWriter(&self.socket), 0);
        loop {
            let written = match &mut self.session {
                Some(session) if session.wants_write() => session.write_tls(&mut socket),
                _ if taken == bytes.len() => return Ok(taken),
                Some(session) => session.writer().write(&bytes[taken..]).inspect(|n| taken += n),
                None => socket.write(&bytes[taken..]).inspect(|n| taken += n),
            };
            match written {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(_) => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(taken),
                Err(e) => return Err(e),
            }
        }
    }
}

/// Adapts the socket's non-blocking writes to [`Write`].
struct NonBlockingWriter<'a>(&'a TcpStream);

impl Write for NonBlockingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() < UNMERGED_BYTES_MIN {
            self.0.try_write(bytes)
        } else {
            self.write_vectored(&[IoSlice::new(bytes)])
        }
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        if parts.iter().map(|part| part.len()).sum::<usize>() < UNMERGED_BYTES_MIN {
            return self.0.try_write_vectored(parts);
        }
        self.0.try_io(Interest::WRITABLE, || platform::send_unmerged(self.0, parts))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
