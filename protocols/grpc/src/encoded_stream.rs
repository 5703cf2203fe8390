//! A response stream whose messages bypass tonic's encoder, which would keep a buffer of the longest one
//! until the stream ends.
//!
//! The method returns an empty stream to the generated server, with the real body in an extension of the
//! response. `install` then swaps the two.

use crate::GrpcApi;
use bytes::Bytes;
use core::time::Duration;
use errors::Diagnostic;
use http::HeaderMap;
use http_body_util::StreamBody;
use hyper::body::Frame;
use parking_lot::Mutex;
use proto::error::ApiError;
use proto::framing::framed;
use runtime::budget::{Account, Class, Grant};
use runtime::handle::HandleError;
use runtime::{offload, task};
use service::error::closed;
use std::sync::Arc;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Empty, StreamExt};
use tonic::Status;
use tonic::body::Body;

/// How long, and how often, a watcher waits for the memory of a response.
const MEMORY_PAUSE: Duration = Duration::from_millis(50);
const MEMORY_PAUSES_MAX: u32 = 40;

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

/// Runs a watch in a task of its own, which holds `waiter`, the memory for the stream itself. `send` passes
/// on the watch's messages, and returns why it has ended.
pub(crate) fn spawn<T, F: Future<Output = ApiError> + Send + 'static>(
    api: &GrpcApi,
    waiter: Grant,
    send: impl FnOnce(GrpcApi, Sender<Result<Encoded, Status>>) -> F,
) -> tonic::Response<Empty<T>> {
    api.account().begin_watch();
    // Backpressure: responses are built only as fast as the client reads them. The second place is for the
    // final error.
    let (responses, stream) = mpsc::channel(2);
    let last = responses.clone().try_reserve_owned().expect("the channel is new");
    let (shutdown, sending) = (api.info().shutdown.clone(), send(api.clone(), responses.clone()));
    task::spawn(async move {
        let _waiter = waiter;
        let end = tokio::select! {
            () = shutdown.cancelled() => closed(HandleError::NotSubmitted),
            () = responses.closed() => return,
            end = sending => end,
        };
        last.send(Err(end.into()));
    });
    response(stream)
}

/// Waits a while for the memory of a response, unless that is large. Watchers that wake together each encode
/// their own copy of an event, so they take turns. The grant is empty if the memory has not come, and
/// `encode` then tries again.
pub(crate) async fn wait_for_memory(account: &Account, bytes: usize) -> Grant {
    let (mut grant, mut pauses) = (account.grant(Class::Responses), 0..MEMORY_PAUSES_MAX);
    while grant.resize(bytes).is_err() && !offload::is_large(bytes) && pauses.next().is_some() {
        tokio::time::sleep(MEMORY_PAUSE).await;
    }
    grant
}

/// Encodes events of about `bytes`. `tree_bytes` is the further memory that their lists and objects take as
/// protobuf messages, until those are encoded. Afterwards the grant covers only the encoded message.
pub(crate) async fn encode<E: Send + 'static, M: prost::Message + 'static>(
    account: &Account,
    mut grant: Grant,
    bytes: usize,
    events: E,
    tree_bytes: fn(&E) -> usize,
    to_wire: impl FnOnce(E) -> M + Send + 'static,
) -> Result<Encoded, Diagnostic> {
    account.with_room(|| grant.resize(bytes)).await?;
    offload::convert_if_large(account, bytes, move || {
        grant.resize(bytes + tree_bytes(&events))?;
        let message = framed(&to_wire(events));
        grant.force(message.len());
        Ok((message, grant))
    })
    .await
}
