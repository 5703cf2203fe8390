//! Pages, folders and counts of listings and finds, for plain keys and collections alike.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch;
use crate::data_commands::run;
use crate::json_api::{assert_error, call, call_with};
use client::{Client, Condition, Keys, Listed, Listing, Operation, Ttl, Value};
use serde_json::json;
use std::assert_matches;

/// Some keys are prefixes of others or of folders, one folder is large, and the last two keys lie just
/// outside "p/".
fn names() -> Vec<String> {
    let large = (0..300).map(|n| format!("p/big/{n}"));
    let small = (0..12).flat_map(|n| [format!("p/{n}"), format!("p/{n}/a"), format!("p/{n}/b/c")]);
    large.chain(small).chain(["p/", "p//", "p/big0", "p/ü/x", "p.", "p0"].map(String::from)).collect()
}

fn document(name: &str) -> Value {
    Value::string(&json!({ "len": name.len() }).to_string())
}

async fn fill(keys: &Keys) {
    let puts =
        Vec::from_iter(names().iter().map(|name| Operation::put(name, &document(name), Condition::Always)));
    for part in puts.chunks(100) {
        keys.commit(part).await.unwrap();
    }
}

fn merged(listing: &Listing<'_>, keys: &[Listed], folders: &[String]) -> Vec<String> {
    for key in keys {
        assert_eq!(key.value().cloned(), listing.has_values.then(|| document(key.key())), "{listing:?}");
    }
    let mut entries =
        Vec::from_iter(keys.iter().map(|key| key.key().to_owned()).chain(folders.iter().cloned()));
    entries.sort_by(|a, b| if listing.is_reversed { b.cmp(a) } else { a.cmp(b) });
    entries
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_is_full_and_reads_neither_earlier_keys_nor_whole_folders() {
    let node = launch::node();
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    let keys = kv.keys(Some("c"));
    fill(&keys).await;
    let mut listing = Listing::prefix("p/");
    (listing.after, listing.delimiter, listing.limit) = ("p/9/", "/", Some(3));
    let page = keys.page(listing, None).await.unwrap();
    assert_eq!(merged(&listing, &page.keys, &page.folders), ["p/big/", "p/big0", "p/ü/"]);
    assert!(page.next_token.is_none() && page.plan.keys_read < 150, "{page:?}");

    // A token keeps the revision of its first page, whereas a start after a key reads the latest.
    (listing.after, listing.delimiter, listing.limit) = ("p/big/98", "", Some(1));
    let first = keys.page(listing, None).await.unwrap();
    kv.collection("c").put("p/big/999", &document("p/big/999")).await.unwrap();
    let second = keys.page(listing, first.next_token.as_deref()).await.unwrap();
    listing.after = first.keys[0].key();
    let latest = keys.page(listing, None).await.unwrap();
    assert_eq!(
        [&first, &second, &latest].map(|page| page.keys[0].key()),
        ["p/big/99", "p/big0", "p/big/999"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_end_a_page_and_the_longest_key_can_start_one() {
    let node = launch::node_with(&["--key-bytes-max", "1KiB"]);
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    let (value, names) = (Value::bytes(&vec![7; 600 << 10]), ["a", "b", "c"].map(|name| name.repeat(1024)));
    for keys in [kv.keys(None), kv.keys(Some("c"))] {
        for name in &names {
            keys.put(name, value.clone(), Condition::Always, None).await.unwrap();
        }
        for is_reversed in [false, true] {
            let mut listing = Listing::default();
            (listing.has_values, listing.is_reversed) = (true, is_reversed);
            let mut token = None::<Vec<u8>>;
            for place in 0..3 {
                let page = keys.page(listing, token.as_deref()).await.unwrap();
                let [only] = &page.keys[..] else { panic!("{} keys", page.keys.len()) };
                assert!(
                    only.key() == names[if is_reversed { 2 - place } else { place }]
                        && only.value() == Some(&value)
                );
                token = page.next_token;
            }
            assert_eq!(token, None);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_and_json_page_and_count() {
    let node = launch::node();
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    fill(&kv.keys(None)).await;
    let endpoint = format!("--endpoint={}", node.endpoint());
    let command = |line: &str| run(&Vec::from_iter(line.split(' ').chain([endpoint.as_str()])));
    let (_, page) = command("ls p/ --delimiter / --after p/8/ --limit 3");
    assert_eq!(
        (&page["items"][0]["key"], &page["folders"]),
        (&json!("p/9"), &json!(["p/9/", "p/big/"])),
        "{page}"
    );
    assert_eq!((&page["is_more"], &page["next_after"]), (&json!(true), &json!("p/big/")));
    let text =
        launch::kvnode().args(["ls", "p/", "--delimiter=/", "--after=p/8/", &endpoint]).output().unwrap();
    assert_eq!(String::from_utf8(text.stdout).unwrap(), "p/9\np/9/\np/big/\np/big0\np/ü/\n");
    assert_eq!(command("ls p/big/ --count --snapshot"), (0, json!({ "count": 300 })));
    assert_eq!(command("find p/big/ --where len<9 --count"), (0, json!({ "count": 100 })));
    assert_eq!(command("find p/big/ --where len<8 --after p/big/8").1["items"][0]["key"], "p/big/9");
    assert_eq!(command("ls p/1 --count --delimiter / --before p/11"), (0, json!({ "count": 4 })));
    let newest = command("find p/big/ --where len<8 --reverse --before p/big/7 --snapshot").1;
    assert_eq!((&newest["items"][1]["key"], &newest["items"][2]), (&json!("p/big/8"), &json!(null)));
    for line in
        ["ls --count", "ls p/ --snapshot --stale", "ls --collection c --partial", "ls p/ --count --values"]
    {
        assert_eq!(command(line).0, 2, "{line}");
    }

    let addr = node.client_addr();
    let mut request = json!({ "prefix": "p/big", "delimiter": "/", "limit": 1, "shows": "SHOWS_KEYS" });
    let first = call(addr, "documents/page", request.clone()).await;
    assert_eq!(first["folders"], json!(["p/big/"]));
    request["page"] = first["next_page"].clone();
    assert_eq!(call(addr, "documents/page", request.clone()).await["documents"][0]["key"], "p/big0");
    for (field, other) in [("collection", json!("c")), ("prefix", json!("p/")), ("reverse", json!(true))] {
        let mut foreign = request.clone();
        foreign[field] = other;
        assert_error(call_with(addr, "documents/page", &[], &foreign.to_string()).await, (400, "KV-REQ-001"));
    }
    for malformed in [
        json!({ "collection": "c", "partial": true }),
        json!({ "snapshot": "0".repeat(32), "partial": true }),
        json!({ "snapshot": "0".repeat(32), "stale": {} }),
        json!({ "snapshot": "0".repeat(32), "collection": "c", "revision": 5 }),
        json!({ "page": "AAAA" }),
        json!({ "revision": 5 }),
    ] {
        assert_error(
            call_with(addr, "documents/page", &[], &malformed.to_string()).await,
            (400, "KV-REQ-001"),
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ttl_is_read_without_the_value() {
    let node = launch::node();
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    for (method, collection) in [("kv/describe", None), ("collections/describe_item", Some("c"))] {
        let (keys, hour) = (kv.keys(collection), std::time::Duration::from_hours(1));
        let version = keys.put("k", Value::string("text"), Condition::Always, Some(hour)).await.unwrap();
        keys.put("k/1", Value::int(1), Condition::Always, None).await.unwrap();
        let read = keys.version_and_ttl("k").await.unwrap();
        assert_matches!(read, Some((read, Ttl::Remaining(left))) if read == version && left > hour / 2);
        assert_eq!((keys.ttl("k/1").await.unwrap(), keys.ttl("k/").await.unwrap()), (Some(Ttl::Never), None));
        let mut request = json!({ "key": "k", "omit_value": true });
        collection.iter().for_each(|name| request["collection"] = json!(name));
        let described = call(node.client_addr(), method, request).await.to_string();
        assert!(described.contains("ttl_milliseconds") && !described.contains("text"), "{described}");
    }
}
