//! Relays HTTP/2 calls between the event loop's thread, which owns the connection, and the slow-path runtime.

use super::Router;
use crate::grpc::ApiError;
use crate::memory_budget::Reservation;
use crate::offload;
use bytes::Bytes;
use core::convert::Infallible;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll, Waker, ready};
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderValue, Method, Request, Response};
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use std::error::Error;
use tokio::runtime::Handle;
use tonic::body::Body;

type BoxError = Box<dyn Error + Send + Sync>;

/// The body of a client's request.
pub(crate) struct ClientBody {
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
    pub(super) fn http1(body: Incoming, reservation: Reservation) -> ClientBody {
        ClientBody { source: Source::Http1(body), reservation: Some(reservation) }
    }

    /// The same for HTTP/2.
    pub(super) fn http2(body: Http2Body, reservation: Reservation) -> ClientBody {
        ClientBody { source: Source::Http2(body), reservation: Some(reservation) }
    }

    pub(super) fn is_http1(&self) -> bool {
        matches!(self.source, Source::Http1(_))
    }

    /// The reservation that counts this body's bytes.
    pub(crate) fn reservation(&self) -> Option<Reservation> {
        self.reservation.clone()
    }

    /// Stops counting further bytes, because they will be discarded.
    pub(super) fn stop_accounting(&mut self) {
        self.reservation = None;
    }
}

/// An HTTP/2 body whose first bytes may already have been read.
pub(super) struct Http2Body {
    first: Bytes,
    rest: RecvStream,
    /// The `Content-Length`, if any.
    announced: Option<u64>,
}

impl Http2Body {
    pub(super) fn new<T>(request: &Request<T>, first: Bytes, rest: RecvStream) -> Http2Body {
        let announced = request.headers().get(CONTENT_LENGTH);
        let announced = announced.and_then(|n| n.to_str().ok()?.parse().ok());
        Http2Body { first, rest, announced }
    }

    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if !self.first.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(core::mem::take(&mut self.first)))));
        }
        if let Some(data) = ready!(self.rest.poll_data(context)) {
            return Poll::Ready(Some(data.and_then(|data| {
                self.rest.flow_control().release_capacity(data.len())?;
                Ok(Frame::data(data))
            })));
        }
        let trailers = ready!(self.rest.poll_trailers(context));
        Poll::Ready(trailers.transpose().map(|t| t.map(Frame::trailers)))
    }
}

impl HttpBody for ClientBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = match &mut self.source {
            Source::Http1(body) => {
                Pin::new(body).poll_frame(context).map(|f| f.map(|f| f.map_err(BoxError::from)))
            }
            Source::Http2(body) => body.poll_frame(context).map(|f| f.map(|f| f.map_err(BoxError::from))),
        };
        if let (Some(reservation), Poll::Ready(Some(Ok(frame)))) = (&self.reservation, &frame)
            && let Some(data) = frame.data_ref()
            && let Err(report) = reservation.grow(data.len())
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

/// Serves a request. Completes when the whole response is queued, or the client has reset the stream.
pub(super) async fn answer(router: Router, request: Request<ClientBody>, respond: SendResponse<Bytes>) {
    let is_head = request.method() == Method::HEAD;
    deliver(router.answer(request), is_head, respond).await;
}

/// Like [`answer`], but only the handler runs on `runtime`. The response body must be cheap to poll.
pub(super) async fn answer_from(
    runtime: Handle,
    router: Router,
    request: Request<ClientBody>,
    respond: SendResponse<Bytes>,
) {
    let answer = router.answer(request);
    // The stream may be long-lived, so keep nothing else in memory.
    drop(router);
    deliver(Box::pin(async move { offload::run_on(&runtime, answer).await }), false, respond).await;
}

async fn deliver<F>(mut answer: Pin<Box<F>>, is_head: bool, mut respond: SendResponse<Bytes>)
where
    F: Future<Output = Result<Response<Body>, Infallible>> + ?Sized,
{
    let response = poll_fn(|context| {
        if respond.poll_reset(context).is_ready() {
            return Poll::Ready(None);
        }
        answer.as_mut().poll(context).map(Result::ok)
    });
    let Some(response) = response.await else { return };
    drop(answer);
    // Nobody is left to receive a send error.
    let _ = send(response, is_head, respond).await;
}

async fn send(
    response: Response<Body>,
    is_head: bool,
    mut respond: SendResponse<Bytes>,
) -> Result<(), BoxError> {
    let (mut head, mut body) = response.into_parts();
    // HTTP/2 forbids both headers.
    head.headers.remove(CONNECTION);
    head.headers.remove(TRANSFER_ENCODING);
    if let Some(n) = body.size_hint().exact().filter(|n| *n > 0) {
        head.headers.entry(CONTENT_LENGTH).or_insert_with(|| HeaderValue::from(n));
    }
    let is_empty = is_head || body.is_end_stream();
    let mut stream = respond.send_response(Response::from_parts(head, ()), is_empty)?;
    if is_empty {
        return Ok(());
    }
    loop {
        let frame = poll_fn(|context| {
            if let Poll::Ready(frame) = Pin::new(&mut body).poll_frame(context) {
                return Poll::Ready(frame.map(|f| f.map_err(BoxError::from)));
            }
            let reason = ready!(stream.poll_reset(context));
            Poll::Ready(Some(Err(reason.map_or_else(BoxError::from, |r| h2::Error::from(r).into()))))
        });
        let frame = match frame.await {
            Some(Ok(frame)) => frame,
            Some(Err(e)) => {
                stream.send_reset(h2::Reason::INTERNAL_ERROR);
                return Err(e);
            }
            None => {
                stream.send_data(Bytes::new(), true)?;
                return Ok(());
            }
        };
        match frame.into_data() {
            Ok(data) => {
                let is_last = body.is_end_stream();
                wait_for_capacity(&mut stream, data.len()).await?;
                stream.send_data(data, is_last)?;
                if is_last {
                    return Ok(());
                }
            }
            Err(frame) => {
                if let Ok(trailers) = frame.into_trailers() {
                    stream.send_trailers(trailers)?;
                    return Ok(());
                }
            }
        }
    }
}

/// Waits for send capacity. This is the backpressure: nothing is produced that the client does not read.
pub(crate) async fn wait_for_capacity(stream: &mut SendStream<Bytes>, bytes: usize) -> Result<(), BoxError> {
    if bytes == 0 {
        return Ok(());
    }
    // Reserving capacity wakes the stream's last waker, which is this task. Avoid that spurious wakeup.
    let _ = stream.poll_reset(&mut Context::from_waker(Waker::noop()));
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        match poll_fn(|context| stream.poll_capacity(context)).await {
            Some(room) => room?,
            None => return Err("the client has closed the stream".into()),
        };
    }
    Ok(())
}
