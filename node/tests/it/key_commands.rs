//! The commands for keys, leases and locks, run as processes against real nodes.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod both_kinds;

use crate::common::folder::Folder;
use crate::common::launch::{self, kvnode, wait_for};
use harness::poll::ensure;
use harness::process::Node;
use serde_json::{Value as Json, json};
use std::io::Write;
use std::process::{Command, Stdio};

#[derive(Debug)]
struct Ran {
    code: i32,
    out: String,
    err: String,
}

impl Ran {
    #[track_caller]
    fn ok(self) -> Ran {
        assert_eq!(self.code, 0, "{self:?}");
        self
    }

    #[track_caller]
    fn says(&self, code: i32, part: &str) {
        assert!(
            self.code == code && (self.out.contains(part) || self.err.contains(part)),
            "{part}: {self:?}"
        );
    }

    #[track_caller]
    fn json(self) -> Json {
        serde_json::from_str(&self.ok().out).unwrap()
    }
}

/// Runs commands at one node. The words of a line are separated by spaces, and `''` is the empty word.
struct Shell<'a> {
    node: &'a Node,
    token: &'a str,
}

impl Shell<'_> {
    fn of(node: &Node) -> Shell<'_> {
        Shell { node, token: "" }
    }

    fn finish(&self, command: &mut Command, input: &[u8]) -> Ran {
        command.env("KVNODE_ENDPOINT", self.node.ip().to_string()).env("KVNODE_TOKEN", self.token);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // The command may exit without reading it.
        let _ = child.stdin.take().unwrap().write_all(input);
        let done = child.wait_with_output().unwrap();
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Ran { code: done.status.code().unwrap(), out: text(&done.stdout), err: text(&done.stderr) }
    }

    fn pipe(&self, input: &[u8], line: &str) -> Ran {
        self.finish(kvnode().args(line.split(' ').map(|word| word.trim_matches('\''))), input)
    }

    fn run(&self, line: &str) -> Ran {
        self.pipe(b"", line)
    }

    #[track_caller]
    fn run_all(&self, lines: &[&str]) {
        lines.iter().for_each(|line| drop(self.run(line).ok()));
    }

    /// Runs a command on a terminal, and types `answer`.
    fn on_terminal(&self, line: &str, answer: &str) -> Ran {
        let line = format!("{} {line}", env!("CARGO_BIN_EXE_kvnode"));
        self.finish(Command::new("script").args(["-qec", &line, "/dev/null"]), answer.as_bytes())
    }
}

#[test]
fn plain_keys_are_listed_and_read_by_prefix_and_a_bare_ls_sorts_the_collections() {
    let node = launch::node();
    let sh = Shell::of(&node);
    let long = format!("u/\"{}", "x".repeat(100));
    sh.run_all(&["put u/2 --json [2]", "put u/1 one --ttl 1h", "put v 0", &format!("put {long} 3")]);
    assert_eq!(sh.run("ls u/").ok().out, format!("{long}\nu/1\nu/2\n"), "keys are whole, for scripts");
    assert_eq!(sh.run("get --prefix u/").ok().out, format!("{long}\t3\nu/1\tone\nu/2\t[2]\n"));
    let page = sh.run("ls '' --limit 2 -o json").json();
    assert_eq!((page["items"].as_array().unwrap().len(), &page["is_more"]), (2, &json!(true)));
    assert!(page["items"][1]["ttl_milliseconds"].as_u64().unwrap() > 1_800_000, "{page}");
    assert_eq!(
        sh.run("ls w -o json").json(),
        json!({ "items": [], "is_more": false, "partitions_missing": 0 })
    );
    let table = sh.run("ls v --values -o table").ok().out.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(table.starts_with("KEY VERSION SIZE TTL VALUE v "), "{table}");
    sh.run("ls u/ --revision 3").says(2, "--collection");

    for name in ["z", "jobs", "etcd", "a"] {
        sh.run(&format!("put k v --collection {name}")).ok();
    }
    assert_eq!(sh.run("ls").ok().out, "a\netcd\njobs\nz\n");
    assert_eq!(sh.run("get --prefix k --collection jobs").ok().out, "k\tv\n");
    let (key, collection) =
        (sh.run("locate jobs -o json").json(), sh.run("locate k --collection jobs -o json").json());
    assert!(key["partition"].is_u64() && key["partition"] == collection["partition"], "{collection}");
    sh.run("history k").says(4, "--collection NAME");
    let mistyped = sh.run("leas list");
    assert!(mistyped.err.contains("'lease'") && !mistyped.err.contains("leave"), "{mistyped:?}");
}

