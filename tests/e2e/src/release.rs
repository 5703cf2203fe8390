//! The previous release, whose nodes can share a ring with the program under test.

use crate::Res;
use crate::binary::target_dir;
use messages::compat::Level;
use std::path::PathBuf;

/// The feature level of a ring that the program under test has created, or whose upgrade it has finished.
pub const FEATURE_LEVEL: u32 = Level::NEWEST.number();

/// The variable that names a prebuilt program of the previous release.
const BINARY_VARIABLE: &str = "WIRE_TEST_PREVIOUS_BINARY";

/// A release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// Its version, such as `0.9`.
    pub version: &'static str,
    /// Its commit.
    pub commit: &'static str,
    /// The feature level of the rings that it creates.
    pub feature_level: u32,
}

impl Release {
    /// The release in `tests/releases`, from which the tests upgrade.
    pub fn previous() -> Res<Release> {
        let line =
            include_str!("../../releases").lines().find(|line| !line.starts_with('#')).unwrap_or_default();
        let invalid = || format!("tests/releases has the line '{line}'");
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [version, commit, level] = fields[..] else { return Err(invalid()) };
        Ok(Release { version, commit, feature_level: level.parse().map_err(|_| invalid())? })
    }
}

/// The program of [`Release::previous`]: `WIRE_TEST_PREVIOUS_BINARY`, or what `tests/build-previous` has
/// built.
pub fn previous_program() -> Res<PathBuf> {
    let commit = Release::previous()?.commit;
    let built = target_dir().join("previous").join(commit).join("kvnode");
    let program = std::env::var_os(BINARY_VARIABLE).map_or(built, PathBuf::from);
    if program.is_file() {
        return Ok(program);
    }
    Err(format!("{} is missing: tests/build-previous builds it from commit {commit}", program.display()))
}
