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
use futures_util::future::BoxFuture;
use http::Response;
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tokio::time::{Instant, timeout};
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
            answer.map(|answer| Body::new(DrainingBody { answer, drain: Some(Box::pin(drain(rest))) }))
        }
        Source::Http1(_) | Source::Http2(..) => answer,
    }
}

async fn drain(mut request: Incoming) {
    let (until, mut discarded_bytes) = (Instant::now() + TIME_MAX, 0);
    while discarded_bytes <= DISCARDED_BYTES_MAX
        && Instant::now() < until
        && let Ok(Some(Ok(frame))) = timeout(SILENCE_MAX, request.frame()).await
    {
        discarded_bytes += frame.data_ref().map_or(0, Bytes::len);
    }
}

/// A response body that first drains the request.
struct DrainingBody {
    answer: Body,
    drain: Option<BoxFuture<'static, ()>>,
}

impl HttpBody for DrainingBody {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        ready!(self.drain.as_mut().map_or(Poll::Ready(()), |drain| drain.as_mut().poll(context)));
        self.drain = None;
        Pin::new(&mut self.answer).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.answer.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.answer.size_hint()
    }
}
