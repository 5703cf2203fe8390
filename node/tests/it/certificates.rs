//! Clients and certificates made by other tools: what is accepted, and the cause that is named for what is
//! not.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::{ExitAndOutput, Folder, curl, run};
use crate::common::launch::{wait, wait_for};
use harness::address::address;
use harness::process::Node;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::process::Command;

const P256: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";
const LEAF: &str = "-addext basicConstraints=CA:FALSE";

fn openssl(folder: &Folder, args: &str) {
    let (code, text) =
        run(Command::new("openssl").current_dir(folder.path("")).args(args.split_whitespace()));
    assert_eq!(code, Some(0), "openssl {args}: {text}");
}

/// Writes NAME.pem and NAME-key.pem, self-signed if `ca` is empty. Without [`LEAF`] the result is a CA.
fn issue(folder: &Folder, name: &str, ca: &str, options: &str) {
    let issuer = if ca.is_empty() { String::new() } else { format!("-CA {ca}.pem -CAkey {ca}-key.pem") };
    let files = format!("-out {name}.pem -keyout {name}-key.pem");
    openssl(folder, &format!("req -x509 -noenc -subj /CN={name} {issuer} {files} {options}"));
}

fn append(folder: &Folder, name: &str, intermediate: &str) {
    let [leaf, ca] = [name, intermediate].map(|n| fs::read(folder.path(&format!("{n}.pem"))).unwrap());
    fs::write(folder.path(&format!("{name}.pem")), [leaf, ca].concat()).unwrap();
}

fn files(ca: &str, own: &str) -> Vec<String> {
    let flags = format!("--ca-file {ca}.pem --cert-file {own}.pem --key-file {own}-key.pem");
    flags.split(' ').map(str::to_owned).collect()
}

fn put(folder: &Folder, node: &Node, ca: &str, own: &str) -> ExitAndOutput {
    run(folder.kvnode().args(["--endpoint", &node.endpoint()]).args(files(ca, own)).args(["put", "k", "v"]))
}

/// A node that requires client certificates, with an RSA key in PKCS#1 and a CA that allows intermediates.
fn start(name: &str) -> (Folder, Node) {
    let (folder, ip) = (Folder::new(name), address());
    issue(&folder, "ca", "", P256);
    issue(&folder, "node", "ca", &format!("-newkey rsa:2048 {LEAF} -addext subjectAltName=IP:{ip}"));
    openssl(&folder, "pkey -in node-key.pem -traditional -out pkcs1.pem");
    fs::rename(folder.path("pkcs1.pem"), folder.path("node-key.pem")).unwrap();
    issue(&folder, "alice", "ca", &format!("{P256} {LEAF}"));
    let node = folder.spawn(ip, ip, Some("mutual"), &[]);
    wait_for("it serves", || match put(&folder, &node, "ca", "alice") {
        (Some(0), _) => Ok(()),
        (_, text) => Err(text + &node.log()),
    });
    (folder, node)
}

fn assert_names((exit, text): ExitAndOutput, code: &str, cause: &str) {
    assert!(
        exit != Some(0) && text.contains(code) && text.contains(cause),
        "no {code} with {cause:?}: {text}"
    );
}

fn wait_log(node: &Node, cause: &str) {
    // The log is JSON, which escapes quotes.
    wait_for(cause, || {
        Some(node.log().replace('\\', "")).filter(|log| !log.contains(cause)).map_or(Ok(()), Err)
    });
}

#[test]
#[ignore = "needs curl and openssl"]
fn older_clients_and_other_key_formats_are_accepted() {
    let (folder, node) = start("accepted");
    let url = format!("https://{}/livez", node.endpoint());
    for options in ["--tls-max 1.2 --http2", "--tls-max 1.2 --http1.1", "--http1.0", "--no-alpn"] {
        let args = format!("--cert alice.pem --key alice-key.pem {options} {url}");
        assert_eq!(
            curl(&folder, &args.split(' ').collect::<Vec<_>>()),
            (Some(0), "ok\n".to_owned()),
            "{options}"
        );
    }
    assert_ne!(
        curl(&folder, &["--tls-max", "1.2", &url]).0,
        Some(0),
        "TLS 1.2 needs a client certificate, too"
    );
    let peers = format!("https://{}:14195/", node.ip());
    let (code, text) =
        curl(&folder, &["--tls-max", "1.2", "--cert", "node.pem", "--key", "node-key.pem", &peers]);
    assert!(code != Some(0) && text.contains("protocol version"), "{text}");

    openssl(&folder, "ec -in alice-key.pem -out sec1-key.pem");
    fs::copy(folder.path("alice.pem"), folder.path("sec1.pem")).unwrap();
    issue(&folder, "ed25519", "ca", &format!("-newkey ed25519 {LEAF}"));
    issue(&folder, "intermediate", "ca", P256);
    issue(&folder, "chained", "intermediate", &format!("{P256} {LEAF}"));
    append(&folder, "chained", "intermediate");
    for own in ["sec1", "ed25519", "chained"] {
        let (code, text) = put(&folder, &node, "ca", own);
        assert_eq!(code, Some(0), "{own}: {text}");
    }
}

