//! Unmodified etcd clients: their own test suites, and a service discovery library.

use harness::binary::{debug_kvnode, kvnode, scratch, workspace};
use harness::process::Node;
use harness::python::{self, Packages, interpreter};
use harness::{Res, Ring};
use std::path::Path;
use std::process::Command;

/// Two clients in Python, what their tests need, and a library by which services find each other.
pub(crate) const CLIENTS: Packages = Packages {
    names: &[
        "aetcd==1.0.0",
        "etcd3==0.12.0",
        "hypothesis==5.40",
        "mock",
        "pytest",
        "pytest-asyncio",
        "pytest-mock",
        "tenacity==8.5",
        "tooz[etcd3gw]==9.1.0",
    ],
    modules: "aetcd, hypothesis, mock, pytest, pytest_asyncio, pytest_mock, tenacity, tooz.drivers.etcd3gw",
};

/// Excluded are tests that need particular member names, port 2379, etcd's database file or manually set
/// alarms; the lock tests of `etcd3`, which fail in the client; and slow tests that repeat a call with a
/// hundred values. One more test finds server processes by name and stops them: it must never run.
const AETCD: [&str; 4] = ["test_kv.py", "test_lease.py", "test_lock.py", "test_watch.py"];
const ETCD3: &str = "TestEtcd3 and not lock and not establishment and not serializable and \
    (watch or transaction or lease or compact or replace or range or prefix or status)";
/// This test of `etcd3` compacts at revision 2. A ring's revisions start from the clock, so it gets a ring
/// that starts at 1.
const ETCD3_AT_REVISION_2: &str = "test_watch_key_with_revision_compacted";

fn run(command: &mut Command) -> Res<String> {
    let out = command.output().map_err(|e| format!("cannot run {command:?}: {e}"))?;
    let text = String::from_utf8_lossy(&out.stdout).into_owned();
    if out.status.success() {
        return Ok(text);
    }
    Err(format!("{command:?}: {}\n{text}{}", out.status, String::from_utf8_lossy(&out.stderr)))
}

/// The published source of a package, in which its tests are.
fn unpacked(python: &Path, dir: &Path, name: &str, version: &str) -> Res<std::path::PathBuf> {
    let folder = dir.join(format!("{name}-{version}"));
    if !folder.join("tests").is_dir() {
        let requirement = format!("{name}=={version}");
        let mut pip = Command::new(python);
        pip.args([
            "-m",
            "pip",
            "download",
            "--quiet",
            "--no-deps",
            "--no-binary",
            name,
            &requirement,
            "--dest",
        ])
        .arg(dir);
        run(&mut pip)?;
        let archive = dir.join(format!("{name}-{version}.tar.gz"));
        run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir))?;
    }
    Ok(folder)
}

pub(crate) fn clients() -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    // Joining a shared log would skip a revision.
    let small_versions = [("WIRE_TEST_SMALL_VERSIONS", "1"), ("KVNODE_SHARED_LOGS", "false")];
    let from_revision_1 =
        Ring::processes_from(20, 1).program(debug_kvnode()?).env(&small_versions).start_node()?;
    let (python, dir) = (interpreter(CLIENTS)?, scratch("etcd-suites")?);
    let pytest = |folder: &Path, node: &Node| {
        let url = format!("http://{}", node.endpoint());
        let mut command = Command::new(&python);
        command.current_dir(folder).args(["-B", "-m", "pytest", "--quiet", "-p", "no:cacheprovider"]);
        command.env("TEST_ETCD_HTTP_URL", &url).env("PYTHON_ETCD_HTTP_URL", &url);
        command
    };
    let etcd3 = unpacked(&python, &dir, "etcd3", "0.12.0")?;
    let others = format!("{ETCD3} and not {ETCD3_AT_REVISION_2}");
    for (node, tests) in [(&nodes[1], others.as_str()), (&from_revision_1, ETCD3_AT_REVISION_2)] {
        let mut command = pytest(&etcd3, node);
        // Its generated code is too old for protobuf's native decoder.
        command.env("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python");
        let printed = run(command.args(["tests/test_etcd3.py", "-k", tests]))?;
        println!("etcd3: {}", printed.lines().last().unwrap_or_default());
    }
    let aetcd = unpacked(&python, &dir, "aetcd", "1.0.0")?;
    let files = AETCD.iter().map(|f| format!("tests/integration/{f}"));
    let printed = run(pytest(&aetcd, &nodes[1])
        .args(["-o", "addopts=", "-o", "asyncio_mode=auto", "-k", "not serializable"])
        .args(files))?;
    println!("aetcd: {}", printed.lines().last().unwrap_or_default());
    let script = workspace().join("tests/e2e/suite").join("etcd_discovery.py");
    let printed = python::run(&python, &script, &[&nodes[0].endpoint(), &nodes[2].endpoint()])?;
    print!("tooz: {printed}");
    Ok(())
}

/// The tests of the Rust client `etcd-client`, which are built here.
pub(crate) fn rust_client() -> Res<()> {
    let script = workspace().join("tests").join("etcd-client.sh");
    let printed = run(Command::new("bash").arg(script).arg(kvnode()?))?;
    let passed = printed.lines().filter(|l| l.starts_with("test result: ok."));
    passed.for_each(|line| println!("etcd-client: {line}"));
    Ok(())
}
