//! Lets a backup or a restore clean up when it is stopped.

use tokio::signal::unix::{SignalKind, signal};

/// Completes on SIGINT or SIGTERM. From its first poll on, they no longer end the process.
pub(crate) async fn stop_signal() {
    match (signal(SignalKind::interrupt()), signal(SignalKind::terminate())) {
        (Ok(mut interrupt), Ok(mut terminate)) => tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        },
        _ => core::future::pending().await,
    }
}
