//! The echo server's process. This program doubles as it, so the server needs no separate build and is never
//! stale.

use benches::{echo, runtime, secure};
use harness::Res;
use harness::daemon::Daemon;
use harness::poll::until;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The address to listen at
    at: SocketAddr,
    /// The folder of the certificates, for TLS
    certificates: Option<PathBuf>,
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let files = settings.certificates.as_deref().map(secure::files);
    runtime()?
        .block_on(echo::serve(settings.at, files.as_ref()))
        .map_err(|e| format!("the echo server does not run: {e}"))
}

/// Starts the server as a child process, and waits until it listens.
pub(crate) fn start(at: SocketAddr, certificates: Option<&Path>) -> Res<Daemon> {
    let program = std::env::current_exe().map_err(|e| format!("cannot name this program: {e}"))?;
    let server =
        Daemon::start("echo", Command::new(program).args(["echo", &at.to_string()]).args(certificates))?;
    until("the echo server listens", Duration::from_secs(10), || {
        TcpStream::connect(at).map(|_| ()).map_err(|e| e.to_string())
    })?;
    Ok(server)
}