#[test]
fn pem_files_load_as_editors_and_windows_save_them() {
    let folder = Folder::new("saved");
    let certs = |args: &[&str]| run(folder.kvnode().arg("certs").args(args));
    for args in [&["authority"][..], &["authority", "--dir", "other"], &["node", "127.0.0.1"]] {
        assert_eq!(certs(args).0, Some(0));
    }
    let names = ["other/ca.pem", "ca.pem", "ca-key.pem", "node.pem", "node-key.pem"];
    let [other, ca, ca_key, node, node_key] =
        names.map(|name| fs::read_to_string(folder.path(name)).unwrap());
    let [bundle, certificate, key] = ["bundle.pem", "node.pem", "node-key.pem"].map(|name| folder.path(name));
    let files = tls::Files { ca: Some(bundle.clone()), certificate: Some(certificate), key: Some(key) };
    let forms: [fn(&str) -> Vec<u8>; 6] = [
        |text| format!("\u{feff}{text}").into(),
        |text| {
            format!("\u{feff}{text}")
                .replace('\n', "\r\n")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect()
        },
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
        |text| text.replace('\n', "\r").into(),
        |text| format!("  {}", text.replace('\n', " \n  ")).into(),
        |text| text.trim_end().into(),
    ];
    for (index, save) in forms.into_iter().enumerate() {
        for (name, text) in names[1..].iter().zip([&ca, &ca_key, &node, &node_key]) {
            fs::write(folder.path(name), save(text)).unwrap();
        }
        // The issuer is the second certificate of the bundle, which a careless parser skips.
        for first in [save(&other), other.clone().into()] {
            fs::write(&bundle, [first, save(&ca)].concat()).unwrap();
            assert!(files.load().and_then(|loaded| loaded.check_node()).is_ok(), "form {index}");
        }
        assert_eq!(certs(&["client", "alice", "--force"]).0, Some(0), "form {index}");
    }
    fs::write(&bundle, [&other[1..], &ca].concat()).unwrap();
    assert!(
        files.load().unwrap_err().to_string().contains("bundle.pem"),
        "a damaged certificate is not skipped"
    );
    assert_names(certs(&["client", "ca", "--force"]), "KV-CFG-001", "would replace those of the CA");
}

