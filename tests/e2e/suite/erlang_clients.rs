//! The Erlang interface with Debian's `erl` and JInterface. Both use fixed ports, so each case has a private
//! network.

use harness::daemon::output;
use harness::poll::{ensure, until};
use harness::process::{Node, READY_WITHIN};
use harness::{Res, Ring, binary, cli, machines};
use std::net::{Ipv4Addr, TcpStream};
use std::process::{Child, Command, Stdio};

const JINTERFACE: &str = "/usr/share/java/OtpErlang.jar";
const DEFAULT_COOKIE: &str = "chocolate chip cookie";
const ON: (&str, &str) = ("KVNODE_ERLANG_LISTEN", "{ip}");
/// The client neither listens nor registers.
const CLIENT_ONLY: &str = "-name client@127.0.0.1 -start_epmd false -dist_listen false";

/// Why these cases cannot run here, if they cannot.
pub(crate) fn missing() -> Option<String> {
    output(Command::new("erl").arg("-version")).err().or_else(machines::network_missing)
}

/// The same for the client in Java.
pub(crate) fn java_missing() -> Option<String> {
    let library =
        || (!std::path::Path::new(JINTERFACE).exists()).then(|| "install erlang-jinterface".to_owned());
    output(Command::new("javac").arg("-version")).err().or_else(library).or_else(missing)
}

fn source(path: &str) -> String {
    format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))
}

/// Runs a program to its successful end, and returns its output.
fn run(program: &str, args: &[&str], erl_flags: &str) -> Res<String> {
    let mut command = Command::new("timeout");
    command.args(["150", program]).args(args).env("ERL_FLAGS", erl_flags).env_remove("ERL_EPMD_PORT");
    let out = command.stdin(Stdio::null()).output().map_err(|e| format!("cannot run {program}: {e}"))?;
    let text = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
    if out.status.success() {
        Ok(text)
    } else {
        Err(format!("{program} {args:?} ended with {}: {text}", out.status))
    }
}

/// Runs a scenario of `scenarios.escript`. The distribution starts with the runtime, which must not read a
/// cookie file.
fn scenario(name: &str, erl_flags: &str, cookie: &str, args: &[&str]) -> Res<()> {
    let script = source("erlang/scenarios.escript");
    run("escript", &[&[&script, name, cookie], args].concat(), &format!("{erl_flags} -setcookie unused"))
        .map(drop)
}

fn name(node: &Node) -> String {
    format!("node1@{}", node.ip())
}

/// Every function, on a lone node. Then the example, and what the other interfaces see.
pub(crate) fn functions() -> Res<()> {
    let mut node = Ring::processes(1).env(&[ON, ("KVNODE_VALUE_BYTES_MAX", "1MiB")]).start_node()?;
    scenario("functions", CLIENT_ONLY, DEFAULT_COOKIE, &[&name(&node)])?;
    let object = cli::json(&["get", "--endpoint", &node.endpoint(), "object"])?;
    ensure(object["value"] == serde_json::json!({ "a": [1, "two"], "b": null }), || {
        format!("gRPC reads {object}")
    })?;
    let printed =
        run("escript", &[&source("../../../examples/erlang_transaction.escript"), &name(&node)], "")?;
    ensure(printed.contains("alice has 70, bob has 30"), || format!("the example prints {printed}"))?;
    scenario("stop", CLIENT_ONLY, DEFAULT_COOKIE, &[&name(&node)])?;
    let (status, _) = node.wait_exit(READY_WITHIN)?;
    ensure(status.success(), || format!("the node ended with {status}"))
}

/// Concurrent transactions, then the loss of one node and of the quorum.
pub(crate) fn ring() -> Res<()> {
    let nodes = Ring::processes(3).env(&[ON, ("KVNODE_OPERATION_DEADLINE", "2s")]).start_nodes()?;
    let args: Vec<String> = nodes.iter().flat_map(|node| [name(node), node.pid().to_string()]).collect();
    scenario("ring", CLIENT_ONLY, DEFAULT_COOKIE, &args.iter().map(String::as_str).collect::<Vec<_>>())
}

/// The cookie has one user's permissions, as the users file currently grants them.
pub(crate) fn permissions() -> Res<()> {
    let folder = binary::scratch("erlang-users")?;
    let [users, cookie] = ["users.toml", "cookie"].map(|file| folder.join(file).display().to_string());
    let write = |path: &str, text: &str| std::fs::write(path, text).map_err(|e| format!("{path}: {e}"));
    write(&users, "[users.app]\ncertificates = [\"app\"]\nread = [\"shared/\"]\nwrite = [\"app/\"]\n")?;
    write(&cookie, "a secret\n")?;
    let env = [
        ("KVNODE_USERS", users.as_str()),
        ("KVNODE_ERLANG_USER", "app"),
        ("KVNODE_ERLANG_COOKIE_FILE", &cookie),
    ];
    let mut node = Node::spawn_without_listen(Ipv4Addr::LOCALHOST, &["--erlang-listen", "127.0.0.1"], &env)?;
    node.wait_ready()?;
    scenario("permissions", CLIENT_ONLY, "a secret", &[&name(&node), &users])
}

/// Kills a process on drop.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The node registers with a running epmd and replaces it when it ends. Clients of this machine may use their
/// own host name.
pub(crate) fn epmd_and_java() -> Res<()> {
    let epmd = Command::new("epmd")
        .env_remove("ERL_EPMD_PORT")
        .spawn()
        .map(Running)
        .map_err(|e| format!("epmd: {e}"))?;
    until("epmd listens", READY_WITHIN, || TcpStream::connect("127.0.0.1:4369").map_err(|e| e.to_string()))?;
    let mut node = Node::spawn_without_listen(Ipv4Addr::LOCALHOST, &["--erlang-listen", "0.0.0.0"], &[])?;
    node.wait_ready()?;
    let is_listed = || {
        run("epmd", &["-names"], "")
            .and_then(|names| ensure(names.contains("name node1 at port 14194"), || names))
    };
    is_listed()?;
    run("java", &["-cp", JINTERFACE, &source("erlang/Calls.java")], "")?;
    drop(epmd);
    until("the node answers in epmd's place", READY_WITHIN, is_listed)?;
    // This runtime registers with the node.
    scenario("ping", "-sname shell@localhost -start_epmd false", DEFAULT_COOKIE, &["node1@localhost"])?;
    let status = cli::json(&["status", "--endpoint", &node.endpoint()])?;
    ensure(status["findings"].to_string().contains("default cookie"), || format!("no warning in {status}"))
}
