//! The interface of a durable node: starting from a WAL, and writing to it.
//!
//! A durable node keeps its id and its replicas in a write-ahead log (WAL). The core does no IO: its driver
//! takes each batch from `poll_write`, syncs it, and calls `handle_synced`. Until its next checkpoint, a
//! replica *pins* the oldest batch that it needs for a replay, which keeps that batch from being deleted.
//!
//! Besides the replicas, the WAL has the `NodeRecord`: this node's id, its ring and the members that it
//! knows. `node_record` builds it, and `durable` and `rejoin` restore it. The remaining methods let the
//! driver report on the disk.

use super::DhtNode;
use crate::config::Config;
use crate::context::boots::Boots;
use crate::context::closure::OlderRing;
use crate::context::journal::{Journal, WalPosition};
use crate::durability::WalWriter;
use crate::durability::replay::{Replay, RestoreError};
use crate::membership::greetings;
use messages::api::Phase;
use messages::compat::Level;
use messages::storage::{NodeRecord, RingRecord, WalSpace, WriteBatch};
use messages::verify::Provenance;
use rand_core::Rng;
use ring::layout::{Layout, PlacementRule};
use ring::members::{Member, MemberInfo, MemberState};
use ring::{Load, NodeId, NodeRef, Partitions, Space, Time};
use std::net::SocketAddr;

impl DhtNode {
    /// Creates a durable node from its WAL, which is empty at the first start. `me` has a durable id. The
    /// other arguments are those of [`DhtNode::new`]. A node that was a member is one again at once.
    ///
    /// # Errors
    ///
    /// A [`RestoreError`] if the node must not run with this state.
    pub fn durable(
        config: Config,
        me: NodeRef,
        client_addr: Option<SocketAddr>,
        seed: u64,
        now: Time,
        mut replay: Replay,
    ) -> Result<DhtNode, RestoreError> {
        assert!(me.id.is_durable(), "a node with a WAL has a durable id");
        let stored = take_node_record(&mut replay, me.id)?;
        check_may_run(&config, &stored, me)?;
        replay.check_complete()?;
        let mut node = DhtNode::new(config, me, client_addr, seed, now);
        node.wal = WalWriter::new(stored.clone(), replay.last.batch, replay.retain_from);
        let stored_ring = node.restore_own_state(stored, replay.last.batch);
        node.ctx.journal = Some(Box::new(resume_journal(&mut replay, stored_ring.is_some())));
        if let Some(ring) = stored_ring {
            node.rejoin(ring, replay)?;
        }
        node.drain_queues();
        Ok(node)
    }

    /// Records a new boot after the batch `last_batch`. Restores all of the node's record except its ring,
    /// which it returns.
    fn restore_own_state(&mut self, stored: NodeRecord, last_batch: u64) -> Option<RingRecord> {
        let ctx = &mut self.ctx;
        // Each boot has a number and a random token. Peers remember them, and so recognise an older copy of
        // the data directory.
        let token = ctx.rng.next_u64();
        ctx.begin_boot(Boots::after(stored.boots, last_batch, token));
        ctx.peers.feature_level = stored.feature_level;
        if stored.ring.is_some() {
            // A member's profile depends on the level too.
            ctx.set_feature_level(stored.feature_level);
            // A machine's zone (failure domain) gets a new name when the machine reboots, so the former name
            // reveals a reboot.
            ctx.reboots.restore(stored.id, stored.machine_zone);
        }
        // Retired nodes have left or were removed. Like those that were proved dead, they never vote again.
        ctx.peers.retired.extend(&stored.retired);
        for id in stored.dead.into_iter().chain(stored.retired) {
            ctx.process.prove_dead(id);
        }
        // These are the rings for which this node has created initial replicas.
        self.joining.bootstrap.restore_history(stored.bootstrapped);
        stored.ring
    }

