//! The operations through the Rust client, on plain keys or in a collection.

use super::leases::LEASE_TTL;
use super::rows::{self, CHANGED, COLLECTION, Call, HAS_NAME, Interface, Operation, SUMMARY, small_value};
use super::watchers::Watchers;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{
    Client, Condition, Data, Error, Filter, Keys, Listing, Span, Start, Transaction, Ttl, Value, v1,
};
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

fn keys_of(kv: &Client, via: Interface) -> Keys {
    kv.keys((via == Interface::Collection).then_some(COLLECTION))
}

pub(super) async fn fill_collections(kv: &Client, prefix: &str, collections: usize) -> Result<(), Error> {
    for n in 0..collections {
        kv.collection(&rows::key(prefix, n)).put("k", &Value::string(&small_value(n))).await?;
    }
    Ok(())
}

pub(super) async fn set_ttl(kv: &Client, via: Interface, key: &str) -> Result<(), Error> {
    keys_of(kv, via).set_ttl(key, Some(LEASE_TTL), Condition::Always).await.map(drop)
}

/// Gives [`CHANGED`] a history, and returns the position at its end as a token.
pub(super) async fn position(kv: &Client) -> Result<String, Error> {
    kv.keep_history(&v1::HistoryRule { prefix: CHANGED.to_owned(), ..Default::default() }).await?;
    Ok(STANDARD.encode(kv.watch_changes(CHANGED).whole_transactions().start().await?.position()))
}

async fn catch_up(kv: &Client, position: &str, changes: usize) -> Result<usize, Error> {
    let options = kv.watch_changes(CHANGED).whole_transactions().resume(STANDARD.decode(position));
    let (mut watch, mut events) = (options.start().await?, 0);
    while events < changes {
        events += watch.next().await?.events.len();
    }
    Ok(events)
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

async fn read_range_and_write(tx: Transaction, call: &Call, prefix: &str) -> Result<usize, Error> {
    let found = if call.operation == Operation::ListAndWrite {
        tx.ls_keys(prefix, None, None).await?.len()
    } else {
        usize::try_from(tx.count(prefix).await?).unwrap_or(0)
    };
    tx.put(SUMMARY, &Value::string(&small_value(0))).await.map(|()| found)
}

async fn increment(tx: Transaction, prefix: &str, counters: usize) -> Result<usize, Error> {
    for n in 0..counters {
        tx.incr(&rows::key(prefix, n), &Value::int(1)).await?;
    }
    Ok(counters)
}

pub(super) async fn call(kv: &Client, via: Interface, call: &Call, key: &str) -> Result<usize, Error> {
    let (keys, [after, before]) = (keys_of(kv, via), call.bounds());
    let filter = if call.operation == Operation::Find {
        Filter::new("n < $n").bind("n", &Value::encode(&Data::Int(call.items.into())))
    } else {
        Filter::new(HAS_NAME)
    };
    let (mut listing, mut count) = (Listing::prefix(key), 0);
    listing.has_values = !matches!(
        call.operation,
        Operation::Count | Operation::CountMatches | Operation::Folders | Operation::Usage
    );
    listing.is_stale = call.operation == Operation::StaleList;
    listing.is_reversed = via == Interface::Reversed || call.operation == Operation::ListReversed;
    listing.filter = matches!(call.operation, Operation::Find | Operation::CountMatches).then_some(&filter);
    if call.operation == Operation::ListBetween {
        (listing.after, listing.before) = (&after, &before);
    } else if matches!(call.operation, Operation::Folders | Operation::Usage) {
        listing.delimiter = "/";
    } else if call.operation == Operation::OrderBy {
        listing.order_by = "n";
    }
    match call.operation {
        Operation::Get | Operation::GetBytes => {
            return Ok(if keys.get(key).await?.is_some_and(|entry| entry.value == call.value) {
                call.items
            } else {
                0
            });
        }
        Operation::Put | Operation::PutBytes => {
            return keys.put(key, call.value.clone(), Condition::Always, None).await.map(|_| call.items);
        }
        Operation::List
        | Operation::StaleList
        | Operation::Find
        | Operation::ListReversed
        | Operation::ListBetween
        | Operation::Folders => {
            let (mut pages, mut listed) = (keys.pages(listing), 0);
            while let Some(page) = pages.next().await? {
                listed += page.len() + pages.folders.len();
            }
            return Ok(listed);
        }
        Operation::Page | Operation::OrderBy => {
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
        Operation::Usage => return Ok(keys.usage(listing).await?.folders.len()),
        Operation::Ttl => {
            return Ok(if matches!(keys.ttl(key).await?, Some(Ttl::Remaining(_))) { call.items } else { 0 });
        }
        Operation::ListAndWrite | Operation::CountAndWrite => {
            return keys.transaction(|tx| read_range_and_write(tx, call, key)).await;
        }
        Operation::Increment => return keys.transaction(|tx| increment(tx, key, call.items)).await,
        Operation::WatchWhole => return catch_up(kv, key, call.items).await,
        Operation::Count | Operation::CountMatches => count = keys.count(listing).await?,
        Operation::DeletePrefix => _ = keys.delete_prefix(key, &mut count).await?,
        Operation::Export
        | Operation::ExportCollections
        | Operation::CheckedCommit
        | Operation::RangeStream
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
