//! The accept loop of the distribution port and of epmd.

use core::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;
use tracing::warn;

/// Accepts the next connection. Neither an aborted connection nor a lack of file descriptors stops a listener.
pub(crate) async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => warn!(%error, "cannot accept an Erlang client's connection"),
        }
        sleep(Duration::from_millis(20)).await;
    }
}
