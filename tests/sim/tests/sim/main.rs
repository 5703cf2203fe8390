//! The tests that run in the simulator, and those of the simulator itself.

mod checkers;
mod durable;
mod nodes;
mod seeds;

use std::ops::Range;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// All these seeds under `cargo xtask test core`, and otherwise the first quarter.
fn sample(seeds: Range<u64>) -> Range<u64> {
    if std::env::var("WIRE_TEST_SCOPE").is_ok_and(|scope| scope == "full") {
        return seeds;
    }
    seeds.start..seeds.start + (seeds.end - seeds.start).div_ceil(4)
}
