//! The audit log of real nodes.

use super::in_ring::{PROTOCOLS, write_by};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, wait, wait_for};
use crate::common::rooted::ROOT_TOKEN;
use client::{Client, Condition, Operation, Value};
use harness::erlang::{ERLANG_PORT, call, connect};
use harness::poll::block_on;
use harness::process::Node;
use serde_json::Value as Json;
use std::fs;

const FILE: &str = "audit.jsonl";

fn lines(folder: &Folder) -> Vec<Json> {
    let text = fs::read_to_string(folder.path(FILE)).unwrap_or_default();
    let whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    whole.map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// The user, action, keys and outcome of the lines that `act` causes.
fn recorded<T>(folder: &Folder, node: &Node, act: impl FnOnce() -> T) -> Vec<String> {
    let mark = || {
        let name = format!("mark-{}", lines(folder).len());
        folder.root(node, &format!("put {name} v")).ok();
        let position = || lines(folder).iter().position(|line| line["key"] == name);
        wait("the line is written", || position().is_some());
        position().unwrap()
    };
    let (before, _, after) = (mark(), act(), mark());
    let summary = |line: &Json| {
        assert!(
            line["address"].as_str().unwrap().starts_with("127.")
                && line["time"].as_str().unwrap().len() == 24
        );
        let members = ["user", "action", "collection", "key", "prefix", "outcome"];
        members.iter().filter_map(|name| line[name].as_str()).collect::<Vec<_>>().join(" ")
    };
    lines(folder)[before + 1..after].iter().map(summary).collect()
}

#[test]
#[ignore = "slow, but in the gate"]
fn every_protocol_records_a_change_and_a_refusal_once() {
    let folder = Folder::new("audit-protocols");
    let flags = format!(
        "--audit-log {FILE} --erlang-listen {{ip}} --erlang-cookie secret --erlang-epmd 0 --erlang-user root"
    );
    let [node] = &folder.rooted_ring(&flags.split(' ').collect::<Vec<_>>());
    let writer = folder.root(node, "user add writer --write ''").ok();
    let reader = folder.root(node, "user add reader --read ''").ok();
    let keys: [_; PROTOCOLS] = ["k", "etcd k", "k", "w/1", "consul k", "k", "etcd k"];
    for (protocol, key) in keys.into_iter().enumerate() {
        let address = node.endpoint().parse().unwrap();
        let write = |token: &str| recorded(&folder, node, || block_on(write_by(protocol, address, token)));
        assert_eq!(write(&writer), [format!("writer put {key} applied")], "{protocol}");
        assert_eq!(write(&reader), [format!("reader write {key} denied")], "{protocol}");
        assert_eq!(write("wrong-secret"), ["authenticate denied"], "{protocol}");
    }
    let erlang = |cookie| {
        let stream = &mut connect((node.ip(), ERLANG_PORT).into(), cookie)?;
        call(stream, "api_tx", "write", |out| _ = out.begin_list(2).string("k").string("secret").nil())
    };
    assert_eq!(recorded(&folder, node, || erlang("secret").unwrap()), ["root put k applied"]);
    assert_eq!(recorded(&folder, node, || erlang("other").unwrap_err()), ["authenticate denied"]);
    let log_in = |name: &str| {
        let body = format!(r#"{{"name": "{name}", "password": "secret"}}"#);
        recorded(&folder, node, || {
            harness::http::post(node.endpoint().parse().unwrap(), "/v3/auth/authenticate", &body)
        })
    };
    assert_eq!([log_in("root"), log_in("secret")], [["root authenticate denied"], ["authenticate denied"]]);
    let text = fs::read_to_string(folder.path(FILE)).unwrap();
    assert!(["secret", ROOT_TOKEN, &writer, &reader].iter().all(|secret| !text.contains(secret)), "{text}");
}

#[test]
#[ignore = "slow, but in the gate"]
fn commands_are_recorded_with_their_keys_and_outcomes() {
    let folder = Folder::new("audit-commands");
    let [node] = &folder.rooted_ring(&["--audit-log", FILE]);
    for (command, expected) in [
        ("put a/1 v --collection c", &["root put c a/1 applied"][..]),
        ("get a/1 --collection c", &[]),
        ("status", &[]),
        ("del missing", &["root delete missing not_applied"]),
        ("txn put\ta\t1 del\tmark-0", &["root put a applied", "root delete mark-0 applied"]),
        ("ls a", &["root list a allowed"]),
        ("export - --prefix a", &["root list a allowed"]),
        ("export - --prefix a/ --collection c", &["root list c a/ allowed"]),
        ("del --prefix a/ --collection c --yes", &["root delete c a/ applied"]),
        ("backup ring.backup", &["root backup applied"]),
        ("restore ring.backup", &["root restore not_applied"]),
        ("user add ann", &["root put auth/user/ann applied"]),
        ("user remove ann", &["root delete auth/user/ann applied"]),
    ] {
        let found = recorded(&folder, node, || folder.root(node, command));
        let has_all = expected.iter().all(|line| found.iter().any(|other| other == line));
        assert!(has_all && found.is_empty() == expected.is_empty(), "{command}: {found:?}");
    }
}

#[test]
fn a_renamed_file_is_replaced_and_no_line_is_lost() {
    let folder = Folder::new("audit-rotation");
    let node = launch::node_with(&["--audit-log", folder.path(FILE).to_str().unwrap()]);
    folder.run_as("", &node, "put before v").ok();
    wait("the line is written", || lines(&folder).len() == 1);
    fs::rename(folder.path(FILE), folder.path("old")).unwrap();
    folder.run_as("", &node, "put after v").ok();
    wait(
        "the new file has the line",
        || matches!(&lines(&folder)[..], [line] if line["key"] == "after" && line["user"].is_null()),
    );
    assert_eq!(fs::read_to_string(folder.path("old")).unwrap().lines().count(), 1);
}

#[test]
#[ignore = "slow"]
fn a_full_disk_fails_no_write_and_the_lost_lines_are_counted_and_reported_at_every_node() {
    let folder = Folder::new("audit-full");
    std::os::unix::fs::symlink("/dev/full", folder.path(FILE)).unwrap();
    let [node, other] = &folder.rooted_ring(&["--audit-log", FILE, "--max-memory", "256MiB"]);
    block_on(async {
        let client = Client::builder([node.endpoint()])
            .token(ROOT_TOKEN)
            .route_to_leader(false)
            .connect()
            .await
            .unwrap();
        for _ in 0..30 {
            let puts = (0..100)
                .map(|key| Operation::put(&format!("{key:0>900}"), &Value::int(1), Condition::Always));
            assert!(client.batch(&puts.collect::<Vec<_>>()).await.unwrap().iter().all(Result::is_ok));
        }
    });
    let finds = |text: &str| {
        for at in [node, other] {
            wait_for(text, || match folder.root(at, "status") {
                ran if ran.out.contains(text) && ran.code != Some(0) => Ok(()),
                ran => Err(format!("{ran:?}")),
            });
        }
    };
    finds("the audit log cannot be written (No space left");
    let is_charged = || !node.http_get("/metrics").unwrap().body.contains("class=\"wal\"} 0\n");
    assert!(is_charged());
    fs::remove_file(folder.path(FILE)).unwrap();
    finds("the audit log fell behind");
    wait("its memory is released", || !is_charged());
    let mut lines = lines(&folder);
    let lost = lines.pop().unwrap()["lines"].as_u64().unwrap();
    assert_eq!(lost + u64::try_from(lines.len()).unwrap(), 3000);
    assert!(
        node.http_get("/metrics").unwrap().body.contains(&format!("kvnode_audit_lines_lost_total {lost}\n"))
    );
}

#[test]
fn a_transaction_whose_lines_exceed_the_buffer_loses_none() {
    let folder = Folder::new("audit-burst");
    let [node] = &folder.rooted_ring(&["--audit-log", FILE, "--max-memory", "256MiB"]);
    // A control character takes six bytes in a line.
    let puts = Vec::from_iter((0..900).map(|key| format!("put\t{key:\u{1}>1000}\tv")));
    let found = recorded(&folder, node, || folder.root(node, &format!("txn {}", puts.join(" "))).ok());
    assert_eq!(found.len(), puts.len());
}

#[test]
fn etcds_auth_api_records_no_action_that_did_not_happen() {
    let folder = Folder::new("audit-etcd-auth");
    let [node] = &folder.rooted_ring(&["--audit-log", FILE]);
    let post = |path, body| {
        recorded(&folder, node, || node.http("POST", path, &[("authorization", ROOT_TOKEN)], body))
    };
    assert_eq!(post("/v3/auth/disable", "{}"), [""; 0]);
    let added = post("/v3/auth/user/add", r#"{"name": "ann", "password": "secret"}"#);
    assert_eq!(added[..2], ["root add a user allowed", "root put auth/user/ann applied"]);
}

#[test]
fn a_line_has_a_revision_only_if_its_operation_wrote_it() {
    let folder = Folder::new("audit-revisions");
    let [node] = &folder.rooted_ring(&["--audit-log", FILE]);
    recorded(&folder, node, || {
        for command in ["patch a {}", "patch a {}", "put b v", "patch a {}", "put c v --ttl 1m"] {
            folder.root(node, &format!("{command} --collection c")).ok();
        }
        assert_eq!(folder.root(node, "incr n 5 --collection c").ok(), "5");
    });
    let applied =
        lines(&folder).into_iter().filter(|line| line["collection"] == "c" && line["outcome"] == "applied");
    let has_revision: Vec<_> = applied.map(|line| line["revision"].is_u64()).collect();
    assert_eq!(has_revision, [true, false, true, false, true, true]);
}

#[test]
fn a_change_of_a_user_is_recorded_with_the_permissions_and_without_the_credentials() {
    let folder = Folder::new("audit-permissions");
    let [node] = &folder.rooted_ring(&["--audit-log", FILE]);
    let commands = ["user add ann --write a/", "user grant ann --write b/", "user role set r --write c/"];
    recorded(&folder, node, || commands.map(|command| folder.root(node, command).ok()));
    let written: Vec<_> = lines(&folder)
        .iter()
        .filter_map(|line| Some(line.get("permissions")?["write"].to_string()))
        .collect();
    assert_eq!(written, [r#"["a/"]"#, r#"["a/","b/"]"#, r#"["c/"]"#]);
    assert!(!fs::read_to_string(folder.path(FILE)).unwrap().contains("sha256"));
}
