//! Executes a *step* of a transaction, which is here one request list of a client: reads the keys that it
//! needs, applies it to the transaction log (`log`), and commits if asked.

use super::commit::CommitResult;
use super::retry::{Retries, without_result};
use super::ticket::Ticket;
use super::{Executor, read_failed, read_result};
use crate::api::log::{Log, Stamp};
use crate::api::operation::{Operation, Outcome, Request};
use crate::api::transaction::{self, EditLimitExceeded, Read};
use errors::{Diagnostic, TOO_MANY_OPERATIONS};
use messages::api::{TxRequest, TxResponse};
use messages::commit::CommitPoint;
use messages::tx::Step;
use messages::{Reply, Request as CoreRequest};
use proto::error::ApiError;
use runtime::budget::Class;
use runtime::offload;
use service::error::{closed, unexpected};
use service::limits::VALUES_BYTES_MAX;
use std::collections::{BTreeMap, BTreeSet};
use store::{Data, Key, Value};

impl Executor<'_> {
    /// Executes `requests` on `log`, and returns their results as `render` converts them. After a commit the
    /// log is empty.
    ///
    /// The operations' results are rendered before the commit, so that a failure to render them applies
    /// nothing. A list that is a whole transaction is retried after a conflict.
    pub async fn req_list<T, E: From<ApiError>>(
        &self,
        log: &mut Log,
        requests: &[Request],
        render: impl Fn(&Outcome) -> Result<T, E>,
    ) -> Result<Vec<T>, E> {
        self.check_length(requests.len())?;
        if transaction::is_commit_misplaced(requests) {
            return render_all(&transaction::refuse(log, requests), &render).await;
        } else if let Some((key, operation)) = transaction::single(log, requests) {
            // One operation and its commit need no log, and run as a single operation.
            let outcomes = single_committed(key, operation, self.operation(key, operation).await?);
            return render_all(&outcomes, &render).await;
        }
        let (mut retries, ticket) = (Retries::new(self.info, log), Ticket::of(log, requests));
        loop {
            let outcomes = self.apply(log, requests).await?;
            let mut results = render_all(&outcomes, &render).await?;
            if !transaction::commits(requests) {
                return Ok(results);
            }
            let CommitResult { outcome, is_conflict, has_lost_results } =
                self.commit(core::mem::take(log), ticket.as_ref(), retries.has_time()).await?;
            // An earlier sending has committed, and its operations may have had other results.
            if has_lost_results {
                let operations = requests.iter().take(results.len());
                results =
                    operations.map(|request| render(&without_result(request))).collect::<Result<_, _>>()?;
            }
            // `pause` returns false if no retry is left.
            if !is_conflict || !retries.pause().await {
                results.push(render(&outcome)?);
                return Ok(results);
            }
            // The retry first lets the core run the whole list. If that applies nothing, the loop goes on.
            if let Some(outcomes) = self.commit_under_locks(requests).await? {
                // The list has committed, and an error would say that it has not. So a value that cannot be
                // sent becomes a read that timed out.
                let without_value =
                    |o: &Outcome| render(if o.value_bytes() > 0 { &Outcome::Timeout } else { o });
                return render_all(&outcomes, &render)
                    .await
                    .or_else(|_| outcomes.iter().map(without_value).collect());
            }
        }
    }

    async fn apply(&self, log: &mut Log, requests: &[Request]) -> Result<Vec<Outcome>, ApiError> {
        let mut keys = transaction::keys_to_read(log, requests);
        // A log that returns to the client needs a stamp, by which its later commit is recognized if it is
        // sent twice. The read of any one key provides it.
        let wants_stamp = !transaction::commits(requests);
        let stamped_key = if wants_stamp && log.stamp().is_none() { keys.pop_first() } else { None };
        let (reads, stamp) = self.reads(keys, stamped_key.as_deref(), requests).await?;
        offload::charge(transaction::text_list_bytes(requests, &reads)).await;
        // Each operation may decode any value that was sent or read.
        offload::charge_repeated(requests.len()).await;
        let outcomes = transaction::execute(
            log,
            requests,
            reads,
            self.info.settings.core.value_bytes_max,
            self.equality,
        )
        .map_err(edit_limit_error)?;
        if let (Some(key), Some(stamp)) = (stamped_key, stamp) {
            log.entries.entry(key).or_default().stamp = Some(Box::new(stamp));
        }
        Ok(outcomes)
    }

    /// Reads the keys that a step needs, concurrently. The read of `stamped_key` also yields a stamp.
    async fn reads(
        &self,
        keys: BTreeSet<String>,
        stamped_key: Option<&str>,
        requests: &[Request],
    ) -> Result<(BTreeMap<String, Read>, Option<Stamp>), ApiError> {
        let value_keys = transaction::keys_needing_values(requests);
        let (mut waiting, mut bytes) = (Vec::new(), 0);
        for key in keys {
            let core_request = CoreRequest::Get { key: Key::new(key.as_bytes()) };
            waiting.push((key, self.handle.submit(core_request).await.map_err(closed)?));
        }
        let mut grant = self.handle.account().grant(Class::Responses);
        let (mut reads, mut absent) = (BTreeMap::new(), Vec::new());
        let mut add = |key: String, mut read: Read| {
            if let Read::State { value: Some(value), .. } = &mut read {
                // For a key that is only overwritten, existence matters but the value does not.
                if !value_keys.contains(key.as_str()) {
                    *value = Value::encode(&Data::Null);
                } else {
                    bytes += value.as_bytes().len();
                    if bytes > VALUES_BYTES_MAX {
                        return Err(response_too_large());
                    }
                    grant.resize(bytes)?;
                }
            }
            reads.insert(key, read);
            Ok(())
        };
        let (stamped, stamp) =
            self.read_transactionally(Vec::from_iter(stamped_key.map(str::to_owned))).await?;
        stamped.into_iter().try_for_each(|(key, read)| add(key, read))?;
        for (key, pending) in waiting {
            let reply = pending.answer().await.map_err(closed)?;
            match read_result(&key, reply)? {
                Ok((None, _)) => absent.push(key),
                Ok((value, version)) => add(key, Read::State { value, version })?,
                Err(_) => add(key, Read::Timeout)?,
            }
        }
        // The log needs to know since when a key is absent, so missing keys are read again.
        reads.extend(self.read_transactionally(absent).await?.0);
        Ok((reads, stamp))
    }

    /// Reads keys in a transaction of the core. Unlike a plain read, this returns a stamp, and the index up
    /// to which a missing key is known to be absent.
    async fn read_transactionally(
        &self,
        keys: Vec<String>,
    ) -> Result<(Vec<(String, Read)>, Option<Stamp>), ApiError> {
        let Some(first) = keys.first() else { return Ok((Vec::new(), None)) };
        let steps = keys.iter().map(|k| Step { key: Key::new(k.as_bytes()), change: None }).collect();
        let reply = self
            .request_core(CoreRequest::Transact(Box::new(TxRequest { steps, ..TxRequest::default() })))
            .await?;
        let (stamp, mut entries) = if let Reply::Transacted(done) = reply {
            (stamp_of(&done), done.log.entries)
        } else if let Reply::Failed(f) = reply {
            read_failed(f, first)?;
            (None, BTreeMap::new())
        } else {
            return Err(unexpected(&reply));
        };
        let mut read = |key: &String| match entries.remove(&Key::new(key.as_bytes())) {
            Some(e) => Read::State { value: e.value.flatten(), version: e.seen.number() },
            // Another transaction has held the key's lock for too long.
            None => Read::Timeout,
        };
        let all: Vec<Read> = keys.iter().map(&mut read).collect();
        Ok((keys.into_iter().zip(all).collect(), stamp))
    }
}

