//! `healthcheck`: probes `/readyz` on the local node, so that images need no HTTP client.
//!
//! Swarm has one check for two questions: a rolling update waits for its first success, and a container is
//! killed when it fails later. So `--or-awaiting-names` checks readiness until it has passed for a process,
//! and from then on only liveness (`record` remembers that between runs).
//!
//! Swarm also publishes a container's DNS name only once it is healthy, but a node may need those names to
//! become ready. So the check also passes while a node is only *waiting* for its peers or their names.

mod await_all;
mod probe_tls;
mod record;

use crate::local_node;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use crate::server_flags::ServerFlags;
use clap::Args;
use config::{Host, Settings};
use errors::{Diagnostic, Exit};
use http::StatusCode;
use probe::http_client::{self, explain_tls_error};
use probe_tls::ProbeTls;
use record::Record;
use serde_json::json;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tls::MaybeTlsStream;
use tokio::task::JoinSet;

/// Larger responses are truncated.
const BODY_BYTES_MAX: usize = 64 << 10;

/// Exit 0 if the node on this machine is ready, otherwise 1.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode healthcheck\n  kvnode healthcheck --endpoint 10.2.1.3:8000")]
pub(crate) struct Healthcheck {
    /// For a container's health check, because some platforms publish DNS names only for healthy
    /// containers. The check also passes while no join address resolves, and while a node that is durable or
    /// misses a name finds no ready node at them. After it has passed once, it fails only if the process has
    /// not been live for a minute
    #[arg(long)]
    or_awaiting_names: bool,
    /// Check liveness (/livez) instead of readiness
    #[arg(long, conflicts_with = "or_awaiting_names")]
    live: bool,
    /// For the Helm chart: wait until every --endpoint is ready, and then accept connections at this address
    #[arg(long, hide = true, value_name = "ADDR", conflicts_with_all = ["or_awaiting_names", "live"])]
    await_all: Option<IpAddr>,
}

/// The default timeout.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for DNS lookups and probes of peers, and for the liveness probe of a container. The image and
/// deployed stacks allow three seconds for the whole check, and a distant peer needs most of that.
const CONTAINER_TIMEOUT: Duration = Duration::from_millis(2400);

