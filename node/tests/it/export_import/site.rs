//! A node on which tests run command lines.

use super::{Ran, connect, run};
use crate::common::folder::Folder;
use crate::common::launch;
use client::{Client, Condition, Listing, Value};
use harness::process::Node;
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// A node, and a folder for its backups.
pub(super) struct Site {
    pub(super) node: Node,
    pub(super) kv: Client,
    pub(super) folder: Folder,
}

impl Site {
    pub(super) async fn new() -> Site {
        let node = launch::node();
        Site { kv: connect(&node).await, node, folder: Folder::new("reset") }
    }

    /// Runs a command line, in which `@` stands for the folder.
    pub(super) fn run(&self, line: &str) -> Ran {
        let line = line.replace('@', &self.folder.path("").display().to_string());
        run(&self.node, &Vec::from_iter(line.split_whitespace()), b"")
    }

    #[track_caller]
    pub(super) fn expect(&self, line: &str, code: i32, part: &str) -> Ran {
        let ran = self.run(line);
        assert!(ran.code == code && format!("{}{}", ran.out, ran.err).contains(part), "{line}: {ran:?}");
        ran
    }

    #[track_caller]
    pub(super) fn json(&self, line: &str, code: i32) -> Json {
        let ran = self.expect(&format!("{line} -o json"), code, "");
        assert_eq!(ran.err, "");
        serde_json::from_str(&ran.out).unwrap()
    }

    pub(super) async fn change(&self, space: Option<&str>, number: i64, puts: &[&str], deletes: &[&str]) {
        let keys = self.kv.keys(space);
        for key in puts {
            keys.put(key, Value::int(number), Condition::Always, None).await.unwrap();
        }
        for key in deletes {
            keys.delete(key, Condition::Always).await.unwrap();
        }
    }

    pub(super) async fn state(&self, space: Option<&str>) -> BTreeMap<String, Value> {
        let mut listing = Listing::default();
        listing.has_values = true;
        let (mut pages, mut all) = (self.kv.keys(space).pages(listing), BTreeMap::new());
        while let Some(page) = pages.next().await.unwrap() {
            all.extend(page.iter().map(|listed| (listed.key().to_owned(), listed.value().unwrap().clone())));
        }
        all
    }
}

pub(super) fn numbers(pairs: &[(&str, i64)]) -> BTreeMap<String, Value> {
    pairs.iter().map(|(key, number)| ((*key).to_owned(), Value::int(*number))).collect()
}
