//! What a copy reports.

/// The totals of plain keys and collections.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) copied: usize,
    pub(super) skipped: usize,
    pub(super) changed: usize,
    pub(super) removed: usize,
    pub(super) differing: usize,
    pub(super) first_differing: Option<String>,
    /// The keys that only the destination had: those that were deleted, and those that are left.
    pub(super) deleted: usize,
    pub(super) extra: usize,
    pub(super) bytes: u64,
    pub(super) collections: usize,
    pub(super) leases: usize,
}
