//! The baseline: a unary gRPC echo server on tonic with its defaults. It has one service, so it needs no
//! router.

use crate::secure::Accepted;
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tls::Files;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// The generated service.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::as_conversions, clippy::wildcard_enum_match_arm)]
pub mod wire {
    include!("generated/kvnode.benches.rs");
}

use wire::EchoMessage;
use wire::echo_server::{Echo, EchoServer};

struct Plain;

#[tonic::async_trait]
impl Echo for Plain {
    async fn echo(&self, request: Request<EchoMessage>) -> Result<Response<EchoMessage>, Status> {
        Ok(Response::new(request.into_inner()))
    }
}

/// Serves until the process exits, over TLS if `files` is given.
pub async fn serve(at: SocketAddr, files: Option<&Files>) -> Result<(), Box<dyn Error>> {
    let (server, service) = (tonic::transport::Server::builder(), EchoServer::new(Plain));
    let Some(files) = files else { return Ok(server.serve(at, service).await?) };
    let config = files.load()?.for_clients(false)?;
    let listener = TcpListener::bind(at).await?;
    let (accepted, incoming) = mpsc::channel(64);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (accepted, config) = (accepted.clone(), Arc::clone(&config));
            tokio::spawn(async move {
                if socket.set_nodelay(true).is_ok()
                    && let Ok(stream) = tls::accept(config, socket).await
                {
                    // It fails only when the server has ended.
                    let _ = accepted.send(Ok::<_, io::Error>(Accepted(stream))).await;
                }
            });
        }
    });
    Ok(server.serve_with_incoming(service, ReceiverStream::new(incoming)).await?)
}
