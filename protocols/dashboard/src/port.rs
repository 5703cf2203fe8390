//! Registers the dashboard with the client port.

use crate::Dashboard;
use auth::Caller;
use core::future::ready;
use errors::Diagnostic;
use http::{Method, Request, Response};
use http_server::body::{ClientBody, drain_request};
use http_server::pages;
use http_server::protocol::{Protocol, ProtocolSetup, ResponseFuture, Route, is_grpc};
use runtime::offload;
use std::io;
use std::sync::Arc;
use tonic::body::Body;

struct DashboardProtocol(Arc<Dashboard>);

/// The dashboard and `/metrics` on a node's client port.
pub fn protocol(setup: &ProtocolSetup) -> io::Result<Box<dyn Protocol>> {
    let dashboard = Dashboard::new(setup.api.clone(), setup.readiness.clone(), setup.shutdown.clone());
    Ok(Box::new(DashboardProtocol(dashboard)))
}

impl Protocol for DashboardProtocol {
    fn route(&self, path: &str) -> Option<Route> {
        Dashboard::serves(path).then(|| Route { needs_auth: Dashboard::needs_auth(path), ..Route::default() })
    }

    fn call(&self, caller: Caller, request: Request<ClientBody>) -> ResponseFuture {
        let path = request.uri().path();
        if is_grpc(&request) {
            return Box::pin(ready(Ok(pages::unknown_method(path))));
        }
        if request.method() == Method::OPTIONS {
            return Box::pin(ready(Ok(pages::options())));
        }
        let dashboard = match Dashboard::needs_auth(path) {
            true => Arc::new(self.0.on_behalf_of(caller)),
            false => Arc::clone(&self.0),
        };
        Box::pin(offload::run_call(async move {
            let (head, mut body) = request.into_parts();
            let answer = dashboard.handle(Request::from_parts(head, &mut body)).await;
            Ok(drain_request(answer, body))
        }))
    }

    fn error_response(&self, path: &str, report: &Diagnostic) -> Response<Body> {
        Dashboard::error_response(path, report)
    }
}
