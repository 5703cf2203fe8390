//! Reads an authenticated client's frames and starts their calls, on the connection's thread.
//!
//! The client speaks Erlang's distribution protocol. A frame is a length followed by that many bytes. Its
//! *envelope* says whether it is a call, and who gets the result.
//!
//! Invariants:
//! 1. A call that has started is answered before the connection closes, so a client that resends after a
//!    graceful close does not repeat it.
//! 2. A frame that is too large for the limit or the memory budget is skipped and answered with an error.
//! 3. The calls in flight and the unsent responses are bounded. Beyond that, the client is not read.

mod dispatch;
mod outbox;

use crate::erlang::envelope::{Envelope, LENGTH_BYTES};
use crate::erlang::error::too_large;
use crate::erlang::handshake::LocalNode;
use crate::erlang::state::ServerState;
use crate::erlang::term::Reader;
use bytes::{Buf, BytesMut};
use core::time::Duration;
use http_server::body::SILENCE_MAX;
use outbox::{Outbox, PendingCall};
use proto::error::ApiError;
use runtime::budget::{self, Class};
use runtime::buffer::rewind;
use runtime::event_loop::{AdmissionTicket, CoreHandle};
use runtime::offload::INLINE_PARSE_BYTES_MAX;
use runtime::task::poll_when_woken;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, copy, sink};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

/// Buffer space for one read.
const READ_BYTES: usize = 2 << 10;
/// A large frame holds its memory while it arrives, so it must arrive within this time. That is enough for 64
/// MiB at 2 Mbit/s.
const LARGE_FRAME_TIME_MAX: Duration = Duration::from_mins(5);
/// How long a closing connection's input is discarded. Closing with unread input could destroy the last
/// responses.
const LINGER: Duration = Duration::from_secs(10);

/// The sending side of a connection, and what its calls share. It closes when the reader and all calls have
/// dropped it.
struct Connection {
    server: Arc<ServerState>,
    core: CoreHandle,
    node: LocalNode,
    outbox: Rc<Outbox>,
}

/// The receiving side of a connection.
struct Frames {
    socket: OwnedReadHalf,
    buffer: BytesMut,
}

/// Serves a client until it disconnects or the node drains its clients before it stops. `slot` counts the
/// connection towards the limit, and is released once all responses are sent.
pub(crate) async fn serve(
    stream: TcpStream,
    node: LocalNode,
    server: Arc<ServerState>,
    core: CoreHandle,
    slot: OwnedSemaphorePermit,
) -> io::Result<()> {
    let (socket, sending) = stream.into_split();
    let info = server.api.info_shared();
    let accounts =
        budget::Connection::with_audit(&info.budget, info.access.audit_source(socket.peer_addr()?));
    let outbox = Outbox::new(sending, accounts, slot, info.drain.guard());
    let connection = Rc::new(Connection { server, core, node, outbox });
    let mut frames = Frames { socket, buffer: BytesMut::with_capacity(READ_BYTES) };
    let ending = info.shutdown.run_until_cancelled(info.drain.expired(Instant::now()));
    // A frame that is dropped here has not started, so its client may send it to another node.
    tokio::select! {
        biased;
        _ = poll_when_woken(ending) => {}
        ended = frames.read_all(connection) => return ended,
    }
    // The node is ending the connection. Calls that have started keep the sending side open until they are
    // answered (invariant 1).
    timeout(LINGER, copy(&mut frames.socket, &mut sink())).await?.map(drop)
}

impl Frames {
    async fn read_all(&mut self, connection: Rc<Connection>) -> io::Result<()> {
        loop {
            self.fill(LENGTH_BYTES).await?;
            let length = Reader(&self.buffer).number(LENGTH_BYTES).unwrap_or(0);
            self.buffer.advance(LENGTH_BYTES);
            // This waits while too many calls are open or unsent (invariant 3).
            let call = connection.outbox.begin_call().await;
            if length == 0 {
                // An empty frame is a *tick*, which keeps the connection alive. Erlang ticks when it is idle,
                // and Java only echoes ticks. Echoing suits both.
                call.send(vec![0; LENGTH_BYTES]);
                continue;
            }
            connection.server.caller().iter().for_each(|caller| call.account.charge_to_user(caller));
            call.account.charge_to_plain_keys();
            self.fill(length.min(INLINE_PARSE_BYTES_MAX)).await?;
            connection.core.wait_for_admission(&mut AdmissionTicket::default()).await;
            if length <= INLINE_PARSE_BYTES_MAX {
                connection.dispatch_small(call, &self.buffer[..length]);
                self.buffer.advance(length);
            } else {
                Box::pin(timeout(LARGE_FRAME_TIME_MAX, self.read_large(call, length, &connection))).await??;
            }
        }
    }

    /// Reads until the buffer holds `bytes`.
    async fn fill(&mut self, bytes: usize) -> io::Result<()> {
        while self.buffer.len() < bytes {
            rewind(&mut self.buffer);
            self.buffer.reserve((bytes - self.buffer.len()).max(READ_BYTES / 2));
            if self.socket.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    /// Reads or skips a frame whose start is in the buffer.
    async fn read_large(
        &mut self,
        call: PendingCall,
        length: usize,
        connection: &Rc<Connection>,
    ) -> io::Result<()> {
        let start = self.buffer.split_to(length.min(self.buffer.len()));
        // The envelope is at the start, so even a frame that is skipped can be answered (invariant 2).
        let envelope = Envelope::parse(&start, &connection.node).unwrap_or_default();
        let bytes_max = connection.server.frame_bytes_max;
        let mut grant = call.account.grant(Class::Requests);
        let mut admitted = if length > bytes_max {
            Err(too_large("it has", length, bytes_max))
        } else {
            // The value will be in memory twice: in the decoder, and in the message that the core sends. If
            // memory is short, only one `length` is taken until the frame has arrived.
            call.account.with_room(|| grant.resize_ahead(2 * length, length)).await.map_err(ApiError::from)
        };
        // A frame that is refused, or is no call, is read and discarded.
        let is_kept = admitted.is_ok() && envelope.call.is_some();
        let mut frame = Vec::with_capacity(if is_kept { length } else { 0 });
        let mut rest = (&mut self.socket).take(u64::try_from(length - start.len()).unwrap_or(u64::MAX));
        if is_kept {
            frame.extend_from_slice(&start);
            while rest.limit() > 0 && timeout(SILENCE_MAX, rest.read_buf(&mut frame)).await?? > 0 {}
        } else {
            copy(&mut rest, &mut sink()).await?;
        }
        if rest.limit() > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if admitted.is_ok() {
            admitted = call.account.with_room(|| grant.resize(2 * length)).await.map_err(ApiError::from);
        }
        // The memory stays charged to the call until it is answered.
        grant.hand_over();
        connection.dispatch_large(call, envelope, admitted.map(|()| frame));
        Ok(())
    }
}
