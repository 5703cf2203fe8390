//! Request bodies of both HTTP versions, counted against the memory budget.

mod discard;

pub use discard::drain_request;

use crate::BoxError;
use crate::request_stream::RequestStream;
use bytes::{BufMut, Bytes, BytesMut};
use core::pin::{Pin, pin};
use core::task::{Context, Poll, ready};
use core::time::Duration;
use errors::Diagnostic;
use http::Request;
use http::header::CONTENT_LENGTH;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use proto::error::ApiError;
use runtime::memory_budget::Reservation;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};

/// The time that each byte adds to a body's timeout: what it takes at 1 Mbit/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(8);

/// Reads a whole body of at most `bytes_max`. It may take `timeout`, and the time that the bytes so far need on a slow link.
/// Each frame is copied at once, since a list of tiny ones takes many times their size.
pub async fn read_to_end<B>(
    body: B,
    bytes_max: usize,
    timeout: Duration,
) -> Result<Result<Bytes, BoxError>, Elapsed>
where
    B: HttpBody<Error: Into<BoxError>>,
{
    let (mut body, mut bytes) = (pin!(Limited::new(body, bytes_max)), BytesMut::new());
    let deadline = Instant::now() + timeout;
    loop {
        let earned = TIME_PER_BYTE * u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        match timeout_at(deadline + earned, body.frame()).await? {
            Some(Ok(frame)) => frame.into_data().into_iter().for_each(|data| bytes.put(data)),
            Some(Err(error)) => return Ok(Err(error)),
            None => return Ok(Ok(bytes.freeze())),
        }
    }
}

/// The body of a client's request.
pub struct ClientBody {
    source: Source,
    /// Counts the body against the memory budget; `None` while it is being discarded.
    reservation: Option<Reservation>,
}

enum Source {
    /// An HTTP/1.1 body.
    Http1(Incoming),
    /// An HTTP/2 body.
    Http2(Http2Body),
}

impl ClientBody {
    /// An HTTP/1.1 body. Its bytes stay reserved while a clone of `reservation` exists.
    pub(crate) fn http1(body: Incoming, reservation: Reservation) -> ClientBody {
        ClientBody { source: Source::Http1(body), reservation: Some(reservation) }
    }

    /// The same for HTTP/2.
    pub(crate) fn http2(body: Http2Body, reservation: Reservation) -> ClientBody {
        ClientBody { source: Source::Http2(body), reservation: Some(reservation) }
    }

    pub(crate) fn is_http1(&self) -> bool {
        matches!(self.source, Source::Http1(_))
    }

    /// The reservation that counts this body's bytes.
    pub(crate) fn reservation(&self) -> Option<Reservation> {
        self.reservation.clone()
    }

    /// Reserves the next `bytes` of an HTTP/2 body before they arrive.
    pub(crate) fn reserve_ahead(&mut self, bytes: usize) -> Result<(), Diagnostic> {
        match &mut self.source {
            Source::Http2(body) if bytes > 0 && self.reservation.is_some() => body.rest.reserve_ahead(bytes),
            Source::Http1(_) | Source::Http2(_) => Ok(()),
        }
    }

    /// Stops counting further bytes, because they will be discarded.
    pub(crate) fn stop_accounting(&mut self) {
        self.reservation = None;
    }
}

/// An HTTP/2 body whose first bytes may already have been read.
pub(crate) struct Http2Body {
    first: Bytes,
    rest: RequestStream,
    /// The `Content-Length`, if any.
    announced: Option<u64>,
    /// The part of the latest frame that was reserved ahead.
    reserved_bytes: usize,
}

impl Http2Body {
    pub(crate) fn new<T>(request: &Request<T>, first: Bytes, rest: RequestStream) -> Http2Body {
        let announced = request.headers().get(CONTENT_LENGTH);
        let announced = announced.and_then(|n| n.to_str().ok()?.parse().ok());
        Http2Body { first, rest, announced, reserved_bytes: 0 }
    }

    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if !self.first.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(core::mem::take(&mut self.first)))));
        }
        let data = ready!(self.rest.poll_data(context));
        self.reserved_bytes = self.rest.hand_over_chunk();
        Poll::Ready(data.map(|data| data.map(Frame::data)))
    }
}

impl HttpBody for ClientBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let (frame, reserved_bytes) = match &mut self.source {
            Source::Http1(body) => {
                (Pin::new(body).poll_frame(context).map(|f| f.map(|f| f.map_err(BoxError::from))), 0)
            }
            Source::Http2(body) => (body.poll_frame(context), body.reserved_bytes),
        };
        if let (Some(reservation), Poll::Ready(Some(Ok(frame)))) = (&self.reservation, &frame)
            && let Some(data) = frame.data_ref().filter(|data| data.len() > reserved_bytes)
            && let Err(report) = reservation.grow(data.len() - reserved_bytes)
        {
            // tonic responds with the status that it finds in a body error.
            return Poll::Ready(Some(Err(Box::new(tonic::Status::from(ApiError::from(report))))));
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Http1(body) => body.is_end_stream(),
            Source::Http2(body) => body.first.is_empty() && body.rest.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::Http1(body) => body.size_hint(),
            Source::Http2(body) => body.announced.map_or_else(SizeHint::default, SizeHint::with_exact),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream::{self, StreamExt};
    use http_body_util::StreamBody;

    #[tokio::test(start_paused = true)]
    async fn a_body_may_arrive_over_a_slow_link_but_not_trickle() {
        for (bytes_per_s, is_in_time) in [(250_000, true), (1000, false)] {
            let frames = stream::iter(0..60).then(|_| async move {
                tokio::time::sleep(Duration::from_secs(1)).await;
                Ok::<_, BoxError>(Frame::data(Bytes::from(vec![0; bytes_per_s])))
            });
            let read = read_to_end(StreamBody::new(frames), usize::MAX, crate::BODY_TIME_MAX).await;
            assert_eq!(matches!(read, Ok(Ok(_))), is_in_time);
        }
    }
}
