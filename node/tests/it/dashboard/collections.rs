//! Collections in the metrics and on the pages: conflicts, hot keys, watchers, sizes, locks and values.

use super::{Page, event, scrape, text};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait_for};
use crate::common::rooted::ROOT_TOKEN;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Client, Span, Start};
use serde_json::{Value as Json, json};

impl Page<'_> {
    /// Calls a JSON route of the native API.
    fn call(&self, route: &str, body: Json) -> Json {
        let (status, answer) = self.post(&format!("/kvnode/v1/{route}"), body);
        assert_eq!(status, 200, "{route}: {answer}");
        serde_json::from_str(&answer).unwrap()
    }

    /// Commits a put to a key of `jobs`, with these further fields. Returns whether it has committed.
    fn commit(&self, id: u8, key: &str, mut body: Json) -> bool {
        body["point"] = self.call("transactions/point", json!({ "collection": "jobs" }))["point"].clone();
        body["commit_id"] = json!(STANDARD.encode([id; 16]));
        body["collection"] = json!("jobs");
        body["edit"] = json!({ "then": [{ "put": { "key": key, "value": "v" } }] });
        self.call("transactions/commit", body)["committed"] == true
    }

    fn activity(&self) -> Json {
        serde_json::from_str(&self.0.http("GET", "/ui/api/transactions", self.1, "").body).unwrap()
    }

    fn metric(&self, series: &str) -> Json {
        let (value, page) = scrape(self, series);
        json!(value.unwrap_or_else(|| panic!("no {series} in {page}")))
    }

    /// Writes keys that sort before `leader`.
    fn fill(&self, collection: &str, count: usize, value: &str) {
        let put = |i| json!({ "put": { "key": format!("job/{i:06}"), "value": value } });
        for first in (0..count).step_by(500) {
            let then: Json = (first..count.min(first + 500)).map(put).collect();
            self.call("collections/edit", json!({ "collection": collection, "then": then }));
        }
    }
}

fn hot_key<'a>(activity: &'a Json, collection: &str, key: &str) -> Option<&'a Json> {
    activity["hot_keys"].as_array().unwrap().iter().find(|k| k["collection"] == collection && k["key"] == key)
}

#[test]
fn conflicts_lost_guards_and_failed_comparisons_of_collections_are_counted() {
    let node = launch::node();
    let page = Page(&node, &[]);
    assert!(page.commit(1, "k", json!({})));
    assert!(!page.commit(2, "k", json!({ "reads": [{ "key": "k", "changed": 0 }] })));
    assert!(!page.commit(3, "k", json!({ "holding": [{ "lease": 77 }] })));

    let key = STANDARD.encode("contested");
    let (put, get) =
        (json!([{ "request_put": { "key": key } }]), json!([{ "request_range": { "key": key } }]));
    let compare = json!([{ "key": key, "target": "VERSION", "result": "EQUAL", "version": 9 }]);
    // Only the first is kept from writing.
    for (success, failure) in [(&put, &get), (&get, &get), (&put, &put)] {
        let txn = json!({ "compare": compare, "success": success, "failure": failure });
        assert_eq!(page.post("/v3/kv/txn", txn).0, 200);
    }
    for reason in ["conflict", "guard_lost", "comparison"] {
        assert_eq!(page.metric(&format!("kvnode_aborts_total{{reason=\"{reason}\"}}")), 1.0, "{reason}");
    }
    assert_eq!(
        page.metric("kvnode_operation_duration_seconds_count{operation=\"transaction\"}"),
        3.0,
        "points are left out"
    );
    assert_eq!(page.metric("kvnode_operations_total{operation=\"change\",outcome=\"refused\"}"), 0.0);
    let activity = page.activity();
    for (collection, key) in [("jobs", "k"), ("etcd", "contested")] {
        let conflicts = hot_key(&activity, collection, key).and_then(|k| k["conflicts"].as_f64());
        assert!(conflicts.is_some_and(|n| n > 0.0 && n <= 1.0), "{key}: {activity}");
    }
}

#[test]
fn every_node_shows_the_keys_of_a_collection_by_the_permissions_inside_it() {
    let folder = Folder::new("dashboard");
    let nodes = folder.rooted_ring::<2>(&[]);
    let add =
        |line: &str| format!("Bearer {}", folder.root(&nodes[0], &format!("user add {line} --monitor")).ok());
    let (root, inside, plain) = (
        format!("Bearer {ROOT_TOKEN}"),
        add("inside --collection jobs --read own/"),
        // `job` is a prefix of the collection's name, but covers only plain keys.
        add("plain --read own/ --read job"),
    );
    let [root, inside, plain] = [&root, &inside, &plain].map(|bearer| [("authorization", bearer.as_str())]);
    let writer = Page(&nodes[0], &root);
    assert!(writer.commit(1, "own/1", json!({})) && writer.commit(2, "hidden", json!({})));
    writer.call("collections/range", json!({ "collection": "jobs", "span": { "key": "own/read" } }));
    for node in &nodes {
        wait_for("the node has the report and the users", || {
            let all = Page(node, &root).activity();
            let knows_users =
                [&inside, &plain].iter().all(|user| Page(node, *user).activity()["error"].is_null());
            let has_keys = ["hidden", "own/read"].iter().all(|key| hot_key(&all, "jobs", key).is_some());
            if knows_users && has_keys { Ok(()) } else { Err(all.to_string()) }
        });
        let seen = Page(node, &inside).activity();
        assert!(hot_key(&seen, "jobs", "own/1").is_some() && !seen.to_string().contains("hidden"), "{seen}");
        let part = &seen["transactions"][0]["collection"];
        assert_eq!(
            (&part["name"], &part["keys"]),
            (&json!("jobs"), &json!([{ "key": "own/1", "written": true }]))
        );
        let seen = Page(node, &plain).activity();
        assert_eq!((&seen["transactions"], &seen["hot_keys"]), (&json!([]), &json!([])));
    }
}

