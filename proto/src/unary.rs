//! Type-erased unary calls, which the generated clients and servers use instead of tonic's.
//!
//! tonic monomorphizes its whole call path, from message to socket, for each pair of message types. Here only
//! encoding and decoding know the types, and all methods share the rest through a boxed message and raw
//! bytes.

use crate::codec::{AnyMessage, Codec, Encoded, Outgoing, malformed};
use core::marker::PhantomData;
use prost::Message;
use std::sync::Arc;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body as HttpBody, BoxFuture, Bytes, StdError, http};
use tonic::server::{ServerStreamingService, UnaryService};
use tonic::{Request, Response, Status};

type AnyCodec = Codec<AnyMessage, Encoded>;
type UnaryFuture = BoxFuture<Response<AnyMessage>, Status>;

type Check = dyn Fn(&str, &[u8]) -> Result<(), Status> + Send + Sync;

/// A request extension with which a server refuses a message before it is decoded.
#[derive(Clone)]
pub struct RequestCheck(Arc<Check>);

impl RequestCheck {
    /// `check` gets the path of the method and the encoded message.
    pub fn new(check: impl Fn(&str, &[u8]) -> Result<(), Status> + Send + Sync + 'static) -> RequestCheck {
        RequestCheck(Arc::new(check))
    }
}

/// Adapts a closure to tonic's trait for a method, so that all unary methods have one type.
struct Method<'a>(&'a mut (dyn FnMut(Request<Encoded>) -> UnaryFuture + Send));

impl UnaryService<Encoded> for Method<'_> {
    type Response = AnyMessage;
    type Future = UnaryFuture;

    fn call(&mut self, request: Request<Encoded>) -> UnaryFuture {
        (self.0)(request)
    }
}

fn decode_checked<M: Message + Default>(
    uri: &http::Uri,
    request: Request<Encoded>,
) -> Result<Request<M>, Status> {
    let (metadata, extensions, Encoded(bytes)) = request.into_parts();
    extensions.get::<RequestCheck>().map_or(Ok(()), |check| (check.0)(uri.path(), &bytes))?;
    Ok(Request::from_parts(metadata, extensions, M::decode(bytes).map_err(|e| malformed(&e))?))
}

/// A method that takes one `M` and responds with a stream.
struct StreamingMethod<S, M>(S, http::Uri, PhantomData<fn(M)>);

impl<S, M> ServerStreamingService<Encoded> for StreamingMethod<S, M>
where
    S: ServerStreamingService<M, Future: Send + 'static>,
    M: Message + Default,
{
    type Response = S::Response;
    type ResponseStream = S::ResponseStream;
    type Future = BoxFuture<Response<S::ResponseStream>, Status>;

    fn call(&mut self, request: Request<Encoded>) -> Self::Future {
        let answer = decode_checked(&self.1, request).map(|request| self.0.call(request));
        Box::pin(async { answer?.await })
    }
}

/// Serves a request whose response is a stream. It passes the same [`RequestCheck`] as a unary one.
pub async fn serve_stream<S, M, B>(
    grpc: &mut tonic::server::Grpc<Codec<S::Response, Encoded>>,
    method: S,
    request: http::Request<B>,
) -> http::Response<Body>
where
    S: ServerStreamingService<
            M,
            Response: Outgoing + 'static,
            ResponseStream: Send + 'static,
            Future: Send + 'static,
        >,
    M: Message + Default,
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send,
{
    grpc.server_streaming(StreamingMethod(method, request.uri().clone(), PhantomData), request).await
}

/// Serves a unary request with `method`.
pub async fn serve<S, M, B>(
    grpc: &mut tonic::server::Grpc<AnyCodec>,
    mut method: S,
    request: http::Request<B>,
) -> http::Response<Body>
where
    S: UnaryService<M> + Send,
    S::Response: Message + 'static,
    S::Future: Send + 'static,
    M: Message + Default,
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send,
{
    let uri = request.uri().clone();
    let mut call = |request: Request<Encoded>| -> UnaryFuture {
        match decode_checked(&uri, request) {
            Ok(request) => {
                let answer = method.call(request);
                Box::pin(async { answer.await.map(|response| response.map(AnyMessage::new)) })
            }
            Err(status) => Box::pin(core::future::ready(Err(status))),
        }
    };
    grpc.unary(Method(&mut call), request).await
}

/// Makes a unary call to a server. The codec that the generated client passes only determines the types.
pub async fn call<T, M, U>(
    grpc: &mut tonic::client::Grpc<T>,
    request: Request<M>,
    path: PathAndQuery,
    _: Codec<M, U>,
) -> Result<Response<U>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
    M: Message + 'static,
    U: Message + Default,
{
    let response = grpc.unary(request.map(AnyMessage::new), path, AnyCodec::default()).await?;
    let (metadata, Encoded(bytes), extensions) = response.into_parts();
    let message = U::decode(bytes).map_err(|e| malformed(&e))?;
    Ok(Response::from_parts(metadata, message, extensions))
}
