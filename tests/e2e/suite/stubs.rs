//! The examples that use no client library, against a ring that loses a node while they run.

use crate::client_faults::site::{Site, TIMEOUT};
use crate::etcd;
use crate::languages::generate;
use harness::binary::{scratch, workspace};
use harness::daemon::{Daemon, output};
use harness::poll::{ensure, until};
use harness::python::{GRPC, interpreter, run};
use harness::{Res, machines};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The name with the addresses of all nodes.
const NAME: &str = "ring.test";
const COPIES: usize = 3;
/// How many transfers each copy makes.
const TRANSFERS: usize = 40;
const JAVA_PLUGIN: &str = "/usr/bin/grpc_java_plugin";
/// Debian's libraries that gRPC for Java needs.
const JARS: &str = "grpc-api grpc-context grpc-core grpc-netty grpc-protobuf grpc-protobuf-lite grpc-stub protobuf gson \
                    guava perfmark-api geronimo-annotation-1.3-spec netty-buffer netty-codec netty-codec-http \
                    netty-codec-http2 netty-codec-socks netty-common netty-handler netty-handler-proxy netty-resolver \
                    netty-transport";

fn jars() -> impl Iterator<Item = String> {
    JARS.split_whitespace().map(|name| format!("/usr/share/java/{name}.jar"))
}

pub(crate) fn missing() -> Option<String> {
    let file = jars().chain([JAVA_PLUGIN.to_owned()]).find(|path| !Path::new(path).exists());
    let program =
        ["protoc", "javac", "node"].into_iter().find_map(|program| etcd::missing(program, "--version"));
    let file = file.map(|path| format!("there is no {path}"));
    file.or(program).or_else(|| interpreter(GRPC).err()).or_else(machines::network_missing)
}

fn secured() -> Res<Site> {
    named(Site::start_secured(&["--tls-names", NAME])?)
}

/// Makes [`NAME`] resolve in the private network's mounts.
fn named(site: Site) -> Res<Site> {
    let hosts = site.path("hosts");
    std::fs::write(&hosts, site.ips.map(|ip| format!("{ip} {NAME}\n")).concat())
        .map_err(|e| e.to_string())?;
    output(Command::new("mount").args(["--bind", &hosts, "/etc/hosts"]))?;
    Ok(site)
}

/// Every transfer is applied once, so the copies print each balance once.
fn transfer_through_a_kill(mut site: Site, example: &mut Command) -> Res<()> {
    example
        .arg(TRANSFERS.to_string())
        .env("KVNODE_TOKEN_FILE", site.credential().unwrap_or_default())
        .current_dir(workspace());
    let mut copies = (0..COPIES).map(|_| Daemon::start("example", example)).collect::<Res<Vec<_>>>()?;
    let printed = |copies: &[Daemon]| copies.iter().map(Daemon::log).collect::<String>();
    let balances = |text: &str| -> Vec<usize> {
        text.lines().filter_map(|line| line.split_once("cash: ")?.1.parse().ok()).collect()
    };
    until("the transfers have begun", TIMEOUT, || {
        ensure(balances(&printed(&copies)).len() >= TRANSFERS / 2, || printed(&copies))
    })?;
    site.kill(0)?;
    ensure(balances(&printed(&copies)).len() < COPIES * TRANSFERS, || "the kill came too late".to_owned())?;
    for copy in &mut copies {
        let status = until("the example ends", TIMEOUT, || copy.ended().ok_or_else(|| copy.log()))?;
        ensure(status.success(), || copy.log())?;
    }
    let mut seen = balances(&printed(&copies));
    seen.sort_unstable();
    ensure(seen.iter().copied().eq((1..=COPIES * TRANSFERS).map(|n| 10 * n)), || format!("{seen:?}"))?;
    let stored = [site.run(&["get", "savings"])?, site.run(&["get", "cash"])?];
    let total = 10 * COPIES * TRANSFERS;
    ensure(stored == [format!("-{total}"), total.to_string()], || format!("the ring has {stored:?}"))
}

pub(crate) fn python() -> Res<()> {
    let mut python = Command::new(interpreter(GRPC)?);
    transfer_through_a_kill(
        secured()?,
        python.args(["-B", "examples/grpc_transaction.py", &format!("{NAME}:8000")]),
    )
}

/// Proxies stand for nodes that move, and lose responses.
pub(crate) fn python_channel() -> Res<()> {
    let site = named(Site::start(&[])?)?;
    let script = workspace().join("tests/e2e/suite/stub_channel.py");
    run(&interpreter(GRPC)?, &script, &[&site.node(0)?.endpoint(), &site.path("hosts")]).map(drop)
}

/// The retention outlasts the 10 s in which the channel leaves a silent node.
pub(crate) fn python_pause() -> Res<()> {
    let site = named(Site::start_forgetful(&[], Duration::from_secs(20))?)?;
    let script = workspace().join("tests/e2e/suite/stub_pause.py");
    let (pid, ips) = (site.node(0)?.pid().to_string(), site.ips.map(|ip| ip.to_string()));
    let printed = run(&interpreter(GRPC)?, &script, &[NAME, &pid, &ips[0], &ips[1], &ips[2]])?;
    print!("{printed}");
    Ok(())
}

/// The ring has no TLS, because Debian builds Netty without ALPN, which gRPC needs for that.
pub(crate) fn java() -> Res<()> {
    let (generated, classes) = (scratch("generated")?, scratch("classes")?);
    let mut protoc = Command::new("protoc");
    generate(
        protoc.arg(format!("--plugin=protoc-gen-grpc-java={JAVA_PLUGIN}")),
        &["java", "grpc-java"],
        &generated,
    )?;
    let path = jars().chain([classes.to_string_lossy().into_owned()]).collect::<Vec<_>>().join(":");
    let mut javac = Command::new("javac");
    javac.args(["-cp", &path, "-d"]).arg(&classes).arg("-sourcepath").arg(&generated);
    output(javac.arg(workspace().join("examples/GrpcTransaction.java")))?;
    let mut java = Command::new("java");
    transfer_through_a_kill(
        named(Site::start(&[])?)?,
        java.args(["-cp", &path, "GrpcTransaction", &format!("{NAME}:8000")]),
    )
}

pub(crate) fn fetch() -> Res<()> {
    let site = secured()?;
    let ca = site.path("ca.pem");
    std::fs::write(&ca, site.run(&["secret", "ca"])?).map_err(|e| e.to_string())?;
    let urls = site.ips.map(|ip| format!("https://{ip}:8000")).join(",");
    let mut node = Command::new("node");
    transfer_through_a_kill(
        site,
        node.env("NODE_EXTRA_CA_CERTS", ca).args(["examples/fetch_transaction.mjs", &urls]),
    )
}
