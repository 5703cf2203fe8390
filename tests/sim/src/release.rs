//! The releases that a simulated host can run.

use messages::compat::Protocol;

/// The binary that is installed on a host. Today's code imitates the previous release with its peer protocol
/// and feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The release before this one, with the oldest peer protocol and feature level.
    Previous,
    /// This release.
    Current,
}

impl Release {
    /// The newest peer protocol that it offers.
    pub fn protocol_max(self) -> Protocol {
        match self {
            Release::Previous => Protocol::OLDEST,
            Release::Current => Protocol::NEWEST,
        }
    }
}
