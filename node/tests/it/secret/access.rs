//! Who gets in with the secret or a credential, who stays out, and where the secret must not appear.

use super::site::{SECRET, Site};
use crate::common::folder::curl;
use crate::common::launch::{self, wait};
use harness::address::{address, addresses};
use harness::daemon::Daemon;
use harness::poll::block_on;
use std::os::unix::fs::PermissionsExt;

#[test]
fn the_secret_is_root_and_a_credential_is_its_user() {
    let site = Site::new();
    assert_eq!(site.0.path("ring.secret").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    site.run("secret new ring.secret").fails(2, "keep that file");
    let node = site.node("");
    let credential = site.add_shop(&node);
    site.0.run_as(&credential, &node, "put shop/a 1").ok();
    site.0.run_as(&credential, &node, "healthcheck").ok();
    site.at(&node, "put other 1 --token-file shop.credential").fails(7, "KV-ACC-003");
    site.root(&node, "put other 1 --token-file shop.credential").fails(7, "KV-ACC-003");
    site.0.run_as(&credential[..200], &node, "get shop/a").fails(2, "incomplete");
    site.write("empty.credential", "\n");
    site.at(&node, "get shop/a --token-file empty.credential").fails(7, "empty.credential is empty");
    assert_eq!(site.root(&node, "get shop/a").ok(), "1");
    assert!(
        site.run(&format!("status --local={}", node.pid()))
            .out
            .contains(&format!("secret {} in use at every live node", site.id()))
    );

    site.write("ca.pem", &site.run("secret ca --token-file shop.credential").ok());
    let bearer = format!("Bearer {credential}");
    let login = site.0.https(&node, None, "/ui/api/login", &[("authorization", &bearer)], Some("")).unwrap();
    assert!(login.body.contains("shop") && login.header("set-cookie").len() < 200, "{login:?}");
    let root = site.secret("root-token");
    site.0.run_as(&root, &node, "user add b --credential --ca-file ca.pem").fails(2, "nothing was changed");
    site.0.run_as(&root, &node, "user add b --ca-file ca.pem").ok();
}

#[test]
fn a_quoted_credential_selects_tls_and_one_inside_other_text_is_not_sent() {
    let site = Site::new();
    let node = site.node("");
    let credential = site.add_shop(&node);
    let put = |token: String| {
        let builder = client::Client::builder([node.endpoint()]).token(token);
        block_on(async { builder.connect().await?.put("shop/a", client::Value::int(1)).await })
    };
    put(format!("\"{credential}\"")).unwrap();
    let (unmatched, cause) = (format!("\"{credential}"), "other text before the credential");
    assert!(format!("{:?}", put(unmatched.clone()).unwrap_err()).contains(cause));
    for command in ["get shop/a", "agent"] {
        site.0.run_as(&unmatched, &node, command).fails(2, cause);
    }
}

#[test]
fn the_secret_passes_mutual_tls_and_is_never_sent_in_plain_text() {
    let site = Site::new();
    let (mutual, optional) = (site.node("--tls mutual"), site.node("--tls optional"));
    site.0.run_as(&site.add_shop(&mutual), &mutual, "put shop/a 1").fails(7, "KV-TLS-008");
    site.run(&format!("get a {SECRET} --endpoint http://{}", optional.endpoint()))
        .fails(7, "has no credentials");
}

#[test]
#[ignore = "slow"]
fn an_agent_needs_only_a_credential_and_lends_it_to_no_caller() {
    let site = Site::new();
    let (node, ip) = (site.node(""), address());
    let credential = site.root(&node, "user add agent --role root --credential").ok();
    let line = format!(
        "agent --name host --advertise {ip} --endpoint {} --http-listen {ip} --dns-listen {ip}:5300",
        node.ip()
    );
    let agent = Daemon::with_log(
        site.0.path("agent.log"),
        site.0.kvnode().env("KVNODE_TOKEN", &credential).args(line.split(' ')),
    )
    .unwrap();
    launch::wait_for("it has registered", || {
        agent.log().contains("is alive").then_some(()).ok_or_else(|| agent.log())
    });
    for (headers, status) in [(&[("x-consul-token", credential.as_str())][..], 200), (&[], 403)] {
        let response =
            block_on(harness::http::request((ip, 8500).into(), "PUT", "/v1/kv/a", headers, "1")).unwrap();
        assert_eq!(response.status, status, "{response:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_stranger_gets_nothing_at_any_port_and_learns_why() {
    let (site, stranger) = (Site::new(), Site::new());
    let node = site.node("--etcd-listen {ip}");
    site.root(&node, "put a 1").ok();
    // The CA certificate is public.
    stranger.write("ca.pem", &site.secret("ca"));
    let differ = format!("it uses the secret {}, but this side trusts only {}", site.id(), stranger.id());
    for port in [8000, 2379] {
        let get = |flags: &str| stranger.run(&format!("get a --endpoint {}:{port} {flags}", node.ip()));
        get("").fails(7, "KV-TLS-007");
        get(SECRET).fails(7, &differ);
        get("--ca-file ca.pem").fails(7, "KV-ACC-002");
        get(&format!("--ca-file ca.pem {SECRET}")).fails(7, "KV-ACC-002");
    }
    for (path, body) in [
        ("/v3/kv/range", Some(r#"{"key":"YQ=="}"#)),
        ("/v1/kv/a", None),
        ("/api/tx.yaws", Some(r#"{"method":"read","params":["a"],"id":1}"#)),
        ("/ui/api/settings", None),
    ] {
        let response = stranger.0.https(&node, None, path, &[], body).unwrap();
        assert!(
            matches!(response.status, 401 | 403) || response.body.contains("user name is empty"),
            "{path}: {response:?}"
        );
    }
    let (trusting, refused) =
        (format!("{SECRET} --ca-file ca.pem"), format!("does not trust the secret {}", stranger.id()));
    for (flags, cause) in [("", "speaks only TLS"), (SECRET, &differ), (&trusting, &refused)] {
        let joining = stranger.nodes(&[address()], flags).spawn_joining(0, &[node.ip()]).unwrap();
        joining.wait_log(cause, launch::TIMEOUT).unwrap();
        assert_eq!(stranger.wait_output(&joining, &format!("healthcheck {flags}"), cause).code, Some(1));
        assert!(site.root(&node, "status").out.starts_with("1 node"));
    }
    let erlang = format!("--listen {0} --erlang-listen {0} {SECRET}", address());
    site.run(&erlang).fails(2, "erlang-user");
    site.run(&format!("{erlang} --erlang-user root")).fails(2, "cookie");
}

#[test]
#[ignore = "slow"]
fn failed_handshakes_of_clients_and_joining_nodes_leave_a_lone_node_ready() {
    let (site, stranger) = (Site::new(), Site::new());
    stranger.write("ca.pem", &stranger.secret("ca"));
    for (own, others, logged) in
        [(SECRET, &[SECRET, ""][..], "TLS handshake with a peer failed"), ("", &[SECRET], "a peer uses TLS")]
    {
        let ip = address();
        let join = |flags: &&str| stranger.nodes(&[address()], flags).spawn_joining(0, &[ip]).unwrap();
        let _joining = Vec::from_iter(others.iter().map(join));
        let node = site.nodes(&[ip], own).spawn_node(0).unwrap();
        wait("the node is ready", || {
            for protocols in ["--alpn", "--no-alpn"] {
                assert_ne!(curl(&stranger.0, &[protocols, &format!("https://{ip}:14195")]).0, Some(0));
            }
            node.log().contains(logged) && site.at(&node, &format!("healthcheck {own}")).code == Some(0)
        });
    }
}

#[test]
#[ignore = "slow"]
fn the_secret_appears_in_no_log_page_setting_or_error() {
    let (site, [ip, unused]) = (Site::new(), addresses());
    let line = site.read("ring.secret").trim().to_owned();
    let node = site
        .nodes(&[ip], "--log trace --audit-log audit.log")
        .env(&[("KVNODE_SECRET", &line)])
        .spawn_node(0)
        .unwrap();
    site.wait_ready(&node, SECRET);
    site.add_shop(&node);
    site.write("ca.pem", &site.secret("ca"));
    let bearer = format!("Bearer {}", site.secret("root-token"));
    let mut seen = Vec::new();
    for path in [
        "/",
        "/metrics",
        "/readyz?verbose",
        "/ui/api/settings",
        "/ui/api/log",
        "/ui/api/history",
        "/v1/agent/self",
    ] {
        let response = site.0.https(&node, None, path, &[("authorization", &bearer)], None).unwrap();
        assert_eq!(response.status, 200, "{path}");
        seen.push(response.body);
    }
    seen.extend([
        site.root(&node, "status -o json").out,
        site.run(&format!("config show --secret {line}")).ok(),
    ]);
    seen.push(format!("{:?}", config::Settings::from_flags(&[("secret", &line)]).unwrap()));
    let files = ["root-token-file", "users", "config", "ca-file"]
        .map(|flag| format!("--{flag} ring.secret {SECRET}"));
    let values = ["secret-file", "root-token", "join", "users"].map(|flag| format!("--{flag} {line}"));
    let of_nodes = files.into_iter().chain(values).chain([format!("--secret {line}x")]);
    let of_commands = [
        format!("status --secret-file {line} --endpoint {ip}"),
        format!("status --token-file ring.secret --endpoint {ip}"),
        format!("status --token-file {line} --endpoint {ip}"),
        format!("status {line} -o json --endpoint {ip}"),
        format!("secret promote {line} {SECRET}"),
        format!("secret credential ring.secret {SECRET}"),
    ];
    for mistake in of_nodes.map(|flags| format!("--listen {unused} {flags}")).chain(of_commands) {
        let ran = site.run(&mistake);
        ran.fails(2, "fix");
        seen.push(ran.err);
    }
    wait("the audit log is written", || site.read("audit.log").contains("shop"));
    seen.extend([node.log(), site.read("audit.log")]);
    // These are the CA's key, the root token and the backup key.
    for part in line.split('.').skip(3).take(3) {
        assert_eq!(seen.iter().flat_map(|text| text.lines()).find(|text| text.contains(&part[20..])), None);
    }
}
