//! Loads the backups and exports that earlier releases have written. `data/released/README.md` describes
//! them.

use crate::common::folder::{Folder, run};
use crate::common::launch;
use harness::address::address;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

/// The type and value of each key, by its collection and name.
type Keys = BTreeMap<String, Json>;

fn common_keys() -> Keys {
    let integer: Json = "123456789012345678901234567890".parse().unwrap();
    let all = [
        (" text", json!(["string", "grüße, \"all\""])),
        (" integer", json!(["integer", integer])),
        (" bytes", json!(["bytes", { "$bytes": "AAH/" }])),
        (" document", json!(["object", { "list": [0.25, null, true] }])),
        ("jobs first", json!(["integer", 1])),
    ];
    all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Runs a command against a new ring, where both get the flags `login`. Returns the ring's permanent keys,
/// and the names of the others.
fn load(folder: &Folder, args: &[&str], login: &[&str]) -> (Keys, Vec<String>) {
    let node = folder.hosts(launch::new_ring_at(&[address()])).flags(login).spawn_node(0).unwrap();
    let call = |args: &[&str]| {
        run(folder.kvnode().args(args).args(login).args(["--endpoint", &node.ip().to_string()]))
    };
    launch::wait("the ring serves", || call(&["ls", ""]).0 == Some(0));
    let ok = |args: &[&str]| {
        let (code, text) = call(args);
        assert_eq!(code, Some(0), "{args:?}: {text}");
    };
    ok(args);
    ok(&["export", "loaded.jsonl", "--overwrite"]);
    let (mut keys, mut expiring) = (Keys::new(), Vec::new());
    for line in std::fs::read_to_string(folder.path("loaded.jsonl")).unwrap().lines() {
        let record: Json = line.parse().unwrap();
        let name =
            format!("{} {}", record["collection"].as_str().unwrap_or(""), record["key"].as_str().unwrap());
        if record["ttl_ms"].is_u64() {
            expiring.push(name);
        } else {
            keys.insert(name, json!([record["type"], record["value"]]));
        }
    }
    expiring.sort();
    (keys, expiring)
}

fn unpacked(version: &str) -> Folder {
    let folder = Folder::new("released-files");
    folder.unpack(&format!("files/{version}"));
    folder
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_backups_and_exports_of_every_release_load() {
    for version in ["0.3", "0.4", "0.6", "0.7", "0.8", "0.9"] {
        let folder = unpacked(version);
        for file in ["keys.jsonl", "keys.csv"] {
            let expiring = vec![" expiring/1".to_owned(), "etcd leased/1".to_owned()];
            assert_eq!(
                load(&folder, &["import", file], &[]),
                (common_keys(), expiring),
                "{file} of {version}"
            );
        }
        // The plain key may have expired since the backup, but a lease starts again.
        let (keys, expiring) = load(&folder, &["restore", "ring.backup"], &[]);
        assert_eq!(keys, common_keys(), "the backup of {version}");
        assert!(expiring.contains(&"etcd leased/1".to_owned()), "{version}: {expiring:?}");
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_encrypted_destinations_of_every_release_restore_with_their_deltas() {
    for (version, has_deltas) in [("0.6", false), ("0.7", false), ("0.8", true), ("0.9", true)] {
        let (folder, mut expected) = (unpacked(version), common_keys());
        if has_deltas {
            expected.remove(" bytes");
            expected.insert(" in a delta".to_owned(), json!(["string", "later"]));
        }
        let loaded = load(&folder, &["restore", "destination"], &["--secret-file", "ring.secret"]);
        assert_eq!(loaded, (expected, Vec::new()), "{version}");
    }
}
