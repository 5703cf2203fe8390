//! Response bodies that count to their call's account until the client has received them.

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

/// Settles the account of a call, and charges its response instead.
///
/// A response of known length is reserved before its status is sent, so that the client can get an error
/// instead.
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
    // tonic encodes lazily. That must happen on the call's thread, and while the call still holds its memory.
    let first = if is_grpc {
        account.trim_before_copying();
        Pin::new(&mut inner).poll_frame(&mut Context::from_waker(Waker::noop()))
    } else {
        Poll::Pending
    };
    account.settle();
    let known_bytes = usize::try_from(inner.size_hint().lower()).unwrap_or(usize::MAX);
    let prepaid = account.reserve(Class::Responses, if is_grpc { 0 } else { known_bytes })?;
    let mut body = AccountedBody { inner, first: None, prepaid: Some(prepaid), account, is_grpc };
    if let Poll::Ready(first) = first {
        body.first = body.charge(first);
    }
    Ok(Response::from_parts(head, Body::new(body)))
}

struct AccountedBody {
    inner: Body,
    first: Option<Result<Frame<Bytes>, Status>>,
    /// Covers the remaining frames of a response of known length.
    prepaid: Option<Grant>,
    account: Account,
    is_grpc: bool,
}

impl AccountedBody {
    fn charge(
        &mut self,
        frame: Option<Result<Frame<Bytes>, Status>>,
    ) -> Option<Result<Frame<Bytes>, Status>> {
        let data = match frame?.map(Frame::into_data) {
            Ok(Ok(data)) => data,
            Ok(Err(trailers)) => return Some(Ok(trailers)),
            Err(status) => return Some(Err(status)),
        };
        if let Some(prepaid) = self.prepaid.as_mut().filter(|prepaid| prepaid.bytes() > data.len()) {
            let (mut grant, rest_bytes) =
                (self.account.grant(Class::Responses), prepaid.bytes() - data.len());
            prepaid.force(rest_bytes);
            grant.force(data.len());
            return Some(Ok(Frame::data(grant.attach_to(data))));
        }
        let mut grant = self.prepaid.take().unwrap_or_else(|| self.account.grant(Class::Responses));
        let Err(report) = grant.resize(data.len()) else {
            return Some(Ok(Frame::data(grant.attach_to(data))));
        };
        self.inner = Body::empty();
        let (status, mut trailers) = (Status::from(ApiError::from(report)), http::HeaderMap::new());
        // The headers may have been sent, but gRPC reports the status in trailers.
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
