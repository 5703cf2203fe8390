//! Runs cargo and other programs in the workspace.

use std::path::{Path, PathBuf};
use std::process::Command;

const FLAG_SEPARATOR: &str = "\x1f";

pub(crate) enum Error {
    /// The task could not be carried out.
    Message(String),
    /// A command failed with this exit code, and has printed why.
    Exit(u8),
}

pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

pub(crate) fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is a folder of the workspace")
}

pub(crate) fn target_dir() -> PathBuf {
    workspace().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

pub(crate) fn host() -> Result<String> {
    output(command("rustc").args(["--print", "host-tuple"]))
}

/// A command that builds `kvnode` with the C library linked in, and with these further flags for rustc.
pub(crate) fn static_build(profile: &str, flags: &[&str]) -> Result<Command> {
    let mut command = cargo();
    // With --target the flags reach the program but not the procedural macros, which cannot be static.
    command.args(["build", "--locked", "--profile", profile, "--package", "kvnode", "--target", &host()?]);
    // Unlike RUSTFLAGS, this variable can hold a path with spaces.
    let flags = [&["-C", "target-feature=+crt-static"], flags].concat();
    command.env("CARGO_ENCODED_RUSTFLAGS", flags.join(FLAG_SEPARATOR));
    Ok(command)
}

/// Where that command puts the binary.
pub(crate) fn static_binary(profile: &str) -> Result<PathBuf> {
    Ok(target_dir().join(host()?).join(profile).join("kvnode"))
}

pub(crate) fn cargo() -> Command {
    command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

pub(crate) fn script(path: &str) -> Command {
    command(workspace().join(path))
}

/// A command that runs in the root of the workspace.
pub(crate) fn command(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(workspace());
    // `cargo run` sets these variables. Build scripts would see them as a change and cause a rebuild.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|n| n.starts_with("CARGO_PKG_") || n.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    command
}

pub(crate) fn run(command: &mut Command) -> Result {
    let program = command.get_program().display().to_string();
    let variables = command.get_envs().filter_map(|(name, value)| Some((name.display(), value?.display())));
    let mut words: Vec<String> = variables.map(|(name, value)| format!("{name}='{value}'")).collect();
    words.push(program.clone());
    words.extend(command.get_args().map(|arg| arg.display().to_string()));
    eprintln!("$ {}", words.join(" ").replace(FLAG_SEPARATOR, " "));

    let status = command.status().map_err(|e| Error::Message(format!("cannot run {program}: {e}")))?;
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(0) => Ok(()),
        Some(code) => Err(Error::Exit(code)),
        None => Err(Error::Message(format!("{program} ended with {status}"))),
    }
}

/// Runs a command silently, and returns what it has printed.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|e| Error::Message(format!("cannot run {program}: {e}")))?;
    if !output.status.success() {
        return Err(Error::Message(format!("{program} failed: {}", String::from_utf8_lossy(&output.stderr))));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
