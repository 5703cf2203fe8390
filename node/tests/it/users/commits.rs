//! Permissions for the two halves of a commit.

use super::NodeWithUsers;
use crate::commits::id;
use crate::json_api::{assert_error, call_with};
use serde_json::{Value as Json, json};

async fn call_as(ring: &NodeWithUsers, token: &str, method: &str, request: &Json) -> (u16, Json) {
    let authorization = format!("Bearer {token}");
    call_with(ring.node.client_addr(), method, &[("authorization", &authorization)], &request.to_string())
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_user_with_permission_for_one_half_changes_and_learns_nothing_of_the_other() {
    let ring = NodeWithUsers::start();
    let plain = ring.add_user(&["plain", "--write", "job/"]);
    let inside = ring.add_user(&["inside", "--collection", "control", "--write", "claim/"]);
    let as_root = async |method, request: Json| {
        let (status, response) = call_as(&ring, &ring.root, method, &request).await;
        assert_eq!(status, 200, "{response}");
        response
    };
    let grant = async || {
        as_root("collections/grant", json!({ "collection": "control", "ttl_seconds": 600 })).await["lease"]
            .take()
    };
    let (unused, foreign) = (grant().await, grant().await);
    let put = |key: &str, lease: &Json| json!({ "then": [{ "put": { "key": key, "value": "secret", "lease": lease } }] });
    let mut hidden = put("hidden", &foreign);
    hidden["collection"] = "control".into();
    let revision = as_root("collections/edit", hidden).await["revision"].take();
    as_root("kv/put", json!({ "key": "job/1", "value": "secret" })).await;
    let point = as_root("transactions/point", json!({ "collection": "control" })).await["point"].take();

    let (write, read) =
        (json!([{ "put": { "key": "job/1", "value": 1 } }]), json!([{ "get": { "key": "job/1" } }]));
    let condition = json!({ "conditions": [{ "span": { "key": "hidden" }, "value": "secret" }] });
    for (token, mut commit) in [
        (&plain, json!({ "operations": write, "edit": put("claim/1", &json!(0)) })),
        (&plain, json!({ "operations": write, "edit": condition })),
        (&plain, json!({ "operations": write, "reads": [{ "key": "hidden", "changed": revision }] })),
        (
            &plain,
            json!({ "operations": write, "holding": [{ "lock": { "key": "hidden", "token": revision } }] }),
        ),
        (&plain, json!({ "operations": write, "holding": [{ "lease": foreign }] })),
        // A lease makes the node submit the edit with its own permissions, which must not extend to the plain
        // keys.
        (&inside, json!({ "operations": write, "edit": put("claim/1", &unused) })),
        (&inside, json!({ "operations": read, "edit": put("claim/1", &unused) })),
        (&inside, json!({ "reads": [{ "key": "hidden", "changed": 0 }], "edit": put("claim/1", &unused) })),
        (&inside, json!({ "edit": put("claim/1", &foreign) })),
    ] {
        (commit["commit_id"], commit["point"], commit["collection"]) =
            (id(1).into(), point.clone(), "control".into());
        let error =
            assert_error(call_as(&ring, token, "transactions/commit", &commit).await, (403, "KV-ACC-003"));
        assert!(!error.to_string().contains("secret"), "{error}");
    }
    for (token, request) in
        [(&plain, json!({ "collection": "control" })), (&inside, json!({ "key": "job/1" }))]
    {
        assert_error(call_as(&ring, token, "transactions/point", &request).await, (403, "KV-ACC-003"));
    }
    assert_eq!(as_root("kv/get", json!({ "key": "job/1" })).await["value"], "secret");
    assert_eq!(
        as_root("collections/range", json!({ "collection": "control", "span": { "prefix": "" } })).await["revision"],
        revision
    );

    let own = json!({ "commit_id": id(1), "point": point, "collection": "control", "edit": put("claim/1", &unused) });
    assert_eq!(call_as(&ring, &inside, "transactions/commit", &own).await.1["committed"], true);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_user_lists_only_what_it_may_read_and_reserves_only_what_it_may_write() {
    let ring = NodeWithUsers::start();
    let reader = ring.add_user(&["reader", "--read", "job/"]);
    let writer = ring.add_user(&["writer", "--write", "job/"]);
    let list = async |token: &str, prefix: &str, conflicts: u32| {
        let operations = [crate::listing_transactions::range(&json!({ "prefix": prefix }))];
        let request =
            json!({ "operations": operations, "conflicts": conflicts, "last_run_milliseconds": 7000 });
        call_as(&ring, token, "transactions/execute", &request).await
    };
    let commit = async |token: &str, log: &Json| {
        call_as(&ring, token, "transactions/execute", &json!({ "log": log, "commit": true })).await
    };
    let write = async |key: &str| {
        let request = json!({ "operations": [{ "put": { "key": key, "value": 1 } }], "commit": true });
        assert_eq!(call_as(&ring, &ring.root, "transactions/execute", &request).await.1["committed"], true);
    };
    for prefix in ["", "job", "pay/"] {
        assert_error(list(&writer, prefix, 0).await, (403, "KV-ACC-003"));
    }
    // The conflict of another user's log would name the changed key.
    let foreign = list(&ring.root, "pay/", 0).await.1["log"].take();
    write("pay/secret").await;
    let error = assert_error(commit(&writer, &foreign).await, (403, "KV-ACC-003"));
    assert!(!error.to_string().contains("secret"), "{error}");

    let unreserved = list(&reader, "job/", 1).await.1["log"].take();
    let began = std::time::Instant::now();
    write("job/1").await;
    assert!(began.elapsed().as_secs() < 3, "a reader has delayed a write");
    assert_error(commit(&reader, &unreserved).await, (409, "KV-TX-001"));

    let reserved = list(&writer, "job/", 1).await.1["log"].take();
    let commit_later = async {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        commit(&writer, &reserved).await
    };
    let ((), (_, response)) = tokio::join!(write("job/2"), commit_later);
    assert_eq!(response["committed"], true, "{response}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_reader_whose_range_keeps_changing_is_sent_to_a_snapshot() {
    let ring = NodeWithUsers::start();
    let token = ring.add_user(&["reader", "--read", "job/"]);
    let builder = client::Client::builder([ring.node.endpoint()]).token(token);
    let reader = builder.deadline(std::time::Duration::from_secs(3)).connect().await.unwrap();
    let writer = &ring.connect(&ring.root).await;
    let body = |tx: client::Transaction| async move {
        let jobs = tx.count("job/").await?;
        writer.put("job/1", client::Value::int(1)).await?;
        Ok(jobs)
    };
    let error = reader.transaction(body).await.unwrap_err();
    let detail = error.detail().unwrap();
    assert!(
        detail.code == "KV-TX-001" && detail.cause.contains("job/1") && detail.fix.contains("snapshot"),
        "{error:?}"
    );

    let snapshot = reader.snapshot().await.unwrap();
    writer.put("job/2", client::Value::int(1)).await.unwrap();
    assert_eq!(snapshot.list_keys("job/", None, 10).await.unwrap().keys.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn an_addition_needs_write_permission_for_its_key() {
    let ring = NodeWithUsers::start();
    let token = ring.add_user(&["till", "--write", "own/", "--read", "shared/"]);
    let kv = ring.connect(&token).await;
    let one = &client::Value::int(1);
    for (collection, key, is_allowed) in
        [(None, "shared/n", false), (Some("c"), "own/m", false), (None, "own/m", true)]
    {
        let body = |tx: client::Transaction| async move {
            tx.incr("own/n", one).await?;
            collection.map_or_else(|| tx.clone(), |name| tx.collection(name)).incr(key, one).await
        };
        let code = kv.transaction(body).await.err().map(|error| error.detail().unwrap().code.clone());
        assert_eq!(code.as_deref(), (!is_allowed).then_some("KV-ACC-003"), "{key}");
        assert_eq!(kv.get("own/n").await.unwrap().is_some(), is_allowed, "{key}");
    }
}
