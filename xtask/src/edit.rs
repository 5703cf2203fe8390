//! Runs some tests after an edit: finds their test binaries in the sources, and builds only those,
//! incrementally.
//!
//! Invariant: every command has `--workspace`. With `--package`, cargo would select other features, and
//! compile the dependencies again.

use crate::process::{Error, Result, cargo, command, output, run, workspace};
use std::collections::BTreeSet;

/// The test binaries, each with the folder of its root module.
const BINARIES: [(&str, &str); 11] = [
    ("sim", "tests/sim/tests/sim/"),
    ("it", "node/tests/it/"),
    ("paxos", "paxos/tests/paxos/"),
    ("peer_protocol", "proto/tests/peer_protocol/"),
    ("wal", "server/storage/tests/wal/"),
    ("dht_units", "dht/src/"),
    ("messages_units", "common/messages/src/"),
    ("paxos_units", "paxos/src/"),
    ("ring_units", "ring/src/"),
    ("sim_units", "tests/sim/src/"),
    ("store_units", "store/src/"),
];
/// Stands for the unit tests of all other crates, which cargo can only build together.
const LIBRARIES: &str = "lib";

/// Runs the tests whose names contain `filter`. `arguments` go to the test binaries.
pub(crate) fn test(filter: &str, arguments: &[&str]) -> Result {
    // A filter may be `BINARY/FILTER`, since a test's name has no slash.
    let (binaries, filter) = match filter.split_once('/') {
        Some((binary, filter)) => (BTreeSet::from([binary.to_owned()]), filter),
        None => (binaries_with(filter)?, filter),
    };
    if binaries.is_empty() {
        return Err(Error::Message(format!(
            "no test has '{filter}' in its name\n  fix: pass a module such as restarts:: or a part of a function's name; \
             for a system test, run 'cargo xtask test system {filter}'"
        )));
    }
    let mut tests = cargo();
    // With many codegen units, an edit leaves most of a crate's machine code as it is.
    tests.env("CARGO_INCREMENTAL", "1").env("CARGO_PROFILE_DEV_CODEGEN_UNITS", "256");
    tests.args(["test", "--workspace", "--no-fail-fast"]);
    for binary in &binaries {
        match binary.as_str() {
            LIBRARIES => tests.arg("--lib"),
            name => tests.args(["--test", name]),
        };
    }
    run(tests.args(["--", filter]).args(arguments))
}

/// The test binaries that have a test with `filter` in its name.
fn binaries_with(filter: &str) -> Result<BTreeSet<String>> {
    let files =
        output(command("git").args(["grep", "--untracked", "-l", "-E", r"#\[(tokio::)?test", "--", "*.rs"]))?;
    let mut binaries = BTreeSet::new();
    for path in files.lines() {
        let Some((binary, module_path)) = locate(path) else { continue };
        let source = std::fs::read_to_string(workspace().join(path))
            .map_err(|error| Error::Message(format!("cannot read {path}: {error}")))?;
        if test_names(module_path, &source).iter().any(|name| name.contains(filter)) {
            binaries.insert(binary.to_owned());
        }
    }
    Ok(binaries)
}

/// The test binary of a source file, and the file's path in that binary without the extension.
fn locate(path: &str) -> Option<(&str, &str)> {
    let path = path.strip_suffix(".rs")?;
    if let Some(found) = BINARIES.iter().find_map(|(name, folder)| Some((*name, path.strip_prefix(folder)?)))
    {
        return Some(found);
    }
    if let Some((_, module_path)) = path.split_once("/src/") {
        return Some((LIBRARIES, module_path));
    }
    // A file directly in a crate's folder `tests` is a binary of its own.
    let (_, name) = path.rsplit_once("/tests/")?;
    (!name.contains('/')).then_some((name, "main"))
}

/// The full names of a file's tests, as the test binary prints them.
fn test_names(module_path: &str, source: &str) -> Vec<String> {
    let modules = module_path.split('/').filter(|name| !["main", "lib", "mod"].contains(name));
    let mut prefix: String = modules.flat_map(|name| [name, "::"]).collect();
    let (mut names, mut is_test) = (Vec::new(), false);
    for line in source.lines().map(str::trim) {
        if line == "mod tests {" {
            prefix += "tests::";
        } else if line.starts_with("#[test") || line.starts_with("#[tokio::test") {
            is_test = true;
        } else if is_test && let Some(signature) = line.trim_start_matches("async ").strip_prefix("fn ") {
            names.extend(signature.split_once('(').map(|(name, _)| format!("{prefix}{name}")));
            is_test = false;
        }
    }
    names
}
