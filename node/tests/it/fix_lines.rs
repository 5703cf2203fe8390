//! The commands that messages suggest are safe to paste.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use harness::binary::workspace;
use std::fs;
use std::path::{Path, PathBuf};

/// Commands that cannot be undone, and act on the default endpoint unless they name one.
const NEED_A_TARGET: [&str; 4] =
    ["kvnode leave", "kvnode salvage --yes", "kvnode dissolve", "kvnode upgrade finish"];
/// It removes every permission that it does not repeat.
const NEVER_SUGGESTED: &str = "kvnode user set";
/// It describes metrics, and suggests nothing.
const METRICS_HELP: &str = "metrics/registry.rs";

fn sources(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| {
        !path.ends_with("tests") && !path.ends_with("tests.rs") && !path.ends_with(METRICS_HELP)
    });
    let all = paths.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] });
    all.filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

/// The unsafe commands in a source file, apart from its comments, help texts and tests.
fn unsafe_commands(source: &str) -> Vec<String> {
    let (mut code, mut is_help) = (String::new(), false);
    for line in source.lines().map(str::trim).take_while(|line| *line != "mod tests {") {
        is_help |= line.starts_with("#[command(");
        if !is_help && !line.starts_with("//") {
            code += &line.strip_suffix('\\').map_or_else(|| format!("{line}\n"), str::to_owned);
        }
        is_help &= !line.ends_with(")]");
    }
    let starts =
        NEED_A_TARGET.iter().chain([&NEVER_SUGGESTED]).flat_map(|command| code.match_indices(command));
    let commands = starts.map(|(at, _)| code[at..].split(['\'', '"', '`', '\n']).next().unwrap());
    // An argument that is filled in at run time is taken for the target.
    let is_safe =
        |command: &str| ["--endpoint", "--local", "--help", "{"].iter().any(|word| command.contains(word));
    commands
        .filter(|command| command.starts_with(NEVER_SUGGESTED) || !is_safe(command))
        .map(str::to_owned)
        .collect()
}

#[test]
fn no_message_suggests_an_irreversible_command_without_its_target() {
    let sample =
        "// 'kvnode leave'\n\"run 'kvnode \\\n leave --force', or 'kvnode leave --endpoint HOST:PORT'\"";
    assert_eq!(unsafe_commands(sample), ["kvnode leave --force"]);
    let crates = ["cli", "client", "common", "node", "protocols", "server"];
    let found: Vec<_> = (crates.iter().flat_map(|name| sources(&workspace().join(name))))
        .map(|path| (unsafe_commands(&fs::read_to_string(&path).unwrap()), path))
        .filter(|(commands, _)| !commands.is_empty())
        .collect();
    assert!(found.is_empty(), "add --endpoint HOST:PORT, or suggest 'user grant': {found:#?}");
}
