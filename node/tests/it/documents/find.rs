//! Finds and indexes.

use super::{document, expect_at};
use crate::common::launch::{self, Requests, eventually, wait};
use client::{Client, Edit, Filter, Find, Value, v1};
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::time::Duration;

#[test]
fn the_command_finds_documents_of_every_form_in_both_key_spaces() {
    let node = launch::node();
    for space in [&[][..], &["--collection", "people"]] {
        let run = |args: &[&str], code, part: &str| expect_at(&node, &[args, space].concat(), code, part);
        run(&["put", "user/ann", "--json", r#"{"city": "Oslo", "age": 31}"#], 0, "");
        run(&["put", "user/bo", r#"{"city": "Oslo", "age": 30.5}"#], 0, "");
        run(&["put", "user/cy", "--json", r#"{"city": "Oslo", "age": "old"}"#], 0, "");
        run(&["put", "user/di", "Oslo"], 0, "");
        run(&["put", "other", "--json", r#"{"city": "Oslo", "age": 40}"#], 0, "");
        let find = ["find", "user/", "--where", r#"city == "Oslo" and age >= 30"#];
        assert_eq!(run(&find, 0, ""), "user/ann\nuser/bo\n");
        run(&[&find[..], &["--explain"]].concat(), 0, "read 4 keys without an index");

        run(&["index", "add", "age", "--prefix", "user/"], 0, "added");
        run(&["index", "list"], 0, "age\tuser/");
        let explained = || run(&[&find[..], &["--explain"]].concat(), 0, "user/ann\nuser/bo\n");
        wait("the index is used", || explained().contains("read 2 keys through the index of age"));
        run(&["index", "remove", "age", "--prefix", "user/"], 0, "removed");
        run(&["index", "remove", "age", "--prefix", "user/"], 3, "KV-FIND-003");
        wait("the index is gone", || explained().contains("without an index"));

        let bound = |text: &str| {
            run(&["find", "--where", "city == $c", "--bind", &format!("c={text}"), "--limit", "9"], 0, "")
        };
        assert!(bound("Oslo").starts_with("other\n") && !bound(r#"x" or city != ""#).contains("user/"));
        for (text, warns) in [("30", true), ("true", true), ("Oslo", false), ("007", false)] {
            assert_eq!(bound(text).contains("warning: $c is taken as the text"), warns, "{text}");
        }
        let quoted = run(&["find", "--where", "city == $c", "--bind-json", r#"c="30""#], 0, "");
        assert!(!quoted.contains("warning"), "{quoted}");
        let malformed = run(&["find", "--where", "city = Oslo"], 2, "KV-FIND-001");
        assert!(malformed.contains("character 6: city ▶= Oslo"), "{malformed}");
    }
    let body = json!({"prefix": "user/", "filter": {"expression": "age > $n", "parameters": {"n": 30.7}}});
    let found: Json =
        serde_json::from_str(&node.http("POST", "/kvnode/v1/documents/find", &[], &body.to_string()).body)
            .unwrap();
    assert_eq!(found["documents"][0]["value"], json!({"city": "Oslo", "age": 31}), "{found}");
}

/// The keys of all pages, and whether all came from an index.
async fn all_keys(
    kv: &Client,
    collection: Option<&str>,
    find: Find,
) -> Result<(Vec<String>, bool), client::Error> {
    let (mut next, mut keys, mut is_indexed) = (Some(find), Vec::new(), true);
    while let Some(find) = next {
        let page = match collection {
            Some(name) => kv.collection(name).find(&find).await?,
            None => kv.find(&find).await?,
        };
        keys.extend(page.documents.into_iter().map(|document| document.key));
        (next, is_indexed) = (page.next, is_indexed && page.plan.scans == 0);
    }
    Ok((keys, is_indexed))
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_are_ordered_and_complete_and_a_lost_quorum_is_an_error() {
    let [first, second, third] = launch::ring::<3>();
    let kv = Client::builder([first.endpoint()])
        .route_to_leader(false)
        .deadline(Duration::from_secs(3))
        .connect()
        .await
        .unwrap();
    for n in 0..200 {
        // A few are larger than a partition's share of a page.
        let (key, value) = (
            format!("d/{n:03}"),
            document(json!({"n": n % 5, "text": "x".repeat(if n % 50 == 0 { 900_000 } else { 9 })})),
        );
        kv.collection("c").edit(Edit::new().put(&key, &value)).await.unwrap();
        kv.put(&key, value).await.unwrap();
    }
    let expected: Vec<String> = (0..200).step_by(5).map(|n| format!("d/{n:03}")).collect();
    let find = Find::prefix("d/").filter(Filter::new("n == $n").bind("n", &Value::int(0))).limit(7);
    for collection in [None, Some("c")] {
        assert_eq!(all_keys(&kv, collection, find.clone()).await.unwrap(), (expected.clone(), false));
        let index = v1::Index {
            collection: collection.unwrap_or_default().into(),
            prefix: "d".into(),
            field: "n".into(),
        };
        assert!(!kv.add_index(&index).await.unwrap());
        eventually("all replicas use the index", async || {
            let (keys, is_indexed) = all_keys(&kv, collection, find.clone()).await.unwrap();
            assert_eq!(keys, expected);
            is_indexed
        })
        .await;
    }
    Node::kill(second).and(third.kill()).unwrap();
    assert!(all_keys(&kv, None, find).await.is_err());
}

#[test]
fn consuls_internal_records_are_not_found() {
    let node = launch::node();
    assert_eq!(node.http("PUT", "/v1/kv/app?flags=7", &[], r#"{"a": 1}"#).status, 200);
    assert_eq!(node.http("PUT", "/v1/session/create", &[], "{}").status, 200);
    assert_eq!(
        expect_at(&node, &["find", "--where", "z is empty", "--collection", "consul"], 0, ""),
        "app\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_work_for_one_value_is_bounded() {
    let node = launch::node();
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    kv.put("large", Value::string(&json!({"a": 1, "text": "x".repeat(1 << 20)}).to_string())).await.unwrap();
    let find = |comparisons| {
        Find::prefix("").keys_only().filter(Filter::new(&vec!["a == 1"; comparisons].join(" or ")))
    };
    assert_eq!(kv.find(&find(200)).await.unwrap().documents.len(), 1);
    let refused = kv.find(&find(300)).await.unwrap_err();
    assert!(
        refused.detail().unwrap().code == "KV-FIND-001" && refused.to_string().contains("large"),
        "{refused}"
    );
}
