//! The baseline: a unary gRPC echo server on tonic with its defaults.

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
    let server = tonic::transport::Server::builder().add_service(EchoServer::new(Plain));
    let Some(files) = files else { return Ok(server.serve(at).await?) };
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
    Ok(server.serve_with_incoming(ReceiverStream::new(incoming)).await?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    /// `UPDATE_EXPECT=1 cargo test --workspace --lib echo` regenerates the code, so that builds need no generator.
    #[test]
    fn the_generated_service_matches_the_proto_file() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let files = protox::compile([root.join("proto/echo.proto")], [root.join("proto")]).expect("valid");
        let out = std::env::temp_dir().join(format!("kvnode-echo-{}", std::process::id()));
        fs::create_dir_all(&out).expect("a folder");
        let generator = tonic_prost_build::configure().bytes(".").build_transport(false);
        generator.emit_rerun_if_changed(false).out_dir(&out).compile_fds(files).expect("generated");
        let generated = fs::read_to_string(out.join("kvnode.benches.rs")).expect("made");
        fs::remove_dir_all(&out).expect("removed");
        let checked_in = root.join("src/generated/kvnode.benches.rs");
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            fs::write(&checked_in, &generated).expect("written");
        }
        assert!(
            fs::read_to_string(&checked_in).expect("kept") == generated,
            "{} is out of date",
            checked_in.display()
        );
    }
}
