//! Users that share Consul's keys and the registry: quotas, ownership, and the cost of their requests.

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait};
use harness::http::Response;
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

/// A node with the user `root`, and the users `web` and `db`, which may write their own prefixes of one collection.
struct Site {
    node: Node,
    tokens: BTreeMap<&'static str, String>,
    _folder: Folder,
}

impl Site {
    fn new(test: &str, collection: &str) -> Site {
        let folder = Folder::new(test);
        let users = [
            ("root", &["--write", "", "--administer"][..]),
            ("web", &["--collection", collection, "--write", "web/"]),
            ("db", &["--collection", collection, "--write", "db/"]),
        ];
        let tokens = users.map(|(name, flags)| {
            (name, folder.user(&[&["add", name], flags].concat()).lines().next().unwrap().to_owned())
        });
        let file = folder.path("users.toml").display().to_string();
        let node = launch::node_with(&["--users", &file, "--max-memory", "64MiB"]);
        Site { node, tokens: tokens.into(), _folder: folder }
    }

    fn call(&self, user: &str, method: &str, path: &str, body: Json) -> Response {
        let bearer = format!("Bearer {}", self.tokens[user]);
        self.node.http(method, path, &[("authorization", &bearer)], &body.to_string())
    }

    fn put(&self, user: &str, route: &str, body: Json) -> Response {
        self.call(user, "PUT", &format!("/v1/{route}"), body)
    }

    fn native(&self, user: &str, route: &str, body: Json) -> Response {
        self.call(user, "POST", &format!("/kvnode/v1/collections/{route}"), body)
    }

    fn set_quota(&self, collection: &str, bytes: usize) {
        ok(self.native("root", "set_quota", json!({ "collection": collection, "quota_bytes": bytes })));
    }

    fn session(&self, settings: Json) -> String {
        ok(self.put("web", "session/create", settings))["ID"].as_str().unwrap().to_owned()
    }

    fn records(&self, prefix: &str) -> Vec<Json> {
        let range = json!({ "collection": "consul", "span": { "prefix": prefix } });
        ok(self.native("root", "range", range))["items"].as_array().cloned().unwrap_or_default()
    }
}

#[track_caller]
fn ok(response: Response) -> Json {
    assert_eq!(response.status, 200, "{response:?}");
    serde_json::from_str(&response.body).unwrap_or_default()
}

#[test]
fn no_other_user_can_revoke_a_lease_of_a_session_without_locks() {
    let site = Site::new("consul-guard", "consul");
    let id = site.session(Json::Null);
    ok(site.put("web", &format!("kv/web/a?acquire={id}"), Json::Null));
    let records = site.records("web/a\0");
    ok(site.put("web", &format!("kv/web/a?release={id}"), Json::Null));
    for record in &records[..2] {
        let revoke = json!({ "collection": "consul", "lease": record["lease"] });
        assert_eq!(site.native("db", "revoke", revoke).status, 403, "{record}");
    }
    ok(site.put("web", &format!("session/renew/{id}"), Json::Null));
}

#[test]
fn a_quota_refuses_growth_but_neither_a_release_nor_the_end_of_a_lock_delay() {
    let site = Site::new("consul-release", "consul");
    let id = site.session(json!({ "LockDelay": "100ms" }));
    for key in ["a", "b"] {
        ok(site.put("web", &format!("kv/web/{key}?acquire={id}"), Json::Null));
    }
    site.set_quota("consul", 1);
    let release = |value| site.put("web", &format!("kv/web/a?release={id}"), value);
    assert_eq!(release(json!("x".repeat(1000))).status, 507);
    assert_eq!(ok(release(Json::Null)), true);
    assert_eq!(site.put("web", &format!("kv/web/a?acquire={id}"), Json::Null).status, 507);
    ok(site.put("web", &format!("session/destroy/{id}"), Json::Null));
    wait("no record has a lease", || site.records("").iter().all(|record| record["lease"] == "0"));
}

#[test]
fn a_blocking_query_of_a_large_folder_consults_the_history_instead_of_counting_its_keys() {
    let site = Site::new("consul-folder", "consul");
    for batch in 0..11 {
        let set = |i| json!({ "KV": { "Verb": "set", "Key": format!("web/dir/{batch}-{i}") } });
        ok(site.put("web", "txn", (0..100).map(set).collect()));
    }
    let index_after = |index: u64| {
        let path = format!("/v1/kv/web/?keys&separator=/&wait=1ms&index={index}");
        super::index(&site.call("web", "GET", &path, Json::Null))
    };
    let index = index_after(0);
    ok(site.put("db", "kv/db/a", Json::Null));
    assert_eq!(index_after(index), index);
    // A count would not notice this key.
    ok(site.put("web", "kv/web/a", Json::Null));
    ok(site.call("web", "DELETE", "/v1/kv/web/a", Json::Null));
    assert!(index_after(index) > index);
}
