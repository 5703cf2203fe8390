//! Makes `cargo test -p` work for the crates whose tests this package compiles.
//!
//! Each of them has the test program `forward/main.rs`, which calls [`run_tests_of`]. They depend on this
//! package without its default feature `selected`, so that feature is on exactly if the command has selected
//! this package, as `--workspace` does.

use std::env;
use std::process::{Command, ExitCode};

/// The test programs of each package.
const TESTS: [(&str, &[&str]); 6] = [
    ("kvnode-ring", &["ring_units"]),
    ("kvnode-paxos", &["paxos_units", "paxos"]),
    ("kvnode-store", &["store_units"]),
    ("kvnode-messages", &["messages_units"]),
    ("kvnode-dht", &["dht_units", "sim"]),
    ("kvnode-storage", &["wal"]),
];

/// Runs the tests of a package with the arguments of this process, unless cargo runs them anyway.
pub fn run_tests_of(package: &str) -> ExitCode {
    if cfg!(feature = "selected") {
        return ExitCode::SUCCESS;
    }
    let (_, tests) = TESTS.iter().find(|(name, _)| *name == package).expect("the package is listed in TESTS");
    let mut args = vec!["test", "--workspace"];
    args.extend(tests.iter().flat_map(|test| ["--test", test]));
    if is_release_build() {
        args.push("--release");
    }
    eprintln!("The tests of {package} are compiled by other packages. Running: cargo {}", args.join(" "));
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(args).arg("--").args(env::args_os().skip(1));
    // `cargo test` sets these variables. Build scripts would see them as a change and cause a rebuild.
    for (name, _) in env::vars_os() {
        if name.to_str().is_some_and(|n| n.starts_with("CARGO_PKG_") || n.starts_with("CARGO_MANIFEST_")) {
            cargo.env_remove(name);
        }
    }
    if cargo.status().expect("cargo starts").success() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Cargo tells a test its profile only by the folder of the program.
fn is_release_build() -> bool {
    env::current_exe()
        .is_ok_and(|program| program.ancestors().any(|folder| folder.ends_with("release/build")))
}
