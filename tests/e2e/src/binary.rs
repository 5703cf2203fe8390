//! The programs under test, and the directories in which tests may write.

use crate::Res;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use tempfile::TempDir;

/// The variable that names a prebuilt program under test.
pub const BINARY_VARIABLE: &str = "WIRE_TEST_BINARY";
/// The variable that gives a process its own directory for [`scratch`].
pub const SCRATCH_VARIABLE: &str = "WIRE_TEST_SCRATCH";

/// The root of the workspace.
pub fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("this package is in tests/ of the workspace")
}

/// Where cargo builds, and where tests may write.
pub fn target_dir() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| workspace().join("target"), |d| workspace().join(d))
}

/// Creates a scratch directory if it is missing. Each end-to-end case has its own, under `target/e2e`.
pub fn scratch(name: &str) -> Res<PathBuf> {
    let root = std::env::var_os(SCRATCH_VARIABLE).map_or_else(|| target_dir().join("e2e"), PathBuf::from);
    let dir = root.join(name);
    std::fs::create_dir_all(&dir).map_err(|e| format!("cannot create {}: {e}", dir.display()))?;
    Ok(dir)
}

/// Like [`scratch`], but without the files of an earlier run.
pub fn empty_scratch(name: &str) -> Res<PathBuf> {
    let dir = scratch(name)?;
    std::fs::remove_dir_all(&dir).map_err(|e| format!("cannot empty {}: {e}", dir.display()))?;
    scratch(name)
}

/// A new directory below `parent`, which is deleted when the value is dropped.
pub(crate) fn temporary_in(parent: &Path) -> Res<TempDir> {
    std::fs::create_dir_all(parent)
        .and_then(|()| TempDir::with_prefix_in("kvnode-", parent))
        .map_err(|e| format!("cannot create a directory in {}: {e}", parent.display()))
}

/// The program that [`BINARY_VARIABLE`] names.
pub fn given() -> Option<PathBuf> {
    std::env::var_os(BINARY_VARIABLE).map(PathBuf::from)
}

/// The program under test: the one that is [`given`], or else a static release build, made on first use.
pub fn kvnode() -> Res<&'static Path> {
    static BUILT: OnceLock<Res<PathBuf>> = OnceLock::new();
    BUILT.get_or_init(|| given().map_or_else(build_release, Ok)).as_deref().map_err(Clone::clone)
}

/// The dynamically linked debug build that `cargo test --workspace` makes, brought up to date on first use.
pub fn debug_kvnode() -> Res<&'static Path> {
    static BUILT: OnceLock<Res<PathBuf>> = OnceLock::new();
    BUILT.get_or_init(build_debug).as_deref().map_err(Clone::clone)
}

fn build_debug() -> Res<PathBuf> {
    let program = target_dir().join("debug").join("kvnode");
    if given().as_ref() == Some(&program) {
        return Ok(program);
    }
    // With a test among the targets, cargo selects the same features as for `cargo test`, and reuses that
    // build.
    build(cargo_build().args(["--workspace", "--profile", "test", "--bin", "kvnode", "--test", "e2e"]))?;
    Ok(program)
}

fn build_release() -> Res<PathBuf> {
    let host = host()?;
    // With --target the flags reach the program but not the procedural macros, which cannot be static.
    build(
        cargo_build()
            .args(["--release", "--package", "kvnode", "--target", &host])
            .env("RUSTFLAGS", "-C target-feature=+crt-static")
            .env_remove("CARGO_ENCODED_RUSTFLAGS"),
    )?;
    Ok(target_dir().join(host).join("release").join("kvnode"))
}

fn cargo_build() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // Cargo sets these variables for tests. Build scripts would see them as a change and cause a rebuild.
    let of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for name in names.filter(|name| of_package(name)) {
        command.env_remove(name);
    }
    command.args(["build", "--locked"]).current_dir(workspace());
    command
}

fn build(command: &mut Command) -> Res<()> {
    let status = command.status().map_err(|e| format!("cannot run cargo: {e}"))?;
    if status.success() { Ok(()) } else { Err(format!("building the program under test failed: {status}")) }
}

fn host() -> Res<String> {
    let out = Command::new("rustc").arg("-vV").output().map_err(|e| format!("cannot run rustc: {e}"))?;
    String::from_utf8_lossy(&out.stdout)
        .lines()
        .find_map(|l| l.strip_prefix("host: ").map(str::to_owned))
        .ok_or_else(|| "rustc -vV names no host".to_owned())
}
