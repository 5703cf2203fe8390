//! Builds the binary that is shipped, with link-time and profile-guided optimisation (PGO).
//!
//! Invariants:
//! 1. The instrumented build and the final one use the same cargo profile, and differ only in `RUSTFLAGS`.
//!    Cargo hashes a profile's settings into every symbol, and LLVM finds a function's counters by its
//!    symbol.
//! 2. Training is repeated only when the instrumented binary has changed, so `packages` and `image` ship the
//!    same binary.

use crate::process::{Error, Result, cargo, command, host, output, run, target_dir, workspace};
use crate::process::{static_binary, static_build};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The variable from which the build takes the commit that `kvnode version` prints.
const COMMIT_VARIABLE: &str = "KVNODE_BUILD_COMMIT";
/// The counters are inserted before link-time optimisation, so the instrumented build can omit that and the
/// line tables.
const INSTRUMENT: [&str; 4] = ["-Cprofile-generate", "-Clto=off", "-Clinker-plugin-lto=no", "-Cdebuginfo=0"];

/// The stripped binary, and the file with its symbols and line tables.
pub(crate) struct Shipped {
    pub(crate) binary: PathBuf,
    pub(crate) symbols: PathBuf,
}

pub(crate) fn build(with_pgo: bool) -> Result<Shipped> {
    // A missing tool is reported before the long builds.
    output(command("objcopy").arg("--version"))?;
    let commit = commit();
    let profile = with_pgo.then(trained_profile).transpose()?;
    let flag = profile.map(|profile| format!("-Cprofile-use={}", profile.display()));
    split_symbols(&compile(flag.as_deref().as_slice(), commit)?)
}

fn compile(flags: &[&str], commit: Option<String>) -> Result<PathBuf> {
    run(static_build("dist", flags)?
        // This variable overrides the profile, and incremental builds inline less.
        .env("CARGO_INCREMENTAL", "0")
        .env_remove(COMMIT_VARIABLE)
        .envs(commit.map(|commit| (COMMIT_VARIABLE, commit))))?;
    static_binary("dist")
}

/// The commit that the caller has named, or else the one that is checked out.
fn commit() -> Option<String> {
    let named = std::env::var(COMMIT_VARIABLE).ok();
    // An unpacked archive may lie inside another project's repository.
    if named.is_some() || !workspace().join(".git").exists() {
        return named;
    }
    output(command("git").args(["describe", "--always", "--dirty", "--abbrev=8", "--exclude=*"])).ok()
}

/// Runs the training load on an instrumented build, and returns the file of its counters.
fn trained_profile() -> Result<PathBuf> {
    let profdata = llvm_profdata()?;
    let benches = benches()?;
    // It names no commit, so a commit that changes no code needs no training.
    let instrumented = compile(&INSTRUMENT, None)?;
    let folder = target_dir().join("pgo");
    let (raw, profile) = (folder.join("raw"), folder.join("kvnode.profdata"));
    if modified(&profile) > modified(&instrumented) {
        return Ok(profile);
    }
    run(command("rm").arg("-rf").arg(&folder))?;
    run(command(benches)
        .arg("train")
        // The standard output of `dist` is only the path.
        .stdout(std::io::stderr())
        .env("WIRE_TEST_BINARY", instrumented)
        .env("WIRE_TEST_SCRATCH", &folder)
        .env("LLVM_PROFILE_FILE", raw.join("%p.profraw")))?;
    check_complete(&raw)?;
    let merged = folder.join("merged");
    run(command(profdata).args(["merge", "--output"]).args([&merged, &raw]))?;
    run(command("mv").args([&merged, &profile]))?;
    run(command("rm").arg("-r").arg(raw))?;
    Ok(profile)
}

/// A process creates its file when it starts, and fills it only if it exits normally. `llvm-profdata` accepts
/// empty files.
fn check_complete(raw: &Path) -> Result {
    let empty = output(command("find").arg(raw).arg("-empty"))?;
    if empty.is_empty() {
        return Ok(());
    }
    Err(Error::Message(format!("a process of the training has ended without writing its counters: {empty}")))
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|metadata| metadata.modified()).ok()
}

/// The program with the training load. It makes a fixed number of calls, so it needs no optimised build.
fn benches() -> Result<PathBuf> {
    if let Some(given) = std::env::var_os("WIRE_TEST_BENCHES") {
        output(command(&given).args(["train", "--help"]))?;
        return Ok(given.into());
    }
    run(cargo().args(["build", "--locked", "--package", "kvnode-benches"]))?;
    Ok(target_dir().join("debug/kvnode-benches"))
}

/// Finds an `llvm-profdata` of the compiler's LLVM release. The format of raw profiles changes between
/// releases.
fn llvm_profdata() -> Result<PathBuf> {
    let needed = llvm_release(&output(command("rustc").arg("-vV"))?)
        .ok_or_else(|| Error::Message("rustc -vV prints no LLVM version".to_owned()))?;
    let sysroot = PathBuf::from(output(command("rustc").args(["--print", "sysroot"]))?);
    let of_rustup = sysroot.join("lib/rustlib").join(host()?).join("bin/llvm-profdata");
    let matches = |program: &PathBuf| {
        output(command(program).args(["merge", "--version"]))
            .is_ok_and(|text| llvm_release(&text) == Some(needed))
    };
    [of_rustup, "llvm-profdata".into()].into_iter().find(matches).ok_or_else(|| {
        Error::Message(format!(
            "profile-guided optimisation needs llvm-profdata of LLVM {needed}, which is neither in the toolchain nor in PATH\n  \
             fix: run 'rustup component add llvm-tools', or build a slower binary with --no-pgo"
        ))
    })
}

fn llvm_release(version_text: &str) -> Option<u32> {
    let (_, version) = version_text.split_once("LLVM version")?;
    version.trim_start_matches([':', ' ']).split('.').next()?.parse().ok()
}

fn split_symbols(built: &Path) -> Result<Shipped> {
    let folder = target_dir().join("shipped");
    let (binary, symbols) = (folder.join("kvnode"), folder.join("kvnode.debug"));
    run(command("mkdir").arg("-p").arg(&folder))?;
    run(command("objcopy")
        .args(["--only-keep-debug", "--compress-debug-sections=zlib"])
        .args([built, &symbols]))?;
    // Through this link, backtraces and debuggers find the symbols when they lie beside the binary.
    run(command("objcopy").args(["--strip-all", "--add-gnu-debuglink"]).args([&symbols, built, &binary]))?;
    Ok(Shipped { binary, symbols })
}