fn stamp_of(read: &TxResponse) -> Option<Stamp> {
    let (&partition, &position) = read.log.trailer.read_points.first_key_value()?;
    let point = CommitPoint { ring: read.log.trailer.ring?, partition, position, started_us: None };
    Some(Stamp { nonce: rand::random(), point })
}

async fn render_all<T, E: From<ApiError>>(
    outcomes: &[Outcome],
    render: &impl Fn(&Outcome) -> Result<T, E>,
) -> Result<Vec<T>, E> {
    // The same large value may have been read a thousand times.
    let bytes = outcomes.iter().map(Outcome::value_bytes).sum::<usize>();
    if bytes > VALUES_BYTES_MAX {
        return Err(response_too_large().into());
    }
    offload::charge(bytes).await;
    outcomes.iter().map(render).collect()
}

fn response_too_large() -> ApiError {
    let message = "the values of the request list are too long; nothing was applied";
    let cause = format!("the values that it reads total more than {} MiB", VALUES_BYTES_MAX >> 20);
    Diagnostic::new(TOO_MANY_OPERATIONS, message, cause, "ask for fewer keys at once").into()
}

fn edit_limit_error(e: EditLimitExceeded) -> ApiError {
    let message = "the request list edits long lists too often; nothing was applied";
    let fix = "add and remove all items of a list in one operation";
    Diagnostic::new(TOO_MANY_OPERATIONS, message, e.to_string(), fix).into()
}

/// The outcomes of a transaction that was one operation and its commit.
fn single_committed(key: &str, operation: &Operation, outcome: Outcome) -> Vec<Outcome> {
    match outcome {
        Outcome::Ok | Outcome::Value(_) | Outcome::Part { .. } => vec![outcome, Outcome::Ok],
        Outcome::NotFound if *operation == Operation::Read => vec![outcome, Outcome::Ok],
        // Buffering the write always succeeds; it is the commit that failed.
        Outcome::Timeout | Outcome::Abort(_) if matches!(operation, Operation::Edit(_)) => {
            vec![Outcome::Ok, outcome]
        }
        Outcome::NotFound
        | Outcome::EmptyList
        | Outcome::NotAList
        | Outcome::NotANumber
        | Outcome::KeyChanged(_)
        | Outcome::Timeout
        | Outcome::Abort(_) => vec![outcome, Outcome::Abort(vec![key.to_owned()])],
    }
}
