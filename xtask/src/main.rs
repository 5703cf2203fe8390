//! Project chores, run with `cargo xtask`. Each task prints the commands that it runs.

mod dist;
mod edit;
mod notices;
mod process;

use dist::Shipped;
use process::{Error, Result, cargo, command, run, script, static_binary, static_build, target_dir};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const USAGE: &str = "Usage: cargo xtask TASK [ARGUMENTS]

  dist             build the static binary that is shipped, and print its path
  image [TAG]      build a container image from that binary, without a registry (default tag: kvnode)
  packages         build the archive and the Debian package from that binary, into target/packages, beside its symbols
  notices [--check]
                   update THIRD-PARTY-NOTICES, or fail if it is out of date; the first run compiles cargo-about
  edit [BINARY/]FILTER [ARGS]
                   after an edit, run the tests with FILTER in their names; it builds only their binaries, incrementally.
                   ARGS go to those binaries, such as --ignored
  test [SUITE [FILTER]...]
                   run all tests, or those of one suite:
                     quick    what cargo test --workspace runs
                     slow     the tests that it ignores, except those of core
                     core     the tests of the simulator and of Paxos, with the long ones and all seeds
                     system   the end-to-end tests and chaos runs
                     gate     the main system tests, against the debug build
  sim [ARGS]       run a simulator campaign; see cargo xtask sim --help
  chaos [ARGS]     run a fault injection campaign on real processes; see cargo xtask chaos --help
  mixed-versions   upgrade rings of the last release, and roll them back; inject faults into mixed rings; and follow the upgrade
                   steps of the Compose, three-host and Debian deployments
  lasting-faults [PART]...
                   run kube-apiserver through each lasting fault, on kvnode and on etcd, and print one table. A PART selects
                   a store (kvnode, etcd), a size (3, 5) or a fault (paused, inbound, outbound, link, stalled-disk,
                   full-disk, dead, crash-loop, deleted-data)

dist, image and packages use profile-guided optimisation, which needs llvm-profdata. With --no-pgo they build without it.
The system tests, chaos, mixed-versions and lasting-faults build a static release binary, unless WIRE_TEST_BINARY names one.";

