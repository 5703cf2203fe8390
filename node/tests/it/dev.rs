//! `kvnode dev`, and the Rust client's fixture.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::Folder;
use crate::common::launch::wait;
use client::testing::DevNode;
use client::{Condition, Value};
use serde_json::Value as Json;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::{Command, Stdio};

const PROGRAM: &str = env!("CARGO_BIN_EXE_kvnode");

#[tokio::test(flavor = "multi_thread")]
async fn each_fixture_is_a_ring_of_its_own_at_the_newest_level() {
    let nodes = [(); 2].map(|()| DevNode::start_program(PROGRAM).unwrap());
    for node in &nodes {
        let kv = node.connect().await.unwrap();
        kv.put_if("k", Value::int(1), Condition::Absent).await.unwrap();
        kv.set_ttl("k", None, Condition::Always).await.unwrap();
    }
    let endpoint = nodes[0].endpoint().to_owned();
    drop(nodes);
    assert!(TcpStream::connect(endpoint).is_err());
    assert!(DevNode::start_program("/bin/true").unwrap_err().to_string().contains("printed no address"));
}

#[test]
fn it_ignores_settings_and_ends_with_its_parent() {
    let folder = Folder::new("dev");
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "\"$0\" dev & read line", PROGRAM]).env("KVNODE_DATA_DIR", folder.path("data"));
    let mut parent = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(parent.stdout.take().unwrap()).lines();
    let printed: Json = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
    let endpoint = printed["endpoint"].as_str().unwrap();
    assert!(endpoint.starts_with("127.0.0.1:") && TcpStream::connect(endpoint).is_ok(), "{printed}");
    parent.kill().unwrap();
    parent.wait().unwrap();
    wait("it has ended", || TcpStream::connect(endpoint).is_err());
    assert!(lines.next().is_none() && !folder.path("data").exists());
}
