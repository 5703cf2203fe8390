//! The slow path: authenticates a request and passes it to the protocol that serves its path.

use crate::accounted_body::account_response;
use crate::body::{ClientBody, Source, drain_request};
use crate::client_identity::{ClientAddress, ClientIdentity, tls_required};
use crate::deadline;
use crate::pages;
use crate::protocol::{OverConnectionLimit, Protocol, ResponseFuture, Route, is_grpc};
use auth::Caller;
use core::convert::Infallible;
use core::future::ready;
use errors::Diagnostic;
use http::{Method, Request, Response};
use hyper::body::Incoming;
use proto::error::ApiError;
use runtime::budget::{Class, Connection};
use runtime::offload;
use service::Api;
use service::error::deadline_exceeded;
use service::readiness::Readiness;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;

/// The memory for one entry of a header map, without its text.
const HEADER_BYTES: usize = 128;
/// This much of a request's head is part of what every call or connection takes.
const TYPICAL_HEAD_BYTES: usize = 3 << 10;

/// Routes requests. Each connection has a clone, and the clones share their protocols.
#[derive(Clone)]
pub(super) struct Router {
    /// The first that claims a path serves it.
    pub(super) protocols: Arc<[Box<dyn Protocol>]>,
    api: Arc<Api>,
    runtime: Handle,
    readiness: Arc<Readiness>,
    /// Opens the accounts of this connection's calls.
    pub(super) accounts: Arc<Connection>,
    /// The connection limit, if this connection exceeds it. Its calls are then rejected.
    pub(super) exceeded_connection_limit: Option<usize>,
    pub(super) identity: ClientIdentity,
    pub(super) client_address: Option<ClientAddress>,
    /// When this connection was accepted.
    pub(super) opened_at: Instant,
}

impl hyper::service::Service<Request<Incoming>> for Router {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn call(&self, mut request: Request<Incoming>) -> ResponseFuture {
        self.identity.attach_to(&mut request);
        self.answer(ClientBody::wrap(request.map(Source::Http1), self.accounts.begin_call()))
    }
}

impl Router {
    pub(super) fn new(protocols: Arc<[Box<dyn Protocol>]>, api: Api, readiness: Readiness) -> Router {
        Router {
            protocols,
            readiness: Arc::new(readiness),
            accounts: Arc::new(Connection::new(&api.info().budget)),
            api: Arc::new(api),
            runtime: Handle::current(),
            exceeded_connection_limit: None,
            identity: ClientIdentity::Accepted { certificate: None, listener: None },
            client_address: None,
            opened_at: Instant::now(),
        }
    }

    /// The protocol that serves a path, and its route. Other paths have the default route.
    pub(super) fn find(&self, path: &str) -> (Option<&dyn Protocol>, Route) {
        let found =
            self.protocols.iter().find_map(|protocol| Some((Some(&**protocol), protocol.route(path)?)));
        found.unwrap_or_default()
    }

    /// Runs the CSRF check, then identifies the caller. gRPC requests must have the gRPC content type: a
    /// browser sends that cross-site only after a CORS preflight, which this server never approves.
    fn authenticate(&self, route: Route, request: &Request<ClientBody>) -> Result<Caller, Diagnostic> {
        if self.identity == ClientIdentity::RejectedPlaintext {
            return Err(tls_required());
        }
        self.api.info().access.check_csrf(request)?;
        if route.is_grpc_only && !is_grpc(request) {
            return Err(Diagnostic::new(
                errors::NOT_GRPC,
                format!("{} accepts only gRPC calls; nothing was applied", request.uri().path()),
                "the request's content type is not application/grpc",
                "use a gRPC client; with 'curl', use the JSON API at /kvnode/v1/ (see docs/guide/clients.md)",
            ));
        }
        if !route.needs_auth {
            Ok(Caller::UNAUTHENTICATED)
        } else if request.method() == Method::OPTIONS && !route.is_grpc_only {
            // Pages answer OPTIONS without credentials. One that overlooks the method must not run the request.
            Ok(Caller::nobody())
        } else {
            self.api.info().access.authenticate(request.headers(), request.extensions())
        }
    }

