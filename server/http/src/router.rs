//! Authenticates an HTTP request and passes it to the protocol that serves its path. All requests that the
//! fast path does not answer come here.
//!
//! A protocol describes each of its paths by a `Route`, whose flags say which checks the router makes.
//! `pages` answers the remaining paths, such as the health probes. A client's address is *public* if it is
//! neither private nor trusted. Such a client needs a credential even for most paths that need no login.

use crate::accounted_body::account_response;
use crate::body::{ClientBody, drain_request};
use crate::protocol::{ClientConnection, FromPublic, Protocol, ResponseFuture, Route, is_grpc};
use crate::{ClientServer, deadline, pages, repetition};
use auth::Caller;
use core::future::ready;
use errors::Diagnostic;
use http::{HeaderName, HeaderValue, Method, Request, Response};
use proto::RING_HEADER;
use proto::error::ApiError;
use runtime::budget::Class;
use runtime::offload;
use service::Api;
use std::sync::Arc;
use tonic::Status;
use tonic::body::Body;

/// The memory for one entry of a header map, without its text.
const HEADER_BYTES: usize = 128;
/// This much of a request's head is part of what every call or connection takes.
const TYPICAL_HEAD_BYTES: usize = 3 << 10;

/// The route of a path that no protocol serves.
fn page_route(path: &str) -> Route {
    let from_public = if pages::is_probe(path) { FromPublic::Probe } else { FromPublic::Authenticated };
    Route { from_public, ..Route::default() }
}

/// Routes the requests of one connection.
pub(super) struct Router {
    pub(super) server: Arc<ClientServer>,
    pub(super) client: ClientConnection,
}

impl Router {
    /// The protocol that serves a path, and its route. Other paths belong to `pages`.
    pub(super) fn find(&self, path: &str) -> (Option<&dyn Protocol>, Route) {
        let mut protocols = self.server.protocols.iter();
        let claimed = protocols.find_map(|protocol| Some((Some(&**protocol), protocol.route(path)?)));
        claimed.unwrap_or_else(|| (None, page_route(path)))
    }

    /// Refuses a request that has neither a credential nor a private or trusted address.
    fn check_address<B>(&self, request: &Request<B>) -> Result<(), Diagnostic> {
        if self.client.identity.public_address.is_some() {
            self.server.api.info().access.authenticate(request.headers(), request.extensions())?;
        }
        Ok(())
    }