#[test]
fn watchers_of_both_kinds_are_counted_until_they_end() {
    let node = launch::node();
    let page = Page(&node, &[]);
    let counts = || {
        json!(["plain", "collection"].map(|kind| page.metric(&format!("kvnode_watchers{{kind=\"{kind}\"}}"))))
    };
    assert_eq!(counts(), json!([0.0, 0.0]));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let watches = runtime.block_on(async {
        let client = Client::builder([node.endpoint()]).connect().await.unwrap();
        let jobs = client.collection("jobs");
        let plain = client.watch_keys("", None, Start::Now).await.unwrap();
        (
            jobs.watch(Span::all(), None).await.unwrap(),
            jobs.watch(Span::prefix("a"), None).await.unwrap(),
            plain,
        )
    });
    assert_eq!(counts(), json!([1.0, 2.0]));
    assert_eq!(page.activity()["watchers"], json!({ "plain": 1, "collections": 2 }));
    assert_eq!(page.activity()["change_watches"], json!({ "lag_ms": 0, "lost": 0, "gaps": 0 }));
    drop((watches, runtime));
    launch::wait("the watches have ended", || counts() == json!([0.0, 0.0]));
}

#[test]
fn a_collection_has_the_size_by_which_its_node_grows() {
    let node = launch::node();
    let page = Page(&node, &[]);
    let node_bytes = || scrape(&page, "kvnode_memory_class_bytes{class=\"data\"}").0.unwrap();
    for (name, count, value_bytes) in [("small", 5000, 8), ("medium", 3000, 200), ("large", 500, 2000)] {
        let before = node_bytes();
        page.fill(name, count, &"v".repeat(value_bytes));
        let shown = page.ok("collections", json!({ "prefix": name }))["collections"][0]["data_memory_bytes"]
            .as_f64()
            .unwrap();
        let grown = node_bytes() - before;
        assert!(
            (0.9..1.1).contains(&(shown / grown)),
            "{name}: {shown} is shown, and the node grew by {grown}"
        );
    }
    wait_for("the pages get that figure for the node", || {
        let shown = event(&node, "/events", "state")["members"][0]["data_bytes"].as_f64().unwrap();
        if (0.99..1.01).contains(&(shown / node_bytes())) { Ok(()) } else { Err(shown.to_string()) }
    });
}

#[test]
fn a_lock_is_found_behind_more_keys_than_one_page_scans() {
    let node = launch::node();
    let page = Page(&node, &[]);
    page.fill("etcd", 20_500, "v");
    page.post("/v3/lease/grant", json!({ "ID": 10, "TTL": 600 }));
    assert_eq!(page.post("/v3/kv/put", json!({ "key": STANDARD.encode("leader/a"), "lease": 10 })).0, 200);
    let locks = page.ok("collections/locks", json!({ "collection": "etcd" }));
    assert_eq!((&locks["locks"][0]["name"], &locks["next"]), (&json!("leader"), &Json::Null), "{locks}");
    let others = page.ok("collections/locks", json!({ "collection": "etcd", "prefix": "job" }));
    assert_eq!((&others["locks"], &others["next"]), (&json!([]), &Json::Null));
}

#[test]
fn previews_have_the_beginning_of_each_value_and_read_a_bounded_amount() {
    let node = launch::node();
    let page = Page(&node, &[]);
    for (collection, route) in [("", ""), ("jobs", "collections/")] {
        page.add(collection, "short", None);
        let long = json!({ "collection": collection, "key": "long", "if": "absent", "value": text(&"x".repeat(500_000)) });
        page.ok(&format!("{route}put"), long);
        let ask = |keys: &[&str]| {
            let keys: Json = keys.iter().map(|key| json!({ "key": key })).collect();
            page.ask(&format!("{route}previews"), json!({ "collection": collection, "keys": keys }))
        };
        let values = &ask(&["short", "missing", "long"]).1["values"];
        assert_eq!(
            (&values[0]["text"], &values[1], &values[2]["whole"]),
            (&json!("v"), &Json::Null, &json!(false))
        );
        assert_eq!(ask(&["long"; 100]).1["values"].as_array().unwrap().len(), 5);
        assert_eq!(ask(&["short"; 101]).0, 400);
    }
}
