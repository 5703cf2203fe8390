//! The parameters of a schedule: which faults occur, and how often.

use super::rng::Draw;

/// Times are in milliseconds, and probabilities in thousandths.
pub struct Plan {
    pub addresses: usize,
    pub replication: usize,
    pub clients: usize,
    /// When the faults end.
    pub heal_at: u64,
    pub loss: u64,
    pub double: u64,
    /// The maximum delay of a duplicated message.
    pub late_max: u64,
    pub latency_max: u64,
    /// The message type that is lost more often than the others.
    pub deaf: usize,
    pub crash: u64,
    /// Whether more processes may crash than a membership tolerates. If so, only safety is checked.
    pub is_harsh: bool,
    /// The probability that a crash is only a stall, during which a new process takes over the address.
    pub replace: u64,
    pub stall: u64,
    pub cut: u64,
    pub change: u64,
    /// The probability that a follower campaigns for no reason.
    pub usurp: u64,
    pub hand_over: u64,
    pub election_wait_max: u64,
    pub proof: u64,
    /// The extra latency of a snapshot.
    pub filling: u64,
    pub client_pause: u64,
    /// How many decided entries a replica retains. 100 or more means no extra limit.
    pub kept: u64,
    /// Whether reads are confirmed by one leadership check for all partitions instead of by votes.
    pub confirms_by_process: bool,
}

impl Plan {
    pub fn draw(seed: u64, draw: &mut Draw) -> Plan {
        let replication = draw.of(&[1, 2, 2, 3, 3, 3, 3, 4, 5, 7]);
        let mut plan = Plan {
            addresses: replication + 2 + draw.index(2),
            replication,
            clients: 2 + draw.index(3),
            heal_at: 3000,
            loss: draw.of(&[0, 20, 100, 250]),
            double: draw.of(&[0, 50, 200]),
            late_max: 100 + draw.below(1500),
            latency_max: draw.of(&[4, 15, 60]),
            deaf: draw.index(24),
            crash: draw.of(&[0, 100, 300, 500]),
            is_harsh: draw.permille(250),
            replace: draw.of(&[0, 0, 300]),
            stall: draw.of(&[0, 0, 150]),
            cut: draw.of(&[0, 100, 300]),
            change: draw.of(&[30, 150, 400]),
            usurp: draw.of(&[0, 5, 20]),
            hand_over: draw.of(&[0, 10, 100]),
            election_wait_max: draw.of(&[20, 100, 300]),
            proof: draw.of(&[50, 400]),
            filling: draw.of(&[0, 0, 0, 100]),
            client_pause: draw.of(&[10, 30, 60]),
            kept: draw.of(&[0, 3, 10, 100, 100]),
            confirms_by_process: draw.permille(600),
        };
        if seed.is_multiple_of(3) {
            // Few members, and many deposed leaders that can still reach some of them.
            plan.replication = draw.of(&[2, 3]);
            plan.loss = 100;
            plan.double = 200;
            plan.latency_max = 4;
            plan.election_wait_max = 40;
            plan.cut = 500;
            plan.stall = 100;
            plan.change /= 3;
            plan.crash /= 2;
            plan.filling = 0;
            plan.client_pause = 8;
            plan.replace = if plan.replication == 2 { 600 } else { 0 };
        }
        plan
    }
}
