//! A gRPC channel that adds the `Authorization` header to each call.

use crate::authorization::Authorization;
use core::task::{Context, Poll};
use http::header::AUTHORIZATION;
use http::{Request, Response};
use tonic::body::Body;
use tonic::transport::Error;
use tower_service::Service;

/// A connection to a node, with the credentials for its calls.
#[derive(Clone, Debug)]
pub struct Channel {
    inner: tonic::transport::Channel,
    authorization: Option<Authorization>,
}

impl Channel {
    pub(crate) fn new(inner: tonic::transport::Channel, authorization: Option<Authorization>) -> Channel {
        Channel { inner, authorization }
    }
}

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
        self.inner.call(request)
    }
}
