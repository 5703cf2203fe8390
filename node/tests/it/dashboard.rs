//! The JSON API behind the dashboard's pages of keys, leases, locks and services.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod collections;

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, kvnode};
use harness::http::Headers;
use harness::process::Node;
use serde_json::{Value as Json, json};

/// Requests to one node, with some headers.
struct Page<'a>(&'a Node, Headers<'a>);

impl Page<'_> {
    fn post(&self, path: &str, body: Json) -> (u16, String) {
        let headers = [self.1, &[("content-type", "application/json")]].concat();
        let response = self.0.http("POST", path, &headers, &body.to_string());
        (response.status, response.body)
    }

    fn ask(&self, verb: &str, body: Json) -> (u16, Json) {
        let (status, body) = self.post(&format!("/ui/api/{verb}"), body);
        (status, serde_json::from_str(&body).unwrap())
    }

    fn ok(&self, verb: &str, body: Json) -> Json {
        let (status, answer) = self.ask(verb, body);
        assert_eq!(status, 200, "{verb}: {answer}");
        answer
    }

    fn add(&self, collection: &str, key: &str, ttl_seconds: Option<u32>) {
        let verb = if collection.is_empty() { "put" } else { "collections/put" };
        let value = text("v");
        self.ok(verb, json!({ "collection": collection, "key": key, "if": "absent", "value": value, "ttl_seconds": ttl_seconds }));
    }

    /// The names on all pages of a list.
    fn all(&self, verb: &str, mut body: Json, list: &str, name: &str) -> Vec<String> {
        let mut names = Vec::new();
        loop {
            let page = self.ok(verb, body.clone());
            names.extend(
                page[list].as_array().unwrap().iter().map(|item| item[name].as_str().unwrap().to_owned()),
            );
            if page["next"].is_null() {
                return names;
            }
            body["from"] = page["next"].clone();
        }
    }
}

fn text(text: &str) -> Json {
    json!({ "type": "string", "text": text })
}

#[test]
fn a_save_keeps_the_ttl_or_lease_and_checks_the_version() {
    let node = launch::node();
    let page = Page(&node, &[]);
    for (collection, get, put) in [("", "get", "put"), ("jobs", "collections/value", "collections/put")] {
        page.add(collection, "k", Some(3600));
        let read = || page.ok(get, json!({ "collection": collection, "key": "k" }));
        let before = read();
        let mut save =
            json!({ "collection": collection, "key": "k", "if": before["version"], "value": text("w") });
        page.ok(put, save.clone());
        let after = read();
        assert_eq!((&after["value"]["text"], &after["lease"]), (&json!("w"), &before["lease"]));
        assert!((3_000_000..=3_601_000).contains(&after["ttl_milliseconds"].as_u64().unwrap()), "{after}");

        save["ttl_seconds"] = json!(600);
        let (status, refusal) = page.ask(put, save.clone());
        assert_eq!((status, &refusal["present"]["version"]), (409, &after["version"]), "{refusal}");

        (save["if"], save["ttl_seconds"]) = (after["version"].clone(), Json::Null);
        page.ok(put, save);
        assert!(read()["ttl_milliseconds"].is_null());
    }
    let leases = page.ok("collections/leases", json!({ "collection": "jobs" }));
    assert_eq!(leases["count"], 0, "neither the removed TTL nor the refused save left a lease: {leases}");
    let delete = |version| {
        page.ask("collections/delete", json!({ "collection": "jobs", "key": "k", "if": version })).0
    };
    let version =
        page.ok("collections/value", json!({ "collection": "jobs", "key": "k" }))["version"].clone();
    assert_eq!([delete(Json::Null), delete(json!("999999")), delete(version)], [400, 409, 200]);
}

#[test]
fn pages_list_every_key_folder_and_lease_once() {
    let node = launch::node();
    let page = Page(&node, &[]);
    let keys = ["a", "a/1", "a/2/x", "a/2/y", "a/2/z", "a/20", "a/3/x", "b/1"];
    for key in keys {
        page.add("", key, None);
        page.add("c", key, None);
    }
    for verb in ["browse", "collections/keys"] {
        let body = json!({ "collection": "c", "prefix": "a/", "keys_max": 2 });
        assert_eq!(page.all(verb, body, "keys", "key"), keys[1..7]);
    }
    for keys_max in 1..5 {
        let body = json!({ "collection": "c", "prefix": "a/", "keys_max": keys_max, "folders": true });
        for verb in ["browse", "collections/keys"] {
            assert_eq!(page.all(verb, body.clone(), "keys", "key"), ["a/1", "a/2/", "a/20", "a/3/"]);
        }
    }
    (0..60).for_each(|i| page.add("c", &format!("leased/{i}"), Some(600)));
    let leases = page.all("collections/leases", json!({ "collection": "c" }), "leases", "lease");
    assert_eq!((leases.len(), std::collections::BTreeSet::from_iter(&leases).len()), (60, 60));
}

