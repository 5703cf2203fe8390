//! New bases, lists, and links that a standby cannot use.

use super::{SOURCE_FLAGS, Sites, assert_same};
use crate::common::launch::{self, wait};
use harness::address::address;
use harness::process::Node;
use serde_json::Value as Json;
use std::fs;

impl Sites {
    pub(super) fn files(&self, directory: &str, suffix: &str) -> Vec<String> {
        let names = fs::read_dir(self.0.path(directory)).unwrap().map(|file| file.unwrap().file_name());
        let mut names: Vec<_> =
            names.map(|name| name.into_string().unwrap()).filter(|name| name.ends_with(suffix)).collect();
        names.sort();
        names
    }

    /// Makes a write, and returns the name of the delta that has it.
    pub(super) fn save_delta(&self, source: &Node, line: &str) -> String {
        let before = self.files("saved", ".delta.verified").len();
        self.run(source, &[line]);
        wait("a delta is saved", || self.files("saved", ".delta.verified").len() > before);
        self.files("saved", ".delta").pop().unwrap()
    }

    fn replicate(&self, name: &str) {
        fs::copy(self.0.path(&format!("saved/{name}")), self.0.path("copying")).unwrap();
        fs::rename(self.0.path("copying"), self.0.path(&format!("replica/{name}"))).unwrap();
    }

    #[track_caller]
    pub(super) fn wait_problem(&self, standby: &Node, parts: &[&str]) -> Json {
        let is_named = |status: &Json| parts.iter().all(|part| status["findings"].to_string().contains(part));
        self.wait_status(standby, &format!("a finding has {parts:?}"), is_named)
    }
}

