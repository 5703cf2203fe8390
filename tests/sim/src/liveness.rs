//! Liveness mode: a healthy core of nodes must keep serving beside faults that never heal.
//!
//! After the safety phase come several rounds. Each chooses a core that holds a quorum of every partition,
//! gives the other nodes a lasting fault, and holds it under a light workload (`run::lasting`). Times are
//! multiples of [`Settings::failover_time`], which is 5 s with the default timeouts.
//!
//! Checks:
//! 1. "serving": from one failover time on, every request to a core node, or to any node that says it is
//!    ready, succeeds within half of that time, plus five round trips of a long link.
//! 2. "harm": few of those requests have to wait for a retry, and a node in a crash loop soon stops leading.
//! 3. "status": no node reports something false for a whole failover time ([`status`]).
//! 4. "leases": a renewed lease stays, and an abandoned one ends within a bound ([`leases`]).
//! 5. "replacement": a member that is down or impaired loses its replicas, if other nodes can take them.
//!
//! Source: the liveness mode of TigerBeetle's simulator.

pub mod faults;
pub mod leases;
pub mod status;

use crate::rng::{RngStream, SimRng};
use crate::settings::Settings;
use crate::topology::AMPLE_BYTES;

/// The rounds of a run, unless `--rounds` says otherwise.
pub const ROUNDS_DEFAULT: u32 = 4;

impl Settings {
    /// Adds rounds of lasting faults. Call it last, since it depends on the timeouts and the storage.
    pub fn with_liveness(mut self, rounds: u32) -> Settings {
        if rounds == 0 {
            return self;
        }
        self.liveness_rounds = rounds;
        // Neither full memory nor an early deadline may excuse a failed request.
        self.config.memory_bytes_max = self.config.memory_bytes_max.max(AMPLE_BYTES);
        self.config.operation_deadline = self.config.operation_deadline.max(self.failover_time());
        let mut d = SimRng::new(!self.seed, RngStream::Liveness);
        if d.chance(600) {
            // The TTLs of the leases then count as long.
            self.config.ttl_checkpoint_interval = self.failover_time() / 2;
        }
        if let Some(plan) = &mut self.plan {
            // The faults meet a mixed ring, one that can still be rolled back, or one at the new level.
            let pauses = [Some(d.between(1, self.nodes.into())), Some(u64::MAX), None];
            plan.upgrade_pause = d.pick(&pauses).flatten();
        }
        self
    }
}
