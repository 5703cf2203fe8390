//! A connection that adds three headers to each request: `Authorization`, the ID of the *pinned* ring if only
//! that ring may serve the call, and one that asks for values in their stored encoding.

use crate::authorization::Authorization;
use crate::connector::socket_state::SocketState;
use crate::pinned_ring::PinnedRing;
use core::task::{Context, Poll};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Response};
use proto::client_api::{ENCODED_VALUES, VALUES_HEADER};
use ring::RingId;
use std::sync::Arc;
use tonic::body::Body;
use tonic::transport::Error;
use tonic::transport::channel::ResponseFuture;
use tower_service::Service;

/// Clones share the connection.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    pub(crate) inner: tonic::transport::Channel,
    pub(crate) authorization: Option<Authorization>,
    pub(crate) ring: PinnedRing,
    /// The current socket's local address, and whether it has received a GOAWAY.
    pub(crate) socket: Arc<SocketState>,
}

/// What can change in the headers that a transport adds: a token that is read from a file, and the pinned
/// ring. A stream that carries many calls sends its headers only once, so it is not used after this has
/// changed.
pub(crate) type Identity = (Option<HeaderValue>, Option<RingId>);

impl Transport {
    pub(crate) fn identity(&self) -> Identity {
        let token_file = self.authorization.as_ref().filter(|token| token.follows_file());
        (token_file.map(Authorization::header), self.ring.get())
    }
}

impl Service<Request<Body>> for Transport {
    type Response = Response<Body>;
    type Error = Error;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> ResponseFuture {
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.header());
        }
        if let Some(ring) = self.ring.get().and_then(|ring| ring.to_string().parse().ok()) {
            request.headers_mut().insert(proto::RING_HEADER, ring);
        }
        request.headers_mut().insert(VALUES_HEADER, HeaderValue::from_static(ENCODED_VALUES));
        self.inner.call(request)
    }
}
