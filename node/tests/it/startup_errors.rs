//! Startup errors: each has an exit code, a cause with the actual values, and a fix.
#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "a test fails by panicking")]
use config::{Listen, Settings};
use core::time::Duration;
use kvnode::run::run;
use kvnode::run_error::RunError;
use kvnode::setup::Setup;
use std::net::SocketAddr;
use tokio::net::TcpListener;
use tokio::time::timeout;

fn at(addr: &str) -> Settings {
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    Settings { listen: Listen::Addr(addr.parse().unwrap()), http_listen: Some(any), ..Settings::default() }
}

async fn refused(settings: Settings) -> RunError {
    timeout(Duration::from_secs(20), run(Setup::new(settings).unwrap()))
        .await
        .expect("it fails in time")
        .expect_err("an invalid configuration")
}

#[tokio::test]
async fn a_port_that_is_taken_is_named() {
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = other.local_addr().unwrap();
    let e = refused(at(&addr.to_string())).await;
    assert_eq!((e.catalogue_entry().code, e.catalogue_entry().exit.number()), ("KV-BIND-001", 10));
    assert!(e.to_string().contains(&addr.to_string()) && e.fix().contains("--listen"), "{e}");

    let e = refused(Settings { http_listen: Some(addr), ..at("127.0.0.1:0") }).await;
    assert_eq!((e.catalogue_entry().code, e.catalogue_entry().exit.number()), ("KV-BIND-001", 10));
    assert!(e.to_string().contains("client port") && e.fix().contains("--http-listen"), "{e}");
}

#[tokio::test]
async fn an_address_of_another_machine_is_named() {
    let e = refused(at("192.0.2.1:14195")).await;
    assert_eq!((e.catalogue_entry().code, e.catalogue_entry().exit.number()), ("KV-BIND-001", 10));
    assert!(e.to_string().contains("192.0.2.1") && e.fix().contains("auto"), "{e}");
}

#[tokio::test]
async fn an_address_that_cannot_be_advertised_is_rejected() {
    let e = refused(at("0.0.0.0:14195")).await;
    assert_eq!((e.catalogue_entry().code, e.catalogue_entry().exit.number()), ("KV-CFG-004", 2));
}

#[tokio::test]
async fn auto_without_a_known_host_starts() {
    let settings = Settings { listen: Listen::Auto { port: 0 }, ..at("127.0.0.1:0") };
    assert!(
        timeout(Duration::from_millis(500), run(Setup::new(settings).unwrap())).await.is_err(),
        "it serves until it is stopped"
    );
}

#[tokio::test]
async fn an_unanswered_join_times_out_and_names_the_seed() {
    let settings = Settings {
        listen: Listen::Auto { port: 0 },
        join: vec![SocketAddr::from(([127, 0, 0, 1], 9)).into()],
        join_timeout: Some(Duration::from_millis(500)),
        ..at("127.0.0.1:0")
    };
    let e = refused(settings).await;
    assert_eq!((e.catalogue_entry().code, e.catalogue_entry().exit.number()), ("KV-JOIN-001", 11));
    assert!(e.to_string().contains("127.0.0.1:9") && e.fix().contains("--join"), "{e}");
}

#[test]
fn a_flag_before_a_command_is_used_or_reported() {
    let folder = crate::common::folder::Folder::new("ignored-flags");
    std::fs::write(folder.path("k.toml"), "max-memory = '1GiB'").unwrap();
    for (line, code, expected) in [
        ("--config k.toml config show --origin", 0, "k.toml:1"),
        ("--config missing.toml config show", 2, "missing.toml"),
        ("--config k.toml version", 0, "warning: --config is ignored"),
        ("user --users u.toml add a --endpoint 127.0.0.1:1", 0, "warning: --endpoint is ignored"),
        ("--root-token short", 2, "20 to 1024 printable"),
    ] {
        let (exit, printed) = crate::common::folder::run(folder.kvnode().args(line.split(' ')));
        assert!(exit == Some(code) && printed.contains(expected), "{line}: {printed}");
    }
}
