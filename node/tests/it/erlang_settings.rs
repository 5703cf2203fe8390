//! The settings of the Erlang interface, and Scalaris' configuration file.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::{Folder, run};
use config::{Layers, Listen, Settings, parse_scalaris_file};
use errors::Diagnostic;
use std::assert_matches;
use std::collections::BTreeMap;

fn settings(flags: &[(&'static str, &str)]) -> Result<Settings, Diagnostic> {
    let flags = flags.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
    Settings::from_layers(&Layers::resolve(&flags, &BTreeMap::new(), None)?)
}

#[test]
fn a_secured_node_needs_its_own_cookie_and_a_user() {
    let (on, users, user) = (("erlang-listen", "127.0.0.1"), ("users", "users.toml"), ("erlang-user", "app"));
    assert_eq!(settings(&[users]).unwrap().erlang, None);
    assert!(settings(&[on]).unwrap().erlang.unwrap().cookie().unwrap().is_default());
    assert!(settings(&[on, users, user, ("erlang-cookie", "secret")]).is_ok());
    for (flags, complaint) in [
        (&[on, users, user][..], "default Erlang cookie"),
        (&[on, users, user, ("erlang-cookie", "chocolate chip cookie")], "default Erlang cookie"),
        (&[on, ("ca-file", "a"), ("cert-file", "b"), ("key-file", "c")], "default Erlang cookie"),
        (&[on, users, ("erlang-cookie", "secret")], "erlang-user"),
        (&[on, user], "erlang-user"),
        (&[on, ("erlang-cookie", "a"), ("erlang-cookie-file", "b")], "erlang-cookie"),
        (&[on, ("erlang-name", "a b@c")], "erlang-name"),
        (&[on, ("erlang-epmd", "many")], "erlang-epmd"),
    ] {
        let refused = settings(flags).unwrap_err();
        assert!(refused.message.contains(complaint), "{flags:?}: {refused}");
    }
}

#[test]
fn files_are_checked_before_the_node_starts_and_the_cookie_is_never_shown() {
    let folder = Folder::new("erlang-cookie");
    for (name, text) in [
        ("users", "[users.app]\ncertificates = [\"app\"]\n"),
        ("default", "chocolate chip cookie\n"),
        ("own", "secret\n"),
    ] {
        std::fs::write(folder.path(name), text).unwrap();
    }
    for (user, cookie, complaint) in [
        ("app", "default", "default Erlang cookie"),
        ("app", "absent", "KV-CFG-005"),
        ("nobody", "own", "nobody"),
    ] {
        // A wildcard is refused as the peer address, so a node which passes these checks still ends.
        let flags = ["--listen", "0.0.0.0", "--users", "users", "--erlang-listen", "127.0.0.1:0"];
        let (code, text) =
            run(folder.kvnode().args(flags).args(["--erlang-user", user, "--erlang-cookie-file", cookie]));
        assert!(code != Some(0) && text.contains(complaint), "{text}");
    }
    let (_, shown) = run(folder.kvnode().args(["config", "show", "--erlang-cookie", "s3cret"]));
    assert!(shown.contains("(hidden)") && !shown.contains("s3cret"), "{shown}");
}

#[test]
fn scalaris_local_cfg_is_read() {
    let folder = Folder::new("scalaris-cfg");
    let text = r#"% Generated. {port, 1}.
{mgmt_server, {{10,2,1,3}, 14195, mgmt_server}}.
{listen_ip, {10,2,1,9}}.
{known_hosts, [{{10,2,1,3}, 14195, service_per_vm},  % the first node
               {{16,0,0,0,0,0,0,1}, 14196, service_per_vm}]}.
{port, {14200, 14203}}. {yaws_port, 8001}.
{replication_factor, 4}.
{docroot, "../doc%root\"." "x"}. {'ratio', [-1.5e3, <<"a">>, #{k => $a}]}.
{listen_ip, {10,2,1,4}}.
"#;
    let path = folder.path("scalaris.local.cfg");
    std::fs::write(&path, text).unwrap();
    let layers = Layers::resolve(&BTreeMap::new(), &BTreeMap::new(), Some(&path)).unwrap();
    let read = Settings::from_layers(&layers).unwrap();
    assert_eq!(read.listen, Listen::Addr("10.2.1.4:14200".parse().unwrap()));
    assert_eq!(read.http_listen, "10.2.1.4:8001".parse().ok());
    assert_eq!(layers.get("join").0, "10.2.1.3:14195,[10::1]:14196");
    assert_eq!(read.required_replication_factor(), Some(4));
    assert!(layers.get("listen").1.to_string().ends_with("scalaris.local.cfg:9"));
    assert_matches!(&read.log.warnings[..], [w] if w.ends_with(": docroot, mgmt_server, ratio"), "{:?}",
        read.log);

    let capitals = folder.path("SCALARIS.CFG");
    std::fs::write(&capitals, text).unwrap();
    let same = Layers::resolve(&BTreeMap::new(), &BTreeMap::new(), Some(&capitals)).unwrap();
    assert_eq!(same.get("join").0, layers.get("join").0);

    let (wildcard, _) = parse_scalaris_file(b"{listen_ip, {0,0,0,0}}.\n{port, 14196}.", "f").unwrap();
    assert_eq!(settings(&[("listen", &wildcard["listen"].0)]).unwrap().listen, Listen::Auto { port: 14196 });
    assert_eq!(wildcard["http-listen"].0, "0.0.0.0:8000");
    for bad in [
        "{port, 1}",
        "{port, 70000}.",
        "{listen_ip, {1,2,3}}.",
        "{known_hosts, [x]}.",
        "{a, \"b}.",
        "port.",
        &"{".repeat(9999),
    ] {
        let refused = parse_scalaris_file(format!("\n{bad}").as_bytes(), "f").unwrap_err();
        assert!(refused.cause.starts_with("line 2: "), "{refused}");
    }
}