#[test]
#[ignore = "needs script"]
fn deleting_a_prefix_names_its_target_and_asks_on_a_terminal() {
    let node = launch::node();
    let sh = Shell::of(&node);
    for (flag, place) in [("", "among the plain keys"), (" --collection c", "in the collection \"c\"")] {
        let run = |line: &str| sh.run(&format!("{line}{flag}"));
        for key in ["a/1", "a/2", "a0", "b/1", "c"] {
            run(&format!("put {key} v")).ok();
        }
        let declined = sh.on_terminal(&format!("del --prefix a/{flag}"), "no\n");
        declined.says(2, &format!("2 keys with the prefix \"a/\" {place} of the ring at {}", node.ip()));
        run("del --prefix ''").says(2, "--yes");
        assert_eq!(run("ls ''").ok().out, "a/1\na/2\na0\nb/1\nc\n");
        sh.on_terminal(&format!("del --prefix a/{flag}"), "yes\n").says(0, "deleted 2 keys");
        run("del --prefix b/").says(0, "deleted 1 key with");
        assert_eq!(run("ls ''").ok().out, "a0\nc\n");
        assert_eq!(run("del --prefix '' --yes -o json").json()["deleted"], 2);
    }
}

#[test]
#[ignore = "needs script"]
fn a_piped_value_is_stored_exactly_and_an_empty_pipe_erases_nothing() {
    let node = launch::node();
    let sh = Shell::of(&node);
    sh.pipe(b"two\r\nlines\n", "put k").ok();
    sh.run("put k").says(2, "standard input is empty");
    sh.on_terminal("put k", "").says(2, "only a key was given");
    assert_eq!(sh.run("get k").ok().out, "two\r\nlines\n");
    sh.pipe("\u{feff}{\"a\": 1}\r\n".as_bytes(), "put k --json --collection c").ok();
    assert_eq!(sh.run("get k --collection c").ok().out, "{\"a\":1}\n");
}

#[test]
fn text_that_is_almost_json_is_refused_with_its_cause() {
    for (text, cause) in [
        ("// saved by hand\r\n{}", "no comments"),
        ("```json\n{}\n```", "Markdown"),
        ("{\r\n  \"a\": NaN\r\n}", "finite numbers"),
        ("{'a': 1}", "double quotes"),
        ("\r\n", "it is empty"),
    ] {
        let out = kvnode().args(["patch", "k", text]).output().unwrap();
        let said = String::from_utf8(out.stderr).unwrap();
        assert!(out.status.code() == Some(2) && said.contains(cause), "{text}: {said}");
    }
}

#[test]
fn cas_works_in_a_collection() {
    let node = launch::node();
    let sh = Shell::of(&node);
    sh.run("cas k a b --collection c").says(3, "KV-KEY-001");
    sh.run_all(&["put k a --collection c", "cas k a b --collection c"]);
    sh.run("cas k a c --collection c").says(4, "it holds the string \"b\"");
    assert_eq!(sh.run("get k --collection c").ok().out, "b\n");
}

