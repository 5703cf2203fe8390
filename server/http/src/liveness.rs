//! The ways in which an HTTP/2 connection ends: a graceful shutdown, a client that has gone, and a
//! half-close, after which the client still gets the responses that it awaits.

use super::HALF_CLOSED_MAX;
use super::frames::GOAWAY_NOTICE;
use super::inbound::{Inbound, SocketState};
use bytes::Bytes;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;
use h2::server::Connection;
use h2::{Ping, PingPong};
use tokio::time::{Instant, Sleep, sleep};

/// How often a half-closed connection is checked for a reset.
const RESET_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// A silent connection is pinged after this, and closed if it stays silent as long again.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// The steps of a graceful shutdown.
///
/// `h2` alone sends GOAWAY and PING, and ignores the streams that follow the pong. gRPC's C core writes its
/// pong ahead of requests that it has already queued, each with a WINDOW_UPDATE. `h2` 0.4 treats that frame
/// on an ignored stream as a connection error, which fails all calls in flight. An earlier GOAWAY and one
/// more round trip let those requests arrive in time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    NotStarted,
    /// The earlier GOAWAY waits for the socket. A ping follows it.
    SendingNotice,
    AwaitingPong,
    /// The pong has arrived, and `h2` runs its own shutdown.
    LeftToH2,
}

pub(super) struct Liveness {
    shutdown: Shutdown,
    /// The handle for pings, which `h2` gives out only once.
    pings: Option<PingPong>,
    /// The next check for silence, or after a half-close for a reset.
    timer: Pin<Box<Sleep>>,
    /// Whether a ping was sent, and nothing was read since.
    is_pinged: bool,
    half_closed_at: Option<Instant>,
}

impl Liveness {
    pub(super) fn new(pings: Option<PingPong>) -> Liveness {
        Liveness {
            shutdown: Shutdown::NotStarted,
            pings,
            timer: Box::pin(sleep(KEEP_ALIVE)),
            is_pinged: false,
            half_closed_at: None,
        }
    }

    /// Starts or advances a graceful shutdown. Returns whether the connection must be polled again.
    pub(super) fn shut_down(
        &mut self,
        connection: &mut Connection<Inbound, Bytes>,
        socket: &SocketState,
        context: &mut Context<'_>,
    ) -> bool {
        self.shutdown = match self.shutdown {
            Shutdown::NotStarted => {
                socket.extra_frame.set(GOAWAY_NOTICE);
                Shutdown::SendingNotice
            }
            Shutdown::SendingNotice if socket.extra_frame.get().is_empty() => {
                self.ping(context);
                Shutdown::AwaitingPong
            }
            Shutdown::AwaitingPong if self.pings.as_mut().is_none_or(|p| p.poll_pong(context).is_ready()) => {
                connection.graceful_shutdown();
                Shutdown::LeftToH2
            }
            Shutdown::SendingNotice | Shutdown::AwaitingPong | Shutdown::LeftToH2 => return false,
        };
        true
    }

    /// Checks whether the client is still there. Ready with true if the connection must be polled again, and
    /// with false if it must be dropped: it has been half-closed for too long, or has not answered a ping.
    pub(super) fn poll(
        &mut self,
        connection: &Connection<Inbound, Bytes>,
        socket: &SocketState,
        context: &mut Context<'_>,
    ) -> Poll<bool> {
        if socket.is_at_eof.get() {
            // The socket hides the end of file from `h2`, which would close the connection at once. With no
            // response left to send, `h2` may see it.
            if !connection.has_streams() && !socket.reports_eof.replace(true) {
                return Poll::Ready(true);
            }
            if self.half_closed_at.is_none() {
                // A client that has closed both directions answers any data with a TCP reset.
                self.ping(context);
                self.half_closed_at = Some(Instant::now());
                self.timer.as_mut().reset(Instant::now() + RESET_CHECK_INTERVAL);
                return Poll::Ready(true);
            }
        }
        ready!(self.timer.as_mut().poll(context));
        if let Some(half_closed_at) = self.half_closed_at {
            self.timer.as_mut().reset(Instant::now() + RESET_CHECK_INTERVAL);
            return Poll::Ready(half_closed_at.elapsed() < HALF_CLOSED_MAX);
        }
        if socket.has_read.take() {
            self.is_pinged = false;
        } else if self.is_pinged {
            return Poll::Ready(false);
        } else {
            self.is_pinged = self.ping(context);
        }
        self.timer.as_mut().reset(Instant::now() + KEEP_ALIVE);
        Poll::Ready(true)
    }

    fn ping(&mut self, context: &mut Context<'_>) -> bool {
        self.pings.as_mut().is_some_and(|pings| {
            // `h2` sends a ping only after the previous pong was consumed.
            let _ = pings.poll_pong(context);
            pings.send_ping(Ping::opaque()).is_ok()
        })
    }
}
