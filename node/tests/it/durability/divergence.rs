//! A replica that holds a wrong value, which no checksum of its files reveals.

use super::process::Process;
use crate::common::folder::Folder;
use crate::common::launch::{Requests, wait};
use harness::address::addresses;
use serde_json::Value as Json;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

const RIGHT: &str = "balance=1000;";
const WRONG: &str = "balance=9000;";
const OWN_COPY: [&str; 5] = ["get", "key", "--collection", "c", "--stale"];
const SECTOR_BYTES: usize = 512;

/// Changes the value in a segment, and corrects the checksums of its frame. `docs/design/storage-format.md`
/// has the layout.
fn corrupt(segment: &Path) {
    let mut bytes = fs::read(segment).unwrap();
    let at = bytes.windows(RIGHT.len()).rposition(|text| text == RIGHT.as_bytes()).unwrap();
    bytes[at..at + WRONG.len()].copy_from_slice(WRONG.as_bytes());
    let first = bytes[..at].chunks(SECTOR_BYTES).rposition(|sector| sector.starts_with(b"KB")).unwrap();
    let frame = &mut bytes[first * SECTOR_BYTES..];
    let record_bytes = usize::try_from(u64::from_le_bytes(frame[26..34].try_into().unwrap())).unwrap();
    let unstamped = frame.chunks(SECTOR_BYTES).flat_map(|sector| &sector[2..]).copied();
    let of_records = crc32fast::hash(&Vec::from_iter(unstamped.skip(48).take(record_bytes)));
    frame[42..46].copy_from_slice(&of_records.to_le_bytes());
    let of_header = crc32fast::hash(&frame[..46]);
    frame[46..50].copy_from_slice(&of_header.to_le_bytes());
    fs::write(segment, bytes).unwrap();
}

fn corruption_check(node: &Process<'_>) -> Option<u16> {
    node.node.http_get("/readyz/data_corruption").map(|response| response.status)
}

fn verify_until(node: &Process<'_>, finding: &str) -> String {
    wait(finding, || {
        node.cli(&["verify"]);
        node.cli(&["status"]).1.contains(finding)
    });
    let (code, status) = node.cli(&["status"]);
    assert_eq!(code, Some(8), "{status}");
    status.lines().find(|line| line.contains(finding)).unwrap().to_owned()
}

/// Two running members of a ring of three, of which the second has a wrong value.
fn disputed(folder: &Folder, ips: [Ipv4Addr; 3]) -> [Process<'_>; 2] {
    // `b` is stopped while the quorum needs it, so it waits for `c` until this timeout.
    let [a, b, c] = Process::ring_with(folder, ips, &["--stop-timeout", "1s"]);
    // No replica is still being copied, so the value arrives as a log entry.
    a.ok(&["verify"]);
    // The start of a sector may split one of the copies.
    let value = RIGHT.repeat(2);
    a.ok(&["put", "key", &value, "--collection", "c"]);
    a.ok(&["verify"]);
    // With the third replica, the repair would be too quick to observe.
    drop(c);
    // This write needs `b`, whose log then shows that the first one is decided.
    a.ok(&["put", "later", "v", "--collection", "c"]);
    b.terminate();
    b.exits_with(0);
    corrupt(&folder.path("b/0000000000000001.wal"));

    let b = Process::spawn(folder, "b", ips[1], &ips, &[]);
    verify_until(&a, "differ and no majority agrees");
    assert!(b.ok(&OWN_COPY).contains(WRONG));
    [a, b]
}

/// Demands that a node can show the wrong value as the one that was discarded.
fn assert_discarded(node: &Process<'_>, ip: &str) {
    let shown: Json = serde_json::from_str(&node.ok(&["verify", "--differences", "-o", "json"])).unwrap();
    let report = shown["reports"].as_array().unwrap().last().unwrap();
    let discarded = report["replicas"].as_array().unwrap().iter().find(|r| r["discarded"] == true).unwrap();
    assert!(discarded["address"].as_str().unwrap().starts_with(&format!("{ip}:")), "{shown}");
    let (item, group) = (&report["items"][0], usize::try_from(discarded["group"].as_u64().unwrap()).unwrap());
    assert!(item["collection"] == "c" && item["key"] == "key", "{shown}");
    assert!(item["contents"][group]["value"].as_str().unwrap().contains(WRONG), "{shown}");
    assert!(node.ok(&["verify", "--differences"]).contains(WRONG));
}

#[test]
#[ignore = "slow"]
fn an_operator_ends_a_dispute_by_choosing_a_replica() {
    let (folder, ips) = (Folder::new("choice"), addresses());
    let [a, b] = disputed(&folder, ips);
    let verified: Json = serde_json::from_str(&b.cli(&["verify", "-o", "json"]).1).unwrap();
    let partition = verified["disputed"][0].to_string();
    let keep = |node: &str, flags: &[&str]| {
        b.cli(&[&["verify", "--keep", node, "--partition", &partition], flags].concat())
    };
    assert!(keep(&a.ip, &[]).1.contains("--yes"));
    assert!(keep(&ips[2].to_string(), &["--yes"]).1.contains("KV-NODE-013"));
    assert!(b.ok(&OWN_COPY).contains(WRONG));
    let (code, text) = keep(&a.ip, &["--yes"]);
    assert_eq!(code, Some(0), "{text}");
    wait("the replica is replaced", || !b.ok(&OWN_COPY).contains(WRONG));
    assert_discarded(&b, &b.ip);
    wait("both pass the check", || [&a, &b].map(corruption_check) == [Some(200); 2]);
    assert!(keep(&a.ip, &["--yes"]).1.contains("KV-NODE-013"));
}

#[test]
#[ignore = "slow"]
fn a_wrong_replica_fails_the_corruption_check_until_a_majority_has_repaired_it() {
    let (folder, ips) = (Folder::new("divergence"), addresses());
    let [a, b] = disputed(&folder, ips);
    wait("both fail the check", || [&a, &b].map(corruption_check) == [Some(503); 2]);

    let c = Process::spawn(&folder, "c", ips[2], &ips, &[]);
    let finding = verify_until(&a, "differed from their majority");
    assert!(finding.contains(&format!("at {}:", b.ip)), "{finding}");
    wait("all pass the check", || [&a, &b, &c].map(corruption_check) == [Some(200); 3]);
    wait("the replica is repaired", || b.ok(&OWN_COPY).contains(&RIGHT.repeat(2)));
    assert_discarded(&a, &b.ip);
    a.ok(&["verify"]);
}
