//! Answers the client port while a node reads its data directory: the process is live, but not ready.
//!
//! It tells every caller only that and its progress, so it checks neither credentials nor addresses.

use crate::client_identity::{ClientIdentity, identify};
use crate::pages::{error_response, respond};
use crate::protocol::is_grpc;
use core::future::ready;
use core::pin::pin;
use core::time::Duration;
use errors::Diagnostic;
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use proto::error::ApiError;
use runtime::node_tls::NodeTls;
use runtime::{listener, task};
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;

/// Further clients wait in the listen backlog.
const CONNECTIONS_MAX: usize = 256;
/// A connection is closed after this time, so that idle ones cannot keep probes out.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(5);

/// Serves `listener` until the future is dropped, which also closes its connections. `percent` is the
/// progress.
pub fn serve(
    listener: &TcpListener,
    tls: Option<Arc<NodeTls>>,
    percent: watch::Receiver<u64>,
) -> BoxFuture<'_, !> {
    // Boxed, so that the caller's crate does not compile another HTTP server.
    Box::pin(accept(listener, tls, percent))
}

async fn accept(listener: &TcpListener, tls: Option<Arc<NodeTls>>, percent: watch::Receiver<u64>) -> ! {
    let (slots, loaded) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), CancellationToken::new());
    let _loaded = loaded.clone().drop_guard();
    loop {
        let slot = Arc::clone(&slots).acquire_owned().await;
        let (socket, _) = listener::accept(listener).await;
        let connection = serve_connection(socket, tls.clone(), percent.clone(), loaded.clone());
        task::spawn(async move {
            let _ = timeout(CONNECTION_TIME_MAX, connection).await;
            drop(slot);
        });
    }
}

async fn serve_connection(
    socket: TcpStream,
    tls: Option<Arc<NodeTls>>,
    percent: watch::Receiver<u64>,
    loaded: CancellationToken,
) -> Option<()> {
    let (stream, identity) = identify(socket, tls.as_deref()).await?;
    let service = service_fn(|request| ready(Ok::<_, !>(answer(&request, &identity, *percent.borrow()))));
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().keep_alive(false);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        biased;
        ended = connection.as_mut() => return ended.ok(),
        () = loaded.cancelled() => connection.as_mut().graceful_shutdown(),
    }
    connection.await.ok()
}

fn answer(request: &Request<Incoming>, identity: &ClientIdentity, percent: u64) -> Response<Body> {
    let progress = format!("reading the data directory: {percent}%");
    let report = match (identity.check_tls().err(), request.uri().path()) {
        (Some(refusal), _) => refusal,
        (None, "/livez" | "/livez/serializable_read") => return respond(StatusCode::OK, "ok\n"),
        (None, "/readyz") => {
            let text = format!("loaded: not ok: {progress}\nnot ready\n");
            return respond(StatusCode::SERVICE_UNAVAILABLE, text);
        }
        (None, _) => {
            let (message, fix) = ("the node is starting; nothing was applied", "retry, or use another node");
            Diagnostic::new(errors::NODE_NOT_READY, message, progress, fix)
        }
    };
    if is_grpc(request) { Status::from(ApiError::from(report)).into_http() } else { error_response(&report) }
}
