//! `kvnode import --delete`.

use super::site::{Site, numbers};
use super::{HOUR, connect, run};
use crate::common::launch::{self, Requests};
use client::{Condition, Edit, Ttl, Value};
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use serde_json::{Value as Json, json};
use std::assert_matches;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};

const KEY_SPACES: [Option<&str>; 2] = [None, Some("c")];

fn flag(space: Option<&str>) -> String {
    space.map(|name| format!("--collection {name}")).unwrap_or_default()
}

fn counts(json: &Json) -> [u64; 5] {
    ["created", "overwritten", "deleted", "unchanged", "changed_meanwhile"]
        .map(|name| json[name].as_u64().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prefix_is_reset_after_a_preview_and_nothing_outside_it_changes() {
    let site = Site::new().await;
    for space in KEY_SPACES {
        site.change(space, 1, &["j/lost", "j/same", "j/spoilt", "other"], &[]).await;
    }
    site.expect("backup @", 0, "");
    for space in KEY_SPACES {
        site.change(space, 2, &["j/extra", "j/spoilt", "other", "other/new"], &["j/lost"]).await;
    }
    for space in KEY_SPACES {
        let other_space = if space.is_some() { None } else { Some("c") };
        let (before, other_before) = (site.state(space).await, site.state(other_space).await);
        let import = format!("import @ --at 0s --prefix j/ --overwrite --delete {}", flag(space));
        let sample = "create     j/lost\noverwrite  j/spoilt\ndelete     j/extra\n";
        let unconfirmed = site.expect(&import, 2, "nothing was changed");
        assert!(unconfirmed.err.starts_with(sample), "{unconfirmed:?}");
        assert!(unconfirmed.err.contains("1 to create, 1 to overwrite, 1 to delete"), "{unconfirmed:?}");
        let error: Json =
            serde_json::from_str(&site.expect(&format!("{import} -o json"), 2, "").err).unwrap();
        assert_eq!(error["error"]["facts"]["deleted"], "1");
        assert!(site.expect(&format!("{import} --dry-run"), 0, "would create 1").out.starts_with(sample));
        let dry_run = site.json(&format!("{import} --dry-run --yes"), 0);
        assert_eq!((counts(&dry_run), &dry_run["samples"]["delete"]), ([1, 1, 1, 1, 0], &json!(["j/extra"])));
        assert_eq!(site.state(space).await, before);

        assert_eq!(counts(&site.json(&format!("{import} --yes"), 0)), [1, 1, 1, 1, 0]);
        let reset = numbers(&[("j/lost", 1), ("j/same", 1), ("j/spoilt", 1), ("other", 2), ("other/new", 2)]);
        assert_eq!((site.state(space).await, site.state(other_space).await), (reset, other_before));
        // With nothing to do, it needs no confirmation.
        assert_eq!(counts(&site.json(&import, 0)), [0, 0, 0, 3, 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn many_keys_are_reset_and_the_preview_names_ten_of_each_kind() {
    let site = Site::new().await;
    let write = |keys: std::ops::Range<u32>, value: u32, space| {
        let rows: String = keys.map(|n| format!("k/{n:04},{value}\n")).collect();
        fs::write(site.folder.path("keys.csv"), format!("key,value\n{rows}")).unwrap();
        site.expect(&format!("import @keys.csv --overwrite {}", flag(space)), 0, "");
    };
    for space in KEY_SPACES {
        write(0..2500, 1, space);
        let (saved, file) = (site.state(space).await, format!("@{}.backup", space.unwrap_or("plain")));
        site.expect(&format!("backup {file} {}", flag(space)), 0, "");
        site.expect(&format!("del --prefix k/0 {}", flag(space)), 0, "");
        site.expect(&format!("del --prefix k/1 {}", flag(space)), 0, "");
        write(2400..3700, 2, space);
        let ran = site.expect(&format!("import {file} --overwrite --delete --yes {}", flag(space)), 0, "");
        assert!(
            ran.out.starts_with("read 2500: created 2000, overwrote 100, deleted 1200, 400 unchanged"),
            "{ran:?}"
        );
        assert!(ran.err.contains("delete     k/2509\ndelete     … and 1190 more\n"), "{ran:?}");
        assert_eq!(ran.err.lines().count(), 3 * 11 + 2, "{ran:?}");
        assert!(site.state(space).await == saved);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_whole_backup_that_covers_the_scope_deletes_anything() {
    let site = Site::new().await;
    site.expect("backup @empty.backup", 0, "");
    for space in KEY_SPACES {
        site.change(space, 1, &["lost"], &[]).await;
    }
    for line in ["backup @ring.backup", "backup @c.backup --collection c", "export @all.jsonl"] {
        site.expect(line, 0, "");
    }
    let whole = fs::read(site.folder.path("ring.backup")).unwrap();
    let mut damaged = whole.clone();
    *damaged.last_mut().unwrap() ^= 1;
    fs::write(site.folder.path("damaged.backup"), damaged).unwrap();
    fs::write(site.folder.path("short.backup"), &whole[..whole.len() - 40]).unwrap();
    let header = backup::Header { missing_partitions: vec![1].into(), ..backup::Header::default() };
    let partial = backup::Writer::new(&header, backup::PARTIAL_FORMAT).finish().concat();
    fs::write(site.folder.path("partial.backup"), partial).unwrap();
    let spaces = [None, Some("c"), Some("d")];
    for space in spaces {
        site.change(space, 2, &["extra"], &["lost"]).await;
    }

    for (arguments, code, cause) in [
        ("@all.jsonl", 2, "it is not a backup"),
        ("@ring.backup --format jsonl", 2, "it is not a backup"),
        ("@partial.backup", 9, "it is a partial backup"),
        ("@partial.backup --partial", 9, "it is a partial backup"),
        ("@damaged.backup", 9, "nothing was written"),
        ("@short.backup", 9, "nothing was written"),
        ("@c.backup", 2, "nothing about the plain keys"),
        ("@c.backup --collection d", 2, "nothing about the collection \"d\""),
        ("@ring.backup --collection d", 2, "no key at all in the collection \"d\""),
        ("@empty.backup", 2, "no plain key at all"),
    ] {
        site.expect(&format!("import {arguments} --overwrite --delete --yes"), code, cause);
        for space in spaces {
            assert_eq!(site.state(space).await, numbers(&[("extra", 2)]), "{arguments}");
        }
    }
    site.expect("import @ring.backup --prefix none/ --delete", 8, "check --prefix");
    site.expect("import @ring.backup --prefix ex --delete --yes", 0, "deleted 1");
    site.expect("import @c.backup --collection c --delete --yes", 0, "created 1, overwrote 0, deleted 1");
    let piped = run(&site.node, &["import", "-", "--delete", "--yes"], &whole);
    assert!(piped.code == 0 && piped.out.contains("created 1"), "{piped:?}");
    let elsewhere = Site { folder: site.folder, ..Site::new().await };
    elsewhere.expect("import @ring.backup --delete", 2, "from another ring");
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_are_left_alone_ttls_return_and_binary_keys_are_deleted() {
    let site = Site::new().await;
    let (kv, etcd, one) = (&site.kv, site.kv.collection("etcd"), Value::int(1));
    let lease = etcd.grant(HOUR).await.unwrap();
    etcd.edit(Edit::new().put("same", &one).put_with("was-leased", &one, lease)).await.unwrap();
    kv.put_for("expiring", one.clone(), Condition::Always, HOUR).await.unwrap();
    site.expect("backup @ring.backup", 0, "");
    site.change(None, 2, &["expiring"], &[]).await;
    site.change(Some("etcd"), 2, &["was-leased", "extra"], &[]).await;
    etcd.edit(Edit::new().put_with("lock", &one, lease)).await.unwrap();
    let binary = PutRequest { key: vec![0xff].into(), ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(Request::RequestPut(binary.clone())) }];
    kv.etcd_txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();

    site.expect("import @ring.backup --collection etcd --delete", 2, "It leaves alone 2 keys with a lease.");
    site.change(None, 2, &["extra"], &[]).await;
    site.expect(
        "import @ring.backup --delete",
        2,
        "Without --overwrite, it keeps 1 key with a different value.",
    );
    let import = "import @ring.backup --overwrite --delete --yes";
    let done = site.json(&format!("{import} --collection etcd"), 8);
    assert_eq!(done["warnings"], json!(["left out 1 key with a lease", "did not delete 1 key with a lease"]));
    assert_eq!(site.state(Some("etcd")).await, numbers(&[("lock", 1), ("same", 1), ("was-leased", 2)]));
    assert_eq!(
        kv.etcd_range(RangeRequest { key: binary.key, ..RangeRequest::default() }).await.unwrap().count,
        0
    );
    site.expect(import, 0, "overwrote 1");
    let restored = kv.keys(None).describe("expiring").await.unwrap().unwrap();
    assert_matches!(restored.ttl, Ttl::Remaining(left) if left > HOUR / 2, "{restored:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn binary_keys_are_refused_for_another_collection_than_that_of_etcd() {
    let site = Site::new().await;
    let other = launch::node_with(&["--etcd-collection", "copy"]);
    for kv in [site.kv.clone(), connect(&other).await] {
        let binary = PutRequest { key: vec![0xff].into(), ..PutRequest::default() };
        let success = vec![RequestOp { request: Some(Request::RequestPut(binary)) }];
        kv.etcd_txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
    }
    site.change(Some("etcd"), 1, &["text"], &[]).await;
    site.expect("export @etcd.jsonl --collection etcd", 0, "");
    let path = site.folder.path("copy.backup").display().to_string();
    assert_eq!(run(&other, &["backup", &path, "--collection", "copy"], b"").code, 0);
    // The second time, both collections have two keys.
    for keys in [&[][..], &["a", "b"]] {
        site.change(Some("copy"), 1, keys, &[]).await;
        let before = site.state(Some("copy")).await;
        for source in ["@etcd.jsonl", "@copy.backup --delete --yes"] {
            for flags in ["", "--dry-run"] {
                site.expect(&format!("import {source} --collection copy {flags}"), 2, "not UTF-8");
            }
        }
        assert_eq!(site.state(Some("copy")).await, before);
    }
    site.expect("import @etcd.jsonl --dry-run", 0, "leave 2 unchanged");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_has_only_gained_a_ttl_becomes_permanent_again() {
    let site = Site::new().await;
    for space in KEY_SPACES {
        site.change(space, 1, &["doomed", "same"], &[]).await;
    }
    site.expect("backup @ring.backup", 0, "");
    for space in KEY_SPACES {
        site.expect(&format!("ttl doomed 1h {}", flag(space)), 0, "");
        let import = format!("import @ring.backup --overwrite --delete --yes {}", flag(space));
        assert_eq!(counts(&site.json(&import, 0)), [0, 1, 0, 1, 0]);
        let restored = site.kv.keys(space).describe("doomed").await.unwrap().unwrap();
        assert_matches!(restored.ttl, Ttl::Never, "{restored:?}");
        assert_eq!(counts(&site.json(&import, 0)), [0, 0, 0, 2, 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ttl_that_was_removed_extended_or_shortened_comes_back() {
    let site = Site::new().await;
    let keys = ["extended", "removed", "same", "shortened"];
    for key in keys {
        site.kv.put_for(key, Value::int(1), Condition::Always, HOUR).await.unwrap();
    }
    site.expect("backup @ring.backup", 0, "");
    site.kv.put("removed", Value::int(1)).await.unwrap();
    site.expect("ttl extended 9h", 0, "");
    site.expect("ttl shortened 10m", 0, "");
    let import = "import @ring.backup --overwrite --delete --yes";
    assert_eq!(counts(&site.json(import, 0)), [0, 3, 0, 1, 0]);
    for key in keys {
        let ttl = site.kv.keys(None).describe(key).await.unwrap().unwrap().ttl;
        assert_matches!(ttl, Ttl::Remaining(left) if HOUR / 2 < left && left <= HOUR, "{key}");
    }
    assert_eq!(counts(&site.json(import, 0)), [0, 0, 0, 4, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn several_prefixes_are_reset_together_and_one_that_matches_nothing_is_reported() {
    let site = Site::new().await;
    for space in KEY_SPACES {
        site.change(space, 1, &["a/1", "a/b/1", "b/1", "c/1"], &[]).await;
    }
    site.expect("backup @ring.backup", 0, "");
    site.expect("export @all.jsonl", 0, "");
    for space in KEY_SPACES {
        site.change(space, 2, &["a/b/1", "a/b/2", "b/1", "b/2", "c/2", "d/2"], &["a/1", "c/1"]).await;
        let scope = format!("--prefix c/ --prefix a/b/ --prefix a/ --prefix d/ {}", flag(space));
        let import = format!("import @ring.backup --overwrite --delete {scope}");
        site.expect(&import, 2, r#"the keys with the prefixes "a/", "c/", "d/""#);
        assert_eq!(counts(&site.json(&format!("{import} --yes"), 0)), [2, 1, 3, 0, 0]);
        let reset = numbers(&[("a/1", 1), ("a/b/1", 1), ("b/1", 2), ("b/2", 2), ("c/1", 1)]);
        assert_eq!(site.state(space).await, reset);
        site.expect(&import, 8, r#"no key to import with the prefix "d/""#);
    }
    site.expect("import @all.jsonl --prefix a/ --prefix c/", 0, "read 6:");
    site.expect("import @all.jsonl --prefix a/ --prefix cc/", 8, r#"no key to import with the prefix "cc/""#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consul_key_is_deleted_with_its_flags_unless_a_session_holds_it() {
    let site = Site::new().await;
    let put = |path: &str| site.node.http("PUT", &format!("/v1/{path}"), &[], "{}").body;
    put("kv/plain");
    put("kv/saved?flags=1");
    site.expect("backup @ring.backup", 0, "");
    let saved = site.state(Some("consul")).await;
    for path in ["kv/plain?flags=2", "kv/saved?flags=2", "kv/extra?flags=3"] {
        put(path);
    }
    let session: Json = serde_json::from_str(&put("session/create")).unwrap();
    assert_eq!(put(&format!("kv/held?acquire={}", session["ID"].as_str().unwrap())).trim(), "true");
    let mut expected = site.state(Some("consul")).await;
    expected.retain(|key, _| key.starts_with("held") || key.starts_with('\0'));
    expected.extend(saved);

    let done = site.json("import @ring.backup --collection consul --overwrite --delete --yes", 8);
    assert_eq!((counts(&done), site.state(Some("consul")).await), ([0, 2, 1, 0, 0], expected));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs script"]
async fn keys_that_change_while_the_question_waits_are_left_alone_and_reported() {
    let site = Site::new().await;
    for space in KEY_SPACES {
        site.change(space, 1, &["lost", "lost-x", "same-x", "spoilt", "spoilt-gone", "spoilt-x"], &[]).await;
    }
    site.expect("backup @ring.backup", 0, "");
    for space in KEY_SPACES {
        site.change(
            space,
            2,
            &["extra", "extra-x", "spoilt", "spoilt-gone", "spoilt-x"],
            &["lost", "lost-x"],
        )
        .await;
        let line = format!(
            "'{}' import '{}' --overwrite --delete {} --endpoint {}",
            env!("CARGO_BIN_EXE_kvnode"),
            site.folder.path("ring.backup").display(),
            flag(space),
            site.node.ip()
        );
        let mut script = Command::new("script");
        let script = script.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut script = script.spawn().unwrap();
        let (mut screen, mut text) = (BufReader::new(script.stdout.take().unwrap()), String::new());
        while !text.contains("Type 'yes'") {
            assert!(screen.read_line(&mut text).unwrap() > 0, "{text}");
        }
        site.change(space, 3, &["extra-x", "lost-x", "new-x", "same-x", "spoilt-x"], &["spoilt-gone"]).await;
        let mut keyboard = script.stdin.take().unwrap();
        keyboard.write_all(b"yes\n").unwrap();
        screen.read_to_string(&mut text).unwrap();

        assert_eq!(script.wait().unwrap().code(), Some(8), "{text}");
        assert!(text.contains("created 1, overwrote 1, deleted 1"), "{text}");
        assert!(
            text.contains("left alone 6 keys that changed after the preview: \"extra-x\", \"lost-x\""),
            "{text}"
        );
        let mut expected = numbers(&[("lost", 1), ("spoilt", 1)]);
        expected.extend(numbers(&["extra-x", "lost-x", "new-x", "same-x", "spoilt-x"].map(|key| (key, 3))));
        assert_eq!(site.state(space).await, expected);
    }
}
