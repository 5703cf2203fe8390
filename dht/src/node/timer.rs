//! The timers of a node: when each is due, and what it does.
//!
//! A node (`DhtNode`) consists of components. Each keeps its own deadlines and reports the earliest, so no
//! copy here can become stale. `DhtNode::next_timeout` gives the earliest of all to the driver, and
//! `DhtNode::handle_timeout` calls `fire_timers`.
//!
//! To add a timer, add it to the table below. The compiler then asks for its deadline and its handler.
//!
//! Invariants:
//! 1. Every timeout calls all handlers, in the order of the table. Each one checks what is due, because an
//!    earlier handler may have given it work.
//!
//! Source: the `Timer` enum of quinn.

use super::DhtNode;
use crate::stale::Components;
use messages::api::Phase;
use ring::Time;

/// Declares [`Timer`] and `DhtNode::timers`. The latter is unrolled, because the driver calls it in every
/// iteration.
macro_rules! timers {
    ($($timer:ident,)*) => {
        /// The timer of one component.
        #[derive(Clone, Copy, Debug)]
        pub(super) enum Timer {
            $($timer,)*
        }

        impl Timer {
            const ALL: &[Timer] = &[$(Timer::$timer,)*];
        }

        impl DhtNode {
            /// The timers that are set, each with its deadline.
            pub(super) fn timers(&self) -> impl Iterator<Item = (Timer, Time)> {
                let deadlines = [$(self.deadline(Timer::$timer),)*];
                Timer::ALL.iter().zip(deadlines).filter_map(|(timer, at)| Some((*timer, at?)))
            }
        }
    };
}

timers! {
    // Membership: failure detection, joining a ring, proving that a silent member is dead, exchanging
    // greetings, and waiting for the ring's feature level to be raised.
    Members,
    Joining,
    DeathProofs,
    Greetings,
    LevelWait,
    // The check of this node's disk.
    Disk,
    // Chord's lookups.
    Routing,
    // This node's copies of partitions, and their Paxos logs.
    Replicas,
    // Reads of many keys: snapshots of all partitions at one instant, queries by a filter, and reads of all
    // partitions.
    Cuts,
    Finds,
    Sweeps,
    // Freeing log and history when memory is short, and keeping the history of changes within its configured
    // limits.
    Reclaim,
    History,
    // Clients' operations on their way to the partitions' leaders.
    Gateway,
    // Moving replicas: receiving snapshots, sending them, and changing a partition's members.
    SnapshotTransfers,
    SnapshotSender,
    Rebalancer,
    // Coordinating transactions, and resolving the locks of those whose coordinator is gone.
    Transactions,
    TxRecovery,
    // Diagnosis: one key's state in each replica, the comparison of replicas, and the list of all
    // collections.
    Inspections,
    Verifier,
    Listings,
    // Watches of keys: answering other nodes' polls for changes, and polling for this node's clients.
    Publisher,
    Subscriber,
    // Reads without a quorum: measuring how far each replica may be behind, and serving the reads.
    Freshness,
    StaleReads,
    // Operators' commands: reviving partitions without a quorum, raising the feature level, leaving the ring,
    // and exiting.
    ForcedRecovery,
    Upgrade,
    Leaving,
    Stopping,
    // Wakes the node only so that it can tell whether its process was paused.
    Stalls,
}

impl Timer {
    /// Whether it still wakes a node that has left. Requests that have already started run to completion.
    pub(super) fn runs_after_leaving(self) -> bool {
        matches!(
            self,
            Timer::Gateway
                | Timer::Transactions
                | Timer::Cuts
                | Timer::Sweeps
                | Timer::Subscriber
                | Timer::StaleReads
                | Timer::Verifier
                | Timer::Upgrade
                | Timer::Stopping
        )
    }
}

impl DhtNode {
    /// Calls the handler of every timer.
    pub(super) fn fire_timers(&mut self) {
        for timer in Timer::ALL {
            self.fire(*timer);
        }
    }