const NO_PGO: &str = "--no-pgo";

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let result = match words.as_slice() {
        [] | ["help" | "--help" | "-h"] => {
            println!("{USAGE}");
            Ok(())
        }
        ["dist" | "image" | "packages", ..] => ship(&words),
        ["notices"] => notices::update(false),
        ["notices", "--check"] => notices::update(true),
        ["edit", filter, arguments @ ..] if !filter.starts_with('-') => edit::test(filter, arguments),
        ["test"] => ["quick", "slow", "core", "system"].map(|suite| test(suite, &[])).into_iter().collect(),
        ["test", suite, filters @ ..] => test(suite, filters),
        ["sim", args @ ..] => run(&mut release_run("kvnode-sim", args)),
        ["chaos", args @ ..] => run(&mut release_run("kvnode-chaos", args)),
        ["mixed-versions"] => mixed_versions(),
        ["lasting-faults", parts @ ..] if !parts.iter().any(|part| part.starts_with('-')) => {
            lasting_faults(parts)
        }
        _ => usage_error(&words),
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

/// Runs a task that needs the shipped binary.
fn ship(words: &[&str]) -> Result {
    let build = || dist::build(!words.contains(&NO_PGO));
    match words.iter().copied().filter(|word| *word != NO_PGO).collect::<Vec<_>>().as_slice() {
        ["dist"] => build().map(|shipped| println!("{}", shipped.binary.display())),
        ["image"] => image(&build()?.binary, "kvnode"),
        ["image", tag] if !tag.starts_with('-') => image(&build()?.binary, tag),
        ["packages"] => packages(&build()?),
        _ => usage_error(words),
    }
}

fn usage_error(words: &[&str]) -> Result {
    eprintln!("error: unknown task or arguments: {}\n\n{USAGE}", words.join(" "));
    Err(Error::Exit(2))
}

fn image(binary: &Path, tag: &str) -> Result {
    // A context of its own, because the target directory may be outside the workspace.
    let context = target_dir().join("image");
    let licences = ["LICENSE", "THIRD-PARTY-NOTICES"];
    run(command("install").args(["-D", "-t"]).arg(&context).arg(binary).args(licences))?;
    run(command("docker")
        .args(["build", "--file", "Dockerfile", "--target", "prebuilt", "--tag", tag])
        .arg(context))
}

fn packages(shipped: &Shipped) -> Result {
    let folder = target_dir().join("packages");
    run(script("deploy/archive").args([&shipped.binary, &folder]))?;
    run(script("deploy/debian/build").args([&shipped.binary, &folder]))?;
    run(command("install").args(["-m", "644"]).args([&shipped.symbols, &folder]))
}

/// Builds the `kvnode` that `cargo test` uses, and returns its path.
fn build_debug() -> Result<PathBuf> {
    run(&mut cargo_test("--workspace --no-run --test it"))?;
    Ok(target_dir().join("debug/kvnode"))
}

fn build_release() -> Result<PathBuf> {
    run(&mut static_build("release", &[])?)?;
    static_binary("release")
}

fn binary_under_test(build: fn() -> Result<PathBuf>) -> Result<PathBuf> {
    std::env::var_os("WIRE_TEST_BINARY").map_or_else(build, |given| Ok(given.into()))
}

fn test(suite: &str, filters: &[&str]) -> Result {
    match suite {
        "quick" => run(cargo_test("--workspace --").args(filters)),
        "slow" => {
            run(cargo_test("--workspace --lib --test it --test wal --test ring_units --test store_units")
                .args(["--", "--ignored"])
                .args(filters))
        }
        "core" => {
            run(cargo_test("--release -p kvnode-sim-tests -p kvnode-core-tests --test sim --test paxos")
                .args(["--", "--include-ignored"])
                // It can take more than an hour. docs/design/testing.md has its command.
                .args(["--skip", "a_thousand_nodes_join"])
                .args(filters)
                .env("WIRE_TEST_SCOPE", "full"))
        }
        "system" => system_tests("full", &binary_under_test(build_release)?, filters),
        "gate" => system_tests("gate", &binary_under_test(build_debug)?, filters),
        _ => Err(Error::Message(format!("there is no suite {suite}; cargo xtask help lists them"))),
    }
}

/// `scope` is a value of `WIRE_TEST_SCOPE`.
fn system_tests(scope: &str, binary: &Path, filters: &[&str]) -> Result {
    if build_previous("dev").is_err() {
        eprintln!("warning: the last release did not build, so the tests that need it are skipped");
    }
    let run_with = |words: &[&str]| {
        run(cargo_test("--workspace --test e2e --test short --")
            .args(words)
            .env("WIRE_TEST_BINARY", binary)
            .env("WIRE_TEST_SCOPE", scope))
    };
    // These test programs take only one filter.
    let are_several = filters.len() > 1 && !filters.iter().any(|word| word.starts_with('-'));
    if are_several { filters.chunks(1).try_for_each(run_with) } else { run_with(filters) }
}

fn cargo_test(args: &str) -> Command {
    let mut command = cargo();
    command.args(["test", "--locked", "--no-fail-fast"]).args(args.split(' '));
    command
}

fn mixed_versions() -> Result {
    build_previous("release")?;
    let binary = binary_under_test(build_release)?;
    // This also builds the chaos program. Its release build would compile the whole server once more.
    run(&mut cargo_test("--workspace --no-run --test short"))?;
    for storage in ["memory", "durable"] {
        for args in [["--fault", "upgrade", "--rounds", "3"], ["--fault", "all", "--versions", "mixed"]] {
            let mut chaos = command(target_dir().join("debug/kvnode-chaos"));
            chaos.args(args).env("WIRE_TEST_BINARY", &binary);
            run(chaos.args(["--storage", storage]))?;
        }
    }
    ["previous_release", "compatibility::", "life_cycle::", "upgrade_paths::"]
        .into_iter()
        .try_for_each(|filter| run(e2e(filter)?.env("WIRE_TEST_UPGRADE_PATHS", "1")))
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

fn build_previous(profile: &str) -> Result {
    if std::env::var_os("WIRE_TEST_PREVIOUS_BINARY").is_some() {
        return Ok(());
    }
    run(script("tests/build-previous").arg(profile))
}

/// A command that runs a release build of `package`.
fn release_run(package: &str, args: &[&str]) -> Command {
    let mut command = cargo();
    command.args(["run", "--locked", "--release", "--package", package, "--"]).args(args);
    command
}
