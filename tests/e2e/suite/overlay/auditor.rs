//! Clients that read snapshots beside the transfers. A snapshot may fail or be lost, but it may not be wrong.
//!
//! Invariants:
//! 1. The accounts of a snapshot have the right total, although several calls read them.
//! 2. A snapshot has as many of a client's receipts as its counter says, and at least those that were
//!    acknowledged before it was requested.

use super::accounts;
use super::ledger::Ledger;
use crate::deployment::SETTLES_WITHIN;
use client::{Client, Error};
use harness::Res;
use harness::poll::{ensure, until};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::sleep;

/// The pause between two snapshots, and between two reads of one, in which transfers commit.
const PAUSE: Duration = Duration::from_millis(200);
const ACCOUNTS_PER_CALL: usize = 15;
const RECEIPTS_PER_PAGE: u32 = 100;
/// Of this many more snapshots, the last was requested after the wait began.
const PROGRESS: usize = 2;

#[derive(Default)]
struct Audits {
    completed: usize,
    last_error: Option<Error>,
    violations: Vec<String>,
}

/// A client that runs until this is dropped.
pub(super) struct Auditor(watch::Receiver<Audits>);

impl Auditor {
    pub(super) fn start(kv: Client, ledger: Ledger, runtime: &Runtime) -> Auditor {
        let (sender, audits) = watch::channel(Audits::default());
        runtime.spawn(async move {
            while !sender.is_closed() {
                let result = audit(&kv, &ledger).await;
                sender.send_modify(|audits| match result {
                    Ok(verdict) => {
                        audits.completed += 1;
                        audits.violations.extend(verdict.err());
                    }
                    Err(error) => audits.last_error = Some(error),
                });
                sleep(PAUSE).await;
            }
        });
        Auditor(audits)
    }

    /// The number of snapshots so far, if all of them were right.
    pub(super) fn verified(&self) -> Res<usize> {
        let audits = self.0.borrow();
        ensure(audits.violations.is_empty(), || audits.violations.join("; ")).map(|()| audits.completed)
    }
}

/// Waits until each of these clients has read a whole new snapshot.
pub(super) fn wait_for_snapshots<'a>(auditors: impl IntoIterator<Item = &'a Auditor>) -> Res<()> {
    let goals = auditors.into_iter().map(|auditor| Ok((auditor, auditor.verified()? + PROGRESS)));
    goals.collect::<Res<Vec<_>>>()?.into_iter().try_for_each(|(auditor, goal)| {
        until("a client reads snapshots", SETTLES_WITHIN, || {
            let audits = auditor.0.borrow();
            ensure(audits.completed >= goal, || format!("its last error is {:?}", audits.last_error))
        })
    })
}

/// Reads one snapshot, and returns the verdict on it.
async fn audit(kv: &Client, ledger: &Ledger) -> Result<Res<()>, Error> {
    let acknowledged = ledger.commits();
    let snapshot = kv.snapshot().await?;
    let (counter, mut total) = (accounts::number(&snapshot.get(&ledger.name).await?), 0);
    for keys in accounts::keys().chunks(ACCOUNTS_PER_CALL) {
        total += snapshot.get_many(keys).await?.iter().map(accounts::number).sum::<i64>();
        sleep(PAUSE).await;
    }
    if total != accounts::total() {
        return Ok(Err(format!("a snapshot has the total {total}")));
    }
    let (prefix, mut after, mut receipts) = (format!("{}/", ledger.name), None, 0);
    loop {
        let mut page = snapshot.list_keys(&prefix, after.as_deref(), RECEIPTS_PER_PAGE).await?;
        receipts += page.keys.len();
        after = page.keys.pop().map(|listed| listed.key);
        if !page.is_more {
            break;
        }
    }
    snapshot.release().await;
    Ok(ensure(usize::try_from(counter) == Ok(receipts) && receipts >= acknowledged, || {
        format!("after {acknowledged} commits, a snapshot has {receipts} receipts and the counter {counter}")
    }))
}
