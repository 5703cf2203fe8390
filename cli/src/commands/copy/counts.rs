//! The totals that a copy between two rings reports.

/// Plain keys and the keys of collections are counted together. Each key of the source is one of `copied`,
/// `skipped` and `differing`.
#[derive(Debug, Default)]
pub(super) struct Counts {
    /// Keys that this run has written to the destination.
    pub(super) copied: usize,
    /// Keys that already had the same value at the destination.
    pub(super) skipped: usize,
    /// Keys that were written or deleted at the source during this run. This overlaps the other counts.
    pub(super) changed: usize,
    /// Keys that the source deleted during this run, so that their copies were deleted too.
    pub(super) removed: usize,
    /// Keys that another client has written or deleted at the destination, and that were left so.
    pub(super) differing: usize,
    /// One of the differing keys, quoted for a message.
    pub(super) first_differing: Option<String>,
    /// Keys that only the destination had, and that `--delete` has deleted.
    pub(super) deleted: usize,
    /// Keys that only the destination has, and that are still there.
    pub(super) extra: usize,
    /// The size of all values that were written.
    pub(super) bytes: u64,
    pub(super) collections: usize,
    pub(super) leases: usize,
}
