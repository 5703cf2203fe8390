//! `kvnode export` and `kvnode import`, against real nodes.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod copy;
mod expiry;
mod interrupted;
mod moving_replicas;
mod repeating_proxy;
mod reset;
mod selection;
mod site;
mod spreadsheets;
mod whole;

use crate::common::folder::{Folder, on_terminal};
use crate::common::launch::{self, kvnode, wait};
use client::{Client, Condition, Data, Edit, Span, Value};
use harness::process::Node;
use proptest::prelude::*;
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use serde_json::{Value as Json, json};
use std::assert_matches;
use std::collections::BTreeSet;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::time::Duration;

const HOUR: Duration = Duration::from_hours(1);

#[derive(Debug)]
struct Ran {
    code: i32,
    out: String,
    err: String,
}

impl Ran {
    /// An import's exit code, and its counts: created, overwritten, unchanged and kept.
    fn counts(&self) -> (i32, [u64; 4]) {
        let json: Json = serde_json::from_str(&self.out).unwrap_or_else(|_| panic!("{self:?}"));
        let counts = ["created", "overwritten", "unchanged", "kept"].map(|name| json[name].as_u64().unwrap());
        assert_eq!(json["read"], counts.iter().sum::<u64>());
        (self.code, counts)
    }
}

fn run(node: &Node, args: &[&str], input: &[u8]) -> Ran {
    let mut command = kvnode();
    command.args(args).args(["--endpoint", &node.ip().to_string()]);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // The command stops reading at the first error.
    let _ = child.stdin.take().unwrap().write_all(input);
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Ran { code: output.status.code().unwrap(), out: text(output.stdout), err: text(output.stderr) }
}

fn import(node: &Node, flags: &[&str], input: impl AsRef<[u8]>) -> Ran {
    run(node, &[&["import", "-", "-o", "json"], flags].concat(), input.as_ref())
}

async fn connect(node: &Node) -> Client {
    Client::connect([node.endpoint()]).await.unwrap()
}

