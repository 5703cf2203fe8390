//! Detects an HTTP/2 client that has gone, and keeps a half-closed connection open for the responses that it still awaits.

use super::HALF_CLOSED_MAX;
use super::inbound::{Inbound, ReadState};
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

pub(super) struct Liveness {
    pings: Option<PingPong>,
    timer: Pin<Box<Sleep>>,
    is_pinged: bool,
    half_closed_at: Option<Instant>,
}

impl Liveness {
    pub(super) fn new(pings: Option<PingPong>) -> Liveness {
        Liveness { pings, timer: Box::pin(sleep(KEEP_ALIVE)), is_pinged: false, half_closed_at: None }
    }

    /// Ready with true if the connection must be polled again, and with false if it must be dropped.
    pub(super) fn poll(
        &mut self,
        connection: &Connection<Inbound, Bytes>,
        reads: &ReadState,
        context: &mut Context<'_>,
    ) -> Poll<bool> {
        if reads.is_at_eof.get() {
            if !connection.has_streams() && !reads.reports_eof.replace(true) {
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
        if reads.has_read.take() {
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