    /// When a timer is due, if it is set. Each call has a constant argument, so inlining leaves one arm of
    /// the match.
    #[inline(always)]
    fn deadline(&self, timer: Timer) -> Option<Time> {
        let ctx = &self.ctx;
        match timer {
            Timer::Members => ctx.ring.and_then(|_| ctx.members.next_timeout()),
            Timer::Joining => self.joining.next_timeout(),
            Timer::DeathProofs => self.death_proofs.next_timeout(),
            Timer::Greetings => self.greetings.next_timeout(),
            Timer::LevelWait => self.level_wait.next_timeout(ctx),
            Timer::Disk => self.monitor.next_disk_check(ctx),
            Timer::Routing => self.routing.next_timeout(),
            Timer::Replicas => self.replicas.next_timeout(ctx),
            Timer::Finds => self.finds.next_timeout(ctx, &self.replicas),
            Timer::Cuts => self.cuts.next_timeout(ctx, &self.replicas),
            Timer::Sweeps => self.sweeps.next_timeout(ctx),
            Timer::Reclaim => self.reclaim.next_timeout(ctx, &self.replicas),
            Timer::History => self.history.next_timeout(ctx, &self.replicas),
            Timer::Gateway => self.gateway.next_timeout(),
            Timer::SnapshotTransfers => self.snapshots.next_timeout(),
            Timer::SnapshotSender => self.snapshot_sender.next_timeout(),
            Timer::Rebalancer => self.rebalancer.next_timeout(),
            Timer::Transactions => self.tx.next_timeout(),
            Timer::TxRecovery => self.tx_recovery.next_timeout(),
            Timer::Inspections => self.inspections.next_timeout(),
            Timer::Verifier => self.verifier.next_timeout(ctx),
            Timer::Listings => self.listings.next_timeout(),
            Timer::Publisher => self.publisher.next_timeout(ctx, &self.replicas),
            Timer::Subscriber => self.subscriber.next_timeout(ctx),
            Timer::Freshness => self.freshness.next_timeout(),
            Timer::StaleReads => self.stale_reads.next_timeout(),
            Timer::ForcedRecovery => self.recovery.next_timeout(),
            Timer::Upgrade => self.upgrade.next_timeout(),
            Timer::Leaving => self.leaving.next_timeout(ctx),
            Timer::Stopping => self.stopping.next_timeout(),
            Timer::Stalls => self.stalls.next_timeout(),
        }
    }

    fn fire(&mut self, timer: Timer) {
        let (ctx, replicas, gateway) = (&mut self.ctx, &mut self.replicas, &mut self.gateway);
        let has_no_writes = || self.tx.is_idle() && !gateway.has_pending_writes();
        match timer {
            Timer::Members => {
                if ctx.ring.is_some() && ctx.phase != Phase::Left {
                    ctx.members.handle_timeout(ctx.now);
                }
            }
            Timer::Joining => {
                let is_idle = gateway.count() == 0 && self.tx.is_idle() && self.tx_recovery.is_idle();
                // True means that this node has replaced its empty ring with a new one.
                if self.joining.handle_timeout(ctx, replicas, is_idle) {
                    self.forget_ring();
                }
            }
            Timer::DeathProofs => self.death_proofs.handle_timeout(ctx),
            Timer::Greetings => self.greetings.handle_timeout(ctx),
            Timer::LevelWait => self.level_wait.handle_timeout(ctx),
            Timer::Disk => self.monitor.check_disk(ctx),
            Timer::Routing => self.routing.handle_timeout(ctx),
            Timer::Replicas => replicas.handle_timeout(ctx),
            Timer::Finds => self.finds.handle_timeout(ctx, replicas),
            Timer::Cuts => self.cuts.handle_timeout(ctx, replicas),
            Timer::Sweeps => self.sweeps.handle_timeout(ctx),
            Timer::Reclaim => self.reclaim.handle_timeout(ctx, replicas, gateway),
            Timer::History => self.history.handle_timeout(ctx, replicas, gateway, &mut self.reclaim),
            Timer::Gateway => gateway.handle_timeout(ctx),
            Timer::SnapshotTransfers => self.snapshots.handle_timeout(ctx),
            Timer::SnapshotSender => self.snapshot_sender.handle_timeout(ctx, replicas),
            Timer::Rebalancer => {
                // The partitions whose replicas differ, without a majority that shows which is right.
                let disputed = self.verifier.alarms.disputed();
                self.rebalancer.handle_timeout(ctx, replicas, &mut self.snapshot_sender, &disputed);
                // These partitions would fit on their new nodes if they had less history.
                while let Some((id, bytes_max)) = self.rebalancer.shortages.pop_due() {
                    self.reclaim.compact(ctx, replicas, gateway, [id], bytes_max);
                }
            }
            Timer::Transactions => self.tx.handle_timeout(ctx, gateway),
            Timer::TxRecovery => self.tx_recovery.handle_timeout(ctx, replicas, gateway),
            Timer::Inspections => self.inspections.handle_timeout(ctx),
            Timer::Verifier => self.verifier.handle_timeout(ctx, replicas),
            Timer::Listings => self.listings.handle_timeout(ctx),
            Timer::Publisher => self.publisher.handle_timeout(ctx, replicas),
            Timer::Subscriber => self.subscriber.handle_timeout(ctx),
            Timer::Freshness => self.freshness.handle_timeout(ctx, replicas),
            Timer::StaleReads => self.stale_reads.handle_timeout(Components { ctx, replicas, gateway }),
            Timer::ForcedRecovery => self.recovery.handle_timeout(ctx, replicas),
            Timer::Upgrade => self.upgrade.handle_timeout(ctx),
            // Here and for `Stopping`, the `if` only saves calling `has_no_writes`, which searches the
            // pending operations.
            Timer::Leaving => {
                if ctx.phase == Phase::Leaving {
                    self.leaving.handle_timeout(ctx, replicas, has_no_writes());
                }
            }
            Timer::Stopping => {
                if self.stopping.next_timeout().is_some() {
                    self.stopping.handle_timeout(ctx, replicas, &mut self.leaving, has_no_writes());
                }
            }
            // Being woken is all that this timer is for. `DhtNode::advance_clock` has already noted how late
            // that was.
            Timer::Stalls => {}
        }
    }
}