#[test]
#[ignore = "needs script"]
fn a_remaining_ttl_is_shown_to_people_and_in_json_but_not_in_a_pipe() {
    let node = launch::node();
    let sh = Shell::of(&node);
    for flag in ["", " --collection c"] {
        sh.run_all(&[&format!("put k v --ttl 90m{flag}"), &format!("put forever v{flag}")]);
        let left = sh.run(&format!("get k -o json{flag}")).json()["ttl_milliseconds"].as_u64().unwrap();
        assert!((3_600_000..=5_400_000).contains(&left), "{left}");
        assert_eq!(sh.run(&format!("get forever -o json{flag}")).json().get("ttl_milliseconds"), None);
        sh.on_terminal(&format!("get k{flag}"), "").says(0, "expires in 1h ");
        let piped = sh.run(&format!("get k{flag}")).ok();
        assert_eq!((piped.out.as_str(), piped.err.as_str()), ("v\n", ""));
    }
}

#[test]
#[ignore = "needs script"]
fn the_holder_and_the_waiter_of_a_lock_are_shown_and_revoking_a_lease_passes_the_lock_on() {
    let node = launch::node();
    let sh = Shell::of(&node);
    let start = |user: &str, places: usize| {
        let mut command = kvnode();
        command.args([
            "lock",
            "job",
            "--ttl",
            "1m",
            "--endpoint",
            &node.ip().to_string(),
            "--",
            "/bin/cat",
            "-",
        ]);
        let child = command.env("USER", user).stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        wait_for("it is in the queue", || {
            ensure(sh.run("locks").out.lines().count() == places + 1, String::new)
        });
        child
    };
    let (mut ann, mut bob) = (start("ann", 1), start("bob", 2));
    let lock = sh.run("locks -o json").json()["locks"][0].clone();
    let owner = lock["holder"]["owner"].as_str().unwrap();
    assert!(owner.starts_with("ann@") && owner.ends_with(&format!("pid {}: cat", ann.id())), "{lock}");
    assert!(
        lock["name"] == "job" && lock["waiters"][0]["owner"].as_str().unwrap().starts_with("bob@"),
        "{lock}"
    );

    let id = lock["holder"]["lease_id"].as_str().unwrap();
    assert_eq!(sh.run("lease list -o json").json()["leases"].as_array().unwrap().len(), 2);
    sh.run(&format!("lease show {id}")).says(0, &format!("1 key\n  job/{id}\n"));
    sh.run(&format!("lease show {id} --collection other")).says(3, "KV-COL-003");
    sh.on_terminal(&format!("lease revoke {id}"), "no\n").says(2, &format!("job/{id}"));
    sh.run(&format!("lease revoke {id}")).says(0, "of the collection \"locks\"");
    // Waiting would close its input, and so end its command.
    let _input = ann.stdin.take();
    assert_eq!(ann.wait().unwrap().code(), Some(4));
    assert_eq!(sh.run("locks -o json").json()["locks"][0]["holder"], lock["waiters"][0]);
    assert_eq!(bob.wait().unwrap().code(), Some(0));
    sh.run("locks").says(0, "no locks");
    sh.run("lease list").says(0, "no leases");
}

#[test]
fn hints_and_listings_reveal_only_what_the_user_may_read() {
    let folder = Folder::new("key-commands");
    let users = folder.path("users.toml");
    let add = |args: &[&str]| {
        let out =
            kvnode().args(["user", "--users", users.to_str().unwrap(), "add"]).args(args).output().unwrap();
        String::from_utf8(out.stdout).unwrap().trim().to_owned()
    };
    let root = add(&["root", "--write", ""]);
    let shop = add(&["shop", "--read", "c/", "--read", "a/", "--read", "b/none/", "--write", "a/w/"]);
    let kube = add(&["kube", "--collection", "etcd", "--read", ""]);
    let node = launch::node_with(&["--users", users.to_str().unwrap()]);
    let [root, shop, kube] = [&root, &shop, &kube].map(|token| Shell { node: &node, token });
    root.run_all(&[
        "put a/1 v",
        "put a/w/1 v",
        "put b/1 v",
        "put c/1 v",
        "put d v",
        "put a/e v --collection etcd",
    ]);

    for line in ["get a/e", "del a/e", "cas a/e v w"] {
        root.run(line).says(3, "add --collection etcd");
    }
    root.run("ls a/e").says(0, "add --collection etcd");
    root.run("get d --collection etcd").says(3, "omit --collection");
    assert_eq!(shop.run("get a/e").err, shop.run("get a/f").err.replace("a/f", "a/e"));
    assert!(!shop.run("ls a/e").ok().err.contains("etcd"));
    kube.run("get d --collection etcd").says(3, "never written");

    assert_eq!(shop.run("ls ''").ok().out, "a/1\na/w/1\nc/1\n");
    assert_eq!(shop.run("ls '' --limit 3 -o json").json()["is_more"], false);
    assert_eq!(shop.run("ls '' --limit 2 -o json").json()["is_more"], true);
    shop.run("ls d").says(7, "KV-ACC-003");
    shop.run("del --prefix a/").says(7, "KV-ACC-003");
    assert_eq!(root.run("get a/1").ok().out, "v\n");
}