    /// Makes this node a member of its stored ring again: restores the member table and the replicas, and
    /// greets the members.
    fn rejoin(&mut self, ring: RingRecord, replay: Replay) -> Result<(), RestoreError> {
        let RingRecord { info, position, founders, founder_profiles, members, peer_marks, .. } = ring;
        let ctx = &mut self.ctx;
        // The stored parameters must be valid, and every replayed replica must be of one of the ring's
        // partitions.
        ctx.partitions = Space::new(info.replication_factor)
            .and_then(|space| Partitions::new(space, info.partitions))
            .filter(|partitions| replay.replicas.keys().all(|id| partitions.contains(*id)))
            .ok_or(RestoreError::Inconsistent)?;
        ctx.enter_ring(info.ring, info.has_data);
        ctx.first_version = ring.first_version;
        ctx.yielded_to =
            ctx.config.yielded_to.map(|(ring, member)| OlderRing { ring, member, first_version: 0 });
        // The record has the ring's first layout and its current one. Before feature level 5 it has neither,
        // and both are the default below.
        let fixed_layout = Layout::founding(ctx.partitions.space(), PlacementRule::Scattered);
        let (founding, layout) = ring.layouts.unwrap_or((fixed_layout, fixed_layout));
        ctx.enter_layout(founding, layout);
        let replica_count = u32::try_from(replay.replicas.len()).unwrap_or(u32::MAX);
        ctx.members.update_me(ctx.now, |m| (m.position, m.replicas) = (position, replica_count));
        let addresses: Vec<SocketAddr> = members.iter().map(|m| m.node.addr).collect();
        ctx.members.merge(ctx.now, members.into_iter().map(outdate).collect());
        // A mark is the latest boot and synced batch that a peer has reported.
        for (id, mark) in peer_marks {
            ctx.peers.states.entry(id).or_default().mark = Some(mark);
        }
        // The founders have created the ring's initial replicas, and `replaced` names the empty rings that it
        // superseded then.
        self.joining.bootstrap.restore_ring(founders, founder_profiles, info.replaced);
        // A restart founds no ring, even if this node was among the founders.
        let is_founder = false;
        self.joining.become_member(ctx, is_founder);
        // For each partition that this node has left, the log index of its removal. It rejects snapshots from
        // before that.
        self.replicas.restore_removals(ring.removed_at);
        for (mut shared, _) in replay.shared.into_values() {
            shared.resume_ttls(ctx);
            let is_damaged = false;
            self.replicas.restore(ctx, shared, is_damaged);
        }
        for mut replica in replay.replicas.into_values() {
            // Replicas are compared to find corruption. One that was copied from another may share that one's
            // damage, so the record lists the *independent* ones, whose agreement counts as evidence.
            if ring.independent.contains(replica.partition.id) {
                replica.partition.provenance = Provenance::Independent;
            }
            replica.partition.resume_ttls(ctx);
            self.replicas.restore(ctx, replica.partition, replica.is_damaged);
        }
        addresses.into_iter().for_each(|addr| greetings::greet_address(ctx, addr));
        Ok(())
    }

    /// The next batch for the WAL. Call it after [`DhtNode::poll_effect`] has returned `None`. There is none
    /// on a memory-only node, and none until the previous one is synced.
    pub fn poll_write(&mut self) -> Option<WriteBatch> {
        if self.ctx.journal.as_ref()?.in_flight.is_some() {
            return None;
        }
        if self.ctx.phase == Phase::Left {
            return self.wal.close(&mut self.ctx);
        }
        let node_record = self.wal.needs_node_record(&self.ctx).then(|| self.node_record());
        self.wal.poll(&mut self.ctx, &mut self.replicas, node_record, self.snapshots.oldest_incoming())
    }

    /// Handles the completed sync of the last batch. `end_position` grows by the disk space that each batch
    /// takes.
    pub fn handle_synced(&mut self, now: Time, end_position: u64) {
        self.begin_input(now);
        self.wal.on_synced(&mut self.ctx, &mut self.replicas, end_position);
        self.drain_queues();
    }

    /// Sets whether the disk is nearly full. The node then avoids leading and takes no new replicas, but
    /// votes while its reserve of space lasts.
    pub fn set_disk_full(&mut self, is_full: bool) {
        let ctx = &mut self.ctx;
        let has_changed = ctx.disk.set_full(is_full);
        if !has_changed {
            return;
        }
        // Gossip the change at once, because other leaders keep using up this node's reserve of disk space
        // until they learn of it.
        self.next_load_report = ctx.now;
    }

