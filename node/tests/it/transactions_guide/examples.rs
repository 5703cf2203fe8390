//! The examples of `docs/guide/transactions.md` in Rust.

use client::{Client, Condition, Data, Entry, Error, Find, Lock, Operation, Value};
use std::time::Duration;

pub(super) fn number(value: Option<&Value>) -> i64 {
    let Some(Data::Int(number)) = value.map(Value::decode) else { return 0 };
    i64::try_from(number).unwrap_or(0)
}

fn value(entry: &Option<Entry>) -> Option<&Value> {
    entry.as_ref().map(|entry| &entry.value)
}

pub(super) async fn transfer(kv: &Client, from: &str, to: &str, amount: i64) -> Result<bool, Error> {
    kv.transaction(|tx| async move {
        let have = number(value(&tx.get(from).await?));
        if have < amount {
            return Ok(false);
        }
        tx.put(from, &Value::int(have - amount)).await?;
        tx.incr(to, &Value::int(amount)).await?;
        Ok(true)
    })
    .await
}

pub(super) async fn total(kv: &Client) -> Result<i64, Error> {
    let snapshot = kv.snapshot().await?;
    let (mut sum, mut next) = (0, Some(Find::prefix("account/")));
    while let Some(find) = next {
        let page = snapshot.find(&find).await?;
        sum += page.documents.iter().map(|account| number(account.value.as_ref())).sum::<i64>();
        next = page.next;
    }
    snapshot.release().await;
    Ok(sum)
}

pub(super) async fn deposit(kv: &Client, request: &str, account: &str, amount: i64) -> Result<(), Error> {
    let (amount, day) = (Value::int(amount), Duration::from_hours(24));
    let operations = [
        Operation::put_for(&format!("request/{request}"), &amount, Condition::Absent, day),
        Operation::add_on_number(account, &amount),
    ];
    match kv.commit(&operations).await {
        Err(Error::Conflict { detail, .. }) if detail.code == "KV-CON-001" => Ok(()),
        result => result.map(drop),
    }
}

pub(super) async fn book(kv: &Client, guest: &str, seats: u64) -> Result<bool, Error> {
    let booking = &format!("booking/{guest}");
    kv.transaction(|tx| async move {
        if tx.count("booking/").await? >= seats || tx.get(booking).await?.is_some() {
            return Ok(false);
        }
        tx.put(booking, &Value::string("confirmed")).await?;
        Ok(true)
    })
    .await
}

pub(super) async fn claim(kv: &Client, job: &str, lease_id: i64) -> Result<bool, Error> {
    kv.transaction(|tx| async move {
        let (control, key) = (tx.collection("control"), format!("claim/{job}"));
        if control.get(&key).await?.is_some() {
            return Ok(false);
        }
        tx.put(&format!("job/{job}"), &Value::string("running")).await?;
        control.put_with(&key, &Value::string("taken"), lease_id).await?;
        Ok(true)
    })
    .await
}

pub(super) async fn publish(kv: &Client, lock: &Lock, plan: &str) -> Result<(), Error> {
    kv.holding(lock).transaction(|tx| async move { tx.put("plan/text", &Value::string(plan)).await }).await?;
    Ok(())
}
