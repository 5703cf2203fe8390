//! `kvnode.v1.Transactions`.
//!
//! Between calls, a transaction exists only as the log that the client carries, so any node serves any call.

use super::kv::{InList, VALUES_BYTES_MAX, answer_too_long, fits, malformed};
use super::errors::{closed, failure, transaction_conflict, unexpected};
use super::{Api, Problem};
use crate::request_budget;
use crate::config::VALUE_BYTES_TOP;
use crate::error::{LOG_MALFORMED, REQUEST_MALFORMED, Report, TOO_MANY_CONNECTIONS};
use crate::traces::Parent;
use core::time::Duration;
use dht::api::{Transact, TxOutcome};
use dht::tx::{Step, TxLog};
use dht::{Failure, Reply, Request as Ask};
use prost::Message;
use proto::client_api::WireError;
use proto::transaction_log;
use proto::v1;
use proto::v1::operation_result::Kind as Done;
use proto::v1::transactions_server::Transactions;
use proto::v1::{ExecuteRequest, ExecuteResponse, OperationResult};
use sha2::{Digest, Sha256};
use std::sync::LazyLock;
use store::{OpId, SessionId};
use tokio::time::Instant;
use tonic::{Request, Response, Status, async_trait};

/// The path of the service's only method.
pub(super) const EXECUTE: &str = "/kvnode.v1.Transactions/Execute";
/// The memory of a decoded log entry, assuming that the nodes of its map are half full.
const LOG_ENTRY_BYTES: usize = 192;
const COMMIT_ID_BYTES: usize = 16;

/// An operation of a transaction, and the function that converts the core's reply to its result.
struct InTransaction {
    step: Step,
    finish: Box<dyn FnOnce(Reply) -> Done + Send>,
}

impl Api {
    /// Converts an operation to a transaction step.
    fn step(&self, op: v1::Operation) -> Result<InTransaction, Problem> {
        let InList { ask, finish } = self.operation(op)?;
        let step = match ask {
            Ask::Get { key } => Step { key, change: None },
            Ask::Change { key, change } => Step { key, change: Some(change) },
            Ask::Start { .. }
            | Ask::Seeds(_)
            | Ask::Edit { .. }
            | Ask::Look { .. }
            | Ask::LookLocal { .. }
            | Ask::Transact(_)
            | Ask::Status
            | Ask::Insight
            | Ask::Inspect { .. }
            | Ask::List
            | Ask::Members
            | Ask::Ring
            | Ask::Locate { .. }
            | Ask::Scan { .. }
            | Ask::Salvage { .. }
            | Ask::Dissolve { .. }
            | Ask::Leave => return Err(malformed(WireError::NoValue)),
        };
        let finish =
            move |reply| finish.answer(reply).unwrap_or_else(|problem| Done::Error(problem.into_result()));
        Ok(InTransaction { step, finish: Box::new(finish) })
    }
}

/// Derives the commit ID from a client's 16 bytes. All of them are hashed, since a client may put a fixed
/// number into the first half. Only a session's last commit is remembered, so each commit is its own session.
fn commit_id(bytes: &[u8]) -> Result<Option<OpId>, Problem> {
    if bytes.is_empty() {
        return Ok(None);
    }
    if bytes.len() != COMMIT_ID_BYTES {
        return Err(Report::new(
            REQUEST_MALFORMED,
            "the commit_id is malformed",
            format!("it has {} bytes", bytes.len()),
            "generate 16 random bytes for each commit, or omit it",
        )
        .into());
    }
    let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(Sha256::digest(bytes));
    Ok(Some(OpId { session: SessionId(u64::from_be_bytes([a, b, c, d, e, f, g, h])), seq: 1 }))
}

/// The largest request. It does not depend on a node's settings: a commit may be retried on another node,
/// which must decode it to recognize the retry.
pub(crate) const TRANSACTION_BYTES_MAX: usize = VALUE_BYTES_TOP + (2 << 20);

