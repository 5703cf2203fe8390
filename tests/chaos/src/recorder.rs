//! Records client operations as a simulator history, so that the simulator's checkers can verify them.
//!
//! Invariants:
//! 1. An operation is timestamped before it is sent and after its response arrives, so every order in the
//!    history held in real time.

use client::{Client, Error, Outcome as ErrorOutcome};
use ring::Time;
use sim::client_history::{ClientAction, ClientOutcome, History};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use store::{Change, ChangeRefusal, Data, Key, Value};

/// An operation that is pending for longer counts as failed.
const OVERDUE_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Recorder {
    began: Instant,
    inner: Mutex<(u64, History)>,
}

impl Recorder {
    pub(crate) fn new() -> Recorder {
        Recorder { began: Instant::now(), inner: Mutex::default() }
    }

    fn now(&self) -> Time {
        Time::from_micros(u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    pub(crate) fn invoke(&self, client_index: usize, key: &str, action: &ClientAction) -> usize {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.0 += 1;
        let at = (inner.0, self.now());
        inner.1.invoke(client_index, Key::new(key.as_bytes()), action.clone(), at)
    }

    pub(crate) fn complete(&self, id: usize, outcome: ClientOutcome) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.0 += 1;
        let at = (inner.0, self.now());
        inner.1.complete(id, outcome, at);
    }

    /// The operations that started after `since` and failed or are overdue.
    pub(crate) fn failed_since(&self, since: Instant) -> Vec<String> {
        let began = since.saturating_duration_since(self.began);
        let began = Time::from_micros(u64::try_from(began.as_micros()).unwrap_or(u64::MAX));
        let (history, now) = (self.history(), self.now());
        let failed = history.iter().filter(|(_, op)| {
            let is_late = op.completed.is_none() && now.since(op.times.0) > OVERDUE_AFTER;
            op.times.0 >= began && (is_late || op.completed.is_some() && !op.outcome.is_answered())
        });
        failed.map(|(key, op)| format!("{key:?}: {op}")).collect()
    }

    /// A copy of the history so far.
    pub(crate) fn history(&self) -> History {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner).1.clone()
    }
}

/// Performs one operation and returns its outcome.
pub(crate) async fn perform(kv: &Client, key: &str, action: &ClientAction) -> ClientOutcome {
    attempt(kv, key, action).await.unwrap_or_else(|e| failed(&e))
}

/// Performs one operation. Only errors that reveal nothing about the key's state are returned as errors.
pub(crate) async fn attempt(kv: &Client, key: &str, action: &ClientAction) -> Result<ClientOutcome, Error> {
    let change = match action {
        ClientAction::Get => {
            let entry = kv.get(key).await?;
            let (value, version) = entry.map_or((None, 0), |e| (Some(e.value), e.version));
            return Ok(ClientOutcome::Value { value, version });
        }
        ClientAction::Change(change) => change,
    };
    let done = |version| ClientOutcome::Changed { version, value: None };
    let result = match change {
        Change::SetTtl { .. } | Change::KeepingTtl(_) => unreachable!("the chaos runs change no TTLs"),
        Change::Put { value, condition } | Change::PutFor { value, condition, .. } => {
            kv.put_if(key, value.clone(), *condition).await.map(done)
        }
        Change::Delete { condition } => kv.delete_if(key, *condition).await.map(|d| match d.existed {
            true => done(d.version),
            false => {
                ClientOutcome::Refused { refusal: ChangeRefusal::NotFound, version: d.version, value: None }
            }
        }),
        Change::TestAndSet { old, new } => kv.test_and_set(key, old.clone(), new.clone()).await.map(done),
        Change::Patch { patch, condition } => kv.patch_if(key, patch, *condition).await.map(done),
        Change::AddOnNumber { by } | Change::AddOnNumberFor { by, .. } | Change::Increment { by, .. } => {
            let sum = kv.add_on_number(key, by.clone()).await;
            sum.map(|(version, value)| ClientOutcome::Changed { version, value })
        }
        Change::AddDelOnList { add, remove } => {
            kv.add_del_on_list(key, &elements(add), &elements(remove)).await.map(done)
        }
    };
    result.or_else(|e| refused(&e).ok_or(e))
}

fn elements(list: &Value) -> Vec<Value> {
    if let Data::List(items) = list.decode() { items.iter().map(Value::encode).collect() } else { Vec::new() }
}

/// The key's state as revealed by an error, if the error reveals all of it.
fn refused(e: &Error) -> Option<ClientOutcome> {
    match e {
        Error::Conflict { detail, version, value: Some(value) } if detail.code == "KV-CON-003" => {
            let value = Some(value.clone());
            Some(ClientOutcome::Refused { refusal: ChangeRefusal::ValueDiffers, version: *version, value })
        }
        Error::NotFound(_) => {
            Some(ClientOutcome::Refused { refusal: ChangeRefusal::NotFound, version: 0, value: None })
        }
        Error::Conflict { .. }
        | Error::WrongType(_)
        | Error::Rejected(_)
        | Error::Unavailable(_)
        | Error::CannotConnect { .. }
        | Error::Unknown(_) => None,
    }
}

/// Classifies an error as "not applied" or "outcome unknown".
pub(crate) fn failed(e: &Error) -> ClientOutcome {
    match e.outcome() {
        ErrorOutcome::Unknown => ClientOutcome::Unknown,
        ErrorOutcome::NotDone => ClientOutcome::Failed(match e.detail() {
            Some(d) => d.code.clone(),
            None => "cannot connect".to_owned(),
        }),
    }
}
