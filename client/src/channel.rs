//! A gRPC channel that adds the `Authorization` header to each call, and for an agent or a discovered member the ID of its ring.

use crate::authorization::Authorization;
use crate::combiner::{Combiner, Connection};
use core::task::{Context, Poll};
use http::header::AUTHORIZATION;
use http::{Request, Response};
use ring::RingId;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Error;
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

/// A connection to a node, with the credentials for its calls.
#[derive(Clone, Debug)]
pub struct Channel {
    inner: tonic::transport::Channel,
    authorization: Option<Authorization>,
    ring: PinnedRing,
    combiner: Option<Arc<Combiner>>,
}

impl Channel {
    pub(crate) fn new(
        inner: tonic::transport::Channel,
        authorization: Option<Authorization>,
        ring: PinnedRing,
        combiner: Option<Arc<Combiner>>,
    ) -> Channel {
        Channel { inner, authorization, ring, combiner }
    }

    /// What combines the calls to its node, unless that is turned off.
    pub(crate) fn combiner(&self) -> Option<&Arc<Combiner>> {
        self.combiner.as_ref()
    }
}

impl Connection for Channel {}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Error;
    type Future = <tonic::transport::Channel as Service<Request<Body>>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.header());
        }
        if let Some(ring) = self.ring.get().and_then(|ring| ring.to_string().parse().ok()) {
            request.headers_mut().insert(proto::RING_HEADER, ring);
        }
        self.inner.call(request)
    }
}