/// Marks a call on a connection beyond the limit, which is refused. Holds the limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NoRoom(pub(crate) usize);

impl NoRoom {
    pub(crate) fn report(self) -> Report {
        Report::new(
            TOO_MANY_CONNECTIONS,
            "the node has too many connections; nothing was done",
            format!("{} client connections are open, which is the limit", self.0),
            "use another node, share connections, or raise --connections-max (KVNODE_CONNECTIONS_MAX)",
        )
    }

    fn refuse(self, r: &ExecuteRequest) -> Problem {
        if r.repeated_commit {
            return failure(&Failure::Unknown { waited: Duration::ZERO }, "");
        }
        self.report().into()
    }
}

/// The one field of an `ExecuteRequest` that decides how it is refused.
#[derive(Message)]
struct RetryFlag {
    #[prost(bool, tag = "6")]
    repeated_commit: bool,
}

/// Refuses an encoded `ExecuteRequest`. For a retried commit the outcome is unknown: the first attempt may have committed.
pub(super) fn refusal_before_decoding(message: &[u8], report: Report) -> Problem {
    if RetryFlag::decode(message).is_ok_and(|flag| flag.repeated_commit) {
        return failure(&Failure::Unknown { waited: Duration::ZERO }, "");
    }
    report.into()
}

/// Refuses an encoded log with more keys than the core takes, before it is decoded.
pub(crate) fn check_log_keys(log: &[u8]) -> Result<(), Failure> {
    static KEYS_MAX: LazyLock<usize> = LazyLock::new(|| dht::Config::default().transaction_keys_max);
    let (keys, keys_max) = (transaction_log::keys(log), *KEYS_MAX);
    if keys > keys_max { Err(Failure::TooManyKeys { keys, keys_max }) } else { Ok(()) }
}

fn decode_log(r: &ExecuteRequest) -> Result<TxLog, Problem> {
    let reserve = || request_budget::reserve(transaction_log::keys(&r.log) * LOG_ENTRY_BYTES).map_err(Problem::from);
    if let Err(refused) = check_log_keys(&r.log).map_err(|f| failure(&f, "")).and_then(|()| reserve()) {
        let unknown = Failure::Unknown { waited: Duration::ZERO };
        return Err(if r.repeated_commit { failure(&unknown, "") } else { refused });
    }
    transaction_log::decode(&r.log).map_err(|e| {
        let fix = "send the log of the previous response unchanged, or an empty log to begin";
        Report::new(LOG_MALFORMED, "the transaction log is malformed", e.to_string(), fix).into()
    })
}