#[test]
fn a_folder_of_plain_keys_is_skipped_and_listed_once() {
    let node = launch::node();
    let page = Page(&node, &[]);
    // One page could not read through so many, two at a time.
    (0..80).for_each(|i| page.add("", &format!("a/{i}"), None));
    let longest = format!("{}/", "c".repeat(config::Settings::default().core.key_bytes_max - 1));
    for key in ["a/", "a/\u{10ffff}", "a/\u{10ffff}1", "a/\u{10ffff}2", "a0", &longest, "d//", "é/1"] {
        page.add("", key, None);
    }
    let first = page.ok("browse", json!({ "folders": true, "keys_max": 2 }));
    assert_eq!([&first["keys"][0]["key"], &first["keys"][1]["key"]], ["a/", "a0"]);
    for keys_max in [1, 2, 100] {
        let all = page.all("browse", json!({ "folders": true, "keys_max": keys_max }), "keys", "key");
        assert_eq!(all, ["a/", "a0", &longest, "d/", "é/"]);
    }
}

#[test]
fn hosts_are_paged_with_the_failing_ones_first() {
    let node = launch::node();
    for i in 0..55 {
        let check = json!({ "Name": "disk", "Status": if i == 54 { "critical" } else { "passing" } });
        let host =
            json!({ "Node": format!("host-{i:02}"), "Address": format!("127.0.1.{i}"), "Check": check });
        assert_eq!(node.http("PUT", "/v1/catalog/register", &[], &host.to_string()).status, 200);
    }
    let names = |prefix| {
        Page(&node, &[]).all("collections/services/hosts", json!({ "prefix": prefix }), "items", "name")
    };
    assert_eq!(names(""), Vec::from_iter([54].into_iter().chain(0..54).map(|i| format!("host-{i:02}"))));
    assert_eq!(names("127.0.1.7"), ["host-07"]);
}

#[test]
fn locks_are_listed_in_queue_order_and_a_revocation_passes_one_on() {
    let node = launch::node();
    let page = Page(&node, &[]);
    let queue = |name: &str, lease: u8| {
        use base64::Engine;
        let key = base64::engine::general_purpose::STANDARD.encode(format!("{name}/{lease:x}"));
        page.post("/v3/lease/grant", json!({ "ID": lease, "TTL": 600 }));
        assert_eq!(page.post("/v3/kv/put", json!({ "key": key, "lease": lease })).0, 200);
    };
    [0xc, 0xa, 0xb].into_iter().for_each(|lease| queue("job", lease));
    (0..25).for_each(|i| queue(&format!("other-{i:02}"), 0xd));
    page.add("etcd", "no-lock/1", Some(600));
    assert_eq!(page.all("collections/locks", json!({ "collection": "etcd" }), "locks", "name").len(), 26);
    let job =
        || page.ok("collections/locks", json!({ "collection": "etcd", "prefix": "job" }))["locks"][0].clone();
    let order =
        |lock: Json| json!([lock["holder"]["lease"], lock["waiters"][0]["lease"], lock["waiters_count"]]);
    assert_eq!(order(job()), json!(["c", "a", 2]));
    page.ok("collections/revoke", json!({ "collection": "etcd", "lease": "c" }));
    assert_eq!(order(job()), json!(["a", "b", 1]));
}

