//! Takes a request that a caller has sent to the agent's Consul API to a node, and to another if that one
//! fails.
//!
//! `Gateways` chooses the node. A *blocking query* is a read that waits for a change, for at most its `wait`.
//!
//! Invariants:
//! 1. A write is sent again only if it never reached a node, or if the node answered that nothing was
//!    applied.
//! 2. A blocking query that moves to another node waits only for the rest of its time.
//! 3. A response is read whole. Callers share one connection, so one that reads slowly would otherwise hold
//!    up all.

use bytes::Bytes;
use client::Error;
use client::forward::{Gateway, Gateways, SendError};
use core::time::Duration;
use errors::{Code, Diagnostic};
use http::header::AUTHORIZATION;
use http::{Request, Response, StatusCode, Uri};
use http_body_util::BodyExt;
use runtime::budget::{Account, Class};
use std::sync::Arc;
use tokio::time::{Instant, sleep};

/// The errors after which another node may do better. With each, nothing was applied.
const NODE_ERRORS: [&Code; 4] =
    [errors::NO_QUORUM, errors::TOO_STALE, errors::NODE_NOT_READY, errors::NODE_STOPPED];
/// How long a write still waits for its node after the agent has chosen another. A node that is cut off
/// refuses the write after 5 s, which is more useful than an unknown outcome.
const WRITE_GRACE: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The `wait` of a blocking query that names none.
const DEFAULT_WAIT: Duration = Duration::from_mins(5);
/// No query blocks for longer.
const WAIT_MAX: Duration = Duration::from_mins(10);

#[derive(Clone)]
pub(crate) struct Forwarder {
    pub(crate) gateways: Arc<Gateways>,
    /// How long a request is tried again. The time for which a blocking query waits at a node does not count.
    pub(crate) patience: Duration,
}

/// Why an attempt has no response.
enum Failure {
    /// The request has reached no node.
    NotSent(String),
    /// The request may have reached the node.
    Lost(String),
    /// The agent has no memory for the response.
    OverBudget(Diagnostic),
}

impl Forwarder {
    /// Sends a request until a node gives an answer other than one of the `NODE_ERRORS`. When it gives up, it
    /// returns the last node's refusal as a response, or an error if there was no response.
    pub(crate) async fn forward(
        &self,
        mut request: Request<Bytes>,
        account: &Account,
    ) -> Result<Response<Bytes>, Diagnostic> {
        let (began, uri) = (Instant::now(), request.uri().clone());
        // Renewing a session changes no data.
        let is_repeatable = request.method().is_safe() || uri.path().starts_with("/v1/session/renew/");
        if !is_repeatable {
            // If the response does not fit into memory, the outcome is then reported as unknown.
            account.note_write();
        }
        let mut gateway = self.wait_for_node(self.gateways.choose().await).await.map_err(no_node)?;
        let mut failing_since = began;
        loop {
            let sent = Instant::now();
            let attempt = self.attempt(&gateway, &request, is_repeatable, account).await;
            let outcome = match attempt {
                Ok(response) if !is_node_error(&response) => return Ok(response),
                Ok(refusal) => Ok(refusal),
                Err(Failure::OverBudget(report)) => return Err(report),
                Err(Failure::Lost(cause)) if !is_repeatable => return Err(outcome_unknown(cause)),
                Err(Failure::Lost(cause) | Failure::NotSent(cause)) => Err(no_node(cause)),
            };
            // A blocking query is meant to wait, so that time does not count against `patience`.
            if with_rest_of_wait(&uri, Duration::ZERO).is_some() && began.elapsed() < WAIT_MAX {
                failing_since += sent.elapsed();
            }
            if failing_since.elapsed() >= self.patience {
                return outcome;
            }
            sleep(RETRY_PAUSE).await;
            // A node that has refused the request is not asked again, but one that did not respond is.
            match self.wait_for_node(self.gateways.choose_again().await).await {
                Ok(next) if next != gateway || outcome.is_err() => gateway = next,
                Ok(_) | Err(_) => return outcome,
            }
            if let Some(uri) = with_rest_of_wait(&uri, began.elapsed()) {
                *request.uri_mut() = uri;
            }
        }
    }

    /// Repeats a failed choice of a node for a while, to outlast a short stall or a restart of all nodes.
    async fn wait_for_node(&self, mut choice: Result<Gateway, Error>) -> Result<Gateway, Error> {
        let began = Instant::now();
        while choice.is_err() && began.elapsed() < self.patience / 2 {
            sleep(RETRY_PAUSE).await;
            choice = self.gateways.choose().await;
        }
        choice
    }

    async fn attempt(
        &self,
        gateway: &Gateway,
        request: &Request<Bytes>,
        is_repeatable: bool,
        account: &Account,
    ) -> Result<Response<Bytes>, Failure> {
        // Completes when the attempt is no longer worth waiting for, because its node has ceased to be the
        // choice.
        let abandoned = async {
            self.gateways.replaced(gateway).await;
            // A write cannot be sent again, so it gets more time. So does a read while no other node answers,
            // because this one may only be slow.
            if !is_repeatable || self.gateways.choose().await.is_err() {
                sleep(WRITE_GRACE).await;
            }
        };
        tokio::select! {
            response = exchange(gateway, request, account) => response,
            () = abandoned => Err(Failure::Lost(format!("{} has stopped serving", gateway.address()))),
        }
    }
}

