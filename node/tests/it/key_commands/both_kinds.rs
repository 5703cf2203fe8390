//! The same commands on plain keys and in a collection.

use super::Shell;
use crate::common::http_post;
use crate::common::launch::{self, eventually, kvnode};
use client::{Client, Ttl, Value};
use futures_util::future::join_all;
use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

/// An exit code, and a part of the output. `VERSION` stands for the version of the key `k` before the
/// command.
type Expected = (i32, &'static str);

const OK: Expected = (0, "");
const HAS_NO_TTL: Expected = (0, "  -\n");
const HAS_TTL: Expected = (0, r#""ttl_milliseconds":3"#);
const NO_LEASES: Expected = (0, r#""leases":0"#);

const fn both(expected: Expected) -> [Option<Expected>; 2] {
    [Some(expected); 2]
}

/// A difference that was released, and that the manual describes.
const fn differs(plain: Expected, collection: Expected) -> [Option<Expected>; 2] {
    [Some(plain), Some(collection)]
}

/// Commands in order, with their results for each kind. `_` is a space within an argument.
const STEPS: &[(&str, [Option<Expected>; 2])] = &[
    ("get k", both((3, "KV-KEY-001"))),
    ("del k", both((3, "KV-KEY-001"))),
    ("cas k a b", both((3, "KV-KEY-001"))),
    ("put k a --if-version 7", both((4, "KV-CON-002"))),
    ("del k --if-version 7", both((4, "KV-CON-002"))),
    ("patch k {} --if-version 7", both((4, "KV-CON-002"))),
    ("put k a --if-absent", both(OK)),
    ("put k b --if-absent --ttl 1h", both((4, "KV-CON-001"))),
    ("put k b --if-absent -o json", both((4, r#""version":"VERSION""#))),
    ("del k --if-version 99999 -o json", both((4, r#""version":"VERSION""#))),
    ("cas k b c", both((4, "it holds the string \"a\""))),
    ("incr k --ttl 1h", both((4, "KV-VAL-003"))),
    ("txn put-for_t_1h_v incr_k", both((4, "KV-VAL-003"))),
    ("put j a", both(OK)),
    ("txn put-for_t_1h_v cas_j_a_b cas_k_b_c", both((4, "key \"k\" has a different value"))),
    ("get t", both((3, "KV-KEY-001"))),
    ("collections", [None, Some(NO_LEASES)]),
    ("cas k a b", both(OK)),
    ("put k --json {} --if-version VERSION --ttl 1h", both(OK)),
    (r#"patch k {"on":true} --if-version VERSION"#, both(OK)),
    (r#"patch k {"on":true} -o json"#, both((0, r#""version":VERSION"#))),
    ("get k -o json", both(HAS_TTL)),
    ("get k --stale", both((0, r#"{"on":true}"#))),
    ("find --where on!=True", both((2, "write true for the boolean"))),
    ("del k --if-version VERSION", both(OK)),
    (
        "txn incr_p/1_5 put_p/2_v get_p/2 del_j get_j",
        both((0, "p/1\t5\np/2\ttrue\np/2\t\"v\"\nj\ttrue\nj\tnot found\n")),
    ),
    ("get --prefix p/", both((0, "p/1\t5\np/2\tv\n"))),
    ("del --prefix p/", both((0, "deleted 2 keys"))),
    ("incr n", both((0, "1\n"))),
    ("incr n 0 --ttl 2h", both((0, "1\n"))),
    ("incr n --ttl 1h", both((0, "2\n"))),
    ("incr n --ttl 2h", both((0, "3\n"))),
    ("get n -o json", both(HAS_TTL)),
    ("ls n --snapshot -o json", [Some(HAS_TTL), None]),
    ("incr n", both((0, "4\n"))),
    ("cas n --json 4 4", both(OK)),
    ("get n -o json", both(HAS_TTL)),
    ("incr big 1e308", both(OK)),
    ("incr big 1e308", both((4, "KV-VAL-005"))),
    ("incr big 1e308 --ttl 1h", both((4, "KV-VAL-005"))),
    ("txn incr_big_1e308", both((4, "KV-VAL-005"))),
    ("get big -o table", [Some(HAS_NO_TTL), None]),
    ("put missing v --if-version 0", differs((4, "KV-CON-002"), OK)),
    ("put b --file -", both(OK)),
    ("cas b piped new", both(OK)),
    ("get b -o json", differs((0, r#""type":"bytes""#), (0, r#""type":"string""#))),
    ("ttl s", both((3, "KV-KEY-001"))),
    ("ttl s 1h", both((3, "KV-KEY-001"))),
    ("txn ttl_s_1h", both((3, "KV-KEY-001"))),
    ("put s --json 1 --keep-ttl", both(OK)),
    ("ttl s", both((0, "none\n"))),
    ("ttl s 1h --if-version 1", both((4, "KV-CON-002"))),
    ("ttl s 1h", both(OK)),
    ("put s --json 2 --keep-ttl", both(OK)),
    ("incr s --keep-ttl", both((0, "3\n"))),
    ("patch s {} --keep-ttl --type merge", both(OK)),
    ("txn keep-ttl_put_s_v put-for_leased_1h_v", both(OK)),
    ("cas s v w --keep-ttl", both(OK)),
    ("ttl s -o json", both(HAS_TTL)),
    ("ttl leased -o json", both(HAS_TTL)),
    ("txn ttl_s_none", both(OK)),
    ("ttl leased --remove", both(OK)),
    ("ttl s", both((0, "none\n"))),
    ("ttl leased", both((0, "none\n"))),
    ("get s", both((0, "w\n"))),
    ("txn put_r/1_a put_r/2_b put_r/3_c put_r0_d", both(OK)),
    ("ls r/ --reverse --values", both((0, "r/3\tc\nr/2\tb\nr/1\ta\n"))),
    ("ls r/ --reverse --stale --limit 2", both((0, "r/3\nr/2\n"))),
    ("txn incr_n incr_n", both((0, "n\t6\n"))),
];

#[test]
#[ignore = "slow, but in the gate"]
fn plain_keys_and_collections_differ_only_where_the_manual_says_so() {
    let node = launch::node();
    let sh = Shell::of(&node);
    for (kind, flag) in ["", " --collection c"].into_iter().enumerate() {
        for (line, expected) in STEPS {
            let Some((code, part)) = expected[kind] else { continue };
            let version = match line.contains("VERSION") || part.contains("VERSION") {
                true => sh.run(&format!("get k -o json{flag}")).json()["version"].to_string(),
                false => String::new(),
            };
            let line = if *line == "collections" { "ls -o json".to_owned() } else { format!("{line}{flag}") };
            let words = line.split(' ').map(|word| word.replace('_', " ").replace("VERSION", &version));
            println!("kvnode {line}");
            sh.finish(kvnode().args(words), b"piped").says(code, &part.replace("VERSION", &version));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_counter_counts_every_client_and_expires_while_it_is_in_use() {
    let node = launch::node();
    let kv = Client::connect([node.endpoint()]).await.unwrap();
    for keys in [kv.keys(None), kv.keys(Some("c"))] {
        let add = async |key, seconds| {
            keys.add_on_number(key, Value::int(1), Some(Duration::from_secs(seconds)))
                .await
                .unwrap()
                .1
                .unwrap()
        };
        let sums = BTreeSet::from_iter(join_all((0..20).map(|_| add("shared", 3600))).await);
        assert_eq!(sums, (1..=20).map(Value::int).collect());
        assert_matches!(keys.describe("shared").await.unwrap().unwrap().ttl, Ttl::Remaining(_));
        assert!(kv.collections().await.unwrap().0.iter().all(|c| c.leases == 1));

        add("busy", 1).await;
        eventually("the counter starts again", async || add("busy", 3600).await == Value::int(1)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn other_clients_get_counters_and_errors_from_the_node() {
    let node = launch::node();
    for (call, body, status, part) in [
        ("kv/add_on_number_for", r#"{"key":"n","by":2,"ttl_milliseconds":9000}"#, 200, r#""value":2"#),
        ("kv/add_on_number_for", r#"{"key":"n","by":2}"#, 400, "has no TTL"),
        ("documents/find", r#"{"filter":{"expression":"a == None"}}"#, 400, "write null for no value"),
    ] {
        let headers = [("content-type", "application/json")];
        let response = http_post(node.client_addr(), &format!("/kvnode/v1/{call}"), &headers, body).await;
        assert!(response.status == status && response.body.contains(part), "{response:?}");
    }
}
