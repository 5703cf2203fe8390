//! Registers Scalaris' JSON-RPC API with the client port. `call` serves a request on the *slow path*, through
//! the general HTTP server. `serve_http1` is the fast path, and hands the connection back (`Some`) at the
//! first request that needs the slow one.

use crate::call::Page;
use crate::http1_fast_path::JsonRpcConnection;
use crate::server::Server;
use crate::server::denial;
use auth::Caller;
use errors::Diagnostic;
use futures_util::future::LocalBoxFuture;
use http::{Request, Response};
use http_body_util::Full;
use http_server::body::{ClientBody, drain_request};
use http_server::pages::unknown_method;
use http_server::protocol::{ClientConnection, Protocol, ProtocolSetup, ResponseFuture, Route};
use http_server::stream::ClientStream;
use runtime::event_loop::CoreHandle;
use service::Api;
use std::io;
use std::sync::Arc;
use tonic::body::Body;

struct ScalarisProtocol(Arc<Server>);

/// Scalaris' JSON-RPC API on a node's client port.
pub fn protocol(setup: &ProtocolSetup) -> io::Result<Box<dyn Protocol>> {
    // Each request replaces this caller with its own.
    let api = setup.api.on_behalf_of(Caller::UNAUTHENTICATED);
    Ok(Box::new(ScalarisProtocol(Arc::new(Server::new(&api)))))
}

impl Protocol for ScalarisProtocol {
    fn route(&self, path: &str) -> Option<Route> {
        Page::at(path).map(|_| Route { needs_auth: true, ..Route::default() })
    }

    fn call(&self, api: Api, request: Request<ClientBody>) -> ResponseFuture {
        let Some(page) = Page::at(request.uri().path()) else {
            return Box::pin(core::future::ready(Ok(unknown_method(request.uri().path()))));
        };
        let server = self.0.for_call(api.account().clone(), api.handle().caller().clone());
        Box::pin(async move {
            let (head, mut body) = request.into_parts();
            let answer = server.answer(page, &head, &mut body).await;
            Ok(drain_request(answer.map(text_body), body))
        })
    }

    fn error_response(&self, _path: &str, report: &Diagnostic) -> Response<Body> {
        denial(report).map(text_body)
    }

    /// Judges a connection by its first bytes. If they are too few, the slow path serves it.
    fn claims_http1(&self, first: &[u8]) -> bool {
        first.starts_with(b"POST /api/") || first.starts_with(b"POST /jsonrpc.yaws")
    }

    fn serve_http1<'a>(
        &'a self,
        connection: &'a ClientConnection,
        core: &'a CoreHandle,
        stream: ClientStream,
    ) -> LocalBoxFuture<'a, io::Result<Option<ClientStream>>> {
        Box::pin(JsonRpcConnection { endpoint: &self.0, http: connection, core }.serve(stream))
    }
}

fn text_body(text: String) -> Body {
    Body::new(Full::from(text))
}
