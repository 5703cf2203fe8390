//! Rings below the oldest feature level, whose other members run the previous release, are silent, or are too
//! old.

use super::process::Process;
use crate::common::folder::{Folder, run};
use crate::common::launch::{wait, wait_for};
use crate::common::report_skip;
use harness::address::addresses;
use harness::release::{FEATURE_LEVEL, previous_program};
use messages::compat::Level;
use proto::peer::{HandshakeRejection, Hello, Welcome};
use ring::{NodeId, NodeRef};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

/// An archive with few partitions, and the level of its ring.
const ARCHIVE: &str = "0.5";
const LEVEL: u32 = 3;

/// Refuses a handshake as a member of the caller's ring does that runs release 0.8.
fn refuse_as_old_member(mut stream: TcpStream) -> io::Result<()> {
    let mut head = [0; Hello::MAGIC.len() + 4];
    stream.read_exact(&mut head)?;
    let length = u32::from_le_bytes(head[Hello::MAGIC.len()..].try_into().unwrap());
    let mut body = vec![0; length.try_into().unwrap()];
    stream.read_exact(&mut body)?;
    let (ring, result) = (Hello::decode(body.into()).unwrap().ring, Err(HandshakeRejection::Version));
    let sender = NodeRef { id: NodeId(5), addr: stream.local_addr()? };
    let body = Welcome { protocol: (2, 8), ring, sender, result }.encode();
    stream.write_all(&[&Hello::MAGIC[..], &u32::try_from(body.len()).unwrap().to_le_bytes(), &body].concat())
}

fn stored_level(folder: &Folder, dir: &str) -> serde_json::Value {
    let (code, text) = run(folder.kvnode().args(["data", "check", dir, "-o", "json"]));
    assert_eq!(code, Some(0), "{text}");
    serde_json::from_str::<serde_json::Value>(&text).unwrap()["feature_level"].clone()
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_node_beside_a_member_that_is_too_old_exits_and_leaves_its_level_as_it_was() {
    let (folder, at) = (Folder::new("too-old"), addresses::<2>());
    folder.unpack(ARCHIVE);
    let listener = TcpListener::bind((at[1], 14195)).unwrap();
    thread::spawn(move || listener.incoming().flatten().for_each(|stream| _ = refuse_as_old_member(stream)));
    let log = Process::spawn(&folder, "data-0", at[0], &at, &[]).exits_with(12);
    for part in ["KV-DATA-010", &format!("its member {}:14195", at[1]), "upgrade its ring to 0.9 first"] {
        assert!(log.contains(part), "{part}: {log}");
    }
    assert_eq!(stored_level(&folder, "data-0"), LEVEL);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_lone_survivor_names_the_silent_members_and_can_be_salvaged() {
    let (folder, at) = (Folder::new("held"), addresses::<1>());
    folder.unpack(ARCHIVE);
    let node = Process::spawn(&folder, "data-1", at[0], &[], &[]);
    let page = wait_for("the node says what it waits for", || match node.page("/readyz?verbose") {
        page if page.contains("have not answered") => Ok(page),
        page => Err(format!("{page}\n{}", node.log())),
    });
    assert!(page.contains("127.255.255.61:14195") && page.contains("kvnode remove"), "{page}");
    assert_eq!(node.feature_level(), LEVEL);
    let (code, refusal) = node.cli(&["leave"]);
    assert!(code != Some(0) && refusal.contains("the node is held"), "{refusal}");
    assert!(!node.log().contains("and serving"), "{}", node.log());
    for lost in ["127.255.255.61:14195", "127.255.255.63:14195"] {
        wait("its removal is pending", || node.cli(&["remove", lost, "--yes"]).0 == Some(8));
    }
    node.wait_log("joined the ring and serving");
    node.ok(&["salvage", "--yes"]);
    wait("the level is raised", || node.feature_level() == Level::OLDEST.number());
    assert_eq!(node.ok(&["get", "rate"]), "1\n");
}

/// Ends the writer also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_previous_release_at_a_lower_level_is_upgraded_under_writes_and_can_be_rolled_back() {
    let Ok(old) = previous_program().inspect_err(|reason| report_skip(reason)) else { return };
    let (old, new) = (old.as_path(), Path::new(env!("CARGO_BIN_EXE_kvnode")));
    let (folder, ips) = (Folder::new("lower-level"), addresses::<3>());
    folder.unpack(ARCHIVE);
    let start = |i: usize, program: &Path| {
        Process::spawn_program(&folder, program, &format!("data-{i}"), ips[i], &ips)
    };
    let mut nodes = Vec::from([0, 1, 2].map(|i| start(i, old)));
    nodes.iter().for_each(Process::wait_fully_replicated);
    assert_eq!(nodes[0].feature_level(), Level::L6.number());

    let endpoints = ips.map(|ip| ip.to_string()).join(",");
    let (written, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                let n = written.load(Ordering::SeqCst);
                let steps = [format!("put a/{n} {n}"), format!("put b/{n} {n}")];
                let (code, _) = run(folder.kvnode().arg("txn").args(steps).args(["--endpoint", &endpoints]));
                written.fetch_add(usize::from(code == Some(0)), Ordering::SeqCst);
                thread::sleep(Duration::from_millis(20));
            }
        });
        // The first node raises the level, and then all go back to the old program before they are upgraded
        // for good.
        for (index, program) in
            [(0, new), (1, new), (2, new), (0, old), (1, old), (2, old), (0, new), (1, new), (2, new)]
        {
            let stopped = nodes.remove(index);
            stopped.terminate();
            stopped.exits_with(0);
            nodes.insert(index, start(index, program));
            nodes.iter().for_each(Process::wait_fully_replicated);
            wait("all have the level", || {
                nodes.iter().all(|node| node.feature_level() == Level::OLDEST.number())
            });
            let before = written.load(Ordering::SeqCst);
            wait("the writes go on", || written.load(Ordering::SeqCst) > before + 1);
        }
        nodes[0].ok(&["upgrade", "finish"]);
    });

    assert_eq!(nodes[0].feature_level(), FEATURE_LEVEL);
    let keys = nodes[2].ok(&["ls", "", "--values"]);
    for (side, n) in (0..written.into_inner()).flat_map(|n| [("a", n), ("b", n)]) {
        let pair = [format!("{side}/{n}"), n.to_string()];
        assert!(keys.lines().any(|line| line.split_whitespace().eq(&pair)), "{pair:?} is lost: {keys}");
    }
    let report: serde_json::Value = nodes[1].ok(&["verify", "-o", "json"]).parse().unwrap();
    assert_eq!(report["equal"], report["partitions"], "{report}");
}
