//! Keeps a leader from admitting writes that would overfill a follower with less memory than its own, a
//! *smaller member*. The leader's admission control (`memory`) calls [`SmallerMembers::admit`] before it
//! proposes a write.
//!
//! Followers accept every entry, and the size that each gossips, its *report*, is seconds old. But a leader
//! has replicas of some of the same partitions. If it has all of a member's partitions, it knows that
//! member's size. Otherwise it assumes that the others have grown as much as the common ones in the seconds
//! that the report may lack.
//!
//! For example, a member with 6 replicas has reported 80 MB, and the 2 that this node holds too have lately
//! grown by 5 MB together. The member is *known* to have 80 MB, and *likely* to have 80 + 5 * 6 / 2 = 95 MB.
//! If its limit is 90 MB, a write is delayed.
//!
//! Invariants:
//! 1. The likely size only delays a write. A write is refused only because of the known size.
//! 2. An estimate visits all replicas, so it is not made for each write. It yields a *budget*, this node's
//!    part of the room that it has found, and is repeated when that is used up or the next sample is taken.

use crate::context::Context;
use crate::partition::{Partition, ReplicaUsage};
use ring::members::Member;
use ring::{NodeId, PartitionId, PartitionMap};
use std::collections::{BTreeMap, VecDeque};

/// The number of samples that are kept, one for each second. Growth is measured from the oldest, because a
/// member's report includes nearly all that was written before it.
const SAMPLES_MAX: usize = 3;

/// Whether a write fits into the members of its partition, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    Fits,
    /// It may not fit, and the next reports will tell.
    Doubtful,
    /// It does not fit, by the sizes that are known or were reported.
    Full,
}

/// The size of a member's data.
struct Estimate {
    /// What this node has seen, or the member has reported.
    known_bytes: usize,
    /// That, with the growth that the report may lack.
    likely_bytes: usize,
}

/// What this node knows about the room of smaller members.
#[derive(Debug, Default)]
pub(super) struct SmallerMembers {
    /// The live bytes of each replica at the last periodic checks, oldest first. Empty if no member is
    /// smaller.
    samples: VecDeque<BTreeMap<PartitionId, usize>>,
    /// The bytes that this node may admit for each smaller member before it estimates again.
    budgets: BTreeMap<NodeId, usize>,
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Whether a member has less memory than this node. Any other member fills no sooner than this node, which
/// refuses writes by its own memory.
fn is_smaller(ctx: &Context, member: &Member) -> bool {
    let limit_bytes = member.info.profile.as_ref().map_or(u64::MAX, |profile| profile.memory_bytes_max);
    // `limit_bytes` is the configured limit of the process, and this is the part that the member offers for
    // data. Both are compared, because a member whose machine is short of memory offers less than its limit
    // allows.
    let data_bytes_max = to_usize(member.info.load.data_bytes_max);
    member.is_in_ring()
        && data_bytes_max > 0
        && (to_usize(limit_bytes) < ctx.config.memory_bytes_max || data_bytes_max < ctx.data_bytes_max())
}

/// The bytes of a replica that no compaction can free. While a backup is restored, the overhead of timers and
/// of the allocator is left out, as in the leader's check of its own memory: data that once fitted should fit
/// again.
fn live_bytes(usage: &ReplicaUsage) -> usize {
    usage.live_bytes() - if usage.restoring > 0 { usage.overhead_bytes } else { 0 }
}

impl SmallerMembers {
    /// Records the sizes of the replicas. Called about once a second.
    pub(super) fn sample(&mut self, ctx: &Context, replicas: &PartitionMap<Partition>) {
        self.budgets.clear();
        if !ctx.members.iter().any(|member| is_smaller(ctx, member)) {
            return self.samples.clear();
        }
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples
            .push_back(replicas.values().map(|replica| (replica.id, live_bytes(&replica.counted))).collect());
    }

    /// Whether `bytes` more fit into the smaller members of a partition. They count as written if they do.
    #[inline]
    pub(super) fn admit(
        &mut self,
        ctx: &Context,
        replicas: &PartitionMap<Partition>,
        replica: &Partition,
        bytes: usize,
    ) -> Fit {
        if self.samples.is_empty() {
            return Fit::Fits;
        }
        let members = replica.log.members().nodes.iter().filter_map(|n| ctx.members.get(n.id));
        let fits = members
            .filter(|member| is_smaller(ctx, member))
            .map(|member| self.admit_at(ctx, replicas, member, bytes));
        fits.max().unwrap_or(Fit::Fits)
    }

    /// The same for one member: spends its budget, or makes a new estimate if that is too small.
    fn admit_at(
        &mut self,
        ctx: &Context,
        replicas: &PartitionMap<Partition>,
        member: &Member,
        bytes: usize,
    ) -> Fit {
        let id = member.info.node.id;
        if let Some(budget) = self.budgets.get_mut(&id).filter(|budget| **budget >= bytes) {
            *budget -= bytes;
            return Fit::Fits;
        }
        let Estimate { known_bytes, likely_bytes } = self.estimate(replicas, member);
        let limit_bytes = to_usize(member.info.load.data_bytes_max);
        let room_bytes = limit_bytes.saturating_sub(likely_bytes.saturating_add(bytes));
        // Every node may be a leader that writes to this member, so each takes only its share of half of the
        // room.
        self.budgets.insert(id, room_bytes / (2 * ctx.hash_ring().len().max(1)));
        if room_bytes > 0 {
            Fit::Fits
        } else if known_bytes.saturating_add(bytes) < limit_bytes {
            Fit::Doubtful
        } else {
            Fit::Full
        }
    }

    fn estimate(&self, replicas: &PartitionMap<Partition>, member: &Member) -> Estimate {
        // These count the partitions of which both nodes have a replica.
        let mut shared_count = 0;
        let mut shared_bytes = 0;
        let mut grown_bytes = 0;
        for replica in replicas.values().filter(|replica| replica.log.members().contains(member.info.node.id))
        {
            let bytes = live_bytes(&replica.counted);
            let before = self.samples.iter().find_map(|sample| sample.get(&replica.id));
            shared_count += 1;
            shared_bytes += bytes;
            grown_bytes += before.map_or(0, |before| bytes.saturating_sub(*before));
        }
        let held = to_usize(member.info.replicas.into());
        // This node has a replica of every partition that the member holds, so it knows the member's size.
        if held <= shared_count {
            return Estimate { known_bytes: shared_bytes, likely_bytes: shared_bytes };
        }
        let reported_bytes = to_usize(member.info.load.data_bytes);
        let likely_bytes =
            reported_bytes.saturating_add(grown_bytes.saturating_mul(held) / shared_count.max(1));
        Estimate {
            known_bytes: reported_bytes.max(shared_bytes),
            likely_bytes: likely_bytes.max(shared_bytes),
        }
    }
}
