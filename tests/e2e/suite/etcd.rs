//! etcd's own command line, unchanged, against a ring that loses a node.

use harness::address::loopback;
use harness::binary::scratch;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::{Res, Ring, cli};
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Every write reaches a watcher within this time, even during a failover.
const SOON: Duration = Duration::from_secs(20);

/// Why one of etcd's programs is unavailable. Debian has them as etcd-client and etcd-server.
pub(crate) fn missing(program: &str, version: &str) -> Option<String> {
    match Command::new(program).arg(version).output() {
        Ok(o) if o.status.success() => None,
        Ok(o) => Some(format!("{program} {version}: {}", o.status)),
        Err(e) => Some(format!("{program}: {e}")),
    }
}

/// The command line with the addresses of a ring.
struct Ctl(String);

/// A background command and its output file. Dropping it kills the process.
struct BackgroundCommand {
    child: Child,
    output: PathBuf,
}

impl BackgroundCommand {
    fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap_or_default()
    }

    fn wait_for(&self, text: &str) -> Res<()> {
        until(&format!("{text:?} is printed"), SOON, || {
            let printed = self.output();
            if printed.contains(text) { Ok(()) } else { Err(format!("it printed {printed:?}")) }
        })
    }
}

impl Drop for BackgroundCommand {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Ctl {
    fn for_nodes(nodes: &[Node]) -> Ctl {
        Ctl(nodes.iter().map(Node::endpoint).collect::<Vec<_>>().join(","))
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").args(["--endpoints", &self.0, "--command-timeout", "20s"]).args(args);
        command
    }

    fn run_with_input(&self, args: &[&str], input: &str) -> Res<String> {
        let fail = |e: std::io::Error| format!("etcdctl {args:?}: {e}");
        let mut command = self.command(args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(fail)?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(input.as_bytes()).map_err(fail)?;
        }
        let out = child.wait_with_output().map_err(fail)?;
        let text = String::from_utf8_lossy(&out.stdout).into_owned();
        let error_text = String::from_utf8_lossy(&out.stderr);
        if out.status.success() { Ok(text) } else { Err(format!("etcdctl {args:?}: {text}{error_text}")) }
    }

    fn run(&self, args: &[&str]) -> Res<String> {
        self.run_with_input(args, "")
    }

    fn expect(&self, args: &[&str], expected: &str) -> Res<()> {
        let text = self.run(args)?;
        ensure(text == expected, || format!("etcdctl {args:?} printed {text:?}, not {expected:?}"))
    }

    fn begin(&self, name: &str, args: &[&str]) -> Res<BackgroundCommand> {
        let output = scratch("etcd")?.join(name);
        let fail = |e: std::io::Error| format!("etcdctl {args:?}: {e}");
        let file = File::create(&output).map_err(fail)?;
        let child = self.command(args).stdin(Stdio::null()).stdout(file).spawn().map_err(fail)?;
        Ok(BackgroundCommand { child, output })
    }
}

/// Runs the common `etcdctl` commands against one ring.
pub(crate) fn commands() -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    let ctl = Ctl::for_nodes(&nodes);
    for (key, value) in [("a/1", "one"), ("a/2", "two"), ("b", "three")] {
        ctl.expect(&["put", key, value], "OK\n")?;
    }
    ctl.expect(&["get", "--prefix", "a/"], "a/1\none\na/2\ntwo\n")?;
    ctl.expect(&["get", "--prefix", "a/", "--order=DESCEND", "--limit=1", "--print-value-only"], "two\n")?;
    ctl.expect(&["get", "", "--from-key", "--keys-only"], "a/1\n\na/2\n\nb\n\n")?;
    ctl.expect(&["del", "a/1", "--prev-kv"], "1\na/1\none\n")?;
    let txn = "value(\"b\") = \"three\"\n\nput b four\nget b\n\nget a/2\n\n";
    let done = ctl.run_with_input(&["txn"], txn)?;
    ensure(done == "SUCCESS\n\nOK\n\nb\nfour\n", || format!("a transaction printed {done:?}"))?;
    let past = ctl.run(&["get", "b", "-w", "fields"])?;
    let field = |name: &str| {
        let line = past.lines().find_map(|l| l.strip_prefix(&format!("\"{name}\" : ")));
        line.map(str::to_owned).ok_or_else(|| format!("there is no {name} in {past}"))
    };
    let created_at = field("CreateRevision")?;
    ctl.expect(&["get", "b", "--rev", &created_at, "--print-value-only"], "three\n")?;
    ctl.expect(
        &["compaction", &field("ModRevision")?],
        &format!("compacted revision {}\n", field("ModRevision")?),
    )?;
    let compacted = ctl.run(&["get", "b", "--rev", &created_at]).err().unwrap_or_default();
    let text = "required revision has been compacted";
    ensure(compacted.contains(text), || format!("a compacted revision is answered {compacted:?}"))?;

    let status = ctl.run(&["endpoint", "status", "-w", "simple"])?;
    let leaders = status.lines().filter(|l| l.split(", ").nth(4) == Some("true")).count();
    ensure(status.lines().count() == 3 && leaders == 1, || format!("endpoint status printed {status}"))?;
    ctl.run(&["endpoint", "health"])?;
    let members = ctl.run(&["member", "list"])?;
    let all = nodes.iter().all(|n| members.contains(&format!("http://{}", n.endpoint())));
    ensure(members.lines().count() == 3 && all, || format!("member list printed {members}"))?;
    let snapshot = scratch("etcd")?.join("snapshot");
    let path = snapshot.to_string_lossy();
    // It takes one node only.
    Ctl::for_nodes(nodes.get(..1).unwrap_or_default()).run(&["snapshot", "save", &path])?;
    let saved = fs::read(&snapshot).map_err(|e| format!("{path}: {e}"))?;
    // The base64 of "b".
    ensure(saved.starts_with(b"{") && String::from_utf8_lossy(&saved).contains("\"key\":\"Yg==\""), || {
        format!("the snapshot is {:?}", String::from_utf8_lossy(&saved))
    })
}