fn awkward_values() -> Vec<Value> {
    let object = |name: &str| Data::Object([(name.to_owned(), Data::String("AA==".into()))].into());
    let mut all = vec![Data::Null, Data::Bool(true), Data::Bytes(vec![]), Data::Bytes((0..=255).collect())];
    all.extend([1.0, -0.0, 1e300, 5e-324, f64::NAN, f64::NEG_INFINITY].map(Data::Double));
    all.extend([Data::Int((-5).into()), Data::Int("9".repeat(80).parse().unwrap())]);
    let strings =
        ["", " a ", "007", "=1+1", "'=1", "'a", "\t@x", "a\"b,c;d\ne", "a\r\nb\0\u{1b}", "Köln 東京"];
    all.extend(strings.map(|s| Data::String(s.to_owned())));
    all.extend(["$bytes", "$encoded", "$serde_json::private::Number", "plain"].map(object));
    all.push(Data::List(all.clone()));
    all.push(Data::List(vec![Data::Double(f64::INFINITY), Data::Bytes(vec![1])]));
    all.push((0..128).fold(Data::Null, |inner, _| Data::List(vec![inner])));
    all.iter().map(Value::encode).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_type_and_key_survives_both_formats() {
    let [source, jsonl, csv] = [(); 3].map(|()| launch::node());
    let kv = connect(&source).await;
    let awkward_keys = ["", "=cmd", "a,\"b\"\n", "nul\0", " pad "].map(str::to_owned);
    let keys = awkward_keys.into_iter().chain((0..).map(|n| format!("k/{n}")));
    let pairs: Vec<(String, Value)> = keys.zip(awkward_values()).collect();
    for (key, value) in &pairs {
        kv.put(key, value.clone()).await.unwrap();
        kv.collection("-c").put(&format!("c{key}"), value).await.unwrap();
    }
    kv.put_for("expiring", Value::int(1), Condition::Always, HOUR).await.unwrap();
    let lease = kv.collection("etcd").grant(HOUR).await.unwrap();
    kv.collection("etcd").edit(Edit::new().put_with("leased", &Value::int(2), lease)).await.unwrap();
    let binary = PutRequest { key: vec![0xff, 0].into(), value: vec![0xfe].into(), ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(Request::RequestPut(binary.clone())) }];
    kv.etcd_txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
    let total = u64::try_from(2 * pairs.len() + 3).unwrap();

    let folder = Folder::new("export-types");
    for (name, node) in [("all.jsonl", &jsonl), ("all.CSV", &csv)] {
        let path = folder.path(name).display().to_string();
        let exported = run(&source, &["export", &path, "-o", "json"], b"");
        assert_eq!(serde_json::from_str::<Json>(&exported.out).unwrap()["exported"], total, "{exported:?}");
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(run(node, &["import", &path, "-o", "json"], b"").counts(), (0, [total, 0, 0, 0]));
        assert_eq!(run(node, &["import", &path, "-o", "json"], b"").counts(), (0, [0, 0, total, 0]));
        let kv = connect(node).await;
        for (key, value) in &pairs {
            assert_eq!(&kv.get(key).await.unwrap().unwrap().value, value, "{name}: {key:?}");
            let item = kv.collection("-c").get(&format!("c{key}")).await.unwrap().unwrap();
            assert_eq!(item.value.as_ref(), Some(value), "{name}: {key:?}");
        }
        let found = kv.etcd_range(RangeRequest { key: binary.key.clone(), ..RangeRequest::default() }).await;
        assert_eq!(found.unwrap().kvs[0].value, binary.value);
        for prefix in ["expiring", "leased"] {
            let record: Json =
                serde_json::from_str(&run(node, &["export", "--prefix", prefix], b"").out).unwrap();
            assert!((3_000_000..=3_600_000).contains(&record["ttl_ms"].as_u64().unwrap()), "{record}");
        }
    }
    let sheet = std::fs::read_to_string(folder.path("all.CSV")).unwrap();
    assert!(sheet.contains("\n\"'=cmd\",true,bool,") && sheet.contains(",\"'=1+1\",string,"), "{sheet}");
    assert!(sheet.contains(",\"''=1\",") && sheet.contains(",-5,integer,"), "{sheet}");
    let one = run(&source, &["export", "--collection", "etcd", "--prefix", "l"], b"");
    assert_eq!((one.out.lines().count(), one.err.as_str()), (1, "exported 1: 0 plain, 1 in collections\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_read_as_people_save_them() {
    let node = launch::node();
    let utf_16 =
        |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
    let consul = "[\n\t{\n\t\t\"key\": \"a\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"S8O2bG4=\"\n\t},\n\t{\"key\":\"b\",\"flags\":0,\"value\":\"eCx5\"}\n]\n";
    let files: [Vec<u8>; 18] = [
        "key,value\na,Köln\nb,\"x,y\"".into(),
        "\u{feff}Key;VALUE\r\na;Köln\r\n;\r\n\r\nb;x,y\r\n".into(),
        "sep=;\nSettings, \"March\n\nvalue;key;\nKöln;a;\nx,y;b;\n".into(),
        "[draft]\rkey\tvalue\ra\tKöln\rb\tx,y\r".into(),
        "key, value, Type\na , Köln, String\nkey, value, Type\nb, \"x,y\"\n".into(),
        utf_16("\u{feff}key\tvalue\r\na\tKöln\r\nb\tx,y\r\n", u16::to_le_bytes),
        utf_16("\u{feff}key,value\na,Köln\nb,\"x,y\"\n", u16::to_be_bytes),
        "\u{feff}{\"key\":\"a\",\"value\":\"Köln\"}\r\n\r\n{\n \"key\": \"b\",\n \"value\": \"x,y\"\n}".into(),
        r#"[{"key":"a","type":"string","value":"Köln","version":3},{"key":"b","type":"string","value":"x,y"}]"#.into(),
        "key,value\na,Köln\nkey,value\nb,\"x,y\"\n".into(),
        "\"key\",\"value\"\na,Köln\n\u{feff}\"Key\",\"Value\"\r\nb,\"x,y\"\n".into(),
        r#"[{"key":"a","value":"Köln"},{"key":"b","value":"x,y"}]"#.into(),
        consul.replace("\"flags\"", "\"namespace\":\"shop\",\"partition\":\"eu\",\"flags\"").into(),
        consul.replacen("\"flags\"", "\"namespace\":\"default\",\"flags\"", 1).into(),
        r#"[{"LockIndex":0,"Key":"a","Flags":0,"Value":"S8O2bG4=","CreateIndex":5,"ModifyIndex":5},
            {"LockIndex":1,"Key":"b","Flags":0,"Value":"eCx5","Session":"adf4238a","CreateIndex":6,"ModifyIndex":7}]"#.into(),
        "key,value\na,Köln\n  \n,\nb,\"x,y\"\n".into(),
        consul.into(),
        utf_16(&format!("\u{feff}{consul}"), u16::to_le_bytes),
    ];
    let kv = connect(&node).await;
    for (number, file) in files.iter().enumerate() {
        let name = format!("file{number}");
        assert_eq!(import(&node, &["--collection", &name], file).counts(), (0, [2, 0, 0, 0]), "{name}");
        let items = kv.collection(&name).list(Span::all()).await.unwrap().items;
        let found: Vec<_> =
            items.iter().map(|i| (i.key.as_str(), i.value.as_ref().and_then(Value::as_str))).collect();
        assert_eq!(found, [("a", Some("Köln")), ("b", Some("x,y"))], "{name}");
    }
    // Characters of every length cross the boundaries of the decoder's chunks.
    let long = "aö東😀".repeat(20_000);
    let text = format!("\u{feff}key,value\nlong,{long}\n");
    assert_eq!(import(&node, &[], &text).counts(), (0, [1, 0, 0, 0]));
    assert_eq!(import(&node, &[], utf_16(&text, u16::to_be_bytes)).counts(), (0, [0, 0, 1, 0]));
    assert_eq!(kv.get("long").await.unwrap().unwrap().value, Value::string(&long));

    let flagged =
        import(&node, &[], r#"[{"key":"f","flags":42,"value":"/w=="},{"key":"dir/","flags":0,"value":""}]"#);
    assert!(flagged.counts() == (8, [2, 0, 0, 0]) && flagged.out.contains("flags"), "{flagged:?}");
    assert_eq!(kv.get("f").await.unwrap().unwrap().value, Value::bytes(&[0xff]));
    let empty = import(&node, &[], "");
    assert!(empty.counts() == (8, [0; 4]) && empty.out.contains("no records"), "{empty:?}");
    let misspelt = import(&node, &[], "key,value,TTL s\nt,1,5\n");
    assert!(misspelt.code == 2 && misspelt.err.contains("ttl_ms"), "{misspelt:?}");
    assert!(kv.get("t").await.unwrap().is_none());
    let extra = import(&node, &["--dry-run"], "key,value,Note\nt,1,5\n");
    assert!(extra.code == 8 && extra.out.contains(r#"\"Note\" is not imported"#), "{extra:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn valid_csv_is_neither_trimmed_nor_dropped() {
    let node = launch::node();
    let kv = connect(&node).await;
    for (file, key, value) in [
        ("key,value,\"notes, misc\"\n a , 1 ,x\n", " a ", " 1 "),
        ("\"first\nsecond\",key,value\nx,b,2\n", "b", "2"),
        ("key,value,\"first\r\n\r\nsecond\"\r\nc,3,x\r\n", "c", "3"),
        ("key,value\n\" \",\"  \"\n", " ", "  "),
        ("key,value\n\"\",\"\"\n", "", ""),
        ("key,value,type\nkey,value,string\n", "key", "value"),
    ] {
        assert_eq!(import(&node, &[], file).counts().1, [1, 0, 0, 0], "{file:?}");
        assert_eq!(kv.get(key).await.unwrap().unwrap().value, Value::string(value), "{file:?}");
    }
    // The first value shows that the array is not Consul's, so the second is not base64.
    let array = r#"[{"key":"visits","value":12000},{"key":"word","value":"abcd"}]"#;
    assert_eq!(import(&node, &[], array).counts(), (0, [2, 0, 0, 0]));
    assert_eq!(kv.get("word").await.unwrap().unwrap().value, Value::string("abcd"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_succeeds_with_a_note_when_its_collection_is_empty_or_its_name_misleads() {
    let node = launch::node();
    connect(&node).await.collection("jobs").put("a", &Value::int(1)).await.unwrap();
    let missing = run(&node, &["export", "--collection", "nope"], b"");
    assert!(missing.code == 0 && missing.err.contains("\"nope\" does not exist"), "{missing:?}");
    assert_eq!(run(&node, &["export", "--collection", "jobs", "--prefix", "b"], b"").code, 0);

    let folder = Folder::new("export-names");
    let path = |name: &str| folder.path(name).display().to_string();
    let workbook = run(&node, &["export", &path("out.XLSX")], b"");
    assert!(workbook.code == 0 && workbook.err.contains(".csv"), "{workbook:?}");
    let archive = run(&node, &["export", &path("out.gz")], b"");
    assert!(archive.code == 0 && archive.err.contains("uncompressed JSON Lines"), "{archive:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs script"]
async fn on_a_terminal_an_import_names_its_ring_and_asks_before_it_overwrites() {
    let node = launch::node();
    let kv = connect(&node).await;
    let folder = Folder::new("export-terminal");
    let file = folder.path("keys.csv");
    std::fs::write(&file, "key,value\na,new\n").unwrap();
    let ring = format!("ring {} at {}", kv.status().await.unwrap().ring, node.endpoint());
    for (old, flag, answer, is_asked, expected) in [
        ("old", "", "no\n", true, "old"),
        ("old", "", "yes\n", true, "new"),
        ("old", "--yes", "", false, "new"),
        ("new", "", "", false, "new"),
    ] {
        kv.put("a", Value::string(old)).await.unwrap();
        let line = format!("import '{}' --overwrite {flag} --endpoint {}", file.display(), node.ip());
        let (_, screen) = on_terminal(&line, answer);
        assert_eq!(
            (screen.contains("Type 'yes'"), screen.contains(&ring)),
            (is_asked, old == "old"),
            "{screen}"
        );
        assert_eq!(kv.get("a").await.unwrap().unwrap().value, Value::string(expected), "{screen}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_file_changes_nothing_and_the_error_names_its_line() {
    let node = launch::node();
    let good = "{\"key\":\"a\",\"value\":1}\n";
    let json =
        |rest: &str| format!("{good}{rest}\n{}", good.replace('a', "z").replace("vzl", "val")).into_bytes();
    let csv = |rest: &str| format!("key,value,type\r\na,\"1\n\",\r\n{rest}\r\n").into_bytes();
    let cases: [(Vec<u8>, u64, &str); 34] = [
        (json(r#"{"key":"b","value":1"#), 2, "lacks a '}'"),
        (json(r#"{"key":"b","value":"x"#), 2, "string"),
        (json(r#"{"key":"b"}"#), 2, "no \"value\""),
        (json(r#"{"key":"b","value":1,"ttl":5}"#), 2, "unknown field `ttl`"),
        (json(r#"{"key":"b","value":1,"ttl_ms":0}"#), 2, "between 1 and"),
        (json(r#"{"key":"b","value":"1","type":"integer"}"#), 2, "of type string"),
        (json("{\"key\":\"b\",\n“value”:1}"), 3, "U+201C"),
        (json(r#"{"key_base64":"/w==","value":"x"}"#), 2, "not UTF-8"),
        (json(r#"{"key":"a","value":2}"#), 2, "same key as line 1"),
        (json(&format!(r#"{{"key":"b","value":{}"#, "[".repeat(1 << 20))), 2, "nested deeper"),
        (json(&format!(r#"{{"key":"b","value":[{}0]}}"#, r#"{"":0},"#.repeat(300_000))), 2, "256 MiB"),
        (b"[{\"key\":\"a\",\"flags\":0,\"value\":\"\"},\n".to_vec(), 2, "ends inside an array"),
        (br#"[{"key":"a","value":"abcd"}]"#.to_vec(), 1, "may or may not be base64"),
        ([b"my keys\n", good.as_bytes()].concat(), 1, "JSON has no titles"),
        (b"/* my\n keys */\n[\n{\"key\":\"a\",\"flags\":0,\"value\":\"\"}]".to_vec(), 1, "precedes the JSON on line 3"),
        (json("/* more keys */"), 2, "this is no record"),
        (br#"{"header":{"revision":2},"kvs":[{"key":"YQ==","value":"YQ=="}],"count":1}"#.to_vec(), 1, "etcdctl"),
        (json(r#"{"key":"b","value":1,"namespace":"shop"}"#), 2, "only --format consul"),
        (
            b"[{\"key\":\"a\",\"flags\":0,\"value\":\"\"},\n{\"key\":\"b\",\"flags\":0,\"value\":\"\",\"namespace\":\"shop\"}]".to_vec(),
            2,
            "namespace default/shop",
        ),
        (csv("key,value"), 4, "header of another file"),
        (b"key,value\na,1\nvalue,key\n2,b\n".to_vec(), 3, "header of another file"),
        (csv(" , "), 4, "nothing but spaces"),
        (csv("b,\"x\r\nc,\"y\""), 4, "follows the closing quote"),
        (csv("b,\"x"), 4, "never closed"),
        (csv("b,1,string,extra"), 4, "has no column"),
        (csv("b,\"1,500\",double"), 4, "\"1,500\" is not a number"),
        (csv("b,1.23E+20,integer"), 4, "not a whole number"),
        (csv(&format!("b,{},list", "[".repeat(1 << 20))), 4, "nested deeper"),
        (b"key,value\na,1\nb,K\xf6ln\n".to_vec(), 3, "0xF6"),
        ("key,value\na,1\n".encode_utf16().flat_map(u16::to_le_bytes).collect(), 1, "without a byte order mark"),
        (json(r#"{"key":"b","value":1,}"#), 2, "trailing comma"),
        (json(r#"{"key":"b","value":NaN}"#), 2, "only finite numbers"),
        (b"\na,1\nb,2\n".to_vec(), 2, "no header"),
        (b"PK\x03\x04".to_vec(), 1, "workbook"),
    ];
    for (file, line, cause) in cases {
        let ran = import(&node, &[], file);
        let error =
            &serde_json::from_str::<Json>(&ran.err).unwrap_or_else(|_| panic!("{cause}: {ran:?}"))["error"];
        let text = error["cause"].as_str().unwrap();
        assert!(
            ran.code == 2 && text.starts_with(&format!("line {line}: ")) && text.contains(cause),
            "{cause}: {ran:?}"
        );
    }
    assert_eq!(run(&node, &["export"], b"").out, "");

    let refused = import(&node, &[], format!("key,value\na,1\n{},2\n", "k".repeat(70_000)));
    let error = &serde_json::from_str::<Json>(&refused.err).unwrap()["error"];
    let facts = (&error["code"], &error["facts"]["line"]);
    assert_eq!(facts, (&json!("KV-KEY-002"), &json!("3")), "{refused:?}");
}

#[test]
#[ignore = "slow"]
fn an_endless_record_is_refused_within_bounded_memory() {
    let node = launch::node();
    // The input is endless, and the address space is capped.
    let script = "ulimit -v 1000000; { echo key,value; yes aaaaaaaa | tr -d '\\n'; } | \"$0\" import - --endpoint \"$1\"";
    let mut shell = std::process::Command::new("/bin/sh");
    shell
        .args(["-c", script, env!("CARGO_BIN_EXE_kvnode"), &node.ip().to_string()])
        .env("TOKIO_WORKER_THREADS", "1");
    let endless = String::from_utf8(shell.output().unwrap().stderr).unwrap();
    assert!(endless.contains("line 2: the record that starts here is longer than 64 MiB"), "{endless}");
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_keys_are_kept_unless_overwritten_and_a_dry_run_counts_the_same() {
    let node = launch::node();
    let kv = connect(&node).await;
    for space in [&[][..], &["--collection", "c"]] {
        let run = |flags: &[&str], file: &str| import(&node, &[space, flags].concat(), file);
        let value = async || match space {
            [] => kv.get("b").await.unwrap().unwrap().value,
            _ => kv.collection("c").get("b").await.unwrap().unwrap().value.unwrap(),
        };
        assert_eq!(run(&[], "key,value\na,1\nb,old\n").counts(), (0, [2, 0, 0, 0]));
        let file = "key,value\na,1\nb,new\nc,3\n";
        assert_eq!(run(&["--dry-run", "--overwrite"], file).counts(), (0, [1, 1, 1, 0]));
        assert_eq!(run(&["--dry-run"], file).counts(), (8, [1, 0, 1, 1]));
        let kept = run(&[], file);
        assert!(kept.counts() == (8, [1, 0, 1, 1]) && kept.out.contains("on line 3"), "{kept:?}");
        assert_eq!(value().await, Value::string("old"));
        assert_eq!(run(&["--overwrite"], file).counts(), (0, [0, 1, 2, 0]));
        assert_eq!(value().await, Value::string("new"));
    }
}

/// A file whose key `kN` has the value N and is on line N + 2.
fn numbered_csv(keys: u64) -> String {
    (0..keys).fold("key,value\n".to_owned(), |file, n| file + &format!("k{n},{n}\n"))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn existing_keys_among_many_new_ones_are_neither_written_nor_miscounted() {
    const KEYS: u64 = 6000;
    let mut file = numbered_csv(KEYS);
    for (flags, expected, value) in
        [(&[][..], (8, [KEYS - 3, 0, 1, 2]), "old"), (&["--overwrite"], (0, [KEYS - 3, 2, 1, 0]), "4000")]
    {
        let node = launch::node();
        let kv = connect(&node).await;
        let version = kv.put("k3000", Value::string("3000")).await.unwrap();
        for key in ["k4000", "k5000"] {
            kv.put(key, Value::string("old")).await.unwrap();
        }
        let ran = import(&node, flags, &file);
        assert_eq!(ran.counts(), expected);
        assert_eq!(ran.out.contains("on line 4002"), flags.is_empty(), "{ran:?}");
        assert_eq!(kv.get("k3000").await.unwrap().unwrap().version, version);
        assert_eq!(kv.get("k4000").await.unwrap().unwrap().value, Value::string(value));
    }
    file.push_str(&format!("{},1\n", "k".repeat(70_000)));
    let refused = import(&launch::node(), &[], file);
    let error = &serde_json::from_str::<Json>(&refused.err).unwrap()["error"];
    assert_eq!((&error["code"], &error["facts"]["line"]), (&json!("KV-KEY-002"), &json!("6002")));
}

#[test]
#[ignore = "slow"]
fn an_import_completes_at_a_node_that_admits_only_a_part_of_each_batch() {
    const KEYS: u64 = 12_000;
    let node = launch::node_with(&["--requests-max", "100"]);
    assert_eq!(import(&node, &[], numbered_csv(KEYS)).counts(), (0, [KEYS, 0, 0, 0]));
}

#[test]
#[ignore = "slow"]
fn an_export_of_several_pages_has_each_key_once_in_byte_order() {
    const KEYS: u64 = 25_000;
    let node = launch::node();
    assert_eq!(import(&node, &[], numbered_csv(KEYS)).counts(), (0, [KEYS, 0, 0, 0]));
    let mut numbers: Vec<u64> = (0..KEYS).collect();
    numbers.sort_by_cached_key(u64::to_string);
    let expected = numbers.iter().map(|n| format!(r#"{{"key":"k{n}","type":"string","value":"{n}"}}"#));
    let exported = run(&node, &["export"], b"");
    assert!(
        exported.code == 0 && exported.out.replace([' ', '\t'], "").lines().eq(expected),
        "{}",
        exported.err
    );
}

#[test]
#[ignore = "slow"]
fn a_ring_exports_each_key_once_without_a_node_and_fails_without_a_quorum() {
    const KEYS: u64 = 2500;
    let mut nodes = Vec::from(launch::ring::<3>());
    wait("the ring is replicated", || {
        let status =
            serde_json::from_str::<Json>(&run(&nodes[0], &["status", "-o", "json"], b"").out).unwrap();
        status["fully_replicated"] == true && status["tolerated_failures"] == 1
    });
    assert_eq!(import(&nodes[0], &[], numbered_csv(KEYS)).counts(), (0, [KEYS, 0, 0, 0]));
    nodes.pop();
    let folder = Folder::new("export-ring");
    let path = folder.path("keys.csv").display().to_string();
    // The list of collections may be incomplete while the node is being missed, which is exit code 8.
    let live = run(&nodes[0], &["export", "--no-snapshot"], b"");
    assert!(matches!(live.code, 0 | 8) && live.out.lines().count() == 2500, "{}", live.err);
    let exported = run(&nodes[0], &["export", &path], b"");
    assert_eq!(exported.code, 0, "{exported:?}");
    let file = std::fs::read_to_string(&path).unwrap();
    let expected: BTreeSet<String> = (0..KEYS).map(|n| format!("k{n},{n},string")).collect();
    assert_eq!(file.lines().count(), expected.len() + 1);
    let first_cells = |row: &str| Vec::from_iter(row.replace('"', "").split(',').take(3)).join(",");
    assert_eq!(file.lines().skip(1).map(first_cells).collect::<BTreeSet<_>>(), expected);

    nodes.pop();
    let failed = run(&nodes[0], &["export", &path, "--timeout", "200ms"], b"");
    assert_matches!(failed.code, 5 | 6, "{failed:?}");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), file);
    assert_eq!(std::fs::read_dir(folder.path("")).unwrap().count(), 1);
}

const SAMPLES: [&[u8]; 5] = [
    b"key,\"a\nb\",value,type\n'007,,\"'1\r\n2\",string+guarded_key+guarded_value+lf+value_bytes=3\n",
    b"T\r\nkey;value;type;ttl_ms;collection;key_base64\r\n\"'=a\"\"\";-1.5e3;double;5;c;\n;\"[1,{}]\";json;;;/w==\nk;-7;integer\n",
    br#"{"key":"\u0000","ttl_ms":9,"collection":"\"c\"","value":[-1.0,{"$hex":"ff"},{"$encoded":"BwEA"},{"$double":"inf"}]}"#,
    br#"[{"key":"a","flags":1,"value":"/w=="},{"key":"b","type":"bytes","value":{"$bytes":""}}]"#,
    b"\xff\xfek\0e\0y\0,\0v\0a\0l\0u\0e\0\n\0=\0,\0\x3d\xd8\0\xde\n\0",
];

/// The keys and values of a file, each of which has survived an export and an import in every layout.
fn round_trip(file: &[u8]) -> Vec<(Vec<u8>, Value)> {
    let mut records = Vec::new();
    cli::transfer::round_trip(&[b"\0", file].concat(), &mut |key, value| {
        records.push((key.to_vec(), value.clone()))
    });
    records
}

proptest! {
    #[test]
    fn whatever_is_imported_survives_both_formats(key in "[ a01.#'=\"\\\\,;\r\n\0\u{a0}-]{0,5}", text in "(?s).{0,8}") {
        for (key, text) in [(&key, &text), (&text, &key)] {
            let json = json!({ "key": key, "collection": text, "value": key }).to_string();
            prop_assert_eq!(round_trip(json.as_bytes()), [(key.clone().into_bytes(), Value::string(key))]);
            // Without quotes, the row may be invalid.
            round_trip(format!("key,value\n{key},{text}").as_bytes());
            // Text has no NUL, and the first letter keeps an apostrophe from being the guard of a formula.
            let [key, text] = [key, text].map(|cell| format!("a{}", cell.replace('\0', "")));
            let csv = format!("key,value\n\"{}\",\"{}\"", key.replace('"', "\"\""), text.replace('"', "\"\""));
            prop_assert_eq!(round_trip(csv.as_bytes()), [(key.into_bytes(), Value::string(&text))]);
        }
    }

    #[test]
    fn a_damaged_file_is_refused_or_survives_both_formats(
        file in prop::sample::select(&SAMPLES[..]),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<prop::sample::Index>(), any::<u8>()), 1..5),
    ) {
        let mut input = [b"\0", file].concat();
        for (at, from, byte) in changes {
            let (at, copied) = (at.index(input.len()), *from.get(file));
            match byte % 4 {
                0 => input[at] = byte ^ copied,
                1 => input[at] = copied,
                2 => input.insert(at, copied),
                _ => drop(input.remove(at)),
            }
        }
        cli::transfer::fuzz(&input);
    }
}