async fn exchange(
    gateway: &Gateway,
    request: &Request<Bytes>,
    account: &Account,
) -> Result<Response<Bytes>, Failure> {
    let response = gateway.send(request).await.map_err(|e| match e {
        SendError::NotSent(e) => Failure::NotSent(e.to_string()),
        SendError::Lost(e) => Failure::Lost(e.to_string()),
    })?;
    let (mut head, mut body) = response.into_parts();
    let (mut bytes, mut grant) = (Vec::new(), account.grant(Class::Responses));
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|e| Failure::Lost(format!("{}: {}", gateway.address(), e.message())))?;
        let data = frame.into_data().unwrap_or_default();
        if bytes.len() + data.len() > bytes.capacity() {
            let more = data.len().max(bytes.len() / 2);
            grant.resize(bytes.len() + more).map_err(Failure::OverBudget)?;
            bytes.reserve_exact(more);
        }
        bytes.extend_from_slice(&data);
    }
    // The node answers in HTTP/2, but the caller may not speak that.
    head.version = http::Version::HTTP_11;
    Ok(Response::from_parts(head, grant.attach_to(bytes.into())))
}

/// A request on behalf of the caller with this header, which is empty for an anonymous caller. `None` if the
/// text is not valid in a header.
pub(crate) fn with_authorization(mut request: Request<Bytes>, authorization: &str) -> Option<Request<Bytes>> {
    if !authorization.is_empty() {
        request.headers_mut().insert(AUTHORIZATION, authorization.parse().ok()?);
    }
    Some(request)
}

/// Whether a request has failed for lack of a node or a quorum. A write may have been applied.
pub(crate) fn is_outage(result: &Result<Response<Bytes>, Diagnostic>) -> bool {
    match result {
        Ok(response) => {
            is_node_error(response)
                || matches!(response.status(), StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT)
        }
        Err(report) => report.code == errors::CANNOT_CONNECT || report.code == errors::OUTCOME_UNKNOWN,
    }
}

/// Whether a response has one of the `NODE_ERRORS`. The body of an error ends with a [`Diagnostic`], and is
/// searched from its end, because the text before that may quote the request.
fn is_node_error(response: &Response<Bytes>) -> bool {
    let code = || {
        let line = str::from_utf8(response.body())
            .ok()?
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix("error "))?;
        errors::lookup(line.split_once(':')?.0)
    };
    response.status().is_server_error() && code().is_some_and(|code| NODE_ERRORS.contains(&code))
}

/// The URI with `waited` taken off its `wait`, or `None` if it is not a blocking query. A `wait` that has
/// passed or cannot be read becomes the shortest one, because 0 means the default.
fn with_rest_of_wait(uri: &Uri, waited: Duration) -> Option<Uri> {
    let (waits, others): (Vec<_>, Vec<_>) =
        uri.query()?.split('&').partition(|pair| pair.starts_with("wait="));
    others.iter().find(|pair| pair.starts_with("index=") || pair.starts_with("hash="))?;
    let wait = waits
        .first()
        .map_or(DEFAULT_WAIT, |pair| config::duration(pair.trim_start_matches("wait=")).unwrap_or_default());
    format!("{}?{}&wait={}ms", uri.path(), others.join("&"), wait.saturating_sub(waited).as_millis().max(1))
        .parse()
        .ok()
}

fn no_node(cause: impl ToString) -> Diagnostic {
    let fix = "check the nodes with 'kvnode status', and the agent's --endpoint and --ca-file; a ring with '--tls mutual' needs --callers-cert-file";
    Diagnostic::new(
        errors::CANNOT_CONNECT,
        "the agent reaches no node; nothing was applied",
        cause.to_string(),
        fix,
    )
}

fn outcome_unknown(cause: String) -> Diagnostic {
    let message = "the agent has lost its node; the write may have been applied";
    Diagnostic::new(errors::OUTCOME_UNKNOWN, message, cause, "read the result before you retry")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_that_moves_waits_for_the_rest_of_its_time() {
        for (query, expected) in [
            ("wait=30s&index=7", Some("index=7&wait=20000ms")),
            ("index=7&stale", Some("index=7&stale&wait=290000ms")),
            ("index=7&wait=500ms", Some("index=7&wait=1ms")),
            ("recurse", None),
        ] {
            let moved =
                with_rest_of_wait(&format!("/v1/kv/a?{query}").parse().unwrap(), Duration::from_secs(10));
            assert_eq!(moved.as_ref().and_then(Uri::query), expected);
        }
    }

    #[test]
    fn only_an_error_that_applied_nothing_leads_to_another_node() {
        assert!(NODE_ERRORS.iter().all(|code| code.outcome == errors::Outcome::NotDone));
        let [refused, unknown] =
            [errors::NO_QUORUM, errors::OUTCOME_UNKNOWN].map(|code| Diagnostic::new(code, "", "", ""));
        for (status, body, expected) in [
            (500, format!("No cluster leader\n{refused}\n"), true),
            (200, format!("{refused}\n"), false),
            (504, format!("{refused}\n{unknown}\n"), false),
            (503, "a load balancer's page".to_owned(), false),
        ] {
            assert_eq!(
                is_node_error(&Response::builder().status(status).body(body.into()).unwrap()),
                expected,
                "{status}"
            );
        }
    }
}