#[test]
fn a_user_sees_only_what_it_may_read_and_revokes_only_what_it_may_write() {
    let folder = Folder::new("dashboard");
    let file = folder.path("users.toml");
    let file = file.to_str().unwrap();
    let bearer = |args: &[&str]| {
        let token = kvnode().args(["user", "--users", file, "add"]).args(args).output().unwrap().stdout;
        format!("Bearer {}", String::from_utf8(token).unwrap().trim())
    };
    let (root, reader) = (bearer(&["root", "--write", ""]), bearer(&["reader", "--read", "public"]));
    let grant = ["user", "--users", file, "grant", "reader", "--collection", "public", "--read", ""];
    assert!(kvnode().args(grant).output().unwrap().status.success());
    let node = launch::node_with(&["--users", file]);
    let (root, reader) = ([("authorization", &*root)], [("authorization", &*reader)]);
    let elsewhere = [root[0], ("origin", "http://other.example")];
    let (root, reader, elsewhere) = (Page(&node, &root), Page(&node, &reader), Page(&node, &elsewhere));
    for name in ["public", "secret"] {
        root.add("", name, None);
        root.add(name, "k", Some(600));
    }
    assert_eq!(reader.all("browse", json!({}), "keys", "key"), ["public"]);
    root.add("", "hidden/1", None);
    assert_eq!(reader.all("browse", json!({ "folders": true }), "keys", "key"), ["public"]);
    assert_eq!(reader.all("collections", json!({}), "collections", "name"), ["public"]);
    for view in [
        "keys",
        "value",
        "previews",
        "leases",
        "lease",
        "locks",
        "services",
        "services/summary",
        "services/hosts",
        "changes",
    ] {
        let body = json!({ "collection": "secret", "key": "k", "lease": "1", "after": "1", "keys": [{ "key": "k" }], "or_stale": true });
        assert_eq!(reader.ask(&format!("collections/{view}"), body).0, 403, "{view}");
    }
    assert_eq!(reader.ask("previews", json!({ "keys": [{ "key": "secret" }] })).0, 403);
    let found = reader.ok("collections/value", json!({ "collection": "public", "key": "k" }));
    let change = json!({ "collection": "public", "key": "k", "if": found["version"], "value": text("w"), "lease": found["lease"] });
    for verb in ["collections/put", "collections/delete", "collections/revoke"] {
        assert_eq!(reader.ask(verb, change.clone()).1["error"]["code"], "KV-ACC-003", "{verb}");
        assert_eq!(elsewhere.ask(verb, change.clone()).1["error"]["code"], "KV-ACC-001", "{verb}");
    }
    root.ok("collections/revoke", change);
}

#[test]
#[ignore = "slow"]
fn without_a_quorum_a_page_gets_labelled_stale_data() {
    let [node, second, third] = launch::ring();
    let page = Page(&node, &[]);
    page.add("", "web/127.0.0.1:80", None);
    page.add("services", "web/127.0.0.1:80", Some(600));
    let body = json!({ "collection": "services", "key": "web/127.0.0.1:80", "or_stale": true });
    let views = [
        ("get", "/value/text"),
        ("browse", "/keys/0"),
        ("collections/keys", "/keys/0"),
        ("collections/value", "/value/text"),
        ("collections/leases", "/leases/0"),
        ("collections/services", "/services/0"),
    ];
    for key in [&["get", "web/127.0.0.1:80"][..], &["get", "web/127.0.0.1:80", "--collection", "services"]] {
        launch::wait("the replica has the key", || node.run_cli(&[key, &["--stale"]].concat()).0 == Some(0));
    }
    drop((second, third));
    for (verb, found) in views {
        let answer = page.ok(verb, body.clone());
        assert!(answer["stale"].is_object() && answer.pointer(found).is_some(), "{verb}: {answer}");
    }
}

#[test]
#[ignore = "slow"]
fn long_keys_make_pages_shorter_instead_of_larger() {
    let node = launch::node();
    let page = Page(&node, &[]);
    for lease in 1..=30 {
        let name = format!("{lease:02}{}", "x".repeat(60_000));
        page.post(
            "/kvnode/v1/collections/grant",
            json!({ "collection": "c", "lease": lease, "ttl_seconds": 600 }),
        );
        page.post("/kvnode/v1/collections/lock", json!({ "collection": "c", "lease": lease, "name": name }));
        page.add(&name, "k", None);
    }
    for (list, name) in [("keys", "key"), ("leases", "lease"), ("locks", "name")] {
        let (verb, body) = (format!("collections/{list}"), json!({ "collection": "c" }));
        assert!(page.ok(&verb, body.clone()).to_string().len() < 1 << 20, "{verb}");
        assert_eq!(page.all(&verb, body, list, name).len(), 30, "{verb}");
    }
    let collections = page.ok("collections", json!({}));
    assert!(collections["whole"] == false && collections.to_string().len() < 1 << 20);
}

