//! Lowers the memory limit to what the machine can supply, so that nodes which share it refuse writes before
//! the kernel kills one.
//!
//! For example, three nodes run on a machine of 4 GiB, and each has a limit of 2.8 GiB. When each holds 1 GiB
//! and 600 MiB are available, 88 MiB are *spare* above the floor of 512 MiB. Each node then allows its data 1
//! GiB and 88 MiB. They all use up the same spare memory, so they become full together, without knowing of
//! each other.
//!
//! Invariants:
//! 1. The limit stays as it is while the node could double its size. So other processes move no replicas on a
//!    machine with room.
//! 2. Data may always use [`DATA_BYTES_MIN`]. Refusing the writes of a smaller node would not save the
//!    machine.
//!
//! Source: `docs/design/memory.md`, "A shared machine".

use errors::rounded_size_text;
use platform::MemoryPools;
use platform::types::MemoryPool;
use ring::to_u64;
use tracing::{info, warn};

/// A *pool* is the memory of the machine or of a cgroup. Its *floor* is the part that data leaves free, for
/// calls, for writes under way and for the other processes.
const FLOOR_DIVISOR: usize = 8;
const FLOOR_BYTES_MAX: usize = 512 << 20;
/// Gaps in the heap count as free up to this fraction of the floor, which has to hold them if they cannot be
/// reused.
const GAPS_DIVISOR: usize = 8;
const DATA_BYTES_MIN: usize = 16 << 20;

/// The state of the pool that is closest to its floor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Supply {
    available_bytes: usize,
    floor_bytes: usize,
}

impl Supply {
    fn of(pool: MemoryPool) -> Supply {
        let [total_bytes, available_bytes] = [pool.total_bytes, pool.available_bytes]
            .map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        Supply { available_bytes, floor_bytes: (total_bytes / FLOOR_DIVISOR).min(FLOOR_BYTES_MAX) }
    }

    /// The pool with the least spare memory. Adding the largest floor keeps the difference from going below
    /// 0.
    fn tightest(pools: Vec<MemoryPool>) -> Option<Supply> {
        pools
            .into_iter()
            .map(Supply::of)
            .min_by_key(|s| s.available_bytes.saturating_add(FLOOR_BYTES_MAX - s.floor_bytes))
    }

    /// What is available above the floor.
    pub(crate) fn spare_bytes(self) -> usize {
        self.available_bytes.saturating_sub(self.floor_bytes)
    }

    /// Whether a pass of the defragmenter has to return these gaps to the system before the node can use them
    /// for data.
    pub(crate) fn is_worth_a_pass(self, gap_bytes: usize) -> bool {
        gap_bytes > self.spare_bytes().max(self.floor_bytes / GAPS_DIVISOR)
    }

    /// What the data of a node may use, if the node counts `used_bytes` and has freed `gap_bytes` that are
    /// still resident. `usize::MAX` if the supply sets no limit (invariant 1).
    pub(crate) fn data_bytes_max(self, used_bytes: usize, gap_bytes: usize) -> usize {
        if self.spare_bytes() > used_bytes.max(DATA_BYTES_MIN) {
            return usize::MAX;
        }
        let own_bytes = used_bytes + gap_bytes.min(self.floor_bytes / GAPS_DIVISOR);
        (own_bytes + self.available_bytes).saturating_sub(self.floor_bytes).max(DATA_BYTES_MIN)
    }
}

/// Reads the supply for an event loop.
#[derive(Debug, Default)]
pub(crate) struct SupplyWatch {
    pools: Option<MemoryPools>,
    latest: Option<Supply>,
    /// Whether a shortage has been logged, and its end has not.
    is_short: bool,
}

impl SupplyWatch {
    /// The present supply, or the previous one if it cannot be read, as when the process has no file
    /// descriptor left.
    pub(crate) fn read(&mut self) -> Option<Supply> {
        if let Some(pools) = self.pools.get_or_insert_with(MemoryPools::find).read() {
            self.latest = Supply::tightest(pools);
        }
        self.latest
    }

    /// Logs when the supply begins to limit the data, and when it has recovered well beyond that.
    pub(crate) fn log_change(&mut self, supply: Supply, is_withholding: bool) {
        let available = || rounded_size_text(to_u64(supply.available_bytes));
        if !self.is_short && is_withholding && supply.spare_bytes() < supply.floor_bytes / 4 {
            self.is_short = true;
            let fix = "free memory there, or add nodes on other machines; to use swap space, set --max-memory to a size";
            warn!(available = %available(), fix, "the machine or cgroup is short of memory, so this node takes less data than --max-memory");
        } else if self.is_short && supply.spare_bytes() > supply.floor_bytes {
            self.is_short = false;
            info!(available = %available(), "the machine or cgroup has memory again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn pool(total_mib: u64, available_mib: u64) -> MemoryPool {
        MemoryPool { total_bytes: total_mib << 20, available_bytes: available_mib << 20 }
    }

    #[test]
    fn data_may_grow_by_what_is_available_above_the_floor_and_has_to_shrink_below_it() {
        assert_eq!(Supply::of(pool(4096, 600)).data_bytes_max(1024 * MIB, 0), 1112 * MIB);
        assert_eq!(Supply::of(pool(256, 32)).data_bytes_max(60 * MIB, 0), 60 * MIB);
        assert_eq!(Supply::of(pool(256, 22)).data_bytes_max(60 * MIB, 0), 50 * MIB);
    }

    #[test]
    fn a_small_node_on_a_busy_machine_is_left_alone() {
        assert_eq!(Supply::of(pool(24_000, 700)).data_bytes_max(100 * MIB, 0), usize::MAX);
        assert_eq!(Supply::of(pool(24_000, 0)).data_bytes_max(MIB, 0), DATA_BYTES_MIN);
    }

    #[test]
    fn the_gaps_that_deletes_leave_are_reused_or_returned_by_a_pass() {
        let supply = Supply::of(pool(256, 32));
        assert_eq!(supply.data_bytes_max(57 * MIB, 3 * MIB), 60 * MIB);
        assert_eq!(supply.data_bytes_max(40 * MIB, 20 * MIB), 44 * MIB);
        assert!(!supply.is_worth_a_pass(3 * MIB) && supply.is_worth_a_pass(20 * MIB));
    }

    #[test]
    fn the_pool_that_is_closest_to_its_floor_decides() {
        let supply = Supply::tightest(vec![pool(256, 100), pool(8192, 520)]).expect("there are pools");
        assert_eq!(supply.spare_bytes(), 8 * MIB);
    }
}
