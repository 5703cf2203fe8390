//! Stale reads through the Rust client and `kvnode.v1`. The system tests have the command line and etcd's.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch;
use client::v1::kv_client::KvClient;
use client::v1::transactions_client::TransactionsClient;
use client::v1::{self, operation, operation_result};
use client::{Client, Condition, Data, Edit, Listed, Listing, Operation, Span, Ttl, Value};
use harness::process::Node;
use std::assert_matches;
use std::time::Duration;
use tonic::Code;

#[tokio::test(flavor = "multi_thread")]
async fn every_form_of_a_stale_read_has_an_age_within_its_limit() {
    let ring = launch::ring::<3>();
    let kv = Client::connect(ring.iter().map(Node::endpoint)).await.unwrap();
    // No replica can be this young, so the answers must be current.
    let (current, any) = (Some(Duration::ZERO), None);
    // Each of these has an encoder of its own.
    let list = Value::encode(&Data::List(vec![Data::Null; 20_000]));
    for value in [Value::int(1), Value::bytes(&vec![7; 1 << 20]), list] {
        let version = kv.put("k", value.clone()).await.unwrap();
        let read = kv.get_stale("k", current).await.unwrap();
        assert_eq!((read.value.map(|e| (e.value, e.version)), read.age), (Some((value, version)), current));
    }
    let missing = kv.get_stale("missing", current).await.unwrap();
    assert_eq!((missing.value, missing.age), (None, current));
    assert_ne!(kv.get_stale("missing", any).await.unwrap().age, current, "a replica has answered");

    let items = kv.collection("items");
    let mut revision = 0;
    for half in 0..2 {
        let edit = (0..600).fold(Edit::new(), |edit, n| edit.put(&format!("{half}/{n}"), &Value::int(n)));
        revision = items.edit(edit).await.unwrap().revision;
    }
    let all = items.list_stale(Span::all(), current).await.unwrap();
    assert_eq!((all.value.items.len(), all.value.revision, all.age), (1200, revision, current));
    assert_ne!(items.get_stale("missing", any).await.unwrap().age, current);

    let url = format!("http://{}", ring[0].endpoint());
    let channel = tonic::transport::Endpoint::from_shared(url).unwrap().connect_lazy();
    let get = v1::GetRequest {
        key: "k".to_owned(),
        stale: Some(v1::StaleRead::within(current)),
        omit_value: false,
    };
    let operations = vec![v1::Operation::from(operation::Kind::Get(get))];
    let batch =
        KvClient::new(channel.clone()).batch(v1::BatchRequest { operations: operations.clone() }).await;
    let result = batch.unwrap().into_inner().results.remove(0).kind;
    assert_matches!(&result, Some(operation_result::Kind::Get(got)) if got.stale.is_some());
    let transaction = v1::ExecuteRequest { operations, ..Default::default() };
    let refused = TransactionsClient::new(channel).execute(transaction).await.unwrap_err();
    assert!(refused.code() == Code::InvalidArgument && refused.message().contains("stale"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_listing_with_values_has_them_with_their_ttls_in_both_directions() {
    let node = launch::node();
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    let (hour, key) = (Duration::from_hours(1), |n: i64| format!("k/{n:03}"));
    for is_reversed in [false, true] {
        let put = |n| Operation::put_for(&key(n), &Value::int(n), Condition::Always, hour);
        let puts: Vec<Operation> = (0..300).map(put).collect();
        assert!(kv.batch(&puts).await.unwrap().iter().all(Result::is_ok));
        let mut listing = Listing::prefix("k/");
        (listing.has_values, listing.is_stale, listing.is_reversed) = (true, true, is_reversed);
        let mut pages = kv.keys(None).pages(listing);
        let mut all = pages.next().await.unwrap().unwrap();
        if is_reversed {
            all.reverse();
        }
        assert_eq!((all.len(), pages.is_more), (300, false));
        for (n, listed) in (0..).zip(all) {
            let Listed::Plain(listed, value) = listed else { panic!("{listed:?}") };
            assert_eq!(listed.key, key(n));
            assert_eq!(value, Some(Value::int(n)));
            assert_matches!(listed.ttl, Ttl::Remaining(_), "{listed:?}");
        }
    }
}
