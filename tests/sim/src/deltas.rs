//! The scenario `deltas`: schedules follow the ring with chains of backups, while clients change every kind
//! of entry.
//!
//! Invariants:
//! 1. A base and its deltas equal a full read of the pins of the last delta.
//! 2. That state has each transaction whole or not at all, and every write that was acknowledged before the
//!    delta began.
//! 3. If a probe says that nothing has changed, the replicas had that state when the probe began.
//! 4. A position stays valid in its ring, whatever nodes crash and replicas move.
//!
//! Source: `docs/design/cuts.md`, "Deltas".

mod follower;
mod state;
mod writers;

pub(crate) use follower::ChainFollower;
pub use state::ChainState;
pub(crate) use writers::Writers;