#[test]
#[ignore = "slow"]
fn without_a_quorum_a_listing_fails_unless_it_is_stale() {
    let [node, second, third] = launch::ring();
    let sh = Shell::of(&node);
    sh.run_all(&["put a 1", "put b 2"]);
    let is_listed = || ensure(sh.run("get --prefix '' --stale").out == "a\t1\nb\t2\n", String::new);
    wait_for("the node's replicas have the keys", is_listed);
    drop((second, third));
    let failed = sh.run("ls '' -o json --timeout 1s");
    assert_eq!((failed.code, failed.out.as_str()), (5, ""), "{failed:?}");
    let stale = sh.run("get --prefix '' --stale").ok();
    assert!(stale.out == "a\t1\nb\t2\n" && stale.err.contains("stale read"), "{stale:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_gives_up_leaves_the_queue_and_names_what_blocks_it() {
    let node = launch::node();
    let sh = Shell::of(&node);
    let locks = client::Client::connect([node.endpoint()]).await.unwrap().collection("locks");
    let held = locks.lock("job", std::time::Duration::from_mins(1)).await.unwrap();
    for wait in ["0s", "300ms"] {
        let refused = sh.run(&format!("lock job --ttl 1m --wait {wait} -- echo ran"));
        refused.says(13, &format!("held by the key \"job/{:x}\"", held.lease().id()));
        assert_eq!(refused.out, "");
    }
    held.unlock().await.unwrap();
    assert_eq!(sh.run("lock job --wait 0s -- echo ran").ok().out, "ran\n");

    sh.run("put orders/1 v --collection shop").ok();
    sh.run("lock orders --collection shop --wait 0s -- true").says(13, "\"orders/1\" belongs to no lock");
}

#[test]
#[ignore = "needs bash"]
fn bash_completes_keys_and_collections_and_quotes_them() {
    let node = launch::node();
    let sh = Shell::of(&node);
    sh.run_all(&["put user:ann v", "put $(x) v", "put mail v --collection jobs"]);
    let script = r#"eval "$("$0" completions bash)"; COMP_LINE="kvnode $1"; COMP_POINT=${#COMP_LINE}
        COMP_WORDS=("$0" $1); COMP_CWORD=1; _kvnode_with_keys "$0" "${1##*[ :]}" ""; echo "${COMPREPLY[*]}""#;
    for (typed, offered) in [
        ("get ", r"\$\(x\) user:ann"),
        ("-o json del --prefix user:a", "ann"),
        (r"get \$\", r"\$\(x\)"),
        ("ls --collection j", "jobs"),
        ("put --ttl 1h --collection jobs ", "mail"),
        ("memb", "members"),
    ] {
        let ran =
            sh.finish(Command::new("bash").args(["-c", script, env!("CARGO_BIN_EXE_kvnode"), typed]), b"");
        assert_eq!(ran.ok().out.trim_end(), offered, "{typed}");
    }
}
