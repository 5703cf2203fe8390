//! Variables with which tests make a node process start sooner. A release build ignores them.

fn variable(name: &str) -> Option<String> {
    if cfg!(debug_assertions) { std::env::var(name).ok() } else { None }
}

/// The number of partitions of a ring that this node creates.
pub(crate) fn partitions() -> Option<u32> {
    variable("WIRE_TEST_PARTITIONS")?.parse().ok()
}

/// Whether a node with no other join address creates its ring without waiting for a former ring to reclaim it.
pub(crate) fn skips_probation() -> bool {
    variable("WIRE_TEST_SKIP_PROBATION").is_some()
}
