//! Copies of one data directory, pending removals, and other rings at a durable node's addresses.

use super::process::Process;
use crate::common::folder::{Folder, run};
use harness::address::{address, addresses};
use proto::peer::{HandshakeRejection, Hello, Welcome};
use ring::{NodeId, NodeRef, RingId};
use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};
use std::{fs, thread};

fn copy(folder: &Folder, from: &str, to: &str) {
    fs::create_dir(folder.path(to)).unwrap();
    for entry in fs::read_dir(folder.path(from)).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), folder.path(to).join(entry.file_name())).unwrap();
    }
}

/// Runs a lone node once, and copies its directory to `a`, `b` and `c`. Returns its id.
fn image(folder: &Folder, has_data: bool) -> String {
    let node = Process::spawn(folder, "image", address(), &[], &[]);
    node.wait_ready();
    if has_data {
        node.ok(&["put", "k", "v"]);
    }
    let id = node.id();
    node.terminate();
    node.exits_with(0);
    ["a", "b", "c"].into_iter().for_each(|name| copy(folder, "image", name));
    id
}

#[test]
#[ignore = "slow"]
fn machines_from_an_image_without_data_form_one_ring() {
    let folder = Folder::new("image-empty");
    let id = image(&folder, false);
    let ring = Process::ring(&folder, addresses());
    assert!(ring.iter().all(|node| node.id() != id));
}

#[test]
#[ignore = "slow"]
fn a_copy_with_data_does_not_start_while_its_duplicate_serves() {
    let (folder, at) = (Folder::new("image-data"), addresses::<2>());
    let id = image(&folder, true);
    let first = Process::spawn(&folder, "a", at[1], &at, &[]);
    first.wait_ready();
    let log = Process::spawn(&folder, "b", at[0], &at, &[]).exits_with(12);
    assert!(log.contains("KV-JOIN-004") && !log.contains("joined the ring"), "{log}");
    assert_eq!((first.id(), first.ok(&["get", "k"])), (id, "v\n".to_owned()));
}

#[test]
#[ignore = "slow"]
fn of_two_copies_that_serve_the_later_one_stops_at_first_contact() {
    let (folder, at) = (Folder::new("image-late"), addresses::<2>());
    image(&folder, true);
    let first = Process::spawn(&folder, "a", at[1], &at, &[]);
    first.wait_ready();
    // It has no join address at which it could find the first before it serves.
    assert!(Process::spawn(&folder, "b", at[0], &[], &[]).exits_with(12).contains("KV-JOIN-004"));
    first.ok(&["put", "k", "w"]);
}

#[test]
#[ignore = "slow"]
fn of_a_member_and_its_exact_copy_only_one_keeps_the_id() {
    let (folder, at) = (Folder::new("live-copy"), addresses());
    let [original, other, _third] = Process::ring(&folder, at);
    other.ok(&["put", "k", "v"]);
    // The copy must not be older than what the idle original last reports.
    thread::sleep(core::time::Duration::from_secs(2));
    copy(&folder, "a", "copy");
    let duplicate = Process::spawn(&folder, "copy", address(), &at, &[]);
    other.wait_status("one of the two is a fourth node", |s| s["durability"]["members_durable"] == 4);
    assert_ne!(original.id(), duplicate.id());
    assert_ne!(original.has_set_aside(), duplicate.has_set_aside());
}

#[test]
#[ignore = "slow, but in the gate"]
fn no_ring_is_created_beside_one_of_an_older_release_even_with_create() {
    let at = addresses::<2>();
    let listener = TcpListener::bind((at[1], 14195)).unwrap();
    let (sender, ring) = (NodeRef { id: NodeId(5), addr: listener.local_addr().unwrap() }, RingId(7));
    let refusal =
        Welcome { protocol: (2, 2), ring: Some(ring), sender, result: Err(HandshakeRejection::Version) };
    let body = refusal.encode();
    let answer = [&Hello::MAGIC[..], &u32::try_from(body.len()).unwrap().to_le_bytes(), &body].concat();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.write_all(&answer).and_then(|()| io::copy(&mut stream, &mut io::sink()));
        }
    });
    let folder = Folder::new("older-ring");
    let node = Process::spawn(&folder, "a", at[0], &at, &["--create", "--join-timeout", "3s"]);
    let log = node.exits_with(11);
    assert!(log.contains("peer protocol versions 2 to 2") && !log.contains("joined the ring"), "{log}");
}

#[test]
#[ignore = "slow"]
fn a_removal_without_a_quorum_is_pending_until_salvage_and_recovery_undoes_it() {
    let (folder, at) = (Folder::new("pending"), addresses());
    let [survivor, b, c] = Process::ring(&folder, at);
    survivor.ok(&["put", "k", "v"]);
    let ids = [b.id(), c.id()];
    drop((b, c));
    survivor.wait_status("both are absent", |s| s["durability"]["absent"][1].is_object());
    for id in &ids {
        let (code, output) = survivor.cli(&["remove", id, "--yes", "-o", "json"]);
        assert!(code == Some(8) && output.contains(r#""pending":true"#), "{output}");
    }
    survivor.wait_status("both are pending", |s| s["durability"]["pending_removals"][1].is_object());
    survivor.ok(&["salvage", "--yes"]);
    assert_eq!(survivor.ok(&["get", "k"]), "v\n");
    assert!(Process::spawn(&folder, "b", at[1], &at, &[]).exits_with(12).contains("KV-DATA-009"));

    drop(survivor);
    let (code, output) = run(folder.kvnode().args(["data", "recover", "b", "--yes"]));
    assert!(code == Some(0) && output.contains("undoes the node's removal"), "{output}");
    let [b, _c] = [("b", at[1]), ("c", at[2])].map(|(dir, ip)| Process::spawn(&folder, dir, ip, &at, &[]));
    assert_eq!((b.ok(&["get", "k"]), b.id()), ("v\n".to_owned(), ids[0].clone()));
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_first_node_creates_no_ring_while_one_of_an_older_release_calls_it() {
    let (folder, [own, old]) = (Folder::new("older-caller"), addresses());
    let sender = NodeRef { id: NodeId(5), addr: (old, 14195).into() };
    let hello =
        Hello { protocol: (1, 1), ring: Some(RingId(7)), sender, expected: NodeId::ANY, packet_bytes: 0 };
    let body = hello.encode();
    let call = [&Hello::MAGIC[..], &u32::try_from(body.len()).unwrap().to_le_bytes(), &body].concat();
    let node = Process::spawn(&folder, "a", own, &[own], &["--join-timeout", "3s"]);
    let log = thread::scope(|scope| {
        let exit = scope.spawn(move || node.exits_with(11));
        while !exit.is_finished() {
            let _ = TcpStream::connect((own, 14195)).and_then(|mut stream| {
                stream.write_all(&call).and_then(|()| io::copy(&mut stream, &mut io::sink()))
            });
            thread::sleep(core::time::Duration::from_millis(20));
        }
        exit.join().unwrap()
    });
    assert!(log.contains(&format!("{old}:14195 supports")) && !log.contains("joined the ring"), "{log}");
}
