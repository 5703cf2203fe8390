//! The accounts between which all clients transfer. They are few, so that transfers conflict.

use client::{Client, Condition, Data, Entry, Operation, Value};
use harness::Res;
use harness::poll::ensure;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

const ACCOUNTS: u32 = 40;
const OPENING_BALANCE: i64 = 1000;

fn key(number: u64) -> String {
    format!("account/{}", number % u64::from(ACCOUNTS))
}

pub(crate) fn keys() -> Vec<String> {
    (0..ACCOUNTS.into()).map(key).collect()
}

pub(crate) fn total() -> i64 {
    i64::from(ACCOUNTS) * OPENING_BALANCE
}

/// The value of an account or a counter, or 0 if it has no number.
pub(crate) fn number(entry: &Option<Entry>) -> i64 {
    let Some(Data::Int(number)) = entry.as_ref().map(|entry| entry.value.decode()) else { return 0 };
    i64::try_from(&number).unwrap_or(0)
}

/// The two accounts of the transfer with this receipt, and what it adds to each. Amounts differ, so that
/// errors rarely cancel out.
pub(crate) fn postings(receipt: &str) -> [(String, i64); 2] {
    let [from, distance, amount, ..] =
        BuildHasherDefault::<DefaultHasher>::default().hash_one(receipt).to_le_bytes();
    let (from, amount) = (u64::from(from), i64::from(amount) + 1);
    [(key(from), -amount), (key(from + 1 + u64::from(distance) % u64::from(ACCOUNTS - 1)), amount)]
}

pub(crate) async fn open(kv: &Client) -> Res<()> {
    let put = |key: &String| Operation::put(key, &Value::int(OPENING_BALANCE), Condition::Always);
    kv.commit(&Vec::from_iter(keys().iter().map(put)))
        .await
        .map(drop)
        .map_err(|e| format!("opening the accounts: {e}"))
}

/// Checks that each balance results from exactly the transfers with these receipts.
pub(crate) async fn verify(kv: &Client, receipts: &[String]) -> Res<()> {
    let mut balances: BTreeMap<_, _> = keys().into_iter().map(|key| (key, OPENING_BALANCE)).collect();
    for (key, amount) in receipts.iter().flat_map(|receipt| postings(receipt)) {
        *balances.entry(key).or_default() += amount;
    }
    let entries = kv.get_many(balances.keys()).await.map_err(|e| format!("reading the accounts: {e}"))?;
    let found = Vec::from_iter(entries.iter().map(number));
    ensure(balances.values().eq(&found), || {
        format!("the receipts give {balances:?}, but the balances are {found:?}")
    })
}
