//! An export is one instant, tells whether it is whole, and replaces no file that may be the last copy.

use super::import;
use super::site::Site;
use crate::common::folder::Folder;
use crate::common::launch::kvnode;
use client::{Edit, Value};
use serde_json::Value as Json;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn an_export_has_no_write_from_after_its_start() {
    let site = Site::new().await;
    let write = async |round: usize| {
        let value = Value::string(&format!("round{round} {}", "x".repeat(300_000)));
        for key in (0..24).map(|n| format!("k{n}")) {
            site.kv.put(&key, value.clone()).await.unwrap();
            site.kv.collection("jobs").put(&key, &value).await.unwrap();
        }
    };
    write(0).await;
    for (round, (flags, count)) in [(&[][..], 48), (&["--collection", "jobs"], 24)].into_iter().enumerate() {
        let mut command = kvnode();
        command.arg("export").args(flags).env("KVNODE_ENDPOINT", site.node.endpoint());
        // Without a temporary file, the full pipe keeps the command from reading its next page.
        command.env("TMPDIR", site.folder.path("missing"));
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap).peekable();
        lines.peek();
        write(round + 1).await;
        assert_eq!(lines.filter(|line| line.contains(&format!("round{round} "))).count(), count);
        assert!(child.wait().unwrap().success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_without_its_end_is_refused_unless_it_was_rewritten_or_is_accepted() {
    let (source, target) = (Site::new().await, Site::new().await);
    source.change(None, 1, &["a", "b", "c"], &[]).await;
    let without_last = |file: &str| file[..=file.trim_end().rfind('\n').unwrap()].to_owned();
    for format in ["jsonl", "csv"] {
        let whole = source.expect(&format!("export --format {format}"), 0, "").out;
        assert_eq!(import(&target.node, &["--dry-run"], &whole).counts(), (0, [3, 0, 0, 0]));
        let refused = import(&target.node, &[], without_last(&whole));
        assert!(refused.code == 9 && refused.err.contains("KV-BAK-025"), "{refused:?}");
        assert!(target.state(None).await.is_empty());
        let accepted = import(&target.node, &["--partial", "--dry-run"], without_last(&whole));
        assert_eq!(accepted.counts(), (0, [2, 0, 0, 0]));
    }
    // Each line is a key to a tool such as `jq`, whose output is a file of one's own.
    let whole = source.expect("export", 0, "").out;
    let records = Vec::from_iter(whole.lines().map(|line| serde_json::from_str::<Json>(line).unwrap()));
    assert_eq!(Vec::from_iter(records.iter().map(|record| &record["key"])), ["a", "b", "c"]);
    assert_eq!(import(&target.node, &[], records[0].to_string()).counts(), (0, [1, 0, 0, 0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_an_empty_export_nor_another_rings_replaces_a_file() {
    let (first, second, folder) = (Site::new().await, Site::new().await, Folder::new("export-replace"));
    first.change(None, 1, &["order"], &[]).await;
    second.change(None, 2, &["heartbeat"], &[]).await;
    for name in ["all.jsonl", "all.csv"] {
        let (path, read) = (folder.path(name), || fs::read_to_string(folder.path(name)).unwrap());
        let export = format!("export {}", path.display());
        for line in [&format!("{export} --prefix none"), &format!("{export} --prefix none"), &export, &export]
        {
            first.expect(line, 0, "exported");
        }
        let good = read();
        first.expect(&format!("{export} --prefix none"), 4, "no keys to export");
        second.expect(&export, 4, "it is an export of ring");
        assert!(good.contains("order") && read() == good);
        second.expect(&format!("{export} --overwrite"), 0, "exported 1");
        assert!(read().contains("heartbeat"));
    }
    // The files of release 0.8 name no ring.
    let old = folder.path("old.jsonl");
    fs::write(&old, "{\"key\":\"order\",\"type\":\"integer\",\"value\":1}\n").unwrap();
    first.expect(&format!("export {} --prefix none", old.display()), 4, "KV-BAK-026");
    first.expect(&format!("export {}", old.display()), 0, "exported 1");
    assert_eq!(fs::read_dir(folder.path("")).unwrap().count(), 3, "a temporary file is left");
}

#[tokio::test(flavor = "multi_thread")]
async fn collections_that_are_read_together_are_written_in_order_with_their_own_leases() {
    let site = Site::new().await;
    let mut expected = Vec::new();
    for n in 0..30_u64 {
        let name = format!("tenant/{n:02}");
        let collection = site.kv.collection(&name);
        let lease = collection.grant(Duration::from_hours(n + 1)).await.unwrap();
        let mut edit = Edit::new().put_with("leased", &Value::int(1), lease);
        expected.push((name.clone(), "leased".to_owned(), Some(n)));
        // Some need a second page, while the first pages of others wait.
        for key in (0..if n % 7 == 3 { 40 } else { 1 }).map(|k| format!("plain/{k:02}")) {
            edit = edit.put(&key, &Value::int(2));
            expected.push((name.clone(), key, None));
        }
        collection.edit(edit).await.unwrap();
    }
    for line in ["export", "export --no-snapshot", "export --partial"] {
        let found = |line: &str| {
            let record: Json = serde_json::from_str(line).unwrap();
            let [collection, key] =
                ["collection", "key"].map(|name| record[name].as_str().unwrap().to_owned());
            (collection, key, record["ttl_ms"].as_u64().map(|ms| (ms - 1) / 3_600_000))
        };
        assert_eq!(Vec::from_iter(site.expect(line, 0, "").out.lines().map(found)), expected, "{line}");
    }
}