    /// Reports that the WAL's files were deleted or replaced. No further sync completes, so the node votes no
    /// more.
    pub fn set_disk_gone(&mut self) {
        self.ctx.disk.set_gone();
    }

    /// Reports damage in the batches up to `last_batch`. The node writes their state again from memory.
    pub fn rewrite_wal(&mut self, last_batch: u64) {
        self.wal.rewrite(last_batch);
    }

    /// Whether the driver has to *scrub* the WAL now, that is, read all of it to find damage. It then calls
    /// [`DhtNode::handle_scrubbed`].
    pub fn poll_scrub(&mut self) -> bool {
        self.verifier.disk.poll_scrub()
    }

    /// Reports the end of the pass that [`DhtNode::poll_scrub`] has asked for.
    pub fn handle_scrubbed(&mut self, has_damage: bool) {
        self.verifier.disk.on_scrubbed(has_damage);
    }

    /// Sets the space that is left for the WAL. When it is exhausted, checkpoints pause, because they could
    /// use up the preallocated space before they free anything, and elections and deletes need it.
    pub fn set_wal_space(&mut self, space: WalSpace) {
        self.ctx.disk.set_space(space);
    }

    /// Whether this node lists `node` as a durable member that is declared dead.
    pub fn is_absent(&self, node: NodeId) -> bool {
        self.ctx.members.get(node).is_some_and(Member::is_absent)
    }

    /// The size that the WAL can reach with the current data. Checkpoints start when it has 1.5 times the
    /// size of the data, plus the slack. Checkpoints of all replicas add the data once more, and the log that
    /// is written meanwhile half of it.
    pub fn wal_peak_bytes(&self) -> u64 {
        // The three parts add up, because replicas that were created together all pin the same batch.
        // Possibly nothing is freed before the last of them has its checkpoint.
        u64::try_from(3 * self.replicas.bytes() + self.ctx.config.wal_slack_bytes).unwrap_or(u64::MAX)
    }

    /// This node's own state, as it is written to the WAL.
    fn node_record(&self) -> NodeRecord {
        let ctx = &self.ctx;
        // A memory-only node is *proved dead* once its process is known to be gone. A partition may need that
        // knowledge to drop the node without a majority, so it is stored while a partition or the member
        // table names the node. Retired nodes are left out, because the list `retired` marks them as dead
        // anyway.
        let memory_only_voters = self.replicas.memory_only_members();
        let is_proof_needed = |id: &NodeId| {
            (memory_only_voters.contains(id) || ctx.members.get(*id).is_some())
                && !ctx.peers.retired.contains(id)
        };
        NodeRecord {
            id: ctx.me.id,
            boots: ctx.boots.marks.clone(),
            is_outdated: false,
            has_left: false,
            feature_level: ctx.peers.feature_level,
            ring: self.ring_record(|id| memory_only_voters.contains(&id)),
            bootstrapped: self.joining.bootstrap.history().collect(),
            dead: ctx.process.dead().filter(is_proof_needed).collect(),
            retired: ctx.peers.retired.iter().copied().collect(),
            machine_zone: ctx.machine_zone(ctx.me.id).cloned(),
        }
    }

