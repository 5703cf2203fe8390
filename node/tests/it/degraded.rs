//! Checks the manual's table of what each feature does in a full ring and without a quorum, through every
//! protocol that has the feature.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod calls;

use crate::common::folder::Folder;
use crate::common::launch::{Requests, TIMEOUT, wait, wait_for};
use crate::common::rooted::ROOT_TOKEN;
use crate::dns::look_up;
use calls::{FEATURES, SETUP};
use client::{Client, Value};
use harness::poll::block_on;
use harness::process::Node;
use std::thread;

const PAGE: &str = include_str!("../../../docs/guide/availability.md");
const FULL: (usize, &[&str]) =
    (1, &["KV-OP-004", "database space exceeded", "the earlier values are too old"]);
const NO_QUORUM: (usize, &[&str]) =
    (2, &["no quorum", "KV-OP-002", "etcdserver: request timed out", r#""timeout""#, r#""abort""#]);

/// The cells of each row.
fn table() -> Vec<Vec<&'static str>> {
    let rows = PAGE.lines().skip_while(|line| !line.starts_with("| feature | in a full ring")).skip(2);
    rows.map_while(|line| Some(line.strip_prefix("| ")?.strip_suffix(" |")?.split(" | ").collect())).collect()
}

/// A node of a ring that has something for each feature to work on.
struct Site {
    node: Node,
    folder: Folder,
    /// The placeholders of the calls, with their values.
    names: Vec<(&'static str, String)>,
}

impl Site {
    /// Also returns the ring's other nodes.
    fn start() -> (Site, [Node; 2]) {
        let folder = Folder::new("degraded");
        let [node, others @ ..] =
            folder.rooted_ring::<3>(&["--max-memory", "32MiB", "--dns-listen", "{ip}:5300"]);
        let mut site = Site { node, folder, names: Vec::new() };
        site.names.push(("$TOKEN", site.call("kvnode user add app --monitor").unwrap()));
        for name in ["$HOLDER", "$IDLE"] {
            let created: serde_json::Value = site.call("PUT /v1/session/create {}").unwrap().parse().unwrap();
            site.names.push((name, created["ID"].as_str().unwrap().to_owned()));
        }
        for line in SETUP {
            site.call(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
        let deleted: serde_json::Value =
            site.call("kvnode del old --collection jobs -o json").unwrap().parse().unwrap();
        site.names.push(("$DELETED", deleted["version"].to_string()));
        wait_for("the service resolves", || site.call("DNS web.service.kvnode"));
        (site, others)
    }

    /// Makes a call of [`calls`], and returns its output or its error.
    fn call(&self, line: &str) -> Result<String, String> {
        let line = self.names.iter().fold(line.to_owned(), |line, (name, value)| line.replace(name, value));
        let (line, expected) = line.split_once(" => ").unwrap_or((&line, ""));
        let (is_ok, text) = match line.split_once(' ').unwrap() {
            ("kvnode", args) => {
                let ran = self.folder.root(&self.node, args);
                let is_ok = ran.code == Some(0) || ran.code == Some(8) && args.starts_with("status");
                (is_ok, if is_ok { ran.out } else { ran.err })
            }
            ("DNS", name) => {
                let outcome = look_up((self.node.ip(), 5300).into(), name);
                (outcome == (0, 1), format!("{outcome:?}"))
            }
            (method, rest) => {
                let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
                let (method, host) = method.split_once('@').unwrap_or((method, "machine"));
                let bearer = format!("Bearer {ROOT_TOKEN}");
                let headers = [("authorization", &*bearer), ("x-kvnode-agent", host)];
                let response = self.node.http(method, path, &headers, body);
                (response.status == 200 && !response.body.contains(r#""error":"#), response.body)
            }
        };
        if is_ok && text.contains(expected) { Ok(text) } else { Err(text) }
    }

    /// Takes the nodes beyond their limit, so that the deletions of the test make no room.
    fn overfill(&self) {
        block_on(async {
            let client = Client::builder([self.node.endpoint()]).token(ROOT_TOKEN).deadline(TIMEOUT);
            let client = client.connect().await.unwrap();
            for bytes in [512 << 10, 16 << 10] {
                let value = Value::bytes(&vec![0; bytes]);
                for n in 0..1000 {
                    let Err(error) = client.put(&format!("fill/{bytes}/{n}"), value.clone()).await else {
                        continue;
                    };
                    if error.detail().is_some_and(|detail| detail.code == errors::MEMORY_FULL.code) {
                        break;
                    }
                }
            }
        });
        self.call(&format!("kvnode put ballast {} --collection services", "x".repeat(100_000))).unwrap();
    }

    /// How a call differs from its cell of the table, if it does.
    fn difference(&self, line: &str, cell: &str, errors: &[&str]) -> Option<String> {
        match self.call(line) {
            Ok(_) if cell.starts_with("works") => None,
            Err(text) if cell.starts_with("fails") && errors.iter().any(|error| text.contains(error)) => None,
            result => Some(format!("the manual says that this {cell}: {line}\n  {result:?}\n")),
        }
    }
}

/// Each call with its cell in a column.
fn calls_in(column: usize) -> impl Iterator<Item = (&'static str, &'static str)> {
    let rows = FEATURES.iter().zip(table());
    rows.flat_map(move |((_, lines), cells)| lines.iter().map(move |line| (*line, cells[column])))
}

#[test]
fn every_row_of_the_table_has_its_calls() {
    assert_eq!(table().len(), FEATURES.len());
    for (cells, (feature, lines)) in table().iter().zip(FEATURES) {
        assert!(cells[0].contains(feature) && !lines.is_empty(), "{feature} is not {cells:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_full_ring_does_what_the_table_says() {
    let ((site, _others), (column, errors)) = (Site::start(), FULL);
    site.overfill();
    let differences: String =
        calls_in(column).filter_map(|(line, cell)| site.difference(line, cell, errors)).collect();
    assert!(differences.is_empty(), "{differences}");
    wait_for("the instance that has recovered is published", || site.call("kvnode services db"));
}

#[test]
#[ignore = "slow"]
fn a_node_without_a_quorum_does_what_the_table_says() {
    let ((site, others), (column, errors)) = (Site::start(), NO_QUORUM);
    for (line, _) in calls_in(column).filter(|(_, cell)| cell.starts_with("works")) {
        wait_for(line, || site.call(line));
    }
    drop(others);
    wait("the node has noticed", || site.call("kvnode status => no quorum").is_ok());
    // Most calls wait for their deadline.
    let differences: String = thread::scope(|scope| {
        let site = &site;
        let spawn = |(line, cell)| scope.spawn(move || site.difference(line, cell, errors));
        let threads: Vec<_> = calls_in(column).map(spawn).collect();
        threads.into_iter().filter_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(differences.is_empty(), "{differences}");
}