impl Healthcheck {
    /// Probes the node, and decides whether the check passes. With `--or-awaiting-names`, `has_passed` says
    /// that an earlier check of the same process has passed, after which liveness is enough.
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        if let Some(listen) = self.await_all {
            return await_all::run(&target.endpoint, listen).await;
        }
        // Without an endpoint, use the local node's address, or the one that this environment would
        // configure.
        let settings = || match local_node::server_layers() {
            Some(layers) => Settings::from_layers(&layers),
            None => Settings::from_layers(&ServerFlags::default().layers()?),
        };
        let given = target.endpoint.iter().find(|e| !e.is_empty());
        let (endpoint, tls) = match given {
            Some(e) => match e.split_once("://") {
                Some(("https", address)) => (address.to_owned(), Some(ProbeTls::of_command(target))),
                Some((_, address)) => (address.to_owned(), None),
                None => (e.clone(), ProbeTls::is_configured(target).then(|| ProbeTls::of_command(target))),
            },
            None => {
                let settings = settings()?;
                // This command has a secret, but the settings that it has found show no TLS. It then uses its
                // own.
                let of_secret = target.secret_source.is_some() && settings.security.is_none();
                let tls =
                    if of_secret { Some(ProbeTls::of_command(target)) } else { ProbeTls::of_node(&settings) };
                (settings.local_client_addr().to_string(), tls)
            }
        };
        let timeout = target.timeout.unwrap_or(TIMEOUT);
        let record = self.or_awaiting_names.then(local_record).flatten();
        let has_passed = record.as_ref().is_some_and(Record::has_passed);
        let timeout = if has_passed { timeout.min(CONTAINER_TIMEOUT) } else { timeout };
        let check =
            async |is_live| Answer::of(&endpoint, given.is_none(), is_live, tls.clone(), timeout).await;
        // The output always reports readiness, also when liveness decides the exit code.
        let (Answer { is_ok, has_answered, text }, is_live) =
            tokio::join!(check(self.live), async { has_passed && check(true).await.is_ok });
        let is_waiting = !is_ok
            && self.or_awaiting_names
            && !has_passed
            && match settings()? {
                // A durable node counts as waiting only once it answers the probe.
                settings if settings.data_dir.is_some() => has_answered && awaits_peers(&settings).await,
                settings => awaits_names(&settings, has_answered).await,
            };
        let recorded = match &record {
            Some(record) if is_ok || is_live || is_waiting => record.pass().map(|()| true),
            // The node is not live. `stall` returns whether that has been so for less than a minute.
            Some(record) if has_passed => record.stall(),
            Some(_) | None => Ok(is_ok || is_waiting),
        };
        // A record that cannot be written is no reason to kill a node.
        let passes = *recorded.as_ref().unwrap_or(&true);
        let summary = match is_ok {
            true if self.live => "live",
            true => "ready",
            false if is_waiting => "waiting for its join addresses",
            false if is_live => "live, but not ready",
            false if passes => "not live for less than a minute",
            false if self.live || has_passed => "not live",
            false => "not ready",
        };
        let json = json!({ (if self.live { "live" } else { "ready" }): is_ok, "endpoint": endpoint, "checks": text.lines().collect::<Vec<_>>() });
        let table = text.lines().map(|l| vec![l.to_owned()]).collect();
        let mut output = Output::new(summary, json, rows(&["CHECK"], table));
        output.notes.extend(
            recorded
                .err()
                .map(|e| format!("the next check will not know this result: {e}; make /dev/shm writable")),
        );
        if !passes {
            output.notes.extend(text.lines().map(str::to_owned));
            output.exit = Exit::Internal;
        }
        Ok(output)
    }
}

fn local_record() -> Option<Record> {
    let (process, layers) = local_node::server()?;
    Record::of(&process, Settings::from_layers(&layers).ok()?.listen)
}

/// The result of probing a node.
struct Answer {
    is_ok: bool,
    /// Whether an HTTP response came, with any status.
    has_answered: bool,
    text: String,
}

impl Answer {
    async fn of(
        endpoint: &str,
        is_local: bool,
        is_liveness: bool,
        tls: Option<ProbeTls>,
        timeout: Duration,
    ) -> Answer {
        let path = if is_liveness { "/livez" } else { "/readyz?verbose" };
        let answer = async {
            match probe(endpoint, path, tls).await {
                // A running node ignores a secret file that has none of its secrets, and reports that itself.
                Err(e) if is_local && matches!(tls_error(&e), Some(tls::Error::OtherSecret { .. })) => {
                    probe(endpoint, path, Some(ProbeTls::unverified())).await.map_err(|_| e)
                }
                answer => answer,
            }
        };
        let (is_ok, text) = match tokio::time::timeout(timeout, answer).await {
            Ok(Ok((is_ok, text))) => return Answer { is_ok, has_answered: true, text },
            // A restart would not fix an expired certificate. It would stop every node and lose the ring's
            // data.
            Ok(Err(e)) if is_liveness && tls_error(&e).is_some() => {
                (true, format!("{endpoint} is not checked further: {}\n", explain_tls_error(e)))
            }
            Ok(Err(e)) => (false, format!("cannot probe {endpoint}: {}\n", explain_tls_error(e))),
            Err(_) => {
                (false, format!("{endpoint} did not answer within {}\n", errors::duration_text(timeout)))
            }
        };
        Answer { is_ok, has_answered: false, text }
    }
}

