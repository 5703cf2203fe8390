//! Response bodies that count against the memory budget until the client has received them.

use bytes::Bytes;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use errors::Diagnostic;
use http::Response;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use proto::error::ApiError;
use runtime::memory_budget::{ConnectionQuota, Reservation};
use tonic::Status;
use tonic::body::Body;

/// Wraps a response. `request` is the reservation that the call has held so far.
///
/// A response of known length is reserved before its status is sent, so that the client can get an error instead.
pub(super) fn account_response(
    answer: Response<Body>,
    request: Reservation,
    quota: ConnectionQuota,
    is_grpc: bool,
) -> Result<Response<Body>, Diagnostic> {
    let (mut request, mut whole) = (Some(request), None);
    if let Some(bytes) = answer.body().size_hint().exact().filter(|_| !is_grpc) {
        request = None;
        whole = quota.reserve(usize::try_from(bytes).unwrap_or(usize::MAX))?;
    }
    Ok(answer
        .map(|inner| Body::new(AccountedBody { inner, request, whole, quota, is_grpc, has_failed: false })))
}

struct AccountedBody {
    inner: Body,
    /// Held until the first frame: gRPC keeps the response as a tree until it encodes it.
    request: Option<Reservation>,
    /// Covers all frames, if their size was known.
    whole: Option<Reservation>,
    quota: ConnectionQuota,
    is_grpc: bool,
    has_failed: bool,
}

impl HttpBody for AccountedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        let next = ready!(Pin::new(&mut self.inner).poll_frame(context));
        self.request = None;
        let frame = match next {
            Some(Ok(frame)) => frame,
            other => return Poll::Ready(other),
        };
        let data = match frame.into_data() {
            Ok(data) => data,
            Err(other) => return Poll::Ready(Some(Ok(other))),
        };
        if let Some(whole) = &self.whole {
            return Poll::Ready(Some(Ok(Frame::data(whole.clone().attach_to(data)))));
        }
        Poll::Ready(Some(match self.quota.account(data) {
            Ok(data) => Ok(Frame::data(data)),
            Err(report) => {
                self.has_failed = true;
                let status = Status::from(ApiError::from(report));
                let mut trailers = http::HeaderMap::new();
                // The headers are already sent, but gRPC reports the status in trailers.
                match status.add_header(&mut trailers) {
                    Ok(()) if self.is_grpc => Ok(Frame::trailers(trailers)),
                    _ => Err(status),
                }
            }
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.has_failed || self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        // The body may fail, so gRPC promises no length. Other clients rely on one.
        if self.is_grpc { SizeHint::default() } else { self.inner.size_hint() }
    }
}
