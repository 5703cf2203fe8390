//! The operations through the Rust client, on plain keys or in a collection.

use super::rows::{self, COLLECTION, Call, Interface, Operation, small_value};
use super::watchers::Watchers;
use client::{Client, Condition, Data, Error, Filter, Listing, Span, Start, Transaction, Value};
use std::ops::Range;

fn puts(prefix: &str, numbers: Range<usize>) -> Vec<client::Operation> {
    let put =
        |n| client::Operation::put(&rows::key(prefix, n), &Value::string(&small_value(n)), Condition::Always);
    numbers.map(put).collect()
}

pub(super) async fn fill(kv: &Client, prefix: &str, keys: usize) -> Result<(), Error> {
    for first in (0..keys).step_by(1000) {
        for result in kv.batch(&puts(prefix, first..keys.min(first + 1000))).await? {
            result?;
        }
    }
    Ok(())
}

pub(super) async fn watch(
    kv: &Client,
    via: Interface,
    prefix: &str,
    watchers: &mut Watchers,
) -> Result<(), Error> {
    let sender = watchers.sender.clone();
    if via == Interface::Collection {
        let mut watch = kv.collection(COLLECTION).watch(Span::prefix(prefix), None).await?;
        watchers.tasks.spawn(async move {
            while let Ok(revision) = watch.next().await {
                revision.events.iter().for_each(|_| _ = sender.send(()));
            }
        });
    } else {
        let mut watch = kv.watch_keys(prefix, None, Start::Now).await?;
        watchers.tasks.spawn(async move {
            while let Ok(changes) = watch.next().await {
                changes.events.iter().for_each(|_| _ = sender.send(()));
            }
        });
    }
    Ok(())
}

async fn read_each(tx: Transaction, prefix: &str, keys: usize) -> Result<usize, Error> {
    let mut found = 0;
    for n in 0..keys {
        found += usize::from(tx.get(&rows::key(prefix, n)).await?.is_some());
    }
    Ok(found)
}

pub(super) async fn call(kv: &Client, via: Interface, call: &Call, key: &str) -> Result<usize, Error> {
    let keys = kv.keys((via == Interface::Collection).then_some(COLLECTION));
    let filter = Filter::new("n < $n").bind("n", &Value::encode(&Data::Int(call.items.into())));
    let (mut listing, mut count) = (Listing::prefix(key), 0);
    listing.has_values = call.operation != Operation::Count;
    listing.is_stale = call.operation == Operation::StaleList;
    listing.is_reversed = via == Interface::Reversed;
    listing.filter = (call.operation == Operation::Find).then_some(&filter);
    match call.operation {
        Operation::Get => {
            return Ok(if keys.get(key).await?.is_some_and(|entry| entry.value == call.value) {
                call.items
            } else {
                0
            });
        }
        Operation::Put => {
            return keys.put(key, call.value.clone(), Condition::Always, None).await.map(|_| call.items);
        }
        Operation::List | Operation::StaleList | Operation::Find => {
            let (mut pages, mut listed) = (keys.pages(listing), 0);
            while let Some(page) = pages.next().await? {
                listed += page.len();
            }
            return Ok(listed);
        }
        Operation::Page => {
            listing.limit = u64::try_from(call.items).ok();
            return Ok(keys.page(listing, None).await?.keys.len());
        }
        Operation::ReadMany => {
            return Ok(keys
                .get_many((0..call.items).map(|n| rows::key(key, n)))
                .await?
                .iter()
                .flatten()
                .count());
        }
        Operation::ReadEach => return keys.transaction(|tx| read_each(tx, key, call.items)).await,
        Operation::WriteMany => return keys.commit(&puts(key, 0..call.items)).await.map(|_| call.items),
        Operation::Count => count = keys.count(listing).await?,
        Operation::DeletePrefix => _ = keys.delete_prefix(key, &mut count).await?,
        Operation::Export
        | Operation::Event
        | Operation::UnwatchedPut
        | Operation::Catalog(_)
        | Operation::GrantAndRevoke
        | Operation::ListLeases
        | Operation::Import
        | Operation::ImportCollection
        | Operation::Handover
        | Operation::Grant
        | Operation::Renew
        | Operation::Backup
        | Operation::Restart
        | Operation::Restore => {}
    }
    Ok(usize::try_from(count).unwrap_or(0))
}
