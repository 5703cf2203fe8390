//! What Consul's clients send and require, beyond the usual forms.

use super::registration::{put, read, write};
use super::{edit, get, index};
use crate::common::folder::Folder;
use crate::common::launch::{self, wait};
use crate::dns::{NXDOMAIN, look_up};
use serde_json::{Value as Json, json};

#[test]
fn responses_have_the_members_that_strict_clients_require() {
    let node = launch::node();
    edit(&node, &["put", "web/10.2.1.7:80", ""]);
    write(&node, "catalog/register", json!({ "Node": "far", "Address": "10.2.1.8" }));
    let [first, same, other] = [80, 80, 81].map(|port| {
        write(&node, "agent/service/register", json!({ "Name": "web", "Port": port }));
        read(&node, "agent/service/web")["ContentHash"].as_str().unwrap().to_owned()
    });
    assert!(first == same && same != other);
    assert_eq!(read(&node, "agent/services")["web"]["Datacenter"], "dc1");
    assert_eq!(get(&node, "/v1/catalog/nodes").body.matches(r#""TaggedAddresses":null"#).count(), 3);
    let server = launch::wait_for("the node is listed as a server", || {
        let server = read(&node, "health/service/consul")[0]["Node"].clone();
        harness::poll::ensure(server.is_object(), String::new).map(|()| server)
    });
    assert_eq!(
        [&server["TaggedAddresses"]["lan"], &server["TaggedAddresses"]["wan"]],
        [&server["Address"]; 2]
    );
    write(&node, "session/create", json!({ "NodeChecks": [] }));
    assert_eq!(read(&node, "session/list")[0]["NodeChecks"], json!([]));
    let member = &read(&node, "agent/self")["Member"];
    for name in ["ProtocolMin", "ProtocolMax", "ProtocolCur", "DelegateMin", "DelegateMax", "DelegateCur"] {
        assert!(member[name].is_u64(), "{name}");
    }
}

#[test]
fn nulls_members_without_effect_and_the_root_of_the_keys_are_accepted() {
    let node = launch::node();
    let check = json!({
        "HTTP": format!("http://{}/livez", node.endpoint()), "Interval": "1s", "Shell": "/bin/sh",
        "Header": { "A": null, "B": [null] },
    });
    let service = json!({
        "Name": "web", "Tags": [null], "Meta": { "a": null }, "TaggedAddresses": { "b": null },
        "Locality": { "Region": "north" }, "Check": check,
    });
    write(&node, "agent/service/register", service);
    let found = read(&node, "agent/service/web");
    assert_eq!([&found["Tags"][0], &found["Meta"]["a"], &found["TaggedAddresses"]["b"]["Address"]], [""; 3]);
    let moved = get(&node, "/v1/kv?recurse");
    assert_eq!((moved.status, moved.header("location")), (301, "/v1/kv/?recurse"));
}

#[test]
fn a_node_is_found_in_any_case_and_its_exact_spelling_wins() {
    let node = launch::node();
    let mut seen = index(&get(&node, "/v1/catalog/node/db"));
    for (route, name, found) in [
        ("register", "DB", json!("DB")),
        ("register", "db", json!("db")),
        ("deregister", "db", json!("DB")),
        ("deregister", "DB", Json::Null),
    ] {
        write(&node, &format!("catalog/{route}"), json!({ "Node": name, "Address": "10.2.1.8" }));
        assert_eq!(read(&node, "catalog/node/db")["Node"]["Node"], found, "{route} {name}");
        let before = std::mem::replace(&mut seen, index(&get(&node, "/v1/catalog/node/db")));
        assert!(before < seen, "{route} {name}");
    }
}

#[test]
fn the_servers_are_in_dns_unless_a_service_has_their_name() {
    let node =
        launch::node_with(&["--dns-listen", "{ip}:5300", "--dns-zone", "consul", "--dns-stale-max", "0"]);
    let resolve = |name| look_up((node.ip(), 5300).into(), name);
    put(&node, "agent/service/register", &[("x-kvnode-agent", "host")], &json!({ "Name": "web" }));
    assert_eq!(resolve("host.node.consul"), (0, 1));
    wait("the server is listed", || resolve("consul.service.consul") == (0, 1));
    assert_eq!(resolve("tag.consul.service.consul"), (NXDOMAIN, 0));
    write(&node, "agent/service/register", json!({ "Name": "consul", "Check": { "TTL": "1h" } }));
    assert_eq!(resolve("consul.service.consul"), (NXDOMAIN, 0));
}

#[test]
fn the_permission_for_one_key_is_enough_to_hold_its_lock() {
    let folder = Folder::new("consul-exact-key");
    let [node] = &folder.rooted_ring(&["--replication-factor", "1"]);
    let token = folder.root(node, "user add app --collection consul --write leader --exact").ok();
    let call = |route: &str| put(node, route, &[("x-consul-token", &token)], &Json::Null);
    let created: Json = serde_json::from_str(&call("session/create").body).unwrap();
    let id = created["ID"].as_str().unwrap();
    for (route, status) in [
        ("kv/leader?acquire=", 200),
        ("kv/leader2?acquire=", 403),
        ("session/renew/", 200),
        ("session/destroy/", 200),
    ] {
        assert_eq!(call(&format!("{route}{id}")).status, status, "{route}");
    }
}
