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
    /// Its commit.
    pub commit: &'static str,
    /// The feature level of the rings that it creates.
    pub feature_level: u32,
}

/// Release 0.2. Its nodes are memory-only.
pub const RELEASE_0_2: Release = Release { commit: "3b00043", feature_level: 0 };
/// Release 0.3.
pub const RELEASE_0_3: Release = Release { commit: "1bafff40", feature_level: 1 };
/// Release 0.4.
pub const RELEASE_0_4: Release = Release { commit: "15e8c948", feature_level: 2 };
/// Release 0.5.
pub const RELEASE_0_5: Release = Release { commit: "b71e8aa5", feature_level: 3 };
/// Release 0.6, which is also the default of `tests/build-previous`.
pub const RELEASE_0_6: Release = Release { commit: "42909a30", feature_level: 4 };

impl Release {
    /// The release that the tests upgrade from: the last one, unless `WIRE_TEST_PREVIOUS_RELEASE` names another.
    pub fn previous() -> Res<Release> {
        let Ok(commit) = std::env::var(RELEASE_VARIABLE) else { return Ok(RELEASE_0_6) };
        let known = [RELEASE_0_6, RELEASE_0_5, RELEASE_0_4, RELEASE_0_3, RELEASE_0_2];
        known.into_iter().find(|release| release.commit == commit).ok_or_else(|| {
            format!("{RELEASE_VARIABLE} is {commit}, and not one of {:?}", known.map(|r| r.commit))
        })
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

/// Why a test that needs exactly this release cannot run, if so.
pub fn missing(release: Release) -> Option<String> {
    match Release::previous() {
        Ok(previous) if previous != release => Some(format!("it upgrades only from {}", release.commit)),
        _ => previous_program().err(),
    }
}
