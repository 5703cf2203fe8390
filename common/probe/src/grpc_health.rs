//! One call of `grpc.health.v1.Health/Check` over an open connection.

use http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::task::{Context, Poll};
use tls::MaybeTlsStream;
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

const RESPONSE_BYTES_MAX: u16 = u16::MAX;

/// Succeeds if the server reports `service` as serving. The empty name stands for the whole server. It has no
/// timeout of its own.
pub(super) async fn check(stream: MaybeTlsStream, origin: Uri, service: &str) -> Result<(), String> {
    let (sender, connection) = Builder::new(TokioExecutor::new())
        .initial_connection_window_size(u32::from(RESPONSE_BYTES_MAX))
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|e| e.to_string())?;
    // Dropping the set closes the connection.
    let mut driver = JoinSet::new();
    driver.spawn(connection);
    let request = HealthCheckRequest { service: service.to_owned() };
    match HealthClient::with_origin(Connection(sender), origin)
        .max_decoding_message_size(RESPONSE_BYTES_MAX.into())
        .check(request)
        .await
    {
        Ok(response) if response.get_ref().status() == ServingStatus::Serving => Ok(()),
        Ok(response) => Err(format!("it answers {}", response.get_ref().status().as_str_name())),
        Err(status) => {
            Err(format!("the call fails with {:?}: {}", status.code(), errors::abbreviate(status.message())))
        }
    }
}

/// Adapts hyper's connection to tonic's client.
struct Connection(SendRequest<Body>);

impl Service<Request<Body>> for Connection {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<Response<Incoming>, hyper::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
    }
}