    /// What this node stores about its ring, if it is a member of one.
    fn ring_record(&self, is_memory_only_voter: impl Fn(NodeId) -> bool) -> Option<RingRecord> {
        let ctx = &self.ctx;
        // A node in `LevelWait` is a member that does not serve until its ring's feature level is high enough
        // for its release.
        if !matches!(ctx.phase, Phase::LevelWait | Phase::Member | Phase::Leaving) {
            return None;
        }
        let info = self.joining.bootstrap.ring_info(ctx)?;
        // An absent member (durable, and declared dead) has a grace period before it is replaced. Storing it
        // as alive makes that period start again after a restart. The fields that change often are not
        // stored.
        let stored_entry = |m: &Member| {
            let is_stored_alive = m.is_in_ring() || m.is_in_grace_period(ctx.now, ctx.config.replace_after);
            MemberInfo {
                state: if is_stored_alive { MemberState::Alive } else { m.info.state },
                load: Load::default(),
                health: None,
                leadership: None,
                layout: None,
                ..m.info.clone()
            }
        };
        // A dead member is stored only if it may still vote: it is durable, or it is in a local partition and
        // not proved dead.
        let is_stored = |m: &&Member| {
            let id = m.info.node.id;
            m.is_in_ring() || m.is_absent() || (is_memory_only_voter(id) && !ctx.process.is_dead(id))
        };
        Some(RingRecord {
            info,
            position: ctx.members.me().position,
            founders: self.joining.bootstrap.founders().to_vec(),
            founder_profiles: self.joining.bootstrap.founder_profiles().to_vec(),
            members: ctx.members.iter().filter(is_stored).map(stored_entry).collect(),
            peer_marks: ctx.peers.states.iter().filter_map(|(id, p)| Some((*id, p.mark?))).collect(),
            removed_at: self.replicas.removals(),
            independent: self.replicas.independent(),
            // Layouts came with feature level 5. Below that they are left out, so that an older release can
            // read the record.
            layouts: ctx.peers.feature_level.includes(Level::L5).then(|| (ctx.founding_layout, ctx.layout())),
            first_version: ctx.first_version,
        })
    }
}

/// Takes the node's own record out of a replayed WAL, or makes the first one if the WAL is empty.
fn take_node_record(replay: &mut Replay, me: NodeId) -> Result<NodeRecord, RestoreError> {
    // A WAL that has batches must also have the node's own record.
    if replay.node.is_none() && replay.last.batch > 0 {
        return Err(RestoreError::Inconsistent);
    }
    // A predecessor is a node that used this directory until it left the ring. Its id is retired: it never
    // returns.
    let retired = replay.predecessor.into_iter().collect();
    Ok(replay.node.take().unwrap_or(NodeRecord { id: me, retired, ..NodeRecord::default() }))
}

/// The journal that continues a replayed WAL. If the node is a member of a ring, this also completes the
/// replay of its replicas.
fn resume_journal(replay: &mut Replay, is_member: bool) -> Journal {
    let mut journal = Journal::default();
    journal.head = WalPosition { batch: replay.last.batch + 1, ..replay.last };
    // No effect leaves the node before this start is recorded on disk.
    journal.barrier();
    if is_member {
        // The replay collects decided writes to apply them in bulk, and this applies the last of them.
        replay.apply_deferred();
        journal.bases = core::mem::take(&mut replay.bases);
        for (id, replica) in &replay.replicas {
            // The replica keeps needing the batches from which it was just replayed.
            journal.pin(*id, Some(replica.pin));
            // The work of replaying a replica's log is counted, so that a checkpoint is written before
            // restarts get slow.
            if replica.work_bytes > 0 {
                journal.replay_work.insert(*id, replica.work_bytes);
            }
        }
    } else {
        // Any replicas are of a new ring that was still on probation, the wait before it first serves. They
        // are dropped.
        journal.write_clear();
    }
    journal
}

/// Makes a member's stored entry look older than it is, by lowering its version, the *incarnation*. The
/// stored entry lacks the member's health and the partitions that it leads, and gossip replaces an entry only
/// with a newer one. Without this, the node would not get the full entry while the ring is idle.
fn outdate(mut member: MemberInfo) -> MemberInfo {
    // It is never lowered to 1, which would mean that the member has not confirmed its join.
    if member.state == MemberState::Alive && member.incarnation > 2 {
        member.incarnation -= 1;
    }
    member
}

/// Refuses the record of another node, of too high a feature level, of a former member, or in an old copy of
/// the directory.
fn check_may_run(config: &Config, stored: &NodeRecord, me: NodeRef) -> Result<(), RestoreError> {
    if stored.id != me.id {
        Err(RestoreError::WrongNode(stored.id))
    } else if !config.feature_level_max().includes(stored.feature_level) {
        Err(RestoreError::FeatureLevel(stored.feature_level))
    } else if stored.has_left {
        Err(RestoreError::HasLeft)
    } else if stored.retired.contains(&me.id) {
        Err(RestoreError::Removed)
    } else if stored.is_outdated {
        Err(RestoreError::Outdated)
    } else {
        Ok(())
    }
}
