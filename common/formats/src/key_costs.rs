//! What a key counts towards the limits of its collection. The server and `cli` both predict from this
//! whether an undo will work.

const KEY_OVERHEAD_BYTES: usize = 148;
/// What a deleted key counts towards the history, beyond what it counted towards the quota.
pub const DELETION_OVERHEAD_BYTES: usize = 96;

/// What a key with a name and a value of these sizes counts towards a quota.
pub fn key_bytes(name_bytes: usize, value_bytes: usize) -> usize {
    KEY_OVERHEAD_BYTES + name_bytes + value_bytes
}

/// What such a key counts towards the history once it is deleted.
pub fn deletion_bytes(name_bytes: usize, value_bytes: usize) -> usize {
    key_bytes(name_bytes, value_bytes) + DELETION_OVERHEAD_BYTES
}
