//! Project chores, run with `cargo xtask`. Each task prints the commands that it runs.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const USAGE: &str = "Usage: cargo xtask TASK [ARGUMENTS]

  dist             build the static binary that is shipped, and print its path
  image [TAG]      build a container image from that binary, without a registry (default tag: kvnode)
  packages         build the archive and the Debian package from that binary, into target/packages
  test [SUITE [FILTER]...]
                   run all tests, or those of one suite:
                     quick    what cargo test --workspace runs
                     slow     the tests that it ignores, except those of core
                     core     the tests of the simulator and of Paxos, with the long ones and all seeds
                     system   the end-to-end tests and chaos runs
                     gate     the main system tests, against the debug build
  sim [ARGS]       run a simulator campaign; see cargo xtask sim --help
  chaos [ARGS]     run a fault injection campaign on real processes; see cargo xtask chaos --help
  mixed-versions [COMMIT]
                   upgrade rings of the last release, or of 1bafff40 (0.3) or 3b00043 (0.2), and roll them back; inject faults
                   into mixed rings; and follow the upgrade steps of the Compose, three-host and Debian deployments
  lasting-faults [PART]...
                   run kube-apiserver through each lasting fault, on kvnode and on etcd, and print one table. A PART selects
                   a store (kvnode, etcd), a size (3, 5) or a fault (paused, inbound, outbound, link, stalled-disk,
                   full-disk, dead, crash-loop, deleted-data)

The system tests, chaos, mixed-versions and lasting-faults build a static release binary, unless WIRE_TEST_BINARY names one.";

/// The exit code of a chaos run that is not possible.
const CHAOS_SKIPPED: u8 = 77;
/// The variable from which the build takes the commit that `kvnode version` prints.
const COMMIT_VARIABLE: &str = "KVNODE_BUILD_COMMIT";

enum Error {
    /// The task could not be carried out.
    Message(String),
    /// A command failed with this exit code, and has printed why.
    Exit(u8),
}

type Result<T = ()> = std::result::Result<T, Error>;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let result = match words.as_slice() {
        [] | ["help" | "--help" | "-h"] => {
            println!("{USAGE}");
            Ok(())
        }
        ["dist"] => build_static("dist").map(|binary| println!("{}", binary.display())),
        ["image"] => image("kvnode"),
        ["image", tag] if !tag.starts_with('-') => image(tag),
        ["packages"] => packages(),
        ["test"] => ["quick", "slow", "core", "system"].map(|suite| test(suite, &[])).into_iter().collect(),
        ["test", suite, filters @ ..] => test(suite, filters),
        ["sim", args @ ..] => run(&mut release_run("kvnode-sim", args)),
        ["chaos", args @ ..] => run(&mut release_run("kvnode-chaos", args)),
        ["mixed-versions"] => mixed_versions(None),
        ["mixed-versions", commit] if !commit.starts_with('-') => mixed_versions(Some(commit)),
        ["lasting-faults", parts @ ..] if !parts.iter().any(|part| part.starts_with('-')) => {
            lasting_faults(parts)
        }
        _ => {
            eprintln!("error: unknown task or arguments: {}\n\n{USAGE}", words.join(" "));
            Err(Error::Exit(2))
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(Error::Exit(code)) => ExitCode::from(code),
        Err(Error::Message(message)) => {
            eprintln!("error: {message}");
            ExitCode::FAILURE
        }
    }
}

/// Builds `kvnode` with the C library linked in, and returns its path.
fn build_static(profile: &str) -> Result<PathBuf> {
    let host = host()?;
    // Only what is shipped names its commit: every other build would be linked again after each one.
    let commit = (profile == "dist").then(commit).flatten();
    // With --target the flags reach the program but not the procedural macros, which cannot be static.
    run(cargo()
        .args(["build", "--locked", "--profile", profile, "--package", "kvnode", "--target", &host])
        .env("RUSTFLAGS", "-C target-feature=+crt-static")
        .envs(commit.map(|commit| (COMMIT_VARIABLE, commit)))
        .env_remove("CARGO_ENCODED_RUSTFLAGS"))?;
    Ok(target_dir().join(host).join(profile).join("kvnode"))
}

