//! `healthcheck`: probes `/readyz` on the local node, so that images need no HTTP client.

use crate::local_node;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use crate::server_flags::ServerFlags;
use clap::Args;
use config::{Host, Settings};
use errors::{Diagnostic, Exit};
use http::StatusCode;
use probe::http_client::{self, explain_tls_error};
use serde_json::json;
use std::io;
use std::time::Duration;
use tls::{Files, MaybeTlsStream};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;

/// Larger responses are truncated.
const BODY_BYTES_MAX: usize = 64 << 10;

/// Exit 0 if the node on this machine is ready, otherwise 1.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode healthcheck\n  kvnode healthcheck --endpoint 10.2.1.3:8000")]
pub(crate) struct Healthcheck {
    /// Also exit 0 while none of the node's join addresses resolves, or while
    /// a durable node runs and no node at those addresses is ready: some
    /// platforms publish DNS names only for healthy containers
    #[arg(long)]
    or_awaiting_names: bool,
    /// Check liveness (/livez) instead of readiness
    #[arg(long, conflicts_with = "or_awaiting_names")]
    live: bool,
}

/// The default timeout.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for DNS lookups and probes of peers. Container engines allow three seconds for the whole check.
const NAMES_TIMEOUT: Duration = Duration::from_secs(1);

impl Healthcheck {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        // Without an endpoint, use the local node's address, or the one that this environment would configure.
        let settings = || match local_node::server_layers() {
            Some(layers) => Settings::from_layers(&layers),
            None => Settings::from_layers(&ServerFlags::default().layers()?),
        };
        let (endpoint, files) = match target.endpoint.iter().find(|e| !e.is_empty()) {
            Some(e) => match e.split_once("://") {
                Some(("https", address)) => (address.to_owned(), Some(target.files.clone())),
                Some((_, address)) => (address.to_owned(), None),
                None => (e.clone(), target.files.ca.is_some().then(|| target.files.clone())),
            },
            None => {
                let settings = settings()?;
                (settings.local_client_addr().to_string(), settings.security.map(|s| s.files))
            }
        };
        let timeout = target.timeout.unwrap_or(TIMEOUT);
        let path = if self.live { "/livez" } else { "/readyz?verbose" };
        let answer = tokio::time::timeout(timeout, probe(&endpoint, path, files)).await;
        let has_answered = matches!(answer, Ok(Ok(_)));
        let answer = match answer {
            Ok(Ok(answer)) => answer,
            // A restart would not fix an expired certificate. It would stop every node and lose the ring's data.
            Ok(Err(e)) if self.live && tls::explain(&e, || None, "its certificate").is_some() => {
                (true, format!("{endpoint} is not checked further: {}\n", explain_tls_error(e)))
            }
            Ok(Err(e)) => (false, format!("cannot probe {endpoint}: {}\n", explain_tls_error(e))),
            Err(_) => {
                (false, format!("{endpoint} did not answer within {}\n", errors::duration_text(timeout)))
            }
        };
        let (is_ready, text) = answer;
        let is_waiting = !is_ready
            && self.or_awaiting_names
            && match settings()? {
                settings if settings.data_dir.is_some() => has_answered && awaits_peers(&settings).await,
                settings => awaits_names(&settings).await,
            };
        let summary = match (is_ready, is_waiting) {
            (true, _) if self.live => "live",
            (false, _) if self.live => "not live",
            (true, _) => "ready",
            (false, true) => "waiting for its join addresses",
            (false, false) => "not ready",
        };
        let json = json!({ (if self.live { "live" } else { "ready" }): is_ready, "endpoint": endpoint, "checks": text.lines().collect::<Vec<_>>() });
        let table = text.lines().map(|l| vec![l.to_owned()]).collect();
        let mut output = Output::new(summary, json, rows(&["CHECK"], table));
        if !is_ready && !is_waiting {
            output.notes.extend(text.lines().map(str::to_owned));
            output.exit = Exit::Internal;
        }
        Ok(output)
    }
}

/// Whether the node is waiting for DNS: it has join addresses, and none resolves yet. A lookup that times out
/// counts as unresolved.
async fn awaits_names(settings: &Settings) -> bool {
    if settings.join.is_empty() || settings.create {
        return false;
    }
    let mut lookups = JoinSet::new();
    for Host { host, port } in settings.join.clone() {
        lookups.spawn(async move { lookup_host((host, port)).await.is_ok_and(|mut a| a.next().is_some()) });
    }
    !any_succeeds(lookups).await
}

/// Whether a durable node is waiting for its peers: it has join addresses, and no node there is ready. Such a node
/// must be found by name before it can have a quorum. Beside a ready peer it only has to catch up, which a rolling
/// update must wait for. Peers are assumed to have this node's client port.
async fn awaits_peers(settings: &Settings) -> bool {
    let port = settings.local_client_addr().port();
    let files = settings.security.as_ref().map(|s| s.files.clone());
    let mut probes = JoinSet::new();
    for Host { host, .. } in settings.join.clone() {
        let files = files.clone();
        probes.spawn(async move {
            for peer in lookup_host((host, port)).await.into_iter().flatten() {
                if matches!(probe(&peer.to_string(), "/readyz", files.clone()).await, Ok((true, _))) {
                    return true;
                }
            }
            false
        });
    }
    !probes.is_empty() && !any_succeeds(probes).await
}

/// Whether one of the tasks returns true within [`NAMES_TIMEOUT`].
async fn any_succeeds(mut tasks: JoinSet<bool>) -> bool {
    let any = async {
        while let Some(result) = tasks.join_next().await {
            if matches!(result, Ok(true)) {
                return true;
            }
        }
        false
    };
    tokio::time::timeout(NAMES_TIMEOUT, any).await.unwrap_or(false)
}

/// Connects without verifying the certificate's host name, since the probe sends no secrets.
async fn connect(endpoint: &str, files: Option<Files>) -> io::Result<MaybeTlsStream> {
    let socket = TcpStream::connect(endpoint).await?;
    let Some(files) = files else { return Ok(MaybeTlsStream::Plain(socket)) };
    // The key may be readable only by the node, which may not require a client certificate anyway.
    let credentials = files.load().or_else(|_| Files { ca: files.ca.clone(), ..Files::default() }.load());
    let config = credentials.and_then(|c| c.to_node(&["http/1.1"])).map_err(io::Error::other)?;
    tls::connect(config, "localhost", socket).await
}

/// Returns whether `path` responds with 200, and the response body.
async fn probe(endpoint: &str, path: &str, files: Option<Files>) -> io::Result<(bool, String)> {
    let response = http_client::get(connect(endpoint, files).await?, endpoint, path).await?;
    let is_ok = response.status == StatusCode::OK;
    Ok((is_ok, String::from_utf8_lossy(&response.body(BODY_BYTES_MAX).await?).into_owned()))
}
