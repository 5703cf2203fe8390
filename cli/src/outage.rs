//! Tells the user when a command has met an outage: that there is no quorum, which nodes are missing and what
//! to do.
//!
//! Invariants:
//! 1. An explained error keeps its exit code and its outcome.
//! 2. If no node reports its status, as to a user without that permission, the error stays as it is.

use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::output::Output;
use crate::process::block_on;
use client::Client;
use errors::{Code, Diagnostic};
use formats::health::{self, Outage};
use formats::status::node_list;
use futures_util::stream::{FuturesUnordered, StreamExt};
use proto::v1;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a node may take to report its status, so that a paused one delays an error only briefly.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long connecting may take before that: a lookup and two handshakes with a distant node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// One line names at most this many missing nodes.
const NAMED_MAX: usize = 8;
/// The errors that a missing quorum can cause.
const SYMPTOMS: [&Code; 6] = [
    errors::NO_QUORUM,
    errors::NO_RESPONSE,
    errors::OUTCOME_UNKNOWN,
    errors::TOO_STALE,
    errors::BACKUP_NO_CUT,
    errors::LEAVE_UNCLEAN,
];
/// The symptoms whose messages name a missing quorum, if the node or the client has noticed it.
const SELF_EXPLAINING: [&Code; 3] = [errors::NO_QUORUM, errors::OUTCOME_UNKNOWN, errors::TOO_STALE];

/// Asks all endpoints for their status at once, and returns the first thing that `find` finds in one.
/// Endpoints that fail or are slow are ignored.
async fn find_in_status<T>(
    target: &ClientOptions,
    find: impl Fn(&v1::StatusResponse) -> Option<T>,
) -> Option<T> {
    let status = async |endpoint: String| {
        let began = Instant::now();
        let client = timeout(CONNECT_TIMEOUT, target.connect_node(&endpoint)).await.ok()?.ok()?;
        // A node that took long to connect to is distant, and gets that much longer to answer.
        timeout(STATUS_TIMEOUT + began.elapsed(), client.status()).await.ok()?.ok()
    };
    let mut statuses: FuturesUnordered<_> = target.endpoints().into_iter().map(status).collect();
    loop {
        if let Some(found) = statuses.next().await?.as_ref().and_then(&find) {
            return Some(found);
        }
    }
}

/// Whether the error comes from an outage that an endpoint confirms.
pub(super) async fn is_cause_of(report: &Diagnostic, target: &ClientOptions) -> bool {
    SYMPTOMS.contains(&report.code) && find_in_status(target, health::outage).await.is_some()
}

/// Adds to a command's error what the nodes know about its cause.
pub(super) fn explain(report: Diagnostic, target: &ClientOptions) -> Diagnostic {
    if report.code == errors::NODE_NOT_READY {
        // The first finding of a node outside a ring says what it waits for.
        let waiting = |s: &v1::StatusResponse| {
            s.findings
                .first()
                .filter(|_| matches!(s.phase(), v1::Phase::Joining | v1::Phase::Probation))
                .cloned()
        };
        // `false` selects a runtime with one thread.
        let Ok(Some(cause)) = block_on(false, find_in_status(target, waiting)) else { return report };
        return Diagnostic { cause, ..report };
    }
    if !SYMPTOMS.contains(&report.code) {
        return report;
    }
    match block_on(false, find_in_status(target, health::outage)) {
        Ok(Some(outage)) => with_outage(report, &outage),
        Ok(None) | Err(_) => report,
    }
}

fn missing_text(outage: &Outage) -> String {
    let (named, others) = outage.missing.split_at(outage.missing.len().min(NAMED_MAX));
    match (named.len(), others.len()) {
        (0, _) => String::new(),
        (_, 0) => format!("; missing: {}", node_list(named)),
        (_, more) => format!("; missing: {}, and {more} more", node_list(named)),
    }
}

/// Rewrites an error so that it names the outage as its cause, and the repair as its fix.
fn with_outage(report: Diagnostic, outage: &Outage) -> Diagnostic {
    let code = if report.code == errors::NO_RESPONSE { errors::NO_QUORUM } else { report.code };
    let message = match SELF_EXPLAINING.contains(&report.code) {
        true => report.message,
        false => format!("no quorum: {}", report.message),
    };
    let mut cause = format!("{}{}", outage.summary, missing_text(outage));
    if report.code == errors::TOO_STALE {
        cause = format!("{}; {cause}", report.cause);
    }
    let missing: Vec<&str> =
        outage.missing.iter().take(NAMED_MAX).map(|n| n.overlay_address.as_str()).collect();
    let repair = outage.advice.first().map_or("", String::as_str);
    // The specific repair replaces the general advice for a missing quorum, and precedes any other.
    let fix = match report.fix.strip_prefix(errors::UNAVAILABLE_FIX) {
        Some(rest) => format!(
            "{repair}{rest}; reads with --stale still work, and 'kvnode status' says how to recover from a loss"
        ),
        None => format!("{repair}; {}", report.fix),
    };
    Diagnostic { details: report.details, ..Diagnostic::new(code, message, cause, fix) }
        .with("partitions_without_quorum", outage.partitions_without_quorum)
        .with("missing", missing.join(","))
}

/// A warning for a command that answers from one node's knowledge, and so succeeds in an outage.
pub(super) async fn warning(client: &Client) -> Option<String> {
    let status = timeout(STATUS_TIMEOUT, client.status()).await.ok()?.ok()?;
    let outage = health::outage(&status)?;
    Some(format!("{}{}; 'kvnode status' says what to do", outage.summary, missing_text(&outage)))
}

/// Why a call has failed that the command repeats by itself: the outage if there is one, and else the error.
pub(super) async fn retry_reason(client: &Client, error: &client::Error) -> String {
    match SYMPTOMS.contains(&diagnose(error.clone()).code) {
        true => warning(client).await.unwrap_or_else(|| error.to_string()),
        false => error.to_string(),
    }
}

/// Adds to a list of collections why it is incomplete or empty. Fails if an outage has left it empty.
pub(super) async fn explain_collections(
    kv: &Client,
    output: &mut Output,
    is_empty: bool,
    is_complete: bool,
) -> Result<(), Diagnostic> {
    if !is_complete {
        output.warnings.extend(warning(kv).await);
        if is_empty && !output.warnings.is_empty() {
            let (message, cause) =
                ("no quorum: the collections cannot be listed", "their members do not respond");
            return Err(Diagnostic::new(errors::NO_QUORUM, message, cause, errors::UNAVAILABLE_FIX));
        }
        output.notes.push("there may be more: some members did not return a complete list".to_owned());
    } else if is_empty {
        output.notes.push(
            "no collections that you may read; 'kvnode put KEY VALUE --collection NAME' creates one"
                .to_owned(),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_explained_by_its_code_whatever_its_words() {
        let outage = Outage {
            summary: "no quorum: too few members can vote".to_owned(),
            partitions: 16,
            partitions_without_quorum: 16,
            missing: Vec::new(),
            advice: Vec::new(),
        };
        for (code, explained_code, message) in [
            (errors::NO_QUORUM, errors::NO_QUORUM, "any words"),
            (errors::OUTCOME_UNKNOWN, errors::OUTCOME_UNKNOWN, "any words"),
            (errors::NO_RESPONSE, errors::NO_QUORUM, "no quorum: any words"),
        ] {
            let explained = with_outage(Diagnostic::new(code, "any words", "", ""), &outage);
            assert_eq!((explained.code, explained.message.as_str()), (explained_code, message));
            assert_eq!(explained.cause, outage.summary);
        }
    }
}
