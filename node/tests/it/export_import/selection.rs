//! Which keys an export selects, and how it writes the characters that a terminal would obey.

use super::site::Site;
use client::Value;
use serde_json::Value as Json;

#[tokio::test(flavor = "multi_thread")]
async fn collections_are_selected_by_their_names_and_a_prefix_of_keys_is_not_mistaken_for_that() {
    let site = Site::new().await;
    for space in [None, Some("tenant/a"), Some("tenant/b"), Some("tenants")] {
        site.change(space, 1, &["order/1", "user/1"], &[]).await;
    }
    let exported = |flags: &str| {
        let lines = site.expect(&format!("export {flags}"), 0, "").out;
        let records = lines.lines().map(|line| serde_json::from_str::<Json>(line).unwrap());
        let mut names =
            Vec::from_iter(records.map(|r| format!("{} {}", r["collection"], r["key"]).replace('"', "")));
        names.sort();
        names
    };
    for mode in ["", "--no-snapshot"] {
        let all = ["tenant/a order/1", "tenant/a user/1", "tenant/b order/1", "tenant/b user/1"];
        assert_eq!(exported(&format!("--collections tenant/ {mode}")), all);
        assert_eq!(exported(&format!("--collections tenant/ --prefix user/ {mode}")), [all[1], all[3]]);
    }
    for mode in ["", "--no-snapshot", "--partial"] {
        site.expect(&format!("export @night.jsonl --prefix tenant/ {mode}"), 2, "--collections tenant/");
        assert!(!site.folder.path("night.jsonl").exists());
    }
    site.expect("export --collections other/", 0, "no collection");
    assert_eq!(exported("--prefix other/"), [""; 0]);
    site.change(None, 1, &["tenant/list"], &[]).await;
    site.expect("export @night.jsonl --prefix tenant/", 0, "--collections tenant/");
}

#[tokio::test(flavor = "multi_thread")]
async fn control_characters_are_printed_as_text_and_keep_their_meaning() {
    let (site, text) = (Site::new().await, "a\u{9b}2J\u{7f}\u{1b}[2J\u{a9}");
    site.kv.collection("c").put("k", &Value::string(text)).await.unwrap();
    site.kv.collection("c").put(text, &Value::int(1)).await.unwrap();
    for line in [
        "get k --collection c -o json",
        "get k --collection c -o table",
        "history k --collection c",
        "history k --collection c -o json",
        "ls --collection c --values",
        "ls --collection c --values -o json",
        "ls --collection c --values -o table",
        "export",
        "export --format csv",
    ] {
        let printed = site.expect(line, 0, "2J").out;
        assert!(!printed.contains(|c: char| c.is_control() && !"\n\t".contains(c)), "{line}: {printed:?}");
    }
    assert_eq!(site.json("get k --collection c", 0)["value"], text);
    for file in ["@all.jsonl", "@all.csv"] {
        site.expect(&format!("export {file}"), 0, "");
        let before = site.state(Some("c")).await;
        site.change(Some("c"), 0, &[], &["k", text]).await;
        site.expect(&format!("import {file}"), 0, "");
        assert_eq!(site.state(Some("c")).await, before);
    }
}
