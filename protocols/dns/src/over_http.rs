//! `POST /dns-query` on the client port (RFC 8484), through which agents look up services. It serves only the
//! zone.

use crate::registry::Registry;
use config::discovery::{DiscoverySettings, zone};
use dns_server::Authority;
use dns_server::over_http::{CONTENT_TYPE, PATH, SERVER_HEADER, ZONE_HEADER};
use dns_server::query::{QUERY_BYTES_MAX, Query};
use dns_server::response::{self, Transport};
use errors::Diagnostic;
use http::request::Parts;
use http::{Method, Request, StatusCode};
use http_server::body::{ClientBody, drain_request};
use http_server::pages;
use http_server::protocol::{Protocol, ResponseFuture, Route};
use service::Api;
use service::discovery::access::authorize_read;

pub(super) struct DnsProtocol;

impl Protocol for DnsProtocol {
    fn route(&self, path: &str) -> Option<Route> {
        (path == PATH).then(|| Route { needs_auth: true, ..Route::default() })
    }

    fn call(&self, api: Api, request: Request<ClientBody>) -> ResponseFuture {
        Box::pin(async move {
            let (head, mut body) = request.into_parts();
            let response = match answer(&api, &head, &mut body).await {
                Ok(message) => pages::with_body(StatusCode::OK, CONTENT_TYPE, message),
                Err(report) => pages::error_response(&report),
            };
            Ok(drain_request(response, body))
        })
    }
}

async fn answer(api: &Api, head: &Parts, body: &mut ClientBody) -> Result<Vec<u8>, Diagnostic> {
    authorize_read(api.handle().caller(), None)?;
    if head.method != Method::POST {
        return Err(malformed("its method is not POST"));
    }
    let query = Query::parse(&body.read_to_end(QUERY_BYTES_MAX).await?)
        .ok_or_else(|| malformed("its body is no query"))?;
    // An agent may answer under another zone, and at its own address, so it names both in headers.
    let header = |name| head.headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let own = &api.info().settings.discovery;
    let zone = zone(header(ZONE_HEADER).unwrap_or(&own.zone)).map_err(malformed)?;
    let server =
        header(SERVER_HEADER).map_or(Ok(api.info().client_addr.ip()), str::parse).map_err(malformed)?;
    let answer = Registry::new(api, &DiscoverySettings { zone, ..own.clone() }).answer(&query, server).await;
    response::encode(&query, answer, Transport::Tcp).map_err(malformed)
}

fn malformed(cause: impl ToString) -> Diagnostic {
    let fix = format!("send a DNS message with POST, as {CONTENT_TYPE}");
    Diagnostic::new(errors::REQUEST_MALFORMED, "the DNS request is not valid", cause.to_string(), fix)
}
