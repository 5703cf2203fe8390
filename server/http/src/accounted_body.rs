//! Counts a response against the node's memory budget until the connection has sent it, so that clients which
//! do not read cannot exhaust the memory.
//!
//! Each call has an *account*, in which it pays for memory (`runtime::budget`). A *grant* is a number of
//! bytes in that account. Each data frame gets a grant attached, which is returned when the frame is dropped.
//!
//! A response other than gRPC whose length is known is *prepaid* as a whole, and its frames split that grant.
//! The frames of any other response are paid for one by one, and the response fails at one that does not fit.

use bytes::Bytes;
use core::pin::Pin;
use core::task::{Context, Poll, Waker, ready};
use errors::Diagnostic;
use http::{HeaderValue, Response};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use proto::error::ApiError;
use runtime::budget::{Account, Class, Grant};
use tonic::Status;
use tonic::body::Body;

type NextFrame = Poll<Option<Result<Frame<Bytes>, Status>>>;

/// Releases the memory that a call has held to compute its answer, and charges the response instead.
///
/// A response is prepaid before its status is sent, so that the client can still get an error instead.
pub(super) fn account_response(
    answer: Response<Body>,
    account: Account,
    is_grpc: bool,
) -> Result<Response<Body>, Diagnostic> {
    let (mut head, mut inner) = answer.into_parts();
    if !is_grpc && inner.size_hint().exact().is_none() {
        // Otherwise nginx holds a stream back until it has several kilobytes.
        head.headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    }
    // tonic encodes a message only when its body is polled. That must happen on the call's thread, and while
    // the call still holds its memory, so the first frame is taken here.
    let first = if is_grpc {
        account.trim_before_copying();
        Pin::new(&mut inner).poll_frame(&mut Context::from_waker(Waker::noop()))
    } else {
        // Other bodies are not polled yet, which is treated like a first frame that is not ready.
        Poll::Pending
    };
    account.settle();
    let known_bytes = usize::try_from(inner.size_hint().lower()).unwrap_or(usize::MAX);
    let prepaid = account.reserve(Class::Responses, if is_grpc { 0 } else { known_bytes })?;
    let mut body = AccountedBody { inner, first: None, prepaid: Some(prepaid), account, is_grpc };
    // A body that has ended already is polled once more later, and must then report its end again.
    if let Poll::Ready(first) = first {
        body.first = body.charge(first);
    }
    Ok(Response::from_parts(head, Body::new(body)))
}

struct AccountedBody {
    inner: Body,
    /// The frame that `account_response` has taken, until it is passed on. It is paid for.
    first: Option<Result<Frame<Bytes>, Status>>,
    /// Covers the remaining frames of a prepaid response, and has 0 bytes for any other. `None` once a frame
    /// has taken it.
    prepaid: Option<Grant>,
    account: Account,
    is_grpc: bool,
}

impl AccountedBody {
    /// Attaches a grant to a data frame, and passes on trailers, errors and the end. A frame that does not
    /// fit is replaced by an error, which ends the body.
    fn charge(
        &mut self,
        frame: Option<Result<Frame<Bytes>, Status>>,
    ) -> Option<Result<Frame<Bytes>, Status>> {
        let data = match frame?.map(Frame::into_data) {
            Ok(Ok(data)) => data,
            Ok(Err(trailers)) => return Some(Ok(trailers)),
            Err(status) => return Some(Err(status)),
        };
        // More prepaid frames follow. This one takes over its part of their grant, which cannot fail.
        if let Some(prepaid) = self.prepaid.as_mut().filter(|prepaid| prepaid.bytes() > data.len()) {
            let (mut grant, rest_bytes) =
                (self.account.grant(Class::Responses), prepaid.bytes() - data.len());
            prepaid.force(rest_bytes);
            grant.force(data.len());
            return Some(Ok(Frame::data(grant.attach_to(data))));
        }
        // The last prepaid frame takes what is left. A frame that is not prepaid has to fit now.
        let mut grant = self.prepaid.take().unwrap_or_else(|| self.account.grant(Class::Responses));
        let Err(report) = grant.resize(data.len()) else {
            return Some(Ok(Frame::data(grant.attach_to(data))));
        };
        self.inner = Body::empty();
        let (status, mut trailers) = (Status::from(ApiError::from(report)), http::HeaderMap::new());
        // The headers may have been sent, but gRPC reports its status in trailers. Any other response can
        // only be aborted.
        Some(match status.add_header(&mut trailers) {
            Ok(()) if self.is_grpc => Ok(Frame::trailers(trailers)),
            _ => Err(status),
        })
    }
}

impl HttpBody for AccountedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> NextFrame {
        if self.first.is_some() {
            return Poll::Ready(self.first.take());
        }
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(context));
        Poll::Ready(self.charge(frame))
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        // The body may fail, so gRPC promises no length. Other clients rely on one.
        if self.is_grpc { SizeHint::default() } else { self.inner.size_hint() }
    }
}
