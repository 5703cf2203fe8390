//! Users that share Consul's keys and the registry: quotas, ownership, and the cost of their requests.

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait};
use harness::http::Response;
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

/// A node with the user `root`, and the users `web` and `db`, which may write their own prefixes of one
/// collection.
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

    fn register(&self, user: &str, port: usize, tags: usize) -> Response {
        let (id, tags) = (format!("{user}{port}"), vec!["t"; tags]);
        let body = json!({ "Name": user, "ID": id, "Port": port, "Tags": tags, "Check": { "TTL": "1h" } });
        self.put(user, "agent/service/register", body)
    }

    fn report(&self, user: &str, port: usize, value: &str) -> Response {
        let put = json!({ "key": format!("catalog/report/{user}/10.2.1.7:{port}"), "value": value });
        self.native(user, "edit", json!({ "collection": "kvnode/registry", "then": [{ "put": put }] }))
    }

    /// Like [`Site::report`], in a commit.
    fn commit_report(&self, user: &str, port: usize, value: &str) -> Response {
        let registry = "kvnode/registry";
        let point = ok(self.call(
            user,
            "POST",
            "/kvnode/v1/transactions/point",
            json!({ "collection": registry }),
        ))["point"]
            .take();
        let put =
            json!({ "put": { "key": format!("catalog/report/{user}/10.2.1.7:{port}"), "value": value } });
        let (id, operations) =
            (crate::commits::id(port.try_into().unwrap()), json!([{ "item": { "operation": put } }]));
        let commit =
            json!({ "commit_id": id, "point": point, "collection": registry, "operations": operations });
        self.call(user, "POST", "/kvnode/v1/transactions/commit", commit)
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
    // A count would not notice this key.
    let put_and_delete = || {
        ok(site.put("web", "kv/web/a", Json::Null));
        ok(site.call("web", "DELETE", "/v1/kv/web/a", Json::Null));
    };
    // The node remembers changes only from its first query of a range.
    let forgotten = super::index(&site.call("web", "GET", "/v1/kv/web/a", Json::Null));
    put_and_delete();
    let index = index_after(forgotten);
    assert!(index > forgotten);
    ok(site.put("db", "kv/db/a", Json::Null));
    assert_eq!(index_after(index), index);
    put_and_delete();
    assert!(index_after(index) > index);
}

/// Repeats a write until it is refused with this code.
#[track_caller]
fn fill(code: &str, write: impl Fn(usize) -> Response) {
    ok(write(0));
    let refusal = (1..200).map(write).find(|response| response.status != 200).unwrap();
    assert!(refusal.status == 507 && refusal.body.contains(code), "{refusal:?}");
}

#[test]
fn one_user_cannot_fill_the_registry_with_registrations_or_reports() {
    let (site, malformed) = (Site::new("consul-shares", "services"), "\"".repeat(30_000));
    fill(errors::MEMORY_FULL.code, |port| site.register("web", port, 7000));
    fill(errors::MEMORY_FULL.code, |port| site.report("web", port, &malformed));
    ok(site.register("db", 0, 7000));
    ok(site.report("db", 0, &malformed));
    ok(site.put("web", "agent/service/deregister/web0", Json::Null));
    ok(site.register("web", 0, 0));
}

#[test]
fn the_quota_of_the_registry_is_shared_and_refuses_no_change_of_health() {
    let site = Site::new("consul-quota", "services");
    let report =
        |status| json!({ "checks": [{ "url": "", "status": status, "output": status }] }).to_string();
    site.set_quota("kvnode/registry", 32 << 10);
    fill(errors::QUOTA_EXCEEDED.code, |port| site.register("web", port, 0));
    let grant = json!({ "collection": "kvnode/registry", "ttl_seconds": 600 });
    fill(errors::QUOTA_EXCEEDED.code, |_| site.native("web", "grant", grant.clone()));
    ok(site.register("db", 0, 1));
    ok(site.report("db", 0, &report("passing")));

    site.set_quota("kvnode/registry", 1);
    for user in ["db", "root"] {
        assert_eq!((site.register(user, 0, 2).status, site.report(user, 1, "{}").status), (507, 507));
        assert_eq!(site.commit_report(user, 1, "{}").status, 507);
    }
    assert_eq!(ok(site.commit_report("db", 0, &report("warning")))["committed"], true);
    ok(site.register("db", 0, 0));
    ok(site.report("db", 0, &report("critical")));
    for route in [
        "check/pass/service:db0",
        "check/fail/service:db0?note=full",
        "service/maintenance/db0?enable=true",
        "service/deregister/db0",
    ] {
        ok(site.put("db", &format!("agent/{route}"), Json::Null));
    }
}