#[test]
fn a_large_value_is_cut_off_and_a_huge_integer_is_not_converted_to_decimal() {
    let node = launch::node();
    let page = Page(&node, &[]);
    let long = "€".repeat(100_000);
    for (value, start) in [
        (json!({ "$hex": "f".repeat(300_000) }), r#"{"$hex":"fff"#),
        (json!({ "$bytes": "AAH/".repeat(100_000) }), "AAH/"),
        (json!([long]), "[\"€"),
        (json!(long), "€"),
    ] {
        assert_eq!(page.post("/kvnode/v1/kv/put", json!({ "key": "k", "value": value })).0, 200);
        let shown = page.ok("get", json!({ "key": "k" }))["value"].take();
        let text = shown["text"].as_str().unwrap();
        assert!(text.starts_with(start) && shown["whole"] == false, "{start}");
        assert!((255 << 10..=256 << 10).contains(&text.len()), "{start}: {}", text.len());
    }
}

/// The value of a series on `/metrics`, and the whole page.
fn scrape(page: &Page<'_>, series: &str) -> (Option<f64>, String) {
    let response = page.0.http("GET", "/metrics", page.1, "");
    assert_eq!(response.status, 200, "{}", response.body);
    let value =
        response.body.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok());
    (value, response.body)
}

