//! Variables with which tests change how a node process starts. Without the feature `test-hooks`, the program
//! ignores them.

fn variable(name: &str) -> Option<String> {
    if cfg!(feature = "test-hooks") { std::env::var(name).ok() } else { None }
}

/// The number of partitions of a ring that this node creates.
pub(crate) fn partitions() -> Option<u32> {
    variable("WIRE_TEST_PARTITIONS")?.parse().ok()
}

/// Whether a ring that this node creates starts at version 1, so that two rings give the same answers.
pub(crate) fn has_small_versions() -> bool {
    variable("WIRE_TEST_SMALL_VERSIONS").is_some()
}

/// For how long this node keeps the ids of commits.
pub(crate) fn commit_id_retention() -> Option<core::time::Duration> {
    variable("WIRE_TEST_COMMIT_RETENTION_MS")?.parse().ok().map(core::time::Duration::from_millis)
}

/// For how long a standby waits before each of its steps.
pub(crate) fn standby_step_pause() -> Option<core::time::Duration> {
    variable("WIRE_TEST_STANDBY_PAUSE_MS")?.parse().ok().map(core::time::Duration::from_millis)
}

/// Whether a node with no other join address creates its ring without waiting for a former ring to reclaim
/// it.
pub(crate) fn skips_probation() -> bool {
    variable("WIRE_TEST_SKIP_PROBATION").is_some()
}

/// Panics in a task if a test asks for that. By itself, the runtime would catch the panic and go on.
pub(crate) fn spawn_panic(runtime: &tokio::runtime::Runtime) {
    if variable("WIRE_TEST_PANIC").is_some() {
        runtime.spawn(async { panic!("WIRE_TEST_PANIC is set") });
    }
}
