//! Listings and counts in the transactions of the Rust client. `client/cases.json` has their results.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::faulty::FaultyNode;
use client::{Client, Condition, Error, Filter, Listing, Transaction, Value};
use std::assert_matches;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

async fn start() -> (FaultyNode, Client) {
    let node = FaultyNode::start().await;
    let builder = Client::builder([node.addr.to_string()]).deadline(Duration::from_mins(1));
    (node, builder.connect().await.unwrap())
}

#[tokio::test]
async fn a_count_of_plain_keys_is_checked_however_the_closure_ends() {
    let (_node, kv) = start().await;
    let kv = &kv;
    for (writes, fails) in [(false, false), (true, false), (false, true), (true, true)] {
        let (prefix, runs) = (&format!("{writes}/{fails}/"), &AtomicU32::new(0));
        let body = |tx: Transaction| async move {
            if writes {
                tx.put(&format!("{prefix}own"), &Value::int(1)).await?;
            }
            let count = tx.count(prefix).await?;
            if runs.fetch_add(1, Ordering::Relaxed) == 0 {
                kv.put(&format!("{prefix}other"), Value::int(1)).await?;
            }
            if fails {
                tx.test_and_set("missing", &Value::int(1), &Value::int(2)).await?;
            }
            Ok(count)
        };
        let result = kv.transaction(body).await;
        assert_eq!(runs.load(Ordering::Relaxed), 2, "{prefix}: {result:?}");
        if fails {
            assert_matches!(result, Err(Error::NotFound(_)));
        } else {
            assert_eq!(result, Ok(1 + u64::from(writes)));
        }
        assert_eq!(kv.get(&format!("{prefix}own")).await.unwrap().is_some(), writes && !fails);
    }
}

#[tokio::test]
async fn bookings_that_hold_a_lease_never_pass_their_limit() {
    let (_node, kv) = start().await;
    let lease = kv.collection("c").lease(Duration::from_mins(1)).await.unwrap();
    let holding = &kv.holding(&lease);
    let book = |guest: u32| async move {
        let body = |tx: Transaction| async move {
            let has_room = tx.count("booking/").await? < 3;
            if has_room {
                tx.put(&format!("booking/{guest}"), &Value::int(1)).await?;
                tx.incr("revenue", &Value::int(10)).await?;
            }
            Ok(has_room)
        };
        holding.transaction(body).await.unwrap()
    };
    let booked = futures_util::future::join_all((0..8).map(book)).await;
    assert_eq!(booked.into_iter().filter(|is_booked| *is_booked).count(), 3);
    assert_eq!(kv.get("revenue").await.unwrap().unwrap().value, Value::int(30));
}

#[tokio::test]
async fn a_listing_takes_a_filter_and_refuses_the_options_that_no_commit_could_check() {
    let (_node, kv) = start().await;
    let document = |n: u32| formats::json::parse(&format!("{{\"n\": {n}}}")).unwrap();
    for kind in [None, Some("c")] {
        for n in 1..=3 {
            kv.keys(kind).put(&format!("d/{n}"), document(n), Condition::Always, None).await.unwrap();
        }
        let body = |tx: Transaction| async move {
            let tx = kind.map_or_else(|| tx.clone(), |name| tx.collection(name));
            tx.put("d/4", &document(4)).await?;
            let (filter, mut listing) = (Filter::new("n >= 2"), Listing::prefix("d/"));
            (listing.filter, listing.is_reversed) = (Some(&filter), true);
            let values =
                Vec::from_iter(tx.ls_range(listing).await?.into_iter().map(|(_, entry)| entry.value));
            assert_eq!(values, [4, 3, 2].map(document));
            assert_eq!(tx.count_range(listing).await?, 3);
            listing.is_stale = true;
            tx.ls_range(listing).await
        };
        let error = kv.transaction(body).await.unwrap_err();
        assert_eq!(error.detail().unwrap().cause, "the listing has 'is_stale'");
    }
}
