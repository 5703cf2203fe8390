//! This node's membership of a ring: creating, joining and leaving it, and finding the other members.

pub(crate) mod bootstrap;
pub(crate) mod death_proof;
pub(crate) mod greetings;
pub(crate) mod joining;
pub(crate) mod leaving;
pub(crate) mod level_wait;
mod positions;
pub(crate) mod relay;
pub(crate) mod routing;
pub(crate) mod stopping;
