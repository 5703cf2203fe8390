//! Registers the dashboard with the client port.

use crate::Dashboard;
use crate::bench::Bench;
use crate::transfers::Transfers;
use auth::Caller;
use core::future::ready;
use errors::Diagnostic;
use http::{Method, Request, Response};
use http_server::body::{ClientBody, drain_request};
use http_server::pages;
use http_server::protocol::{FromPublic, Protocol, ProtocolSetup, ResponseFuture, Route, is_grpc};
use service::Api;
use std::io;
use std::sync::Arc;
use tonic::body::Body;

/// The dashboard and `/metrics` on a node's client port.
pub fn protocol(setup: &ProtocolSetup) -> io::Result<Box<dyn Protocol>> {
    let ProtocolSetup { api, readiness, shutdown } = setup.clone();
    let dashboard =
        Dashboard { api, readiness, shutdown, bench: Bench::default(), transfers: Transfers::default() };
    Ok(Box::new(dashboard))
}

impl Protocol for Dashboard {
    fn route(&self, path: &str) -> Option<Route> {
        Dashboard::serves(path).then(|| Route {
            needs_auth: Dashboard::needs_auth(path),
            // The static files have the login form.
            from_public: if path == "/metrics" { FromPublic::Authenticated } else { FromPublic::Login },
            ..Route::default()
        })
    }

    fn call(&self, api: Api, request: Request<ClientBody>) -> ResponseFuture {
        let path = request.uri().path();
        if is_grpc(&request) {
            return Box::pin(ready(Ok(pages::unknown_method(path))));
        }
        if request.method() == Method::OPTIONS {
            return Box::pin(ready(Ok(pages::options())));
        }
        let api = if Dashboard::needs_auth(path) { api } else { api.on_behalf_of(Caller::default()) };
        let dashboard = Arc::new(Dashboard { api, ..self.clone() });
        Box::pin(async move {
            let (head, mut body) = request.into_parts();
            let answer = dashboard.handle(Request::from_parts(head, &mut body)).await;
            Ok(drain_request(answer, body))
        })
    }

    fn error_response(&self, path: &str, report: &Diagnostic) -> Response<Body> {
        Dashboard::error_response(path, report)
    }
}
