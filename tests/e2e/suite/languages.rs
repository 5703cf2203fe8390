//! The Python package, and the examples of `docs/guide/clients.md` against a ring that loses the node that
//! they use.

use harness::binary::{BINARY_VARIABLE, debug_kvnode, kvnode, scratch, target_dir, workspace};
use harness::daemon::{Daemon, output};
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::python::{GRPC, interpreter};
use harness::{Res, Ring, cli, scope};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_mins(1);
/// Where Debian installs the sources of Go's libraries.
const GO_LIBRARIES: &str = "/usr/share/gocode";
/// Longer than the TTL of the examples' leases, so that only renewals keep the lock.
const HOLD_SECONDS: &str = "13";
const TRANSFERS: usize = 6;

/// Makes the command for an example, without its arguments.
type Example<'a> = &'a dyn Fn(&str) -> Command;

/// Go in GOPATH mode, with the cache and the race detector of `.ci/go`, so that gRPC is compiled only once.
fn go_build(root: &Path) -> Command {
    let mut go = Command::new("go");
    go.env("GO111MODULE", "off").env("GOPATH", format!("{}:{GO_LIBRARIES}", root.display()));
    go.env("GOCACHE", target_dir().join("go/cache")).args(["build", "-race"]);
    go
}

/// It also compiles gRPC, which would otherwise starve the running cases.
pub(crate) fn go_missing() -> Option<String> {
    let python = output(Command::new("python3").arg("--version"));
    python.and_then(|_| output(go_build(&target_dir().join("go")).arg("google.golang.org/grpc"))).err()
}

/// Builds a program that imports the Go package.
pub(crate) fn build_go(name: &str, sources: &[PathBuf]) -> Res<PathBuf> {
    build_go_with(name, workspace(), sources)
}

/// The same with the package of another checkout.
pub(crate) fn build_go_with(name: &str, checkout: &Path, sources: &[PathBuf]) -> Res<PathBuf> {
    // The workspace's package has the same place as for `.ci/go`, and so is cached too.
    let root = if checkout == workspace() { target_dir().join("go") } else { checkout.join("go") };
    let (folder, program) = (root.join("src"), scratch("go")?.join(name));
    let link = |()| std::os::unix::fs::symlink(checkout.join("client/go"), folder.join("kvnode"));
    match std::fs::create_dir_all(&folder).and_then(link) {
        Err(e) if e.kind() != ErrorKind::AlreadyExists => Err(format!("cannot link the Go package: {e}")),
        Ok(()) | Err(_) => output(go_build(&root).arg("-o").arg(&program).args(sources)).map(|_| program),
    }
}

fn files(folder: &str) -> Res<Vec<PathBuf>> {
    let entries =
        std::fs::read_dir(workspace().join(folder)).and_then(|all| all.map(|e| Ok(e?.path())).collect());
    entries.map_err(|e| format!("cannot list {folder}: {e}"))
}

/// Runs `protoc` with these generators.
pub(crate) fn generate(protoc: &mut Command, generators: &[&str], out: &Path) -> Res<String> {
    protoc.args(generators.iter().map(|name| format!("--{name}_out={}", out.display())));
    output(protoc.arg("-I").arg(workspace().join("proto")).args(files("proto/kvnode/v1")?))
}

/// Installs the Python package into a scratch directory, and returns a maker of interpreters that import it
/// from there.
fn install_python_package() -> Res<impl Fn() -> Command> {
    let (python, site) = (interpreter(GRPC)?, scratch("site")?);
    let mut pip = Command::new(&python);
    pip.args(["-m", "pip", "install", "--quiet", "--no-index", "--no-build-isolation", "--target"]);
    output(pip.arg(&site).arg(workspace().join("client/python")))?;
    Ok(move || {
        let mut command = Command::new(&python);
        command.env("PYTHONPATH", &site).arg("-B");
        command
    })
}

/// The package's own tests, which start their rings themselves. The gate leaves out the slow ones.
pub(crate) fn python_package() -> Res<()> {
    let python = install_python_package()?;
    let mut tests = python();
    tests.args(["-m", "unittest", "discover", "--verbose", "--start-directory"]);
    // Some of them shorten the retention of commit ids, which a release build ignores.
    tests.arg(workspace().join("client/python/tests")).env(BINARY_VARIABLE, debug_kvnode()?);
    if scope::is_gate() {
        tests.env("WIRE_TEST_SHORT", "1");
    }
    let status = tests.status().map_err(|e| format!("cannot run Python: {e}"))?;
    ensure(status.success(), || format!("the tests of the Python package ended with {status}"))
}

pub(crate) fn python() -> Res<()> {
    let python = install_python_package()?;
    run_examples(&|name| {
        let mut command = python();
        command.arg(workspace().join(format!("examples/python/{name}.py")));
        command
    })
}

pub(crate) fn go() -> Res<()> {
    let mut sources = files("examples/go")?;
    sources.retain(|file| file.extension().is_some_and(|extension| extension == "go"));
    let example = build_go("example", &sources)?;
    run_examples(&|name| {
        let mut command = Command::new(&example);
        command.arg(name);
        command
    })
}