    /// Serves a request. It counts against the memory budget until it is answered, then its response until sent.
    pub(super) fn answer(&self, request: Request<ClientBody>) -> ResponseFuture {
        let (account, is_grpc) = (request.body().account.clone(), is_grpc(&request));
        let (protocol, route) = self.find(request.uri().path());
        let deadline =
            deadline::from_headers(request.headers()).filter(|_| route.has_deadline).map(|limit| {
                account.set_deadline(limit);
                // Other clients would take gRPC's error, whose HTTP status is 200, for a success.
                let late =
                    || error_response(protocol, request.uri().path(), deadline_exceeded(limit).diagnostic());
                (limit, (!is_grpc).then(late))
            });
        let (protocols, uri, payer) = (Arc::clone(&self.protocols), request.uri().clone(), account.clone());
        let answer = self.dispatch(protocol, route, request);
        let call = Box::pin(async move {
            let response = answer.await?;
            if route.is_cheap_stream && is_grpc {
                payer.settle();
                return Ok(response);
            }
            Ok(account_response(response, payer, is_grpc).unwrap_or_else(|report| {
                let protocol = protocols.iter().find(|protocol| protocol.route(uri.path()).is_some());
                error_response(protocol.map(AsRef::as_ref), uri.path(), &report)
            }))
        });
        let call = offload::run_call(account, self.runtime.clone(), offload::LARGE_BYTES, call);
        match deadline {
            Some((limit, late)) => Box::pin(deadline::with_deadline(limit, call, late)),
            None => Box::pin(call),
        }
    }

    fn dispatch(
        &self,
        protocol: Option<&dyn Protocol>,
        route: Route,
        mut request: Request<ClientBody>,
    ) -> ResponseFuture {
        let account = request.body().account.clone();
        let held = account.hold(Class::Requests, uncounted_head_bytes(&request));
        let caller = match held.and_then(|()| account.log_in(self.authenticate(route, &request))) {
            Ok(caller) => caller,
            Err(report) => return Box::pin(ready(Ok(refuse(protocol, request, report)))),
        };
        if let Some(address) = self.client_address.filter(|_| !route.is_grpc_only) {
            request.extensions_mut().insert(address);
        }
        if let Some(limit) = self.exceeded_connection_limit
            && (is_grpc(&request) || route.is_transcoded)
        {
            if !route.refuses_over_limit_itself {
                return Box::pin(ready(Ok(refuse(
                    protocol,
                    request,
                    OverConnectionLimit(limit).diagnostic(),
                ))));
            }
            request.extensions_mut().insert(OverConnectionLimit(limit));
        }
        if let Some(protocol) = protocol {
            return protocol.call(self.api.for_call(account, caller), request);
        }
        if is_grpc(&request) {
            return Box::pin(ready(Ok(pages::unknown_method(request.uri().path()))));
        }
        if request.method() == Method::OPTIONS && request.uri().path() == "*" {
            return Box::pin(ready(Ok(pages::options())));
        }
        let readiness = Arc::clone(&self.readiness);
        Box::pin(async move {
            let answer = pages::answer(&readiness, &request).await;
            Ok(drain_request(answer, request.into_body()))
        })
    }
}

/// Responds with `report` in the error format of the request's protocol, without processing the request any further.
fn refuse(
    protocol: Option<&dyn Protocol>,
    request: Request<ClientBody>,
    report: Diagnostic,
) -> Response<Body> {
    let answer = match is_grpc(&request) {
        true => Status::from(ApiError::from(report)).into_http(),
        false => error_response(protocol, request.uri().path(), &report),
    };
    drain_request(answer, request.into_body())
}

fn error_response(protocol: Option<&dyn Protocol>, path: &str, report: &Diagnostic) -> Response<Body> {
    protocol.map_or_else(|| pages::error_response(report), |protocol| protocol.error_response(path, report))
}

/// The memory that the path and headers of a request take beyond those of a typical one.
pub(super) fn uncounted_head_bytes<B>(request: &Request<B>) -> usize {
    let headers =
        request.headers().iter().map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len());
    let path_bytes = request.uri().path_and_query().map_or(0, |path| path.as_str().len());
    (path_bytes + headers.sum::<usize>()).saturating_sub(TYPICAL_HEAD_BYTES)
}
