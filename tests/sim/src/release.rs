//! The releases that a simulated host can run.

use messages::compat::Protocol;

/// The binary that is installed on a host. Today's code imitates an earlier release with its peer protocol and
/// feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Release 0.3, with peer protocol 3 and feature level 1.
    V0_3,
    /// Release 0.4, with peer protocol 4 and feature level 2.
    V0_4,
    /// Release 0.5, with peer protocol 5 and feature level 3.
    V0_5,
    /// Release 0.6, with peer protocol 6 and feature level 4.
    V0_6,
    /// Release 0.7, with peer protocol 7 and feature level 5.
    V0_7,
    /// Release 0.8, with peer protocol 8 and feature level 6.
    V0_8,
    /// This release.
    Current,
}

impl Release {
    /// The newest peer protocol that it offers.
    pub fn protocol_max(self) -> Protocol {
        match self {
            Release::V0_3 => Protocol::V3,
            Release::V0_4 => Protocol::V4,
            Release::V0_5 => Protocol::V5,
            Release::V0_6 => Protocol::V6,
            Release::V0_7 => Protocol::V7,
            Release::V0_8 => Protocol::V8,
            Release::Current => Protocol::NEWEST,
        }
    }
}