/// Java code that was generated before the files had options keeps its imports.
pub(crate) fn java_names() -> Res<()> {
    let generated = scratch("generated")?;
    generate(&mut Command::new("protoc"), &["java"], &generated)?;
    let read = |class: &str| {
        let path = generated.join(format!("kvnode/v1/{class}.java"));
        std::fs::read_to_string(path).map_err(|e| format!("there is no class kvnode.v1.{class}: {e}"))
    };
    for (outer, nested) in [
        ("Backup", "BackupChunk"),
        ("ClusterOuterClass", "StatusRequest"),
        ("CollectionsOuterClass", "WatchRequest"),
        ("KvOuterClass", "GetRequest"),
        ("TransactionsOuterClass", "ExecuteRequest"),
        ("ValueOuterClass", "Value"),
    ] {
        ensure(read(outer)?.contains(&format!("static final class {nested} ")), || {
            format!("{outer} lacks {nested}")
        })?;
    }
    Ok(())
}

fn await_output(program: &Daemon, text: &str) -> Res<String> {
    until(text, TIMEOUT, || {
        let log = program.log();
        if log.contains(text) { Ok(log) } else { Err(log) }
    })
}

fn await_exit(program: &mut Daemon) -> Res<String> {
    until("the program ends", TIMEOUT, || ensure(!program.is_running(), || program.log()))?;
    Ok(program.log())
}

fn run_cli(endpoint: &str, args: &[&str]) -> Res<String> {
    output(Command::new(kvnode()?).args(["--endpoint", endpoint]).args(args))
}

fn run_examples(example: Example<'_>) -> Res<()> {
    let mut nodes = Ring::processes(3).start_nodes()?;
    let all = nodes.iter().map(Node::endpoint).collect::<Vec<_>>().join(",");
    let survivor = nodes[2].endpoint();
    nodes[2].wait_fully_replicated()?;
    let put = |key| run_cli(&survivor, &["put", key, "v", "--collection", "config"]);
    let start = |name, args: &[&str]| Daemon::start(name, example(name).arg(&all).args(args));

    put("listed")?;
    let watch = start("watch", &["config"])?;
    let holder = start("lock", &["job", HOLD_SECONDS])?;
    await_output(&watch, "put listed v\n")?;
    put("before")?;
    await_output(&watch, "put before v\n")?;
    await_output(&holder, "locked")?;
    let waiter = start("lock", &["job", "0"])?;
    until("the second example is queued", TIMEOUT, || {
        let queue = run_cli(&survivor, &["ls", "job/", "--collection", "locks"])?;
        ensure(queue.matches("job/").count() == 2, || queue)
    })?;
    let mut command = Command::new(kvnode()?);
    command.args([
        "--endpoint",
        &survivor,
        "lock",
        "job",
        "--ttl",
        "30s",
        "--",
        "sh",
        "-c",
        "echo token $LOCK_TOKEN",
    ]);
    let mut last = Daemon::start("kvnode-lock", &mut command)?;

    nodes.remove(0).kill()?;
    until("the ring serves again", TIMEOUT, || run_cli(&survivor, &["ls", "--collection", "config"]))?;
    put("after")?;
    run_cli(&survivor, &["del", "listed", "--collection", "config"])?;
    let shown = await_output(&watch, "delete listed\n")?;
    ensure(shown == "listing\nput listed v\nput before v\nput after v\ndelete listed\n", || shown)?;
    transfers(example, &all, &survivor)?;

    // The holder is done before the next one has the lock.
    let second = await_output(&waiter, "locked")?;
    let first = holder.log();
    ensure(first.ends_with("done\n"), || format!("the lock was lost: {first}"))?;
    let token = |log: &String| log.split_once("token ")?.1.split_whitespace().next()?.parse::<u64>().ok();
    let logs = [first, second, await_exit(&mut last)?];
    let tokens: Vec<u64> = logs.iter().filter_map(token).collect();
    ensure(tokens.len() == logs.len() && tokens.is_sorted_by(|a, b| a < b), || format!("{logs:?}"))?;

    let refusal = output(example("watch").args([&all, ""])).err().unwrap_or_default();
    ensure(refusal.contains("KV-REQ-001") && refusal.contains("fix: name a collection"), || refusal)?;

    // A new ring at the same address has other keys under similar revisions.
    let ip = nodes[1].ip();
    nodes.into_iter().try_for_each(Node::kill)?;
    let _recreated = Ring::at(&[ip]).start_node()?;
    put("new")?;
    let shown = await_output(&watch, "put new v\n")?;
    ensure(shown.ends_with("delete listed\nlisting\nput new v\n"), || shown)
}

/// Concurrent transfers between the same keys are each applied once.
fn transfers(example: Example<'_>, all: &str, survivor: &str) -> Res<()> {
    for (key, balance) in [("savings", "100"), ("cash", "0")] {
        until("the key is written", TIMEOUT, || run_cli(survivor, &["put", key, "--json", balance]))?;
    }
    let start = |_| Daemon::start("transaction", example("transaction").args([all, "savings", "cash", "10"]));
    let mut running = (0..TRANSFERS).map(start).collect::<Res<Vec<_>>>()?;
    let mut printed = running.iter_mut().map(await_exit).collect::<Res<Vec<_>>>()?;
    printed.sort();
    let expected = (1..=TRANSFERS).rev().map(|n| format!("savings: {}, cash: {}\n", 100 - 10 * n, 10 * n));
    ensure(printed.iter().cloned().eq(expected), || format!("{printed:?}"))?;
    let cash = cli::get(survivor, "cash")?;
    ensure(cash.trim() == (10 * TRANSFERS).to_string(), || format!("cash is {cash}"))
}
