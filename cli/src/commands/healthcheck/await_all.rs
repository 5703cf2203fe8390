//! `healthcheck --await-all`: the pod that makes Helm's `--wait` wait for a ring.
//!
//! Helm counts a StatefulSet that replaces no pod by itself as ready at once, but it does wait for a
//! Deployment. The image has no shell, so this command both waits and keeps the pod running.

use super::probe_tls::ProbeTls;
use super::{TIMEOUT, may_be_ready};
use crate::output::{Output, print_stderr};
use errors::Diagnostic;
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use tokio::net::TcpListener;

/// The port that the pod's readiness probe connects to.
const PORT: u16 = 8000;
const PAUSE: Duration = Duration::from_secs(1);

/// Waits until each endpoint has been ready, and then accepts connections at `listen` until the process is
/// ended.
pub(super) async fn run(endpoints: &[String], listen: IpAddr) -> Result<Output, Diagnostic> {
    for endpoint in endpoints {
        print_stderr(format!("waiting until {endpoint} is ready"));
        while !tokio::time::timeout(TIMEOUT, is_ready(endpoint)).await.unwrap_or(false) {
            tokio::time::sleep(PAUSE).await;
        }
    }
    print_stderr("all nodes are ready");
    let failed = |e: io::Error| {
        let message = format!("cannot listen at port {PORT} of {listen}");
        Diagnostic::new(
            errors::CANNOT_BIND,
            message,
            e.to_string(),
            "pass the pod's own address to --await-all",
        )
    };
    let listener = TcpListener::bind((listen, PORT)).await.map_err(failed)?;
    loop {
        listener.accept().await.map_err(failed)?;
    }
}

/// Readiness needs no login, so the pod gets no secret and does not verify the node. A name resolves only
/// once its pod runs.
async fn is_ready(endpoint: &str) -> bool {
    let Ok((host, port)) = net::split_port(endpoint) else { return false };
    match net::resolve(host, port).await.unwrap_or_default().first() {
        Some(&node) => may_be_ready(node, Some(ProbeTls::unverified())).await,
        None => false,
    }
}
