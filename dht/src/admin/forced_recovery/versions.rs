//! Chooses the version with which a partition continues after a forced recovery.
//!
//! Clients can hold versions that only the lost replicas knew, for example as fencing tokens. The new version
//! must be above all of them, so it is the highest of three bounds:
//!
//! | bound | covers |
//! |---|---|
//! | the wall clock, as a version (`store::first_version`) | ordinary writes, which never overtake the clock |
//! | [`ring_floor`] | a ring whose versions began ahead of the clock |
//! | the versions of the [`witnesses`] | a restore or an earlier recovery that has put the versions ahead of the clock |

use crate::context::Context;
use crate::partition::{Partition, SERVICE_REGISTRY};
use crate::replication::Replicas;
use paxos::Index;
use ring::PartitionId;
use store::Key;
use store::first_version::{VersionScale, first_version};
use store::recovery::{recovery_epoch, recovery_id};

/// The version of the entry at `start_index`, where the partition's log continues.
pub(super) fn continued_version(
    ctx: &Context,
    replicas: &Replicas,
    id: PartitionId,
    start_index: Index,
) -> Index {
    let mut witnesses = witnesses(ctx, replicas, id);
    // Without a wall clock, the versions jump together with the log index. `version_at` gives the version
    // that an entry at that index would have.
    let Some(now_ms) = ctx.version_clock_ms() else {
        return witnesses.iter().map(|p| p.records.version_at(start_index)).fold(start_index, Index::max);
    };
    let registry = ctx.partition(&Key::new(SERVICE_REGISTRY));
    if id != registry {
        // The registry's versions get an extra jump, which the other partitions need not follow.
        witnesses.retain(|witness| witness.id != registry);
    }
    let has_survivor = replicas.get(id).is_some();
    let mut version = first_version(ring_floor(ctx, has_survivor, start_index), now_ms);
    if witnesses.is_empty() {
        // Nothing shows whether a restore has brought long versions into a ring that began with short ones.
        version = version.max(VersionScale::Long.version_at(now_ms));
    }
    for witness in witnesses {
        version = version.max(version_above(witness, start_index, now_ms));
    }
    if id == registry { signal_loss_to_agents(version, start_index) } else { version }
}

/// A partition's *witnesses* are here the local replicas that show how high its versions may be: its own or,
/// without one, those of all other partitions. A replica that is below the ring's first version has not got
/// its state yet, and shows nothing.
fn witnesses<'a>(ctx: &Context, replicas: &'a Replicas, id: PartitionId) -> Vec<&'a Partition> {
    let has_state = |p: &&Partition| p.records.version_at(p.log.chosen()) >= ctx.first_version;
    match replicas.get(id).filter(has_state) {
        Some(survivor) => vec![survivor],
        None => replicas.iter().filter(has_state).collect(),
    }
}

/// A version that the partition has to exceed whatever its witnesses show.
fn ring_floor(ctx: &Context, has_survivor: bool, start_index: Index) -> Index {
    // The version at which the ring began. It is 0 if the ring was created before feature level 7.
    let initial_version = ctx.first_version;
    let was_recovered_before = recovery_epoch(start_index) > 1;
    if initial_version == 0 && was_recovered_before && !has_survivor {
        // The earlier recovery may have made the versions jump with the log index, and no replica shows how
        // far. Only the new log index is certain to be higher.
        return start_index;
    }
    initial_version
}

/// A version above those of a witness, and of the replicas that were ahead of it.
fn version_above(witness: &Partition, start_index: Index, now_ms: u64) -> Index {
    let last_index = witness.log.chosen();
    if recovery_id(last_index) == recovery_id(start_index) {
        // This same recovery has just restarted the witness, and raised its versions. If each further
        // partition jumped above the one before, the jumps would add up and exhaust the versions.
        return witness.records.version_at(start_index);
    }
    first_version(witness.records.version_at(last_index), now_ms)
}

/// Raises a version of the *registry*, the collection in which each host's agent registers its services for
/// service discovery.
///
/// An agent registers its services again when the registry's version enters another period. The clock does
/// that only about once an hour, so the version moves on by as many periods as the recovery epoch, which is
/// at least 1.
fn signal_loss_to_agents(version: Index, start_index: Index) -> Index {
    let period = VersionScale::of(version).period();
    (version / period + recovery_epoch(start_index)).saturating_mul(period)
}
