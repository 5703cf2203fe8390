//! Rings with certificates: real nodes, the command line, curl and the Rust client.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::{ExitAndOutput, Folder, curl, run};
use crate::common::launch::{self, wait_for};
use client::{Client, Value};
use harness::address::{address, addresses};
use harness::process::Node;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use time::OffsetDateTime;

/// Issues a certificate for `name` from the folder's CA, valid between these day offsets from now.
fn issue(folder: &Folder, ip: Ipv4Addr, name: &str, days: [i64; 2]) {
    let read = |file: &str| fs::read_to_string(folder.path(file)).unwrap();
    let issuer =
        Issuer::from_ca_cert_pem(&read("ca.pem"), KeyPair::from_pem(&read("ca-key.pem")).unwrap()).unwrap();
    let mut params = CertificateParams::new(vec![ip.to_string()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let now = OffsetDateTime::from_unix_timestamp(tls::now()).unwrap();
    [params.not_before, params.not_after] = days.map(|d| now + time::Duration::days(d));
    let key = KeyPair::generate().unwrap();
    fs::write(folder.path(&format!("{name}-key.pem")), key.serialize_pem()).unwrap();
    fs::write(folder.path(&format!("{name}.pem")), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
}

/// Runs `get` with neither a token nor a client certificate.
fn get_anonymously(folder: &Folder, node: &Node) -> ExitAndOutput {
    let endpoint = format!("https://{}", node.endpoint());
    run(folder.kvnode().args(["--endpoint", &endpoint, "--ca-file", "ca.pem", "get", "k1"]))
}

/// Waits until `n` nodes are members and, from three nodes on, one failure is tolerated.
fn wait_members(folder: &Folder, node: &Node, n: usize, scheme: &str) {
    let tolerance = if n > 2 { "\"tolerated_failures\":1" } else { "" };
    wait_for("all nodes are members", || {
        let endpoint = format!("{scheme}{}", node.endpoint());
        let (_, text) = folder.alice(&endpoint, &["status", "-o", "json"]);
        let condition = text.contains(&format!("\"members_alive\":{n}")) && text.contains(tolerance);
        if condition { Ok(()) } else { Err(format!("{text}\n{}", node.log())) }
    });
}

#[test]
#[ignore = "needs curl"]
fn mutual_tls_serves_every_client_and_rejects_those_without_a_certificate() {
    let [ips @ .., stranger] = addresses::<4>();
    let folder = Folder::of_ring("clients", &ips);
    let nodes = ips.map(|ip| folder.spawn(ip, ips[0], Some("mutual"), &[]));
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
        .env("LISTEN_ADDRESS", ips[1].to_string())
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
    wait_for("its service is found", || match folder.alice(&at, &["services", "web"]) {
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
    let plain = folder.spawn(stranger, ips[0], None, &[]);
    wait_for("it logs the cause", || match plain.log() {
        log if log.contains("speaks only TLS") => Ok(()),
        log => Err(log),
    });
    let overlay = format!("{}:14195", ips[0]);
    let (code, text) = curl(&folder, &[&own[..], &["-k", &format!("https://{overlay}/")]].concat());
    assert!(code != Some(0) && text.contains("unsupported certificate"), "{text}");
}

/// The first rolling restart adds certificates and users, including `anonymous`. The second disables
/// plaintext. Finally `anonymous` is removed, which leaves only authenticated clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn tls_and_authentication_are_enabled_under_load_without_a_failed_call() {
    let ips = addresses::<3>();
    let folder = Folder::of_ring("switched", &ips);
    let shop = folder.user(&["add", "shop", "--write", "k"]);
    folder.user(&["add", "alice", "--certificate", "alice", "--monitor"]);
    folder.user(&["add", "anonymous", "--write", "", "--administer"]);
    let mut nodes: Vec<Node> = ips.map(|ip| folder.spawn(ip, ips[0], None, &[])).into();
    wait_members(&folder, &nodes[0], 3, "http://");
    let builder = Client::builder(nodes.iter().map(Node::endpoint))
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
                let mut old = nodes.remove(i);
                old.signal("TERM").unwrap();
                assert_eq!(old.wait_exit(launch::TIMEOUT).unwrap().0.code(), Some(0), "{}", old.log());
                let users = ["--users", "users.toml"];
                nodes.insert(i, folder.spawn(ips[i], ips[(i + 1) % 3], Some(tls), &users));
                wait_members(&folder, &nodes[i], 3, scheme);
            }
        }
        folder.user(&["remove", "anonymous"]);
        for node in &nodes {
            wait_for("unauthenticated clients are rejected", || match get_anonymously(&folder, node) {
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
#[ignore = "needs curl"]
fn renewed_certificates_are_used_without_a_restart() {
    let ip = address();
    let folder = Folder::of_ring("renewed", &[ip]);
    let node = folder.spawn(ip, ip, Some("required"), &[]);
    wait_members(&folder, &node, 1, "https://");
    let presented = || {
        let (_, text) = curl(&folder, &["-v", &format!("https://{}/livez", node.endpoint())]);
        text.lines().find(|l| l.contains("subject:")).unwrap_or(&text).to_owned()
    };
    assert!(presented().contains(&format!("CN={ip}")), "{}", presented());
    // An invalid certificate file is ignored.
    fs::write(folder.path("node.pem"), "no certificate").unwrap();
    wait_for("the error is logged", || match node.log() {
        log if log.contains("KV-TLS-009") => Ok(()),
        log => Err(log),
    });
    assert_eq!(folder.alice(&node.endpoint(), &["put", "k", "v"]).0, Some(0));
    folder.makes(&["node", "renewed.example", &ip.to_string(), "--force"]);
    wait_for("the new one is shown", || match presented() {
        line if line.contains("CN=renewed.example") => Ok(()),
        line => Err(line),
    });
    assert_eq!(folder.alice(&node.endpoint(), &["get", "k"]), (Some(0), "v\n".to_owned()));
}

#[test]
#[ignore = "slow"]
fn the_expiry_metric_follows_a_renewed_certificate() {
    let ip = address();
    let folder = Folder::of_ring("expiry", &[ip]);
    issue(&folder, ip, "node", [-1, 3]);
    let node = folder.spawn(ip, ip, Some("required"), &[]);
    let days_left = |certificate: &str| {
        let page = folder.https(&node, None, "/metrics", &[], None).ok()?.body;
        let name = format!("kvnode_certificate_expiry_timestamp_seconds{{certificate=\"{certificate}\"}} ");
        let expiry_s: i64 = page.lines().find_map(|line| line.strip_prefix(&name))?.parse().ok()?;
        Some((expiry_s - tls::now() + 43_200) / 86_400)
    };
    launch::wait("it is reported", || days_left("node") == Some(3));
    assert!(days_left("ca") > Some(365));
    issue(&folder, ip, "node", [-1, 90]);
    launch::wait("the new one is reported", || days_left("node") == Some(90));
}

#[test]
fn common_certificate_mistakes_are_reported_with_names_and_dates() {
    let [ip, refused_ip, unnamed_ip, plain_ip] = addresses();
    let folder = Folder::of_ring("mistakes", &[ip]);
    let other = Folder::of_ring("others", &[ip]);
    issue(&folder, ip, "expired", [-20, -10]);
    issue(&folder, ip, "early", [10, 20]);
    let starts = |cert: &str, key: &str| {
        let files = ["--ca-file", "ca.pem", "--cert-file", cert, "--key-file", key];
        run(folder.kvnode().args(["--listen", &refused_ip.to_string()]).args(files))
    };
    let here = tls::now() - 10 * 86_400;
    let day = OffsetDateTime::from_unix_timestamp(here).unwrap().date().to_string();
    for (cert, key, code, cause) in [
        ("expired.pem", "expired-key.pem", "KV-TLS-001", day.as_str()),
        ("early.pem", "early-key.pem", "KV-TLS-002", "valid from"),
        ("node.pem", "alice-key.pem", "KV-TLS-004", ip.to_string().as_str()),
        ("alice.pem", "alice-key.pem", "KV-TLS-008", "cannot identify a node"),
    ] {
        let (exit, text) = starts(cert, key);
        assert!(exit == Some(7) && text.contains(code) && text.contains(cause), "{text}");
        assert!(text.contains("\n  fix "), "{text}");
    }
    let (exit, text) = starts("nowhere.pem", "node-key.pem");
    assert!(exit == Some(2) && text.contains("KV-TLS-009") && text.contains("nowhere.pem"), "{text}");

    let node = folder.spawn(ip, ip, Some("required"), &[]);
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
    let unnamed = folder.spawn(unnamed_ip, unnamed_ip, Some("required"), &[]);
    let text =
        wait_for("the name mismatch is reported", || match query_as(&folder, &unnamed.endpoint(), "alice") {
            (Some(7), text) => Ok(text),
            (_, text) => Err(text),
        });
    assert!(
        text.contains("KV-TLS-003")
            && text.contains(&unnamed_ip.to_string())
            && text.contains(&ip.to_string()),
        "{text}"
    );
    let plain = folder.spawn(plain_ip, plain_ip, None, &[]);
    let text = wait_for("the missing TLS is reported", || {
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
        assert!(code == Some(2) && text.contains("already exists"), "{text}");
        assert_eq!(
            text.contains("--force"),
            again != ["authority"],
            "nobody is advised to replace a CA: {text}"
        );
    }
    assert_eq!(before, [content("ca-key.pem"), content("alice-key.pem")]);
    folder.makes(&["client", "alice", "--force"]);
    assert_ne!(before[1], content("alice-key.pem"));
    assert!(folder.certs(&["client", "../alice"]).0 == Some(2));
}

/// CPU time in nanoseconds of the event loop's thread, and of all other threads.
fn run_times(node: &Node) -> [u64; 2] {
    let mut times = [0, 0];
    for thread in fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap().flatten() {
        let read = |file| fs::read_to_string(thread.path().join(file)).unwrap_or_default();
        let time = read("schedstat").split(' ').next().unwrap().parse().unwrap_or(0);
        times[usize::from(read("comm").trim() != "kvnode-loop")] += time;
    }
    times
}

#[test]
#[ignore = "slow"]
fn handshakes_run_off_the_event_loop() {
    let ip = address();
    let folder = Folder::of_ring("handshakes", &[ip]);
    let node = folder.spawn(ip, ip, Some("mutual"), &[]);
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
