//! The earlier releases whose nodes can share a ring with the program under test.

use crate::Res;
use crate::binary::target_dir;
use messages::compat::{Capability, Level};
use std::path::PathBuf;

/// The feature level of a ring that the program under test has created, or whose upgrade it has finished.
pub const FEATURE_LEVEL: u32 = Level::NEWEST.number();

/// The variable that names the commit of the release to upgrade from.
const RELEASE_VARIABLE: &str = "WIRE_TEST_PREVIOUS_RELEASE";
/// The variable that names a prebuilt program of that release.
const BINARY_VARIABLE: &str = "WIRE_TEST_PREVIOUS_BINARY";

/// An earlier release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// Its version, such as `0.6`.
    pub version: &'static str,
    /// Its commit.
    pub commit: &'static str,
    /// The feature level of the rings that it creates.
    pub feature_level: u32,
}

impl Release {
    /// The releases in `tests/releases`, newest first.
    fn all() -> impl Iterator<Item = Release> {
        include_str!("../../releases").lines().filter(|line| !line.starts_with('#')).map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [version, commit, level] = fields[..] else { panic!("tests/releases has the line '{line}'") };
            Release { version, commit, feature_level: level.parse().expect("a feature level is a number") }
        })
    }

    /// The release with a version such as `0.6`.
    pub fn named(version: &str) -> Res<Release> {
        let found = Release::all().find(|release| release.version == version);
        found.ok_or_else(|| format!("tests/releases has no version {version}"))
    }

    /// The release that the tests upgrade from: the last one, unless `WIRE_TEST_PREVIOUS_RELEASE` names another.
    pub fn previous() -> Res<Release> {
        match std::env::var(RELEASE_VARIABLE) {
            Ok(commit) => Release::all()
                .find(|release| release.commit == commit)
                .ok_or_else(|| format!("{RELEASE_VARIABLE} is {commit}, which tests/releases does not list")),
            Err(_) => Release::all().next().ok_or_else(|| "tests/releases is empty".to_owned()),
        }
    }

    /// Whether its rings can change their layout.
    pub fn has_layouts(self) -> bool {
        Level::from_number(self.feature_level).has(Capability::Layouts)
    }

    /// Whether it can restore the deltas of continuous backups.
    pub fn has_deltas(self) -> bool {
        Level::from_number(self.feature_level).has(Capability::Deltas)
    }

    /// Whether its nodes can have a data directory. Its deployments then have one.
    pub fn has_data_dirs(self) -> bool {
        Level::from_number(self.feature_level).has(Capability::DurableNodes)
    }

    /// Whether its rings can store users.
    pub fn has_ring_users(self) -> bool {
        Level::from_number(self.feature_level).has(Capability::RingCollection)
    }
}

/// The program of [`Release::previous`]: `WIRE_TEST_PREVIOUS_BINARY`, or what `tests/build-previous` has built.
pub fn previous_program() -> Res<PathBuf> {
    let commit = Release::previous()?.commit;
    let built = target_dir().join("previous").join(commit).join("kvnode");
    let program = std::env::var_os(BINARY_VARIABLE).map_or(built, PathBuf::from);
    if program.is_file() {
        return Ok(program);
    }
    Err(format!("{} is missing: tests/build-previous builds it from commit {commit}", program.display()))
}

/// Why a test that needs an earlier release with data directories cannot run, if so.
pub fn durable_missing() -> Option<String> {
    match Release::previous() {
        Ok(previous) if !previous.has_data_dirs() => {
            Some(format!("{} has no data directories", previous.commit))
        }
        _ => previous_program().err(),
    }
}

/// Why a test that needs exactly the release with this version cannot run, if so.
pub fn missing(version: &str) -> Option<String> {
    match Release::previous() {
        Ok(previous) if previous.version != version => Some(format!("it upgrades only from {version}")),
        _ => previous_program().err(),
    }
}
