//! The program under test: a static release build, as in the image, built once per test run.

use crate::Res;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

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

/// Creates a scratch directory for a test if it is missing.
pub fn scratch(name: &str) -> Res<PathBuf> {
    let dir = target_dir().join("e2e").join(name);
    std::fs::create_dir_all(&dir).map_err(|e| format!("cannot make {}: {e}", dir.display()))?;
    Ok(dir)
}

/// The static `kvnode` binary, built on first use. `WIRE_TEST_BINARY` names a prebuilt one instead.
pub fn kvnode() -> Res<&'static Path> {
    static BUILT: OnceLock<Res<PathBuf>> = OnceLock::new();
    BUILT.get_or_init(build).as_deref().map_err(Clone::clone)
}

/// The commit whose rings `kvnode copy` reads, beside those of the present version.
const OLDER: &str = "2134ed3";

/// The program as it was at `OLDER`: the one that `WIRE_TEST_OLDER_BINARY` names, or `target/older/kvnode`.
pub fn older_kvnode() -> Res<PathBuf> {
    let usual = target_dir().join("older").join("kvnode");
    let program = std::env::var_os("WIRE_TEST_OLDER_BINARY").map_or(usual, PathBuf::from);
    if program.is_file() {
        return Ok(program);
    }
    Err(format!("there is no {}: build kvnode of commit {OLDER} and put it there", program.display()))
}

/// The last release, whose nodes can share a ring with the program under test.
pub const PREVIOUS_RELEASE: &str = "3b00043";

/// The program of [`PREVIOUS_RELEASE`]: `WIRE_TEST_PREVIOUS_BINARY`, or what `tests/build-previous` has built.
pub fn previous_release() -> Res<PathBuf> {
    let built = target_dir().join("previous").join("kvnode");
    let program = std::env::var_os("WIRE_TEST_PREVIOUS_BINARY").map_or(built, PathBuf::from);
    if program.is_file() {
        return Ok(program);
    }
    Err(format!(
        "{} is missing: tests/build-previous builds it from commit {PREVIOUS_RELEASE}",
        program.display()
    ))
}

fn build() -> Res<PathBuf> {
    if let Some(given) = std::env::var_os("WIRE_TEST_BINARY") {
        return Ok(PathBuf::from(given));
    }
    let host = host()?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    // With --target the flags reach the program but not the procedural macros, which cannot be static.
    let mut command = Command::new(cargo);
    // Cargo sets these variables for tests. Build scripts would see them as a change and cause a rebuild.
    let of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.filter(|name| of_package(name)).for_each(|name| {
        command.env_remove(name);
    });
    let status = command
        .args(["build", "--release", "--locked", "--package", "kvnode", "--target", &host])
        .current_dir(workspace())
        .env("RUSTFLAGS", "-C target-feature=+crt-static")
        .env_remove("CARGO_ENCODED_RUSTFLAGS")
        .status()
        .map_err(|e| format!("cannot run cargo: {e}"))?;
    if !status.success() {
        return Err(format!("building the program under test failed: {status}"));
    }
    Ok(target_dir().join(host).join("release").join("kvnode"))
}

fn host() -> Res<String> {
    let out = Command::new("rustc").arg("-vV").output().map_err(|e| format!("cannot run rustc: {e}"))?;
    String::from_utf8_lossy(&out.stdout)
        .lines()
        .find_map(|l| l.strip_prefix("host: ").map(str::to_owned))
        .ok_or_else(|| "rustc -vV names no host".to_owned())
}