#[tokio::test]
async fn a_tls_client_that_half_closes_gets_its_response() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let ip = address();
    let folder = Folder::of_ring("half-close", &[ip]);
    let node = folder.spawn(ip, ip, Some("mutual"), &[]);
    wait("it serves", || put(&folder, &node, "ca", "alice").0 == Some(0));
    let name = node.ip().to_string();
    let [ca, certificate, key] = ["ca.pem", "alice.pem", "alice-key.pem"].map(|name| Some(folder.path(name)));
    let config = tls::Files { ca, certificate, key }.load().unwrap().to_server(&[]).unwrap();
    let write = r#"{"method":"write","params":["k",{"type":"as_is","value":1}],"id":0}"#;
    let post = |path: &str, body: &str| {
        format!("POST {path} HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}", body.len())
    };
    let grpc = {
        use crate::common::http2::{END_STREAM, call, message, preface};
        let get = proto::v1::StatusRequest {};
        [preface(), call(1, "/kvnode.v1.Cluster/Status"), message(1, END_STREAM, &get)].concat()
    };
    for (request, expected) in [
        (post("/api/tx.yaws", write).into_bytes(), "\"ok\""),
        (post("/v3/kv/put", r#"{"key":"aw=="}"#).into_bytes(), "\"revision\""),
        (grpc, &name),
    ] {
        for sends_close_notify in [true, false] {
            let socket = tokio::net::TcpStream::connect(node.endpoint()).await.unwrap();
            let mut stream = tls::connect(config.clone(), &name, socket).await.unwrap();
            stream.write_all(&request).await.unwrap();
            stream.flush().await.unwrap();
            if sends_close_notify {
                stream.shutdown().await.unwrap();
            } else {
                socket2::SockRef::from(stream.socket()).shutdown(std::net::Shutdown::Write).unwrap();
            }
            let mut response = Vec::new();
            let ended = stream.read_to_end(&mut response).await;
            let response = String::from_utf8_lossy(&response);
            assert!(response.contains(expected), "close_notify {sends_close_notify}, {ended:?}: {response}");
        }
    }
}

#[test]
#[ignore = "needs openssl"]
fn a_rejected_certificate_is_explained_on_both_sides() {
    let (folder, node) = start("rejected");
    let leaf = format!("{P256} {LEAF}");
    // A CA that was created again under its old name.
    issue(&folder, "twin", "", &format!("{P256} -subj /CN=ca"));
    issue(&folder, "of-twin", "twin", &leaf);
    assert_names(put(&folder, &node, "ca", "of-twin"), "KV-TLS-008", "has a different key");
    wait_log(&node, "which is for of-twin, was issued by a CA named \"CN=ca\"");
    assert_names(put(&folder, &node, "twin", "of-twin"), "KV-TLS-005", "has a different key");

    issue(&folder, "intermediate", "ca", P256);
    issue(&folder, "unchained", "intermediate", &leaf);
    assert_names(put(&folder, &node, "ca", "unchained"), "KV-TLS-008", "if the issuer is an intermediate CA");
    issue(&folder, "server", "ca", &format!("{leaf} -addext extendedKeyUsage=serverAuth"));
    assert_names(
        put(&folder, &node, "ca", "server"),
        "KV-TLS-008",
        "lacks the extended key usage clientAuth",
    );
    assert_names(put(&folder, &node, "ca", "ca"), "KV-TLS-010", "is a CA certificate");
    wait_log(&node, "is a CA certificate");

    // The leaf is valid, so the alert `certificate_expired` is not about its dates.
    fs::write(folder.path("ca.ext"), "basicConstraints=CA:TRUE").unwrap();
    openssl(&folder, "req -new -key intermediate-key.pem -subj /CN=intermediate -out expired.csr");
    openssl(
        &folder,
        "x509 -req -in expired.csr -extfile ca.ext -CA ca.pem -CAkey ca-key.pem -days 0 -out expired.pem",
    );
    append(&folder, "unchained", "expired");
    let text = wait_for("the intermediate expires", || match put(&folder, &node, "ca", "unchained") {
        (Some(0), text) => Err(text),
        output => Ok(output),
    });
    assert_names(text, "KV-TLS-002", "renew the intermediate CA");
    wait_log(&node, "the intermediate CA \"CN=intermediate\" of its certificate");

    // A node of another CA, which trusts this one.
    issue(&folder, "other", "", P256);
    issue(&folder, "foreign", "other", &leaf);
    append(&folder, "other", "ca");
    let flags = files("other", "foreign");
    let foreign =
        folder.spawn(address(), node.ip(), None, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    wait_log(&node, "which is for foreign, chains to \"CN=other\", but only \"CN=ca\" is trusted");
    wait_log(&foreign, "it does not trust the issuer \"CN=other\"");
    assert_names(put(&folder, &foreign, "other", "alice"), "KV-TLS-003", "no subjectAltName");
}

#[test]
#[ignore = "needs openssl"]
fn an_unusable_file_is_named_at_startup() {
    let folder = Folder::new("unusable");
    issue(&folder, "ca", "", P256);
    issue(&folder, "p521", "ca", &format!("-newkey ec -pkeyopt ec_paramgen_curve:P-521 {LEAF}"));
    issue(&folder, "sha1", "ca", &format!("{P256} {LEAF} -sha1"));
    issue(&folder, "locked", "ca", &format!("{P256} {LEAF}"));
    openssl(&folder, "pkey -in locked-key.pem -aes128 -passout pass:secret -out encrypted.pem");
    fs::rename(folder.path("encrypted.pem"), folder.path("locked-key.pem")).unwrap();
    for (own, code, cause) in [
        ("p521", "KV-TLS-009", "P-256, P-384 or Ed25519"),
        ("locked", "KV-TLS-009", "is encrypted"),
        ("sha1", "KV-TLS-010", "unsupported algorithm"),
        ("ca", "KV-TLS-010", "is a CA certificate"),
    ] {
        assert_names(
            run(folder.kvnode().args(["--listen", &address().to_string()]).args(files("ca", own))),
            code,
            cause,
        );
    }
}

#[test]
fn a_renewed_key_keeps_its_permissions_and_its_symlink() {
    let ip = address();
    let folder = Folder::of_ring("permissions", &[ip]);
    let (link, target) = (folder.path("node-key.pem"), folder.path("mounted.pem"));
    fs::rename(&link, &target).unwrap();
    symlink(&target, &link).unwrap();
    fs::set_permissions(&target, fs::Permissions::from_mode(0o640)).unwrap();
    // Only root can give the file away; for others the owner is trivially kept.
    let _ = std::os::unix::fs::chown(&target, Some(65532), Some(65532));
    let state = || fs::metadata(&target).map(|m| (m.uid(), m.gid(), m.mode())).unwrap();
    let (before, key) = (state(), fs::read(&target).unwrap());
    assert_eq!(run(folder.kvnode().args(["certs", "node", &ip.to_string(), "--force"])).0, Some(0));
    assert!(link.is_symlink() && fs::read(&target).unwrap() != key);
    assert_eq!(state(), before);
}
