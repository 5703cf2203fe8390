//! How a node's stop has ended.

/// Why a stopping node exits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StopReason {
    /// No partition needs it that could still be handed over.
    #[default]
    NotNeeded,
    /// Too few members stay to relieve it, as when the whole ring stops.
    TooFewMembers,
    /// Its `stop_timeout` has run out.
    TimedOut,
    /// The stop was requested a second time.
    Interrupted,
}

/// What a node still held when its stop ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StopReport {
    /// Why it exits.
    pub reason: StopReason,
    /// The members that could have taken its replicas, silent ones included.
    pub members_staying: usize,
    /// The partitions of which it was a member.
    pub replicas: usize,
    /// The part of `replicas` that has no quorum without it.
    pub without_quorum: usize,
    /// The part of `replicas` that has no other live member.
    pub last_copies: usize,
}