/// The standby is stopped while the source changes, so it finds a new base that is later than its point.
#[test]
#[ignore = "slow, but in the gate"]
fn only_the_difference_of_a_new_base_and_the_omissions_of_a_list_change_a_standby() {
    let sites = Sites::new();
    let source_nodes =
        sites.0.rooted_nodes(&[address()]).flags(&SOURCE_FLAGS).flags(&["--data-dir", "source"]);
    let source = source_nodes.start_node().unwrap();
    let standby = sites
        .standby_nodes(&[address()], "saved")
        .flags(&["--replication-factor", "1"])
        .start_node()
        .unwrap();
    for name in ["kept", "changed", "deleted", "unlisted"] {
        sites.run(&source, &[&format!("put {name} old"), &format!("put {name} old --collection jobs")]);
        sites.run(&source, &[&format!("put k old --collection {name}")]);
    }
    sites.wait_current(&standby);

    standby.signal("STOP").unwrap();
    sites.run(
        &source,
        &[
            "put changed new",
            "del deleted",
            "put changed new --collection jobs",
            "del deleted --collection jobs",
        ],
    );
    sites.run(&source, &["collection delete deleted --yes", "backup --now"]);
    sites.run(&source, &["put after base"]);
    let base = sites.files("saved", ".backup").pop().unwrap();
    let sequence = base.split('-').nth(3).unwrap();
    wait("the new chain has a delta", || {
        sites.files("saved", ".delta.verified").iter().any(|name| name.contains(sequence))
    });
    // Its chain's deltas are gone, so the standby cannot be past the base.
    for name in sites
        .files("saved", ".verified")
        .iter()
        .chain(&sites.files("saved", ".delta"))
        .filter(|name| !name.contains(sequence))
    {
        _ = fs::remove_file(sites.0.path(&format!("saved/{name}")));
    }
    standby.signal("CONT").unwrap();
    sites.wait_current(&standby);
    assert!(standby.log().contains(r#""is_compared":true"#), "{}", standby.log());

    // A compaction loses the deletions of a collection, and a restart without a last delta those of plain
    // keys.
    sites
        .run(&source, &["del unlisted --collection jobs", "put added new --collection jobs", "del unlisted"]);
    sites.run(&source, &["raise-revision jobs --above 1 --yes", "collection delete unlisted --yes"]);
    source.kill().unwrap();
    let source = launch::ready(source_nodes.spawn_node(0).unwrap());
    sites.run(&source, &["put after restart"]);
    sites.wait_current(&standby);
    let has_list = |name: &String| {
        let mut file = fs::File::open(sites.0.path(&format!("saved/{name}"))).unwrap();
        backup::verify(backup::Reader::open_link(&mut file).unwrap()).unwrap().changes.unwrap().lists > 0
    };
    assert!(sites.files("saved", ".delta").iter().any(has_list));
    sites.promote(&standby);
    assert_same(&sites.content(&standby), &sites.content(&source));
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_missing_damaged_or_foreign_link_is_named_and_the_last_whole_point_is_promoted() {
    let sites = Sites::new();
    let source = sites.source();
    sites.run(&source, &["put k base", "backup --now"]);
    let deltas = ["put k first", "put k second", "put k third"].map(|line| sites.save_delta(&source, line));
    drop(source);
    fs::create_dir(sites.0.path("replica")).unwrap();
    let files = sites.files("saved", "");
    files.iter().filter(|name| **name != deltas[1]).for_each(|name| sites.replicate(name));

    let standby = sites.standby("replica");
    let holds_first = |status: Json| assert_eq!(status["standby"]["point"], deltas[0], "{status}");
    holds_first(sites.wait_problem(&standby, &[&deltas[1], "is missing"]));
    let (second, mut bytes) = (
        sites.0.path(&format!("replica/{}", deltas[1])),
        fs::read(sites.0.path(&format!("saved/{}", deltas[1]))).unwrap(),
    );
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&second, bytes).unwrap();
    holds_first(sites.wait_problem(&standby, &[&deltas[1], "is damaged"]));
    let loading = sites.standby("replica");
    holds_first(sites.wait_problem(&loading, &[&deltas[1], "is damaged", "behind"]));
    fs::copy(sites.0.path(&format!("saved/{}", deltas[2])), &second).unwrap();
    holds_first(sites.wait_problem(&standby, &[&deltas[1], "does not fit its chain"]));
    assert_eq!(sites.promote(&standby), deltas[0]);
    assert_eq!(sites.0.root(&standby, "get k").ok(), "first");

    sites.replicate(&deltas[1]);
    sites.wait_status(&loading, "the standby goes on", |status| status["standby"]["point"] == deltas[2]);
    assert_eq!(sites.0.root(&standby, "get k").ok(), "first", "a promoted ring follows no more");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_wrong_secret_and_several_rings_are_named() {
    let sites = Sites::new();
    for name in ["source.secret", "other.secret"] {
        assert!(sites.0.kvnode().args(["secret", "new", name]).output().unwrap().status.success());
    }
    let spawn = |flags: &[&str]| {
        sites.0.hosts(launch::new_ring_at(&[address()]).history(None)).flags(flags).spawn_node(0).unwrap()
    };
    let run = |node: &Node, line: &str| {
        let mut command = sites.0.kvnode();
        command.args(line.split(' ')).args([
            "--secret-file",
            "source.secret",
            "--endpoint",
            &node.endpoint(),
        ]);
        command.output().unwrap()
    };
    let start_source = |flags: &[&str]| {
        let source = spawn(&[&SOURCE_FLAGS[..], &["--secret-file", "source.secret"], flags].concat());
        wait("the source has data", || {
            run(&source, "open");
            run(&source, "put k v --timeout 2s").status.success()
                && run(&source, "backup --now").status.success()
        });
        let status: Json = serde_json::from_slice(&run(&source, "status -o json").stdout).unwrap();
        status["ring"].as_str().unwrap().to_owned()
    };
    let first = start_source(&[]);
    let wrong = spawn(&["--standby-of", "saved", "--secret-file", "other.secret"]);
    wrong.wait_log("cannot be decrypted", launch::TIMEOUT).unwrap();

    start_source(&["--await-restore"]);
    let flags = ["--standby-of", "saved", "--secret-file", "source.secret"];
    spawn(&flags).wait_log("select one with --standby-ring", launch::TIMEOUT).unwrap();
    let chosen = spawn(&[&flags[..], &["--standby-ring", &first]].concat());
    wait("the chosen ring is followed", || {
        String::from_utf8_lossy(&run(&chosen, "status").stdout).contains(&format!("behind {first}"))
    });
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_link_that_does_not_fit_into_memory_is_named_and_leaves_the_last_point() {
    let sites = Sites::new();
    let source = sites.source();
    let standby =
        sites.standby_nodes(&[address()], "saved").flags(&["--max-memory", "96MiB"]).start_node().unwrap();
    sites.run(&source, &["put k small"]);
    sites.wait_current(&standby);
    harness::poll::block_on(async {
        let (kv, value) = (super::connect(&source).await, client::Value::bytes(&vec![7; 1 << 20]));
        for number in 0..100 {
            kv.put(&format!("large/{number}"), value.clone()).await.unwrap();
        }
    });
    sites.wait_problem(&standby, &["behind", "too little memory"]);
    sites.promote(&standby);
    assert_eq!(sites.0.root(&standby, "get k").ok(), "small");
}
