//! The rounds that use the Rust client.

use super::gateway::{Gateway, Step, WrongResult};
use client::{Condition, Data, Entry, Filter, Find, Operation, Span, Start, Value, v1};
use harness::poll::ensure;
use std::time::Duration;

const ACCOUNTS: u32 = 10;
const DOCUMENTS_PER_ROUND: u32 = 16;
const TTL: Duration = Duration::from_secs(20);

fn account(number: u32) -> String {
    format!("accounts/{}", number % ACCOUNTS)
}

pub(super) async fn prepare(at: &Gateway) -> Step<()> {
    let index =
        v1::Index { prefix: "documents/".to_owned(), field: "round".to_owned(), ..Default::default() };
    at.native.add_index(&index).await?;
    Ok(())
}

/// Moves an amount between two accounts, in one call or after reading them.
pub(super) async fn transfer(at: Gateway, round: u32) -> Step<u32> {
    let amount = i64::from(round) + 1;
    let add = |number, by| Operation::add_on_number(&account(number), &Value::int(by));
    let operations = [add(round, -amount), add(round + 3, amount)];
    if round.is_multiple_of(2) {
        at.native.commit(&operations).await?;
        return Ok(1);
    }
    at.native.prepare_and_commit(&operations).await?;
    Ok(2)
}

fn check_sum(accounts: Vec<Option<Entry>>) -> Step<()> {
    let mut sum = 0;
    for entry in accounts.into_iter().flatten() {
        let Data::Int(amount) = entry.value.decode() else {
            return Err(WrongResult("an account is no number".to_owned()).into());
        };
        sum += i64::try_from(amount)?;
    }
    Ok(ensure(sum == 0, || format!("the accounts add up to {sum}")).map_err(WrongResult)?)
}

/// Reads the accounts in a snapshot, which is released or dropped.
pub(super) async fn snapshot(at: Gateway, round: u32) -> Step<u32> {
    let snapshot = at.native.snapshot_for(TTL).await?;
    check_sum(snapshot.get_many((0..ACCOUNTS).map(account)).await?)?;
    if round.is_multiple_of(2) {
        snapshot.release().await;
    }
    Ok(3)
}

/// Writes indexed plain keys with a TTL, and sees them in a watch and a find.
pub(super) async fn documents(at: Gateway, round: u32) -> Step<u32> {
    let prefix = format!("documents/{round}/");
    let mut watch = at.native.watch_keys(&prefix, None, Start::Now).await?;
    let document = Value::string(&format!(r#"{{"round": {round}}}"#));
    let put = |i| Operation::put_for(&format!("{prefix}{i}"), &document, Condition::Always, TTL);
    let puts: Vec<_> = (0..DOCUMENTS_PER_ROUND).map(put).collect();
    at.native.batch(&puts).await?.into_iter().try_for_each(|result| result.map(drop))?;
    watch.next().await?;
    let find = Find::prefix("documents/").filter(Filter::new(&format!("round == {round}")));
    ensure(!at.native.find(&find).await?.documents.is_empty(), || "no document was found".to_owned())?;
    Ok(3)
}

/// Watches a lock in a new collection, and deletes the collection.
pub(super) async fn collection(at: Gateway, round: u32) -> Step<u32> {
    let collection = at.native.collection(&format!("job-{round}"));
    let mut watch = collection.watch(Span::all(), None).await?;
    let lock = collection.lock("lock", TTL).await?;
    watch.next().await?;
    collection.put("result", &Value::int(1)).await?;
    lock.unlock().await?;
    at.native.delete_collection(collection.name()).await?;
    Ok(6)
}
