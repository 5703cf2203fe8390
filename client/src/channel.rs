//! What one attempt of a call gets: a connection to a node, and the *stream* on it, which combines many unary
//! calls in one gRPC request (`call_stream`).

use crate::call_stream::{CallStreams, Encode};
use crate::transport::Transport;
use bytes::Bytes;
use core::task::{Context, Poll};
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use http::{Request, Response};
use prost::Message;
use proto::codec::{Codec, Encoded};
use proto::methods;
use std::sync::Arc;
use tonic::Status;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::metadata::MetadataMap;
use tonic::transport::Error;
use tonic::transport::channel::ResponseFuture;
use tower_service::Service;

/// A connection to a node, with the credentials for its calls.
#[derive(Clone, Debug)]
pub struct Channel {
    streams: Arc<CallStreams>,
    /// A clone of the connection for tonic's generated clients, made at their first request. A call on the
    /// stream does not pay for it.
    transport: Option<Box<Transport>>,
}

/// Decodes a response. The error has no details, so the outcome of a write counts as unknown.
pub(crate) fn decode<T: Message + Default>(response: Bytes) -> Result<T, Status> {
    T::decode(response).map_err(|error| Status::internal(format!("the response is malformed: {error}")))
}

impl Channel {
    /// Must be called in the Tokio runtime of the connection. Without `combines_calls`, no stream is opened.
    pub(crate) fn new(transport: Transport, combines_calls: bool) -> Channel {
        Channel { streams: Arc::new(CallStreams::new(transport, combines_calls)), transport: None }
    }

    pub(crate) fn streams(&self) -> &Arc<CallStreams> {
        &self.streams
    }

    /// Makes a unary call that is safe to repeat: on the stream if that is open, and otherwise on its own.
    pub(crate) async fn unary<T: Message + Default>(
        self,
        path: &'static str,
        request: &dyn Encode,
    ) -> Result<T, Status> {
        decode(self.unary_encoded(path, request).await?)
    }

    pub(crate) async fn unary_encoded(
        self,
        path: &'static str,
        request: &dyn Encode,
    ) -> Result<Bytes, Status> {
        // `false` says that the call is no write. The result is `None` if no stream has taken the call.
        if methods::properties(path).shares_stream
            && let Some(response) = self.streams.call(path, request, false).await?
        {
            return Ok(response);
        }
        self.call_singly(path, request, MetadataMap::new()).await
    }

    /// Makes a unary call in a request of its own. The future is boxed because it is large, and calls on the
    /// stream would otherwise carry its size.
    pub(crate) fn call_singly(
        &self,
        path: &'static str,
        request: &dyn Encode,
        metadata: MetadataMap,
    ) -> BoxFuture<'static, Result<Bytes, Status>> {
        let mut message = Vec::with_capacity(request.wire_bytes());
        request.write_to(&mut message);
        let request = tonic::Request::from_parts(metadata, Default::default(), Encoded(message.into()));
        let mut grpc = Grpc::new(self.streams.transport().clone()).max_decoding_message_size(usize::MAX);
        Box::pin(async move {
            grpc.ready()
                .await
                .map_err(|error| Status::unknown(format!("the connection has failed: {error}")))?;
            let codec = Codec::<Encoded, Encoded>::default();
            Ok(grpc.unary(request, PathAndQuery::from_static(path), codec).await?.into_inner().0)
        })
    }

    fn own_transport(&mut self) -> &mut Transport {
        self.transport.get_or_insert_with(|| Box::new(self.streams.transport().clone()))
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.own_transport().poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        self.own_transport().call(request)
    }
}
