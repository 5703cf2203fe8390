//! Rings with certificates: real nodes, the command line, curl and the Rust client.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use client::{Client, Value};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use time::OffsetDateTime;

const TIMEOUT: Duration = Duration::from_secs(40);

/// A loopback address private to this test.
pub(crate) fn address(last: u8) -> String {
    crate::loopback::address(last).to_string()
}

/// A program's exit code and its combined stdout and stderr.
pub(crate) type ExitAndOutput = (Option<i32>, String);

pub(crate) fn run(command: &mut Command) -> ExitAndOutput {
    let out = command.stdin(Stdio::null()).output().unwrap();
    (out.status.code(), String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
}

/// A folder with certificates.
pub(crate) struct Folder(PathBuf);

impl Folder {
    pub(crate) fn new(name: &str) -> Folder {
        let dir = std::env::temp_dir().join(format!("kvnode-secure-{}-{name}", std::process::id()));
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir).unwrap();
        Folder(dir)
    }

    /// A folder with a CA, one certificate for these nodes, and one for the client `alice`.
    pub(crate) fn of_ring(name: &str, nodes: &[String]) -> Folder {
        let folder = Folder::new(name);
        folder.makes(&["authority"]);
        folder.makes(&[&["node"], nodes.iter().map(String::as_str).collect::<Vec<_>>().as_slice()].concat());
        folder.makes(&["client", "alice"]);
        folder
    }

    fn certs(&self, args: &[&str]) -> ExitAndOutput {
        run(self.kvnode().arg("certs").args(args))
    }

    fn makes(&self, args: &[&str]) {
        let (code, text) = self.certs(args);
        assert_eq!(code, Some(0), "{args:?}: {text}");
    }

    /// A `kvnode` command that runs in this folder.
    pub(crate) fn kvnode(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_kvnode"));
        command.env_clear().current_dir(&self.0);
        command
    }

    /// Runs a command with alice's certificate.
    pub(crate) fn alice(&self, endpoint: &str, args: &[&str]) -> ExitAndOutput {
        let files = ["--ca-file", "ca.pem", "--cert-file", "alice.pem", "--key-file", "alice-key.pem"];
        run(self.kvnode().args(["--endpoint", endpoint, "--timeout", "5s"]).args(files).args(args))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Runs `kvnode user` on the users file. Returns the new token, if any.
    pub(crate) fn user(&self, args: &[&str]) -> String {
        let (code, printed) = run(self.kvnode().args(["user", "--users", "users.toml"]).args(args));
        assert_eq!(code, Some(0), "{args:?}: {printed}");
        printed.trim_end().to_owned()
    }

    /// Issues a certificate for `name` from this folder's CA, valid between these day offsets from now.
    fn issue(&self, name: &str, days: [i64; 2]) {
        let read = |file: &str| fs::read_to_string(self.path(file)).unwrap();
        let issuer =
            Issuer::from_ca_cert_pem(&read("ca.pem"), KeyPair::from_pem(&read("ca-key.pem")).unwrap())
                .unwrap();
        let mut params = CertificateParams::new(vec![address(2)]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let now = OffsetDateTime::from_unix_timestamp(tls::now()).unwrap();
        [params.not_before, params.not_after] = days.map(|d| now + time::Duration::days(d));
        let key = KeyPair::generate().unwrap();
        fs::write(self.path(&format!("{name}-key.pem")), key.serialize_pem()).unwrap();
        fs::write(self.path(&format!("{name}.pem")), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

pub(crate) struct Node {
    child: Child,
    last: u8,
    log: PathBuf,
}

impl Node {
    /// Starts a node with `node.pem` and this `--tls` mode, or without a certificate if `tls` is `None`.
    pub(crate) fn start(folder: &Folder, last: u8, join: u8, tls: Option<&str>) -> Node {
        Node::start_with(folder, last, join, tls, &[])
    }

    /// The same with further flags.
    pub(crate) fn start_with(folder: &Folder, last: u8, join: u8, tls: Option<&str>, more: &[&str]) -> Node {
        let log = folder.path(&format!("log-{last}"));
        let mut command = folder.kvnode();
        command
            .args(["--listen", &address(last), "--join", &address(join), "--max-memory", "1GiB"])
            .args(more);
        if let Some(tls) = tls {
            command.args(["--ca-file", "ca.pem", "--cert-file", "node.pem", "--key-file", "node-key.pem"]);
            command.args(["--tls", tls]);
        }
        let file = File::options().create(true).append(true).open(&log).unwrap();
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(file).spawn().unwrap();
        Node { child, last, log }
    }

    pub(crate) fn read_log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("{}:8000", address(self.last))
    }

    /// Runs `get` with neither a token nor a client certificate.
    fn get_anonymously(&self, folder: &Folder) -> ExitAndOutput {
        let endpoint = format!("https://{}", self.endpoint());
        run(folder.kvnode().args(["--endpoint", &endpoint, "--ca-file", "ca.pem", "get", "k1"]))
    }

    /// Asks it to leave, and waits until it has.
    pub(crate) fn leave(mut self) {
        let pid = self.child.id().to_string();
        assert!(Command::new("kill").args(["-s", "TERM", &pid]).status().unwrap().success());
        let status = self.child.wait().unwrap();
        assert_eq!(status.code(), Some(0), "{}", self.read_log());
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) fn wait<T>(what: &str, mut get: impl FnMut() -> Result<T, String>) -> T {
    let end = Instant::now() + TIMEOUT;
    loop {
        match get() {
            Ok(got) => return got,
            Err(why) => assert!(Instant::now() < end, "not within {TIMEOUT:?}: {what}: {why}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Waits until `n` nodes are members and, from three nodes on, one failure is tolerated.
fn wait_members(folder: &Folder, node: &Node, n: usize, scheme: &str) {
    let tolerance = if n > 2 { "\"tolerated_failures\":1" } else { "" };
    wait("all nodes are members", || {
        let endpoint = format!("{scheme}{}", node.endpoint());
        let (_, text) = folder.alice(&endpoint, &["status", "-o", "json"]);
        let condition = text.contains(&format!("\"members_alive\":{n}")) && text.contains(tolerance);
        if condition { Ok(()) } else { Err(format!("{text}\n{}", node.read_log())) }
    });
}

/// curl, with `--cacert` and these arguments.
pub(crate) fn curl(folder: &Folder, args: &[&str]) -> ExitAndOutput {
    let mut command = Command::new("curl");
    run(command.current_dir(&folder.0).args(["-sS", "--max-time", "10", "--cacert", "ca.pem"]).args(args))
}

#[test]
fn mutual_tls_serves_every_client_and_rejects_those_without_a_certificate() {
    let names: Vec<String> = (2..5).map(address).collect();
    let folder = Folder::of_ring("clients", &names);
    let nodes: Vec<Node> = (2..5).map(|last| Node::start(&folder, last, 2, Some("mutual"))).collect();
    wait_members(&folder, &nodes[0], 3, "https://");
    let at = nodes[1].endpoint();
    assert_eq!(folder.alice(&at, &["put", "k", "v"]).0, Some(0));
    assert_eq!(folder.alice(&at, &["get", "k"]), (Some(0), "v\n".to_owned()));

    let own = ["--cert", "alice.pem", "--key", "alice-key.pem"];
    let url = |path: &str| format!("https://{at}{path}");
    for version in ["--http1.1", "--http2"] {
        let (code, text) = curl(&folder, &[&own[..], &[version, "-v", &url("/readyz")]].concat());
        let expected = if version == "--http2" { "HTTP/2 200" } else { "HTTP/1.1 200" };
        assert!(code == Some(0) && text.contains(expected), "{text}");
    }
    let read = r#"{"method":"read","params":["k"],"id":1}"#;
    let (_, text) = curl(&folder, &[&own[..], &["-d", read, &url("/api/tx.yaws")]].concat());
    assert!(text.contains("\"ok\""), "{text}");
    let (_, page) = curl(&folder, &[&own[..], &[&url("/")]].concat());
    assert!(page.contains("<html"), "{page}");
    // `healthcheck` finds the local node through that node's settings.
    let (code, text) = run(folder
        .kvnode()
        .args(["healthcheck"])
        .env("LISTEN_ADDRESS", address(3))
        .env("KVNODE_CA_FILE", "ca.pem")
        .env("KVNODE_CERT_FILE", "node.pem")
        .env("KVNODE_KEY_FILE", "node-key.pem"));
    assert_eq!((code, text.as_str()), (Some(0), "ready\n"));
    // `register` uses its own TLS settings for an HTTPS health URL.
    let mut register = folder.kvnode();
    register.args(["--endpoint", &at, "--ca-file", "ca.pem", "--cert-file", "alice.pem"]);
    register.args(["--key-file", "alice-key.pem", "register", "web", "10.9.8.7:80", "--health"]);
    let mut registered =
        register.arg(url("/livez")).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    wait("its service is found", || match folder.alice(&at, &["services", "web"]) {
        (Some(0), text) if text == "web 10.9.8.7:80\n" => Ok(()),
        (_, text) => Err(text),
    });
    registered.kill().unwrap();
    registered.wait().unwrap();

    // Without a certificate, with one of the wrong kind, and without TLS.
    let (code, text) = curl(&folder, &[&url("/readyz")]);
    assert!(code != Some(0) && text.contains("certificate required"), "{text}");
    let (code, text) = run(folder.kvnode().args(["--endpoint", &at, "--ca-file", "ca.pem", "get", "k"]));
    assert!(code == Some(7) && text.contains("KV-TLS-008"), "{text}");
    let (code, text) = run(folder.kvnode().args(["--endpoint", &at, "get", "k"]));
    assert!(code == Some(7) && text.contains("KV-TLS-007") && text.contains("https://"), "{text}");
    let (_, text) = curl(&folder, &["-i", &format!("http://{at}/")]);
    assert!(text.starts_with("HTTP/1.1 400") && text.contains("KV-TLS-007"), "{text}");

    // Joining the ring requires a node certificate.
    let plain = Node::start(&folder, 5, 2, None);
    wait("it logs the cause", || match plain.read_log() {
        log if log.contains("speaks only TLS") => Ok(()),
        log => Err(log),
    });
    let overlay = format!("{}:14195", address(2));
    let (code, text) = curl(&folder, &[&own[..], &["-k", &format!("https://{overlay}/")]].concat());
    assert!(code != Some(0) && text.contains("unsupported certificate"), "{text}");
}

/// The first rolling restart adds certificates and users, including `anonymous`. The second disables
/// plaintext. Finally `anonymous` is removed, which leaves only authenticated clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: cargo xtask test runs it"]
async fn tls_and_authentication_are_enabled_under_load_without_a_failed_call() {
    let names: Vec<String> = (12..15).map(address).collect();
    let folder = Folder::of_ring("switched", &names);
    let shop = folder.user(&["add", "shop", "--write", "k"]);
    folder.user(&["add", "alice", "--certificate", "alice", "--watch"]);
    folder.user(&["add", "anonymous", "--write", "", "--administer"]);
    let mut nodes: Vec<Node> = (12..15).map(|last| Node::start(&folder, last, 12, None)).collect();
    wait_members(&folder, &nodes[0], 3, "http://");
    let builder = Client::builder(names.iter().map(|n| format!("{n}:8000")))
        .ca_file(folder.path("ca.pem"))
        .cert_files(folder.path("alice.pem"), folder.path("alice-key.pem"))
        .falls_back_to_plain(true);
    let kv = builder.token(shop).connect().await.unwrap();
    let (is_over, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let load: Vec<_> = (0..4)
        .map(|i| {
            let (kv, is_over, done) = (kv.clone(), Arc::clone(&is_over), Arc::clone(&done));
            tokio::spawn(async move {
                let mut n = 0;
                while !is_over.load(Ordering::Relaxed) {
                    n += 1;
                    kv.put(&format!("k{i}"), Value::int(n)).await.map_err(|e| format!("put {n}: {e:?}"))?;
                    let read = kv.get(&format!("k{i}")).await.map_err(|e| format!("get {n}: {e:?}"))?;
                    assert_eq!(read.map(|e| e.value), Some(Value::int(n)));
                    done.fetch_add(2, Ordering::Relaxed);
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
                Ok::<(), String>(())
            })
        })
        .collect();
    let folder = tokio::task::block_in_place(move || {
        for (tls, scheme) in [("optional", "http://"), ("required", "https://")] {
            for i in 0..3 {
                let (last, other) = (nodes[i].last, nodes[(i + 1) % 3].last);
                nodes.remove(i).leave();
                let users = ["--users", "users.toml"];
                nodes.insert(i, Node::start_with(&folder, last, other, Some(tls), &users));
                wait_members(&folder, &nodes[i], 3, scheme);
            }
        }
        folder.user(&["remove", "anonymous"]);
        for node in &nodes {
            wait("unauthenticated clients are rejected", || match node.get_anonymously(&folder) {
                (Some(7), text) if text.contains("KV-ACC-002") => Ok(()),
                (_, text) => Err(text),
            });
        }
        (folder, nodes)
    });
    is_over.store(true, Ordering::Relaxed);
    for one in load {
        one.await.unwrap().unwrap();
    }
    assert!(done.load(Ordering::Relaxed) > 100);
    let (folder, nodes) = folder;
    let (code, text) = run(folder.kvnode().args(["--endpoint", &nodes[0].endpoint(), "get", "k1"]));
    assert!(code == Some(7) && text.contains("KV-TLS-007"), "{text}");
}

#[test]
fn renewed_certificates_are_used_without_a_restart() {
    let folder = Folder::of_ring("renewed", &[address(22)]);
    let node = Node::start(&folder, 22, 22, Some("required"));
    wait_members(&folder, &node, 1, "https://");
    let presented = || {
        let (_, text) = curl(&folder, &["-v", &format!("https://{}/livez", node.endpoint())]);
        text.lines().find(|l| l.contains("subject:")).unwrap_or(&text).to_owned()
    };
    assert!(presented().contains(&format!("CN={}", address(22))), "{}", presented());
    // An invalid certificate file is ignored.
    fs::write(folder.path("node.pem"), "no certificate").unwrap();
    wait("the error is logged", || match node.read_log() {
        log if log.contains("KV-TLS-009") => Ok(()),
        log => Err(log),
    });
    assert_eq!(folder.alice(&node.endpoint(), &["put", "k", "v"]).0, Some(0));
    folder.makes(&["node", "renewed.example", &address(22), "--force"]);
    wait("the new one is shown", || match presented() {
        line if line.contains("CN=renewed.example") => Ok(()),
        line => Err(line),
    });
    assert_eq!(folder.alice(&node.endpoint(), &["get", "k"]), (Some(0), "v\n".to_owned()));
}

#[test]
fn common_certificate_mistakes_are_reported_with_names_and_dates() {
    let folder = Folder::of_ring("mistakes", &[address(32)]);
    let other = Folder::of_ring("others", &[address(32)]);
    folder.issue("expired", [-20, -10]);
    folder.issue("early", [10, 20]);
    let starts = |cert: &str, key: &str| {
        let files = ["--ca-file", "ca.pem", "--cert-file", cert, "--key-file", key];
        run(folder.kvnode().args(["--listen", &address(33)]).args(files))
    };
    let here = tls::now() - 10 * 86_400;
    let day = OffsetDateTime::from_unix_timestamp(here).unwrap().date().to_string();
    for (cert, key, code, cause) in [
        ("expired.pem", "expired-key.pem", "KV-TLS-001", day.as_str()),
        ("early.pem", "early-key.pem", "KV-TLS-002", "valid from"),
        ("node.pem", "alice-key.pem", "KV-TLS-004", address(32).as_str()),
        ("alice.pem", "alice-key.pem", "KV-TLS-008", "cannot identify a node"),
    ] {
        let (exit, text) = starts(cert, key);
        assert!(exit == Some(7) && text.contains(code) && text.contains(cause), "{text}");
        assert!(text.contains("\n  fix "), "{text}");
    }
    let (exit, text) = starts("nowhere.pem", "node-key.pem");
    assert!(exit == Some(2) && text.contains("KV-TLS-009") && text.contains("nowhere.pem"), "{text}");

    let node = Node::start(&folder, 32, 32, Some("required"));
    wait_members(&folder, &node, 1, "https://");
    let query_as = |folder: &Folder, endpoint: &str, own: &str| {
        let key = format!("{own}-key.pem");
        let own = format!("{own}.pem");
        let files = ["--ca-file", "ca.pem", "--cert-file", &own, "--key-file", &key];
        run(folder.kvnode().args(["--endpoint", endpoint]).args(files).args(["get", "k"]))
    };
    let at = node.endpoint();
    let (exit, text) = query_as(&other, &at, "alice");
    let is_named = text.contains("KV-TLS-005") && text.contains("kvnode authority");
    assert!(exit == Some(7) && is_named, "{text}");
    // The client's certificate is from a CA that the server does not trust.
    fs::copy(other.path("alice.pem"), folder.path("stranger.pem")).unwrap();
    fs::copy(other.path("alice-key.pem"), folder.path("stranger-key.pem")).unwrap();
    let (exit, text) = query_as(&folder, &at, "stranger");
    let is_named = text.contains("KV-TLS-008") && text.contains("kvnode authority") && text.contains("alice");
    assert!(exit == Some(7) && is_named, "{text}");
    // This node listens on a loopback address that its certificate does not name.
    let unnamed = Node::start(&folder, 34, 34, Some("required"));
    let text =
        wait("the name mismatch is reported", || match query_as(&folder, &unnamed.endpoint(), "alice") {
            (Some(7), text) => Ok(text),
            (_, text) => Err(text),
        });
    assert!(
        text.contains("KV-TLS-003") && text.contains(&address(34)) && text.contains(&address(32)),
        "{text}"
    );
    let plain = Node::start(&folder, 35, 35, None);
    let text = wait("the missing TLS is reported", || {
        match query_as(&folder, &format!("https://{}", plain.endpoint()), "alice") {
            (Some(7), text) => Ok(text),
            (_, text) => Err(text),
        }
    });
    assert!(text.contains("KV-TLS-006"), "{text}");
}

#[test]
fn private_keys_are_owner_only_and_not_overwritten_without_force() {
    let folder = Folder::new("keys");
    let (code, text) = folder.certs(&["client", "alice"]);
    assert!(code == Some(2) && text.contains("kvnode certs authority"), "{text}");
    folder.makes(&["authority"]);
    folder.makes(&["client", "alice"]);
    let mode = |name: &str| fs::metadata(folder.path(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(["ca-key.pem", "alice-key.pem"].map(mode), [0o600, 0o600]);
    let content = |name: &str| fs::read_to_string(Path::new(&folder.path(name))).unwrap();
    let before = [content("ca-key.pem"), content("alice-key.pem")];
    for again in [&["authority"][..], &["client", "alice"]] {
        let (code, text) = folder.certs(again);
        assert!(code == Some(2) && text.contains("already exists") && text.contains("--force"), "{text}");
    }
    assert_eq!(before, [content("ca-key.pem"), content("alice-key.pem")]);
    folder.makes(&["client", "alice", "--force"]);
    assert_ne!(before[1], content("alice-key.pem"));
    assert!(folder.certs(&["client", "../alice"]).0 == Some(2));
}

/// CPU time in nanoseconds of the event loop's thread, and of all other threads.
fn run_times(node: &Node) -> [u64; 2] {
    let mut times = [0, 0];
    for thread in fs::read_dir(format!("/proc/{}/task", node.child.id())).unwrap().flatten() {
        let read = |file| fs::read_to_string(thread.path().join(file)).unwrap_or_default();
        let time = read("schedstat").split(' ').next().unwrap().parse().unwrap_or(0);
        times[usize::from(read("comm").trim() != "kvnode-loop")] += time;
    }
    times
}

#[test]
#[ignore = "slow: cargo xtask test runs it"]
fn handshakes_run_off_the_event_loop() {
    let folder = Folder::of_ring("handshakes", &[address(76)]);
    let node = Node::start(&folder, 76, 76, Some("mutual"));
    wait_members(&folder, &node, 1, "https://");
    // Without a certificate nothing but the handshake is done.
    let url = format!("https://{}/[1-200]", node.endpoint());
    let before = run_times(&node);
    let (_, printed) = curl(&folder, &[&url]);
    assert_eq!(printed.matches("curl: (").count(), 200, "{printed}");
    let after = run_times(&node);
    let [in_loop, off_loop] = [0, 1].map(|i| after[i].saturating_sub(before[i]));
    assert!(in_loop < off_loop, "{in_loop} ns in the loop, {off_loop} on other threads");
}