#[test]
fn only_an_administrator_changes_a_collection_and_only_a_monitor_scrapes_its_name() {
    let folder = Folder::new("dashboard-admin");
    let file = folder.path("users.toml");
    let file = file.to_str().unwrap();
    let bearer = |args: &[&str]| {
        let token = kvnode().args(["user", "--users", file, "add"]).args(args).output().unwrap().stdout;
        format!("Bearer {}", String::from_utf8(token).unwrap().trim())
    };
    let tokens = [
        bearer(&["root", "--write", "", "--administer"]),
        bearer(&["tenant", "--collection", "blue", "--write", ""]),
        bearer(&["prometheus", "--monitor"]),
        "Bearer wrong".to_owned(),
    ];
    let node = launch::node_with(&["--users", file]);
    let headers = tokens.each_ref().map(|token| [("authorization", token.as_str())]);
    let [root, tenant, monitor, stranger] = headers.each_ref().map(|headers| Page(&node, headers));
    for verb in ["users", "roles"] {
        assert_eq!(
            [&root, &tenant, &monitor, &stranger].map(|page| page.ask(verb, json!({})).0),
            [200, 403, 403, 401]
        );
    }
    assert_eq!(root.all("users", json!({}), "items", "name"), ["prometheus", "root", "tenant"]);
    assert!(!root.ok("users", json!({})).to_string().contains("sha256"));
    root.add("blue", "k", None);
    root.add("salaries", "k", None);
    let blue = json!({ "collection": "blue", "quota_bytes": 1 });
    for path in ["quota", "drop", "backup?collection=blue"] {
        assert_eq!(tenant.ask(&format!("collections/{path}"), blue.clone()).0, 403, "{path}");
    }
    assert_eq!(tenant.ask("collections", json!({ "collection": "salaries" })).0, 403);
    root.ok("collections/quota", blue.clone());
    for bad in [json!({ "collection": "blue" }), json!({ "collection": "blue", "quota_bytes": -1 })] {
        assert_eq!(root.ask("collections/quota", bad).0, 400);
    }
    root.ok("collections/quota", json!({ "collection": "blue", "quota_keys": 5 }));
    for (page, is_admin) in [(&root, true), (&tenant, false)] {
        let chosen = &page.ok("collections", blue.clone())["chosen"];
        assert_eq!(chosen["summary"]["quota_keys"], 5);
        assert_eq!(chosen["summary"]["is_at_quota"], true);
        assert_eq!(chosen["may_administer"], is_admin);
        assert_eq!(chosen["summary"]["leader"].is_object(), is_admin);
    }
    assert_eq!(root.all("collections", json!({ "prefix": "s" }), "collections", "name"), ["salaries"]);

    assert_eq!(scrape(&monitor, r#"kvnode_collection_quota_bytes{collection="blue"}"#).0, Some(1.0));
    for page in [&tenant, &stranger, &Page(&node, &[])] {
        let (used, text) = scrape(page, "kvnode_collections_quota_used_ratio");
        assert!(used.unwrap() >= 1.0 && !text.contains("blue") && !text.contains("salaries"), "{text}");
        assert_eq!(scrape(page, r#"kvnode_collections_omitted{series="size"}"#).0, Some(2.0));
    }
    root.ok("collections/drop", blue);
    assert_eq!(root.all("collections", json!({}), "collections", "name"), ["salaries"]);
}

#[test]
#[ignore = "slow"]
fn metrics_keep_the_collections_with_a_quota_and_the_largest_and_count_the_rest() {
    let node = launch::node();
    let page = Page(&node, &[]);
    for number in 0..210 {
        page.add(&format!("c{number:03}"), "key", None);
    }
    page.add("c209", "second", None);
    for name in ["a\"b\\n{le=", "line\nbreak", &"long".repeat(100)] {
        page.ok("collections/quota", json!({ "collection": name, "quota_bytes": 1000 }));
    }
    let (omitted, text) = scrape(&page, r#"kvnode_collections_omitted{series="size"}"#);
    assert_eq!((omitted, text.matches("\nkvnode_collection_keys{").count()), (Some(13.0), 200));
    assert!(text.contains("\nkvnode_collection_keys{collection=\"c209\"} 2\n"), "{text}");
    assert!(text.contains(r#"kvnode_collection_quota_bytes{collection="a\"b\\n{le="} 1000"#), "{text}");
    launch::wait("a rate is exported", || {
        page.ok("collections/keys", json!({ "collection": "c000" }));
        scrape(&page, r#"kvnode_collection_operations_per_second{collection="c000"}"#)
            .0
            .is_some_and(|r| r > 0.0)
    });
}

/// The data of the first event of this name.
fn event(node: &Node, path: &str, name: &str) -> Json {
    let (events, _) = harness::http::events(node.client_addr(), path, &[name]).unwrap();
    serde_json::from_str(&events[0]).unwrap()
}

#[test]
fn the_picture_gets_shares_leaders_successors_and_all_members_transfers() {
    let nodes: [Node; 4] = launch::ring();
    let node = &nodes[0];
    let mut members = event(node, "/events", "state")["members"].as_array().unwrap().clone();
    members.sort_by_key(|m| m["end"].to_string());
    let own = members.iter().position(|m| m["is_self"] == true).unwrap();
    members.rotate_left(own);
    let clockwise: Json = members[1..].iter().map(|m| m["node"].clone()).collect();
    let chord = launch::wait_for("Chord has converged, and every partition has a leader", || {
        let chord = event(node, "/events?chord", "chord");
        let is_led = chord["leaders"].as_array().unwrap().iter().all(|i| i.as_u64().is_some_and(|i| i < 4));
        let held: Vec<u64> =
            chord["holders"].as_array().unwrap().iter().map(|h| h["partitions"].as_u64().unwrap()).collect();
        let is_placed = held.len() == 4
            && held.iter().sum::<u64>()
                == 3 * u64::try_from(chord["leaders"].as_array().unwrap().len()).unwrap();
        if is_led && is_placed && chord["successors"] == clockwise {
            Ok(chord)
        } else {
            Err(chord.to_string())
        }
    });
    assert_eq!(chord["fingers"], json!([]));
    assert!(event(node, "/events", "ring")["pieces"].is_array(), "programs still get the ranges");
    launch::wait("every member has told its transfers", || {
        let survey: Json =
            serde_json::from_str(&node.http("GET", "/ui/api/transfers", &[], "").body).unwrap();
        survey == json!({ "transfers": [], "members_unknown": 0 })
    });
}

#[test]
#[ignore = "slow"]
fn in_an_outage_the_shares_stay_with_the_nodes_that_hold_the_replicas() {
    let nodes: [Node; 4] = launch::ring();
    let holders = |node: &Node| event(node, "/events?chord", "chord")["holders"].clone();
    launch::wait_fully_replicated(&nodes);
    launch::wait("every partition is in place", || {
        nodes.iter().all(|node| crate::routing::count(node, "kvnode_partitions_misplaced", "") == 0)
    });
    let before = launch::wait_for("all nodes agree on the shares", || {
        let all = nodes.each_ref().map(holders);
        let is_settled = all[0].as_array().unwrap().len() == 4 && all.iter().all(|other| *other == all[0]);
        if is_settled { Ok(all[0].clone()) } else { Err(format!("{all:?}")) }
    });
    nodes[0].wait_fully_replicated().unwrap();
    // A node learns the members of the partitions that it does not hold by gossip, and records them once a
    // second.
    std::thread::sleep(std::time::Duration::from_secs(2));
    nodes[1..].iter().for_each(|node| node.signal("STOP").unwrap());
    launch::wait("the others are declared dead", || {
        let state = event(&nodes[0], "/events?chord", "state");
        state["members"].as_array().unwrap().iter().filter(|m| m["state"] == "dead").count() == 3
    });
    assert_eq!(holders(&nodes[0]), before);
}
