//! A response stream whose messages bypass tonic's encoder, which would keep a buffer of the longest one until the stream ends.

use bytes::Bytes;
use http::HeaderMap;
use http_body_util::StreamBody;
use hyper::body::Frame;
use parking_lot::Mutex;
use runtime::budget::Grant;
use std::sync::Arc;
use tokio::sync::mpsc::Receiver;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Empty, StreamExt};
use tonic::Status;
use tonic::body::Body;

/// A framed message, and its memory until the connection takes it.
pub(crate) type Encoded = (Bytes, Grant);

/// The response extension that carries the body through the generated server.
#[derive(Clone)]
struct RealBody(Arc<Mutex<Body>>);

/// The response of a streaming method whose last item is its status.
pub(crate) fn response<T>(messages: Receiver<Result<Encoded, Status>>) -> tonic::Response<Empty<T>> {
    let frames = ReceiverStream::new(messages).map(|next| match next {
        Ok((message, _)) => Ok(Frame::data(message)),
        Err(status) => {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
        }
    });
    let mut response = tonic::Response::new(tokio_stream::empty());
    response.extensions_mut().insert(RealBody(Arc::new(Mutex::new(Body::new(StreamBody::new(frames))))));
    response
}

/// Gives such a response its body, after it has left the generated server.
pub(crate) fn install(mut response: http::Response<Body>) -> http::Response<Body> {
    if let Some(RealBody(body)) = response.extensions_mut().remove() {
        core::mem::swap(response.body_mut(), &mut body.lock());
    }
    response
}
