//! Transfers through the Rust client, which routes, combines and retries its calls itself.

use super::bank::{Posting, Teller};
use client::{Client, Data, Entry, Operation, Transaction, Value};
use harness::Res;
use std::sync::atomic::{AtomicU32, Ordering};

/// Adds to both accounts in one call.
pub(crate) async fn add(client: &Client, teller: &Teller, postings: [Posting; 2]) -> Res<()> {
    let additions =
        postings.map(|(account, amount)| Operation::add_on_number(&teller.key(account), &Value::int(amount)));
    client.commit(&additions).await.map(drop).map_err(|e| e.to_string())
}

/// Reads both accounts in one call, and commits their new balances. Returns the number of conflicts.
pub(crate) async fn read_then_commit(client: &Client, teller: &Teller, postings: [Posting; 2]) -> Res<u32> {
    let runs = &AtomicU32::new(0);
    let transfer = |tx: Transaction| async move {
        runs.fetch_add(1, Ordering::Relaxed);
        let entries = tx.get_many(postings.map(|(account, _)| teller.key(account))).await?;
        let Some(balances) = entries.into_iter().map(balance).collect::<Option<Vec<i64>>>() else {
            return Ok(false);
        };
        let writes: Vec<(String, i64)> = teller.writes(&postings, balances).collect();
        for (key, balance) in writes {
            tx.put(&key, &Value::int(balance)).await?;
        }
        Ok(true)
    };
    match client.transaction(transfer).await.map_err(|e| e.to_string())? {
        true => Ok(runs.load(Ordering::Relaxed) - 1),
        false => Err("an account has no balance".to_owned()),
    }
}

fn balance(entry: Option<Entry>) -> Option<i64> {
    let Data::Int(balance) = entry?.value.decode() else { return None };
    i64::try_from(balance).ok()
}
