//! The parameters of a schedule: which faults occur, and how often.

use super::rng::SeededRng;

/// Times are in milliseconds, and probabilities in thousandths.
pub struct SchedulePlan {
    pub addresses: usize,
    pub replication: usize,
    pub clients: usize,
    /// When the faults end.
    pub heal_at: u64,
    pub loss: u64,
    pub duplication: u64,
    /// The maximum delay of a duplicated message.
    pub duplicate_delay_max: u64,
    pub latency_max: u64,
    /// The message type that is lost more often than the others.
    pub lossy_kind: usize,
    pub crash: u64,
    /// Whether more processes may crash than a membership tolerates. If so, only safety is checked.
    pub exceeds_tolerance: bool,
    /// The probability that a crash is only a stall, during which a new process takes over the address.
    pub replace: u64,
    pub stall: u64,
    pub cut: u64,
    pub change: u64,
    /// The probability that a follower campaigns for no reason.
    pub spurious_election: u64,
    pub leadership_transfer: u64,
    pub election_wait_max: u64,
    pub proof: u64,
    /// The extra latency of a snapshot.
    pub snapshot_delay: u64,
    pub client_pause: u64,
    /// How many decided entries a replica retains. 100 or more means no extra limit.
    pub retained_entries: u64,
    /// Whether reads are confirmed by one leadership check for all partitions instead of by votes.
    pub confirms_by_process: bool,
}

impl SchedulePlan {
    pub fn random(seed: u64, rng: &mut SeededRng) -> SchedulePlan {
        let replication = rng.choose(&[1, 2, 2, 3, 3, 3, 3, 4, 5, 7]);
        let mut plan = SchedulePlan {
            addresses: replication + 2 + rng.index(2),
            replication,
            clients: 2 + rng.index(3),
            heal_at: 3000,
            loss: rng.choose(&[0, 20, 100, 250]),
            duplication: rng.choose(&[0, 50, 200]),
            duplicate_delay_max: 100 + rng.below(1500),
            latency_max: rng.choose(&[4, 15, 60]),
            lossy_kind: rng.index(24),
            crash: rng.choose(&[0, 100, 300, 500]),
            exceeds_tolerance: rng.permille(250),
            replace: rng.choose(&[0, 0, 300]),
            stall: rng.choose(&[0, 0, 150]),
            cut: rng.choose(&[0, 100, 300]),
            change: rng.choose(&[30, 150, 400]),
            spurious_election: rng.choose(&[0, 5, 20]),
            leadership_transfer: rng.choose(&[0, 10, 100]),
            election_wait_max: rng.choose(&[20, 100, 300]),
            proof: rng.choose(&[50, 400]),
            snapshot_delay: rng.choose(&[0, 0, 0, 100]),
            client_pause: rng.choose(&[10, 30, 60]),
            retained_entries: rng.choose(&[0, 3, 10, 100, 100]),
            confirms_by_process: rng.permille(600),
        };
        if seed.is_multiple_of(3) {
            // Few members, and many deposed leaders that can still reach some of them.
            plan.replication = rng.choose(&[2, 3]);
            plan.loss = 100;
            plan.duplication = 200;
            plan.latency_max = 4;
            plan.election_wait_max = 40;
            plan.cut = 500;
            plan.stall = 100;
            plan.change /= 3;
            plan.crash /= 2;
            plan.snapshot_delay = 0;
            plan.client_pause = 8;
            plan.replace = if plan.replication == 2 { 600 } else { 0 };
        }
        plan
    }
}