    /// Checks the address, runs the CSRF check, then identifies the caller. gRPC requests must have the gRPC
    /// content type: a browser sends that cross-site only after a CORS preflight, which this server never
    /// approves.
    fn authenticate(&self, route: Route, request: &Request<ClientBody>) -> Result<Caller, Diagnostic> {
        self.client.identity.check_tls()?;
        match route.from_public {
            FromPublic::Probe => {}
            // The client needs this path to log in. It is not accepted if the node has no login at all.
            FromPublic::Login if self.client.identity.is_accepted() => {}
            FromPublic::Login | FromPublic::Authenticated => self.check_address(request)?,
        }
        self.server.api.info().access.check_csrf(request)?;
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
            // Pages answer OPTIONS without credentials. The caller has no permission, so that a page which
            // overlooks the method cannot run the request.
            Ok(Caller::nobody())
        } else {
            self.server.api.info().access.authenticate(request.headers(), request.extensions())
        }
    }

    /// Serves a request. It counts against the memory budget until it is answered, then its response until
    /// sent.
    pub(super) fn answer(self: &Arc<Self>, request: Request<ClientBody>) -> ResponseFuture {
        let (account, is_grpc) = (request.body().account.clone(), is_grpc(&request));
        let (protocol, route) = self.find(request.uri().path());
        let limit = deadline::from_headers(request.headers()).filter(|_| route.has_deadline);
        account.set_deadline(limit.unwrap_or_default());
        if !is_grpc {
            account.expect_text_response();
        }
        let (router, uri, payer) = (Arc::clone(self), request.uri().clone(), account.clone());
        let answer = self.dispatch(protocol, route, request);
        let call = Box::pin(async move {
            let Ok(mut response) = answer.await;
            if payer.is_watch() {
                // `relay` needs the account, to end a watch whose client does not read while memory is short.
                response.extensions_mut().insert(payer.clone());
            }
            // The protocol charges the frames of such a stream itself.
            if route.is_cheap_stream && is_grpc {
                payer.settle();
                return Ok(response);
            }
            Ok(account_response(response, payer, is_grpc)?)
        });
        let call = offload::run_call(account, self.client.runtime.clone(), offload::LARGE_BYTES, call);
        Box::pin(async move {
            let answer = deadline::with_deadline(limit, call).await;
            Ok(answer.unwrap_or_else(|error| router.error_response(uri.path(), is_grpc, error)))
        })
    }

    fn dispatch(
        self: &Arc<Self>,
        protocol: Option<&dyn Protocol>,
        route: Route,
        mut request: Request<ClientBody>,
    ) -> ResponseFuture {
        // A client that is not accepted, for its address or its lack of TLS, gets that error below instead.
        if self.is_for_other_ring(&request) && self.client.identity.is_accepted() {
            return self.refuse_for_other_ring(request);
        }
        let account = request.body().account.clone();
        if self.server.api.info().access.has_users() {
            account.expect_login();
        }
        let held = account.hold(Class::Requests, uncounted_head_bytes(&request));
        let caller = match held.and_then(|()| account.log_in(self.authenticate(route, &request))) {
            Ok(caller) => caller,
            Err(report) => return self.refuse(request, report),
        };
        if !route.is_grpc_only {
            request.extensions_mut().insert(self.client.address);
        }
        // The connection is beyond the limit on connections, which applies to gRPC calls, also those in JSON.
        if let Some(over_limit) = self.client.over_limit
            && (is_grpc(&request) || route.is_transcoded)
        {
            if !route.refuses_over_limit_itself {
                return self.refuse(request, over_limit.diagnostic());
            }
            request.extensions_mut().insert(over_limit);
        }
        if let Some(protocol) = protocol {
            let api = self.server.api.for_call(account, caller);
            // Using a ticket writes to a partition's log, which a caller without a login must not cause.
            if route.needs_auth && !request.method().is_safe() && repetition::has_ticket(request.headers()) {
                return Arc::clone(self).call_once(api, request);
            }
            return protocol.call(api, request);
        }
        if is_grpc(&request) {
            return Box::pin(ready(Ok(pages::unknown_method(request.uri().path()))));
        }
        if request.method() == Method::OPTIONS && request.uri().path() == "*" {
            return Box::pin(ready(Ok(pages::options())));
        }
        // The reasons of `/readyz` name the ring's members, so a public client needs a credential for them.
        let (server, shows_reasons) = (Arc::clone(&self.server), self.check_address(&request).is_ok());
        Box::pin(async move {
            let answer = pages::answer(&server.readiness, &request, shows_reasons).await;
            Ok(drain_request(answer, request.into_body()))
        })
    }

    /// Passes a request to its protocol if this is the first sending with its ticket.
    fn call_once(self: Arc<Self>, api: Api, request: Request<ClientBody>) -> ResponseFuture {
        let ticket = repetition::ticket(request.headers());
        Box::pin(async move {
            let used = match ticket {
                Ok((id, point)) => api.use_ticket(id, point).await,
                Err(error) => Err(error),
            };
            if let Err(error) = used {
                let answer = self.error_response(request.uri().path(), is_grpc(&request), error);
                return Ok(drain_request(answer, request.into_body()));
            }
            let answer =
                self.find(request.uri().path()).0.expect("it has routed the path").call(api, request);
            let Ok(mut response) = answer.await;
            repetition::mark_ticket_used(response.headers_mut());
            Ok(response)
        })
    }

    /// Whether the request names a ring that this node is not in.
    pub(super) fn is_for_other_ring<B>(&self, request: &Request<B>) -> bool {
        static RING: HeaderName = HeaderName::from_static(RING_HEADER);
        request.headers().get(&RING).is_some_and(|named| self.own_ring().as_ref() != Some(named))
    }

    fn own_ring(&self) -> Option<HeaderValue> {
        self.server.api.info().ring()?.to_string().parse().ok()
    }

    /// Refuses a request for another ring. This precedes authentication, because the users of one ring mean
    /// nothing in another. The response names this node's ring, except to a public client without a
    /// credential.
    fn refuse_for_other_ring(&self, request: Request<ClientBody>) -> ResponseFuture {
        let report = Diagnostic::new(
            errors::NODE_NOT_READY,
            "the node is not in the caller's ring; nothing was applied",
            "it is still joining, or is in another ring, to which an agent moves only when no node of its former ring answers",
            "wait, or stop the remaining nodes of the former ring",
        );
        let mut answer = self.error_response(request.uri().path(), is_grpc(&request), report.into());
        if let Some(ring) = self.own_ring()
            && self.check_address(&request).is_ok()
        {
            answer.headers_mut().insert(RING_HEADER, ring);
        }
        Box::pin(ready(Ok(drain_request(answer, request.into_body()))))
    }

    /// Responds with `report`, without processing the request any further.
    fn refuse(&self, request: Request<ClientBody>, report: Diagnostic) -> ResponseFuture {
        let answer = self.error_response(request.uri().path(), is_grpc(&request), report.into());
        Box::pin(ready(Ok(drain_request(answer, request.into_body()))))
    }

    /// An error in its protocol's format. Other clients would take gRPC's, whose HTTP status is 200, for a
    /// success.
    fn error_response(&self, path: &str, is_grpc: bool, error: ApiError) -> Response<Body> {
        match self.find(path).0 {
            _ if is_grpc => Status::from(error).into_http(),
            Some(protocol) => protocol.error_response(path, error.diagnostic()),
            None => pages::error_response(error.diagnostic()),
        }
    }
}

/// The memory that the path and headers of a request take beyond those of a typical one.
pub(super) fn uncounted_head_bytes<B>(request: &Request<B>) -> usize {
    let headers =
        request.headers().iter().map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len());
    let path_bytes = request.uri().path_and_query().map_or(0, |path| path.as_str().len());
    (path_bytes + headers.sum::<usize>()).saturating_sub(TYPICAL_HEAD_BYTES)
}