/// The commit that is checked out, unless the caller has named one or the source is no git repository.
fn commit() -> Option<String> {
    // An unpacked archive may lie inside another project's repository.
    if std::env::var_os(COMMIT_VARIABLE).is_some() || !workspace().join(".git").exists() {
        return None;
    }
    let output = command("git")
        .args(["describe", "--always", "--dirty", "--abbrev=8", "--exclude=*"])
        .output()
        .ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn image(tag: &str) -> Result {
    let binary = build_static("dist")?;
    // A context of its own, because the target directory may be outside the workspace.
    let context = target_dir().join("image");
    run(command("install").arg("-D").arg("-t").arg(&context).arg(binary).arg("LICENSE"))?;
    run(command("docker")
        .args(["build", "--file", "Dockerfile", "--target", "prebuilt", "--tag", tag])
        .arg(context))
}

fn packages() -> Result {
    let (binary, folder) = (build_static("dist")?, target_dir().join("packages"));
    run(script("deploy/archive").args([&binary, &folder]))?;
    run(script("deploy/debian/build").args([&binary, &folder]))
}

/// Builds the `kvnode` that `cargo test` uses, and returns its path.
fn build_debug() -> Result<PathBuf> {
    run(&mut cargo_test("--workspace --no-run --test it"))?;
    Ok(target_dir().join("debug/kvnode"))
}

fn build_release() -> Result<PathBuf> {
    build_static("release")
}

fn binary_under_test(build: fn() -> Result<PathBuf>) -> Result<PathBuf> {
    std::env::var_os("WIRE_TEST_BINARY").map_or_else(build, |given| Ok(given.into()))
}

fn test(suite: &str, filters: &[&str]) -> Result {
    match suite {
        "quick" => run(cargo_test("--workspace --").args(filters)),
        "slow" => run(cargo_test("--workspace --lib --test it --test wal -- --ignored").args(filters)),
        "core" => run(cargo_test("--release -p kvnode-sim -p kvnode-paxos --tests -- --include-ignored")
            // It can take more than an hour. docs/design/testing.md has its command.
            .args(["--skip", "a_thousand_nodes_join"])
            .args(filters)
            .env("WIRE_TEST_SCOPE", "full")),
        "system" => system_tests("full", &binary_under_test(build_release)?, filters),
        "gate" => system_tests("gate", &binary_under_test(build_debug)?, filters),
        _ => Err(Error::Message(format!("there is no suite {suite}; cargo xtask help lists them"))),
    }
}

/// `scope` is a value of `WIRE_TEST_SCOPE`.
fn system_tests(scope: &str, binary: &Path, filters: &[&str]) -> Result {
    if build_previous("dev", None).is_err() {
        eprintln!("warning: the last release did not build, so the tests that need it are skipped");
    }
    run(cargo_test("--workspace --test e2e --test short --")
        .args(filters)
        .env("WIRE_TEST_BINARY", binary)
        .env("WIRE_TEST_SCOPE", scope))
}

fn cargo_test(args: &str) -> Command {
    let mut command = cargo();
    command.args(["test", "--locked", "--no-fail-fast"]).args(args.split(' '));
    command
}

fn mixed_versions(commit: Option<&str>) -> Result {
    build_previous("release", commit)?;
    let binary = binary_under_test(build_release)?;
    // This also builds the chaos program. Its release build would compile the whole server once more.
    run(&mut cargo_test("--workspace --no-run --test short"))?;
    for storage in ["memory", "durable"] {
        for args in [["--fault", "upgrade", "--rounds", "3"], ["--fault", "all", "--versions", "mixed"]] {
            let mut chaos = command(target_dir().join("debug/kvnode-chaos"));
            chaos.args(args).env("WIRE_TEST_BINARY", &binary);
            match run(chaos.args(["--storage", storage]).envs(previous_release(commit))) {
                // The machine has made the other runs, so the release has no durable nodes.
                Err(Error::Exit(CHAOS_SKIPPED)) if storage == "durable" => {}
                result => result?,
            }
        }
    }
    ["previous_release", "release_0_3", "compatibility::", "life_cycle::", "upgrade_paths::"]
        .into_iter()
        .try_for_each(|filter| {
            run(e2e(filter)?.env("WIRE_TEST_UPGRADE_PATHS", "1").envs(previous_release(commit)))
        })
}

fn lasting_faults(parts: &[&str]) -> Result {
    let log = target_dir().join("e2e/lasting_faults/compared_with_etcd/output.log");
    eprintln!("The table is printed at the end. {} shows the progress.", log.display());
    run(e2e("lasting_faults::compared_with_etcd")?.env("WIRE_TEST_LASTING_FAULTS", parts.join(" ")))
}

/// A command that runs the end-to-end tests whose names contain `filter`.
fn e2e(filter: &str) -> Result<Command> {
    let mut command = cargo();
    command.args(["test", "--workspace", "--locked", "--test", "e2e", "--", filter]);
    command.env("WIRE_TEST_BINARY", binary_under_test(build_release)?);
    Ok(command)
}

/// The variable that makes the tests upgrade from this commit instead of the last release.
fn previous_release(commit: Option<&str>) -> Option<(&str, &str)> {
    commit.map(|commit| ("WIRE_TEST_PREVIOUS_RELEASE", commit))
}

fn build_previous(profile: &str, commit: Option<&str>) -> Result {
    if std::env::var_os("WIRE_TEST_PREVIOUS_BINARY").is_some() {
        return Ok(());
    }
    run(script("tests/build-previous").arg(profile).envs(previous_release(commit)))
}

/// A command that runs a release build of `package`.
fn release_run(package: &str, args: &[&str]) -> Command {
    let mut command = cargo();
    command.args(["run", "--locked", "--release", "--package", package, "--"]).args(args);
    command
}

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is a folder of the workspace")
}

fn target_dir() -> PathBuf {
    workspace().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

fn host() -> Result<String> {
    let output = command("rustc").args(["--print", "host-tuple"]).output();
    match output {
        Ok(output) if output.status.success() => {
            Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
        }
        Ok(output) => {
            Err(Error::Message(format!("rustc failed: {}", String::from_utf8_lossy(&output.stderr))))
        }
        Err(e) => Err(Error::Message(format!("cannot run rustc: {e}"))),
    }
}

fn cargo() -> Command {
    command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

fn script(path: &str) -> Command {
    command(workspace().join(path))
}

/// A command that runs in the root of the workspace.
fn command(program: impl AsRef<std::ffi::OsStr>) -> Command {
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

fn run(command: &mut Command) -> Result {
    let program = command.get_program().display().to_string();
    let variables = command.get_envs().filter_map(|(name, value)| Some((name.display(), value?.display())));
    let mut words: Vec<String> = variables.map(|(name, value)| format!("{name}='{value}'")).collect();
    words.push(program.clone());
    words.extend(command.get_args().map(|arg| arg.display().to_string()));
    eprintln!("$ {}", words.join(" "));

    let status = command.status().map_err(|e| Error::Message(format!("cannot run {program}: {e}")))?;
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(0) => Ok(()),
        Some(code) => Err(Error::Exit(code)),
        None => Err(Error::Message(format!("{program} ended with {status}"))),
    }
}