/// Whether a memory-only node is waiting for DNS: none of its join addresses resolves yet, or some do not,
/// the node `has_answered` its probe, and no node at the others is ready. A lookup that times out counts as
/// unresolved.
async fn awaits_names(settings: &Settings, has_answered: bool) -> bool {
    if settings.join.is_empty() || settings.create {
        return false;
    }
    let mut lookups = JoinSet::new();
    for Host { host, port } in settings.join.clone() {
        let resolves = async move { net::resolve(&host, port).await.is_ok() };
        lookups.spawn(async { tokio::time::timeout(CONTAINER_TIMEOUT, resolves).await.unwrap_or(false) });
    }
    let (resolved, awaits_peers) = tokio::join!(lookups.join_all(), awaits_peers(settings));
    !resolved.contains(&true) || resolved.contains(&false) && has_answered && awaits_peers
}

/// Whether a node is waiting for its peers: it has join addresses, and no node there is ready. Such a node
/// must be found by name before it can have a quorum. Beside a ready peer it only has to catch up, which a
/// rolling update must wait for. Peers are assumed to have this node's client port.
async fn awaits_peers(settings: &Settings) -> bool {
    let port = settings.local_client_addr().port();
    let tls = ProbeTls::of_node(settings);
    let mut probes = JoinSet::new();
    for Host { host, .. } in settings.join.clone() {
        let tls = tls.clone();
        probes.spawn(async move {
            let peers = net::resolve(&host, port).await.unwrap_or_default();
            any_succeeds(peers.into_iter().map(|peer| may_be_ready(peer, tls.clone())).collect()).await
        });
    }
    !probes.is_empty() && !any_succeeds(probes).await
}

/// Whether a peer is ready. If the peer's TLS settings lock this node out, it is asked again without TLS or
/// without verification: this node is then not just waiting for names, and an update must stop at it.
async fn may_be_ready(peer: SocketAddr, own: Option<ProbeTls>) -> bool {
    let (peer, has_tls) = (peer.to_string(), own.is_some());
    let other = match probe(&peer, "/readyz", own).await {
        Ok((_, body)) if body.contains(errors::TLS_REQUIRED.code) => Some(ProbeTls::unverified()),
        Ok((is_ok, _)) => return is_ok,
        Err(e) if has_tls && tls::is_plain(&e) => None,
        Err(e) if tls_error(&e).is_some() => Some(ProbeTls::unverified()),
        Err(_) => return false,
    };
    // A peer that demands a client certificate does not show its readiness, so it counts as ready.
    probe(&peer, "/readyz", other).await.map_or_else(|e| tls_error(&e).is_some(), |(is_ok, _)| is_ok)
}

fn tls_error(e: &io::Error) -> Option<tls::Error> {
    tls::explain(e, || None, "its certificate")
}

/// Whether one of the tasks returns true within [`CONTAINER_TIMEOUT`].
async fn any_succeeds(mut tasks: JoinSet<bool>) -> bool {
    let any = async {
        while let Some(result) = tasks.join_next().await {
            if matches!(result, Ok(true)) {
                return true;
            }
        }
        false
    };
    tokio::time::timeout(CONTAINER_TIMEOUT, any).await.unwrap_or(false)
}

async fn connect(endpoint: &str, tls: Option<ProbeTls>) -> io::Result<MaybeTlsStream> {
    let (host, port) = net::split_port(endpoint)?;
    let socket = net::connect(host, port).await?;
    let Some(ProbeTls(config)) = tls else { return Ok(MaybeTlsStream::Plain(socket)) };
    // An address is not sent as a server name, so the node never answers with its public certificate.
    tls::connect(config.map_err(io::Error::other)?, "127.0.0.1", socket).await
}

/// Returns whether `path` responds with 200, and the response body.
async fn probe(endpoint: &str, path: &str, tls: Option<ProbeTls>) -> io::Result<(bool, String)> {
    let response = http_client::get(connect(endpoint, tls).await?, endpoint, path).await?;
    let is_ok = response.status == StatusCode::OK;
    Ok((is_ok, String::from_utf8_lossy(&response.body(BODY_BYTES_MAX).await?).into_owned()))
}
