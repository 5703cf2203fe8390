//! Drains an unread HTTP/1.1 request body before the response completes (a lingering close).
//!
//! Closing a connection while the client is still sending resets it and loses the response: a client that
//! sends everything before it reads sees a broken pipe. So the response headers are sent immediately, and the
//! body only after the rest of the request has been read and discarded.
//!
//! Source: RFC 9112, section 9.6.

use super::{ClientBody, Source};
use bytes::Bytes;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;
use http::Response;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tokio::time::{Instant, Sleep, sleep};
use tonic::body::Body;

/// Draining stops after this many bytes.
const DISCARDED_BYTES_MAX: usize = 256 << 20;
/// A client that sends nothing for so long has read the answer, or will not send the rest.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// Upper bound on the whole drain.
const TIME_MAX: Duration = Duration::from_secs(30);

/// Delays the response body until `body`, the unread rest of the request, ends. HTTP/2 does not need this.
pub fn drain_request(answer: Response<Body>, body: ClientBody) -> Response<Body> {
    match body.source {
        Source::Http1(rest) if !rest.is_end_stream() => {
            answer.map(|answer| Body::new(DrainingBody::new(answer, rest)))
        }
        Source::Http1(_) | Source::Http2(..) => answer,
    }
}

/// A response body that first drains the request.
struct DrainingBody {
    answer: Body,
    /// None once it has ended, or enough of it was read.
    request: Option<Incoming>,
    discarded_bytes: usize,
    until: Instant,
    silence: Pin<Box<Sleep>>,
}

impl DrainingBody {
    fn new(answer: Body, request: Incoming) -> DrainingBody {
        let (until, silence) = (Instant::now() + TIME_MAX, Box::pin(sleep(SILENCE_MAX)));
        DrainingBody { answer, request: Some(request), discarded_bytes: 0, until, silence }
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while let Some(request) = &mut self.request {
            let Poll::Ready(frame) = Pin::new(request).poll_frame(context) else {
                ready!(self.silence.as_mut().poll(context));
                break;
            };
            let Some(Ok(frame)) = frame else { break };
            self.discarded_bytes += frame.data_ref().map_or(0, Bytes::len);
            if self.discarded_bytes > DISCARDED_BYTES_MAX || Instant::now() > self.until {
                break;
            }
            self.silence.as_mut().reset(Instant::now() + SILENCE_MAX);
        }
        self.request = None;
        Poll::Ready(())
    }
}

impl HttpBody for DrainingBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        ready!(self.poll_request(context));
        Pin::new(&mut self.answer).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.answer.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.answer.size_hint()
    }
}
