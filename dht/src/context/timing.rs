//! The protocols' timeouts, in one table. A caller names what it waits for with a [`Timing`], and gets the
//! duration from `Context::timeout`.
//!
//! Most timeouts are a base that is enough on a local network, plus the measured round trips that the
//! exchange needs. So the same settings work on slow links. A variant with a `NodeId` uses the round trip to
//! that node, and most others use that to the farthest member of the ring.

use super::Context;
use core::time::Duration;
use ring::NodeId;
use ring::members::for_retries;

/// Shorter round trips and syncs are reported as zero, and are not worth any effort to avoid.
pub(crate) const NEGLIGIBLE: Duration = Duration::from_millis(10);

/// What a node waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Timing {
    /// The members' replies to an operator's query, over connections that may be new.
    AdminReply,
    /// The same for a step of an upgrade or of a forced recovery.
    AdminRound,
    /// A reply that needs a round trip to a leader and one to a quorum. A third allows for a lost packet.
    Reply,
    /// The three round trips of `Reply`, without a base, for one attempt that is sent to the given node.
    Attempt(NodeId),
    /// The first few followers' confirmations that this node still leads many partitions, before more are
    /// asked.
    LeadershipCheck,
    /// A transfer of leadership, before it is tried again.
    LeaderTransfer(NodeId),
    /// A change of members, and the check that may propose the next one.
    Reconfiguration,
    /// A failover and the gossip of its result, which takes another round whenever a ring doubles beyond six
    /// members.
    Failover,
    /// How long messages travel through a third node, before the direct link is reported as broken.
    BrokenLink,
    /// The silence of a member, before an operator may remove it.
    Death(NodeId),
    /// The least pause between two greetings to a node, if other traffic causes them.
    Greeting(NodeId),
    /// The next chunk of a snapshot, or its ack.
    SnapshotChunk(NodeId),
    /// The answer to a joining node's lookup in Chord. Without one, the node starts a Chord ring of its own,
    /// which merges with the other later.
    ChordJoin,
    /// The time that each node gets to found a lost ring again, before the next one in the order of their ids
    /// may.
    BootstrapTurn,
    /// At a leaving node, the news that the other members are leaving too. Until then it admits no joining
    /// node.
    LeaveNotice,
    /// The operations that are still on their way to a leaving node which has handed its replicas over,
    /// before it exits.
    LeaveLinger,
    /// The same for a stopping node, which also has to learn which others are stopping.
    StopLinger,
    /// The check that this node still leads, before it expires keys or leases. A longer check suggests that
    /// the quorum was gone.
    ExpiryCheck,
    /// The repetition of a lease renewal that was lost while the quorum was gone. Expiries pause for this
    /// long.
    Renewal,
    /// The wait of an older transaction, before it aborts the holder of a lock. Most holders finish sooner.
    /// A deadlock lasts this long, so neither a stall nor one slow member may prolong it.
    Wound,
    /// A check that this node's replicas are current, and the arrival of the entries that they lack. The next
    /// check replaces it.
    Freshness,
}

impl Context {
    /// How long to wait: the time that is enough on a local network, and the round trips that are needed.
    pub(crate) fn timeout(&self, timing: Timing) -> Duration {
        let (config, farthest, ms) = (&self.config, self.round_trip_max(), Duration::from_millis);
        // `for_retries` caps a round trip, since the estimate of a broken link can stay high, and an early
        // retry does no harm.
        let to = |id| self.round_trip(id);
        let gossip_rounds = || (self.members.in_ring().count() / 6).max(1).ilog2();
        match timing {
            Timing::AdminReply => ms(700) + farthest * 4,
            Timing::AdminRound => ms(2000) + farthest * 4,
            Timing::Reply => config.attempt_timeout + for_retries(farthest) * 3,
            // If this node is the leader itself, it still needs a quorum, which may include the farthest
            // member.
            Timing::Attempt(id) => for_retries(if id == self.me.id { farthest } else { to(id) }) * 3,
            Timing::LeadershipCheck => ms(20) + farthest,
            Timing::LeaderTransfer(id) => ms(500) + to(id) * 2,
            Timing::Reconfiguration => (config.rebalance_interval + farthest) * 2,
            Timing::Failover => config.dead_after * (3 + gossip_rounds()) + farthest * 6,
            Timing::BrokenLink => config.suspect_after * 4,
            Timing::Death(id) => config.dead_after + to(id) * 3,
            Timing::Greeting(id) => to(id).max(config.ping_interval / 5),
            Timing::SnapshotChunk(id) => config.snapshot_timeout + to(id) * 4,
            Timing::ChordJoin => ms(5000) + farthest * 10,
            Timing::BootstrapTurn => ms(1000) + farthest * 3,
            Timing::LeaveNotice => config.suspect_after + farthest,
            Timing::LeaveLinger => ms(50).max(farthest),
            Timing::StopLinger => ms(100) + farthest,
            Timing::ExpiryCheck => config.ping_interval + self.distance() * 2,
            Timing::Renewal => config.attempt_timeout + config.ping_interval + self.distance() * 3,
            Timing::Wound => ms(9) + self.distance(),
            Timing::Freshness => config.freshness_interval.max(self.distance() * 3),
        }
    }

    /// The usual round trip to a member, or zero if it is unknown.
    pub(crate) fn round_trip(&self, id: NodeId) -> Duration {
        self.members.round_trip(id).unwrap_or_default()
    }

    /// The round trip within which this node reaches half of the ring, or zero if that is unknown or
    /// negligible.
    pub(crate) fn distance(&self) -> Duration {
        Duration::from_millis(self.members.me().fitness().and_then(|f| f.distance_ms).unwrap_or(0).into())
    }

    /// The longest usual round trip to any member.
    pub(crate) fn round_trip_max(&self) -> Duration {
        self.members.round_trip_max()
    }
}
