//! The dashboard's API for multi-key transactions.
//!
//! The page first reads and receives the transaction log, then commits with that log. The commit succeeds
//! only if nothing that it read has changed. The log is opaque to the page, as to every client.

use super::keys::reply_json;
use super::response::{Answer, JsonResponse, api_error_json, bad_request};
use super::values::value_of;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use messages::api::{TxOutcome, TxRequest, TxResponse};
use messages::tx::{Step, TxLog};
use proto::transaction_log;
use runtime::budget::Account;
use serde_json::{Value as Json, json};
use service::Api;
use service::error::failure;
use service::limits::check_log_keys;
use store::{Change, CommitId, CommitSessionId, Condition, Key};
use tokio::time::Instant;

/// Limit on operations per call.
const OPERATIONS_MAX: usize = 100;
/// Limit on attempts of a commit whose outcome is unknown.
const ATTEMPTS_MAX: u32 = 3;

/// Refuses a call with too many operations.
pub(super) fn check_operations(operations: usize) -> Result<(), JsonResponse> {
    if operations > OPERATIONS_MAX {
        return Err(bad_request(format!("it has {operations} operations, the limit is {OPERATIONS_MAX}")));
    }
    Ok(())
}

fn text<'a>(json: &'a Json, name: &str) -> Option<&'a str> {
    json.get(name).and_then(Json::as_str)
}

fn step(account: &Account, json: &Json) -> Result<(String, Step), JsonResponse> {
    let (Some(verb), Some(name)) = (text(json, "do"), text(json, "key")) else {
        return Err(bad_request("an operation needs a \"do\" and a \"key\""));
    };
    let value = || value_of(account, json.get("value").unwrap_or(&Json::Null));
    let change = match verb {
        "get" => None,
        "put" => Some(Change::Put { value: value()?, condition: Condition::Always }),
        "add" => Some(Change::AddOnNumber { by: value()? }),
        "delete" => Some(Change::Delete { condition: Condition::Always }),
        other => return Err(bad_request(format!("unknown operation \"{other}\""))),
    };
    Ok((name.to_owned(), Step { key: Key::new(name.as_bytes()), change }))
}

fn log_of(body: &Json) -> Result<TxLog, JsonResponse> {
    let bytes = STANDARD
        .decode(text(body, "log").unwrap_or_default())
        .map_err(|e| bad_request(format!("log: {e}")))?;
    check_log_keys(&bytes).map_err(|f| api_error_json(&failure(&f, "")))?;
    transaction_log::decode(&bytes).map_err(|e| bad_request(format!("log: {e}")))
}

/// A random commit ID, which makes retries of a commit idempotent.
fn random_op_id() -> Result<CommitId, JsonResponse> {
    let session = getrandom::u64().map_err(|e| bad_request(format!("cannot get random bytes: {e}")))?;
    Ok(CommitId { session: CommitSessionId(session), seq: 1 })
}

/// Executes the operations in `body`, and commits if it says so.
pub(super) async fn handle(api: &Api, body: &Json) -> Answer {
    let log = log_of(body)?;
    let Some(operations) = body.get("operations").and_then(Json::as_array) else {
        return Err(bad_request("\"operations\" is missing"));
    };
    check_operations(operations.len())?;
    let (names, steps): (Vec<String>, Vec<Step>) = operations
        .iter()
        .map(|json| step(api.account(), json))
        .collect::<Result<Vec<_>, _>>()?
        .into_iter()
        .unzip();
    let commit = body.get("commit").and_then(Json::as_bool).unwrap_or(false);
    // How often the page has retried this transaction after a conflict.
    let conflicts = body.get("conflicts").and_then(Json::as_u64).unwrap_or(0);
    // A commit gets an ID, and is sent again after an unknown outcome, only if its log has all its keys. Each
    // write is then conditional on a version that was read, so a repetition cannot apply it twice.
    let is_idempotent =
        commit && !log.entries.is_empty() && steps.iter().all(|s| log.entries.contains_key(&s.key));
    let mut txn = TxRequest {
        log,
        steps,
        commit,
        op: if is_idempotent { Some(random_op_id()?) } else { None },
        conflicts: u32::try_from(conflicts).unwrap_or(u32::MAX),
        ..TxRequest::default()
    };
    let (mut tries, began) = (0, Instant::now());
    loop {
        tries += 1;
        let error = match api.transact(None, txn.clone(), began).await {
            Ok(done) => return Ok(result_json(&names, done)),
            Err(error) => error,
        };
        if error.diagnostic().code != errors::OUTCOME_UNKNOWN || !is_idempotent || tries == ATTEMPTS_MAX {
            return Err(api_error_json(&error));
        }
        txn.is_retry = true;
    }
}

fn result_json(names: &[String], done: TxResponse) -> Json {
    let name = |k: &Key| String::from_utf8_lossy(k.as_bytes()).into_owned();
    let results: Vec<Json> = names.iter().zip(done.results).map(|(n, r)| reply_json(n, r).1).collect();
    let log = STANDARD.encode(transaction_log::encode(&done.log));
    match done.outcome {
        TxOutcome::Open => json!({ "state": "open", "log": log, "results": results }),
        TxOutcome::Committed(_) => json!({ "state": "committed", "results": results }),
        TxOutcome::Failed(key) => {
            json!({ "state": "failed", "failed_key": name(&key), "results": results })
        }
        TxOutcome::Conflict(keys) => {
            let keys: Vec<String> = keys.iter().take(OPERATIONS_MAX).map(name).collect();
            json!({ "state": "conflict", "conflict_keys": keys })
        }
        // Only a commit with a point is denied, and this page sends none.
        TxOutcome::Denied(_) => json!({ "state": "conflict", "conflict_keys": [] }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_parsed_and_invalid_ones_rejected_with_a_reason() {
        let value = json!({ "type": "integer", "text": "-5" });
        let (name, add) = step(&Account::default(), &json!({ "do": "add", "key": "a", "value": value }))
            .expect("an operation");
        assert!(name == "a" && matches!(add.change, Some(Change::AddOnNumber { .. })), "{add:?}");
        assert_eq!(
            step(&Account::default(), &json!({ "do": "get", "key": "b" })).expect("an operation").1.change,
            None
        );
        for (wrong, reason) in [
            (json!({ "do": "get" }), "a \"key\""),
            (json!({ "do": "swap", "key": "a" }), "unknown operation \"swap\""),
            (json!({ "do": "put", "key": "a" }), "\"type\""),
        ] {
            let (code, answer) = step(&Account::default(), &wrong).expect_err("refused");
            let cause = answer["error"]["cause"].as_str().unwrap_or_default();
            assert!(code == 400 && cause.contains(reason), "{code} {cause}");
        }
        let (code, _) = log_of(&json!({ "log": "AAAA" })).expect_err("no log");
        assert_eq!(code, 400);
    }
}
