//! TLS connections for benchmark clients and servers.

use core::pin::Pin;
use core::task::{Context, Poll};
use harness::{Res, cli};
use hyper_util::rt::TokioIo;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tls::{ClientConfig, Files, MaybeTlsStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tonic::transport::Uri;
use tonic::transport::server::Connected;
use tower_service::Service;

/// The files of a certificate that `kvnode certs` made in a folder.
pub fn files(folder: &Path) -> Files {
    let file = |name: &str| Some(folder.join(name));
    Files { ca: file("ca.pem"), certificate: file("node.pem"), key: file("node-key.pem") }
}

/// Generates a new CA and a certificate for servers at these addresses.
pub fn make(folder: &Path, names: &[String]) -> Res<Files> {
    let dir = folder.display().to_string();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    for what in [&["authority"][..], &[&["node"][..], &names].concat()] {
        let output = cli::run(&[&["certs"][..], what, &["--force", "--dir", &dir]].concat())?;
        if output.code != Some(0) {
            return Err(format!("no certificates: {}", output.stderr));
        }
    }
    Ok(files(folder))
}

/// The variables that make a node use these files. It also accepts plaintext, because the readiness checks
/// connect without TLS.
pub fn environment(files: &Files) -> Vec<(&'static str, String)> {
    let named = [
        ("KVNODE_CA_FILE", &files.ca),
        ("KVNODE_CERT_FILE", &files.certificate),
        ("KVNODE_KEY_FILE", &files.key),
    ];
    let paths =
        named.into_iter().filter_map(|(name, path)| Some((name, path.as_ref()?.display().to_string())));
    paths.chain([("KVNODE_TLS", "optional".to_owned())]).collect()
}

/// The clients' TLS configuration.
pub fn config(files: &Files) -> Res<Arc<ClientConfig>> {
    files.load().and_then(|c| c.to_server(&[])).map_err(|e| e.to_string())
}

/// Connects, over TLS if `config` is given.
pub async fn open(addr: SocketAddr, config: Option<Arc<ClientConfig>>) -> io::Result<MaybeTlsStream> {
    let socket = TcpStream::connect(addr).await?;
    socket.set_nodelay(true)?;
    match config {
        Some(config) => tls::connect(config, &addr.ip().to_string(), socket).await,
        None => Ok(MaybeTlsStream::Plain(socket)),
    }
}

/// Establishes TLS connections for a channel to one server.
pub(crate) struct Connector {
    pub(crate) addr: SocketAddr,
    pub(crate) config: Arc<ClientConfig>,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<MaybeTlsStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<MaybeTlsStream>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let (addr, config) = (self.addr, Arc::clone(&self.config));
        Box::pin(async move { open(addr, Some(config)).await.map(TokioIo::new) })
    }
}

/// Adapts an accepted connection for tonic's server.
pub(crate) struct Accepted(pub(crate) MaybeTlsStream);

impl Connected for Accepted {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
