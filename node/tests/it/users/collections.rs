//! Permissions by prefix inside a collection, through the native API.

use super::NodeWithUsers;
use crate::common::folder::Folder;
use crate::common::launch::Requests;
use client::v1::LeasesRequest;
use client::{Edit, Error, Range, Span, Value};
use std::time::Duration;

const TTL: Duration = Duration::from_mins(10);

#[track_caller]
fn assert_denied<T>(result: Result<T, Error>) {
    let error = result.err().expect("it is refused");
    assert_eq!(error.detail().unwrap().code, "KV-ACC-003", "{error}");
    assert!(!format!("{error:?}").contains("hidden"), "{error:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_watches_locks_and_leases_stay_within_the_prefix() {
    let ring = NodeWithUsers::start();
    let token = ring.add_user(&["app", "--collection", "jobs", "--write", "app/"]);
    let (root, app) = (ring.connect(&ring.root).await, ring.connect(&token).await);
    let (all, own, v) = (root.collection("jobs"), app.collection("jobs"), Value::string("v"));
    let first = own.put("app/1", &v).await.unwrap();
    let shared = all.grant(TTL).await.unwrap();
    all.edit(Edit::new().put_with("hidden", &v, shared).put_with("app/2", &v, shared)).await.unwrap();

    assert_eq!(own.list(Span::prefix("app/")).await.unwrap().items.len(), 2);
    assert_denied(own.list(Span::all()).await);
    assert_denied(own.range(Range::of(Span::from_to("app/", "")).count_only()).await);
    assert_denied(own.list_stale(Span::prefix("app"), None).await);
    assert_denied(app.collection("jobs-private").get("app/1").await);
    assert_denied(own.compact(first).await);
    assert_denied(app.collections().await);

    assert_denied(own.watch(Span::all(), None).await);
    let mut watch = own.watch(Span::prefix("app/"), Some(first)).await.unwrap();
    for expected in ["app/1", "app/2"] {
        let keys: Vec<String> = watch.next().await.unwrap().events.into_iter().map(|e| e.item.key).collect();
        assert_eq!(keys, [expected]);
    }

    own.lock("app/lock", TTL).await.unwrap().unlock().await.unwrap();
    assert_denied(own.lock("other", TTL).await);
    let leases = async |lease| {
        app.leases(LeasesRequest { collection: "jobs".into(), lease, ..Default::default() }).await
    };
    assert_eq!(leases(shared).await.unwrap().leases[0].keys, ["app/2"]);
    assert_denied(leases(0).await);
    let summaries = LeasesRequest { collection: "jobs".into(), lease: 0, summaries_of: vec![shared, 1] };
    assert_denied(app.leases(summaries.clone()).await);
    let found = root.leases(summaries.clone()).await.unwrap().leases;
    let [only] = &found[..] else { panic!("{found:?}") };
    assert!(only.lease == shared && only.key_count == Some(2) && only.keys == ["app/2"], "{only:?}");
    assert!(u64::from(only.ttl_seconds) == TTL.as_secs() && only.left_milliseconds > 0, "{only:?}");
    assert!(root.leases(LeasesRequest { summaries_of: vec![shared; 1001], ..summaries }).await.is_err());
    assert_denied(own.edit(Edit::new().put_with("app/3", &v, shared)).await);
    let lease = own.lease(TTL).await.unwrap();
    all.edit(Edit::new().put_with("hidden-too", &v, lease.id())).await.unwrap();
    assert_denied(lease.revoke().await);
    assert!(all.get("hidden-too").await.unwrap().is_some());

    // More keys than the first page of an export has.
    let many = (0..100).fold(Edit::new(), |edit, i| edit.put(&format!("app/many/{i}"), &v));
    own.edit(many).await.unwrap();
    let (code, printed) = ring.client(&token, &["export", "--collection", "jobs", "--prefix", "app/"]);
    assert!(code == Some(0) && printed.contains("exported 102") && !printed.contains("hidden"), "{printed}");
}

#[test]
fn a_grant_covers_either_plain_keys_or_exactly_one_collection() {
    let ring = NodeWithUsers::start();
    let exact = ring.add_user(&["exact", "--collection", "services", "--read", ""]);
    let plain = ring.add_user(&["plain", "--write", "service"]);
    for (token, listing, key, status) in [(&exact, 0, 7, 200), (&plain, 7, 3, 403)] {
        assert_eq!(ring.client(token, &["services"]).0, Some(listing));
        assert_eq!(ring.client(token, &["get", "services"]).0, Some(key));
        assert_eq!(ring.client(token, &["get", "k", "--collection", "services-private"]).0, Some(7));
        assert_eq!(ring.client(token, &["put", "db/1", "v", "--collection", "services"]).0, Some(7));
        let page = ring.node.http_get(&format!("/v1/catalog/services?token={token}")).unwrap();
        assert_eq!(page.status, status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prefix_of_collections_covers_later_ones_and_their_watch() {
    let folder = Folder::new("collection-prefixes");
    let [node] = &folder.rooted_ring(&[]);
    folder.root(node, "keep-history --collections t").ok();
    let token = folder.root(node, "user add app --collections t/ --write ''").ok();
    assert!(folder.root(node, "user list").ok().contains("--collections t/ --write \"\""));
    let app = client::Client::builder([node.endpoint()]).token(&token).connect().await.unwrap();
    assert_denied(app.watch_changes("t").collections().start().await);
    assert_denied(app.watch_changes("t/").start().await);
    let mut watch = app.watch_changes("t/").collections().start().await.unwrap();

    let v = Value::string("v");
    folder.root(node, "put k v --collection t-hidden").ok();
    app.collection("t/new").put("k", &v).await.unwrap();
    assert_denied(app.collection("t").get("k").await);
    assert_denied(app.put("t/new", v).await);
    let seen = loop {
        let batch = format!("{:?}", watch.next().await.unwrap());
        assert!(!batch.contains("hidden"), "{batch}");
        if batch.contains("t/new") {
            break app.collections().await.unwrap().0;
        }
    };
    assert_eq!(Vec::from_iter(seen.iter().map(|collection| &collection.name)), ["t/new"]);

    folder.root(node, "user revoke app --collections t/ --write ''").ok();
    assert_denied(app.collection("t/new").get("k").await);
}
