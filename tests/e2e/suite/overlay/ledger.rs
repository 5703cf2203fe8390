//! Clients that run transactions over gRPC. Each transaction transfers between two accounts, writes a receipt
//! and increments its client's counter.
//!
//! Invariants:
//! 1. An acknowledged transaction has its receipt, and one that was reported as not applied has none.
//! 2. A counter equals the number of its client's receipts, so each transaction took effect once and as a
//!    whole, or not at all.

use super::accounts;
use crate::deployment::SETTLES_WITHIN;
use client::{Client, Condition, Error, Operation, Outcome, Value};
use harness::Res;
use harness::poll::{ensure, until};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

const PAUSE: Duration = Duration::from_millis(100);
/// This many more commits prove that a client is served.
const PROGRESS: usize = 3;

/// How a client sends a transfer.
#[derive(Clone, Copy)]
pub(crate) enum TransferForm {
    /// It reads the balances, and then commits new ones.
    ReadThenCommit,
    /// It commits additions in one call. If that request is lost, its outcome stays unknown.
    OneCall,
}

/// The result of each transaction of one client, in order.
#[derive(Clone)]
pub(crate) struct Ledger {
    pub(crate) name: String,
    results: Arc<Mutex<Vec<Result<(), Error>>>>,
}

impl Ledger {
    fn results(&self) -> MutexGuard<'_, Vec<Result<(), Error>>> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn receipt(&self, number: usize) -> String {
        format!("{}/{number}", self.name)
    }

    pub(crate) fn commits(&self) -> usize {
        self.results().iter().flatten().count()
    }

    pub(crate) fn last_error(&self) -> Option<Error> {
        self.results().iter().rev().find_map(|result| result.clone().err())
    }

    /// Checks the invariants, once the client has stopped. Returns its receipts.
    pub(crate) async fn verify(&self, kv: &Client) -> Res<Vec<String>> {
        let (results, mut reads) = (self.results().clone(), JoinSet::new());
        for (number, result) in results.into_iter().enumerate() {
            let (kv, key) = (kv.clone(), self.receipt(number));
            reads.spawn(async move {
                let exists = kv.get(&key).await.map_err(|e| format!("reading {key}: {e}"))?.is_some();
                match result {
                    Ok(()) if !exists => Err(format!("LOST: {key} was acknowledged")),
                    Err(e) if exists && e.outcome() == Outcome::NotDone => {
                        Err(format!("{key} exists after: {e}"))
                    }
                    Ok(()) | Err(_) => Ok(exists.then_some(key)),
                }
            });
        }
        let found = reads.join_all().await.into_iter().filter_map(Result::transpose);
        let receipts = found.collect::<Res<Vec<_>>>()?;
        let counter = accounts::number(&kv.get(&self.name).await.map_err(|e| e.to_string())?);
        ensure(usize::try_from(counter) == Ok(receipts.len()), || {
            format!("{} has {} receipts, and its counter is {counter}", self.name, receipts.len())
        })?;
        Ok(receipts)
    }
}

/// A running client.
pub(crate) struct Writer {
    pub(crate) ledger: Ledger,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Writer {
    /// The client takes the next of its forms after each commit, so its progress shows that all of them work.
    pub(crate) fn start(name: &str, kv: Client, forms: &'static [TransferForm], runtime: &Runtime) -> Writer {
        let (ledger, stop) =
            (Ledger { name: name.to_owned(), results: Arc::default() }, CancellationToken::new());
        Writer { task: runtime.spawn(write(kv, forms, ledger.clone(), stop.clone())), ledger, stop }
    }

    /// Lets its transaction end.
    pub(crate) async fn finish(self) -> Res<Ledger> {
        self.stop.cancel();
        self.task.await.map(|()| self.ledger).map_err(|e| e.to_string())
    }
}

/// Waits until each of these clients has committed several more transactions.
pub(crate) fn wait_for_progress<'a>(writers: impl IntoIterator<Item = &'a Writer>) -> Res<()> {
    let goals: Vec<_> = writers.into_iter().map(|w| (&w.ledger, w.ledger.commits() + PROGRESS)).collect();
    goals.into_iter().try_for_each(|(ledger, goal)| {
        until(&format!("{} commits", ledger.name), SETTLES_WITHIN, || {
            ensure(ledger.commits() >= goal, || format!("its last error is {:?}", ledger.last_error()))
        })
    })
}

async fn write(kv: Client, forms: &[TransferForm], ledger: Ledger, stop: CancellationToken) {
    for number in (0..).take_while(|_| !stop.is_cancelled()) {
        let form = forms[ledger.commits() % forms.len()];
        let result = transfer(&kv, form, &ledger.receipt(number), &ledger.name).await;
        ledger.results().push(result);
        tokio::time::sleep(PAUSE).await;
    }
}

async fn transfer(kv: &Client, form: TransferForm, receipt: &str, counter: &str) -> Result<(), Error> {
    let (one, postings) = (Value::int(1), &accounts::postings(receipt));
    let records =
        &[Operation::put(receipt, &one, Condition::Always), Operation::add_on_number(counter, &one)];
    match form {
        TransferForm::OneCall => {
            let additions =
                postings.each_ref().map(|(key, amount)| Operation::add_on_number(key, &Value::int(*amount)));
            kv.commit(&[additions, records.clone()].concat()).await.map(drop)
        }
        TransferForm::ReadThenCommit => {
            kv.transaction(|tx| async move {
                tx.run(records).await?.into_iter().try_for_each(|answer| answer.map(drop))?;
                let balances = tx.get_many([&postings[0].0, &postings[1].0]).await?;
                for ((key, amount), balance) in postings.iter().zip(&balances) {
                    tx.put(key, &Value::int(accounts::number(balance) + amount)).await?;
                }
                Ok(())
            })
            .await
        }
    }
}