impl Api {
    async fn transact(&self, parent: Option<Parent>, r: ExecuteRequest) -> Result<ExecuteResponse, Problem> {
        self.check_length(r.operations.len(), "send them in several calls, passing the log from call to call")?;
        let log = decode_log(&r)?;
        // An ID with operations but an empty log is refused: fresh reads cannot be told apart from a retry.
        let is_nothing = log.entries.is_empty() && r.operations.is_empty();
        let op = if is_nothing { None } else { commit_id(&r.commit_id)? };
        let (mut steps, mut finishes) = (Vec::new(), Vec::new());
        for op in r.operations {
            let one = self.step(op).map_err(|p| {
                let is_open = r.repeated_commit && p.is_of_limits();
                if is_open { failure(&Failure::Unknown { waited: Duration::ZERO }, "") } else { p }
            })?;
            steps.push(one.step);
            finishes.push(one.finish);
        }
        let key = steps.first().map(|s| String::from_utf8_lossy(s.key.as_bytes()).into_owned());
        let writes = log.writes().next().is_some() || steps.iter().any(|s| s.change.is_some());
        if r.repeated_commit && op.is_none() && writes {
            // Without an ID the outcome of the first attempt is unknown, and a retry could apply it twice.
            let unknown = Failure::Unknown { waited: Duration::ZERO };
            return Err(failure(&unknown, key.as_deref().unwrap_or_default()));
        }
        let asked = Transact {
            log,
            steps,
            commit: r.commit,
            op,
            is_repeated: r.repeated_commit,
            conflicts: r.conflicts,
            only_reads: r.only_reads,
        };
        let began = Instant::now();
        let ask = Ask::Transact(Box::new(asked));
        let stopped = |c| {
            if r.repeated_commit {
                // This attempt was not applied, but the first one may have been.
                let unknown = Failure::Unknown { waited: began.elapsed() };
                return failure(&unknown, key.as_deref().unwrap_or_default());
            }
            closed(c)
        };
        let pending = self.handle().submit_in(parent, ask).await.map_err(stopped)?;
        let reply = pending.answer().await.map_err(stopped)?;
        let done = match reply {
            Reply::Transacted(done) => done,
            Reply::Failed(f) => {
                // Every node rejects such a request, so the first attempt was rejected too.
                let is_of_request = matches!(f, Failure::KeyReserved | Failure::KeyNotInLog);
                // A retry that fails on this node's limits or state says nothing about the first attempt.
                let f = if r.repeated_commit && !is_of_request {
                    Failure::Unknown { waited: began.elapsed() }
                } else {
                    f
                };
                return Err(failure(&f, key.as_deref().unwrap_or_default()));
            }
            other @ (Reply::Ok
            | Reply::Value { .. }
            | Reply::Changed { .. }
            | Reply::Refused { .. }
            | Reply::Edited(_)
            | Reply::Looked(_)
            | Reply::Status(_)
            | Reply::Insight(_)
            | Reply::Inspected(_)
            | Reply::Listed(_)
            | Reply::Members(_)
            | Reply::Ring(_)
            | Reply::Located(_)
            | Reply::Scanned { .. }
            | Reply::Salvaged(_)
            | Reply::Dissolved(_)
            | Reply::Left { .. }) => return Err(unexpected(&other)),
        };
        let (committed, failed_key) = match &done.outcome {
            TxOutcome::Conflict(keys) => return Err(transaction_conflict(keys)),
            TxOutcome::Open => (false, None),
            TxOutcome::Committed(_) => (true, None),
            TxOutcome::Failed(key) => (false, Some(String::from_utf8_lossy(key.as_bytes()).into_owned())),
        };
        let mut room = Some(VALUES_BYTES_MAX);
        let result = |(finish, reply): (Box<dyn FnOnce(Reply) -> _ + Send>, Reply)| {
            // An oversized value is omitted, so that the client still learns the outcome.
            let is_short = fits(&mut room, &reply);
            let kind = if is_short { finish(reply) } else { Done::Error(answer_too_long().into_result()) };
            OperationResult { kind: Some(kind) }
        };
        let results = finishes.into_iter().zip(done.results).map(result).collect();
        let log = transaction_log::encode(&done.log).into();
        Ok(ExecuteResponse { log, results, committed, failed_key })
    }
}

#[async_trait]
impl Transactions for Api {
    async fn execute(&self, r: Request<ExecuteRequest>) -> Result<Response<ExecuteResponse>, Status> {
        if let Some(no_room) = r.extensions().get::<NoRoom>() {
            return Err(no_room.refuse(r.get_ref()).into());
        }
        Ok(Response::new(self.transact(self.parent(&r), r.into_inner()).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_of_a_commits_id_counts() {
        let session = |bytes: &[u8]| commit_id(bytes).expect("an id").expect("one").session;
        let mut all = vec![session(&[7; COMMIT_ID_BYTES])];
        for i in 0..COMMIT_ID_BYTES {
            let mut bytes = [7; COMMIT_ID_BYTES];
            bytes[i] = 8;
            all.push(session(&bytes));
        }
        all.sort();
        all.dedup();
        assert_eq!(all.len(), COMMIT_ID_BYTES + 1);
        assert_eq!(commit_id(&[]).expect("none is fine"), None);
        assert!(commit_id(&[7; 15]).is_err() && commit_id(&[7; 17]).is_err());
    }
}