/// A watch, a lock and writes survive a killed node, and a lock is released when its holder dies.
pub(crate) fn kill_one() -> Res<()> {
    let mut nodes = Ring::processes(3).start_nodes()?;
    let ctl = Ctl::for_nodes(&nodes);
    let watch = ctl.begin("watch", &["watch", "--prefix", "w/"])?;
    // The only sign that a watch has started is its first event.
    until("the watch begins", SOON, || {
        ctl.run(&["put", "w/begin", ""])?;
        if watch.output().is_empty() { Err("it has printed nothing".to_owned()) } else { Ok(()) }
    })?;
    let mut holder = ctl.begin("holder", &["lock", "--ttl", "5", "L"])?;
    holder.wait_for("L/")?;
    let waiting = ctl.begin("waiting", &["lock", "--ttl", "5", "L"])?;
    let elected = ctl.begin("elected", &["elect", "E", "me"])?;
    elected.wait_for("me")?;

    let names: Vec<String> = (0..20).map(|i| format!("w/{i:02}")).collect();
    for (i, name) in names.iter().enumerate() {
        if i == 5 {
            nodes.remove(1).kill()?;
        }
        ctl.expect(&["put", name, "x"], "OK\n")?;
    }
    watch.wait_for("w/19")?;
    let events_seen: Vec<String> =
        watch.output().lines().filter(|l| names.iter().any(|n| n == l)).map(str::to_owned).collect();
    ensure(events_seen == names, || format!("the watch printed {events_seen:?}"))?;

    ensure(waiting.output().is_empty(), || "two clients hold the lock at once".to_owned())?;
    holder.child.kill().map_err(|e| e.to_string())?;
    waiting.wait_for("L/")?;
    let (listening, _) = (ctl.begin("listening", &["elect", "--listen", "E"])?, elected);
    listening.wait_for("me")
}

/// Two users bound to key spaces share an endpoint, and a bound listener serves a third key space.
pub(crate) fn key_spaces() -> Res<()> {
    let folder = scratch(&format!("key-spaces-{}", std::process::id()))?;
    let [users, backup] =
        ["users.toml", "red.backup"].map(|name| folder.join(name).to_string_lossy().into_owned());
    let _ = fs::remove_file(&users);
    let kvnode = |args: &[&str], env: &[(&str, &str)]| {
        let out = cli::run_with(args, env)?;
        ensure(out.code == Some(0), || format!("kvnode {args:?}: {out:?}")).map(|()| out.stdout)
    };
    let add = |args: &[&str]| kvnode(&[&["user", "--users", &users, "add"], args].concat(), &[]);
    let root = add(&["root", "--write", "", "--administer"])?;
    let red = format!("--user=red:{}", add(&["red", "--etcd-key-space", "red"])?);
    let blue = format!("--user=blue:{}", add(&["blue", "--etcd-key-space", "blue"])?);
    let ip = loopback(2);
    let listener = format!("{ip}:2381=events");
    let node = Ring::single(ip).flags(&["--users", &users, "--etcd-listen", &listener]).start_node()?;
    let endpoint = node.endpoint();
    let admin =
        |args: &[&str]| kvnode(&[args, &["--endpoint", &endpoint]].concat(), &[("KVNODE_TOKEN", &root)]);
    let (ctl, events) = (Ctl(endpoint.clone()), Ctl(format!("{ip}:2381")));
    let fails = |args: &[&str], text: &str| {
        let result = ctl.run(args);
        ensure(result.as_ref().is_err_and(|e| e.contains(text)), || format!("{result:?} instead of {text}"))
    };

    ctl.run(&[&red, "put", "key", "red"])?;
    ctl.run(&[&blue, "put", "key", "blue"])?;
    events.run(&[&format!("--user=root:{root}"), "put", "key", "event"])?;
    ensure(admin(&["get", "key", "--collection", "events"])? == "event", || {
        "the listener is not bound".to_owned()
    })?;
    let watch = ctl.begin("key-spaces-watch", &[&blue, "watch", "", "--prefix", "--rev=1"])?;
    watch.wait_for("blue")?;
    let granted = ctl.run(&[&red, "lease", "grant", "600"])?;
    let lease = granted.split(' ').nth(1).ok_or("no lease was granted")?;
    fails(&[&blue, "lease", "revoke", lease], "lease not found")?;

    admin(&["backup", "--collection", "red", &backup])?;
    admin(&["collection", "quota", "red", "16KiB"])?;
    ctl.run(&[&red, "put", "key", &"x".repeat(20_000)])?;
    fails(&[&red, "put", "more", "x"], "database space exceeded")?;
    ctl.expect(&[&blue, "alarm", "list"], "")?;
    admin(&["restore", &backup, "--collection", "red", "--overwrite"])?;
    ctl.expect(&[&red, "get", "", "--prefix"], "key\nred\n")?;
    admin(&["collection", "delete", "red", "--yes"])?;
    ctl.expect(&[&red, "get", "", "--prefix"], "")?;

    ctl.run(&[&blue, "put", "key", "last"])?;
    watch.wait_for("last")?;
    let seen = watch.output();
    ensure(seen == "PUT\nkey\nblue\nPUT\nkey\nlast\n", || {
        format!("the other tenant's watch printed {seen:?}")
    })?;
    fs::remove_dir_all(&folder).map_err(|e| format!("cannot remove {}: {e}", folder.display()))
}
