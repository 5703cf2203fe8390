//! The node under seeds of every profile. These are requirements on the node, not on the simulator.

mod availability;
mod collections;
mod consul_locks;
mod durable;
mod key_spaces;
mod leaving;
mod load;
mod mutation;
mod regressions;
mod stale;
mod storage_rules;
mod transactions;

use std::ops::Range;

/// All these seeds under `cargo xtask test`, and the first quarter in the gate and a plain `cargo test`.
fn sample(seeds: Range<u64>) -> Range<u64> {
    if std::env::var_os("WIRE_TEST_SCOPE").is_some_and(|scope| scope == "full") {
        return seeds;
    }
    seeds.start..seeds.start + (seeds.end - seeds.start).div_ceil(4)
}
