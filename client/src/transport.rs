//! A connection that adds the `Authorization` header to each request, and for an agent or a discovered member the ID of its ring.

use crate::authorization::Authorization;
use crate::connector::socket_state::SocketState;
use core::task::{Context, Poll};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Response};
use proto::client_api::{ENCODED_VALUES, VALUES_HEADER};
use ring::RingId;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Error;
use tonic::transport::channel::ResponseFuture;
use tower_service::Service;

/// The only ring that may serve a client's calls, if there is one. No ring has the ID 0.
#[derive(Clone, Debug, Default)]
pub(crate) struct PinnedRing(Arc<AtomicU64>);

/// Stands for a ring whose ID is not known. Every node refuses its calls.
pub(crate) const UNKNOWN_RING: RingId = RingId(u64::MAX);

/// The ring of a node that has refused a call for naming another one.
pub(crate) fn refusing_ring(status: &Status) -> Option<RingId> {
    status.metadata().get(proto::RING_HEADER)?.to_str().ok()?.parse().ok()
}

impl PinnedRing {
    pub(crate) fn get(&self) -> Option<RingId> {
        Some(RingId(self.0.load(Ordering::Relaxed))).filter(|ring| ring.0 != 0)
    }

    pub(crate) fn set(&self, ring: RingId) {
        self.0.store(ring.0, Ordering::Relaxed);
    }
}

/// Clones share the connection.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    pub(crate) inner: tonic::transport::Channel,
    pub(crate) authorization: Option<Authorization>,
    pub(crate) ring: PinnedRing,
    pub(crate) socket: Arc<SocketState>,
}

/// What can change in the headers that a transport adds.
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
