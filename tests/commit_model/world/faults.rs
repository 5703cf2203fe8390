//! What happens around a commit: ids are forgotten, another client writes, and operators restore or salvage
//! the ring.

use super::coordinator::Stage;
use super::{Case, Role, Step, Stepper, World};
use crate::partition::{Entry, Partition, Position, RESTORE_STEP};
use crate::scenario::{Fault, Shape};

impl World {
    pub(super) fn has_restored_since(&self, point: Position) -> bool {
        point < self.decider.horizon && self.decider.horizon.is_multiple_of(RESTORE_STEP)
    }
}

impl Stepper<'_> {
    pub(super) fn add_fault_steps(&self, steps: &mut Vec<Step>) {
        let (world, scenario) = (&self.world, self.scenario);
        let is_idle = world.coordinators.iter().all(|stage| *stage == Stage::Idle);
        if world.decider.oldest_id().is_some() && (is_idle || !scenario.has_bounded_delay) {
            steps.extend([Step::Forget, Step::Displace]);
        }
        if world.decider.is_restoring {
            return steps.push(Step::FinishRestore);
        }
        if world.other_writes < scenario.other_writes {
            self.add_writes(steps);
        }
        for (bit, fault) in scenario.faults.iter().copied().enumerate() {
            // A restore needs a ring without locks, and a backup's cut has no unresolved write intents.
            let must_wait =
                matches!(fault, Fault::Backup | Fault::Restore) && world.participant.lock.is_some();
            if world.past_faults & 1 << bit != 0 || must_wait {
                continue;
            }
            steps.push(Step::Fault(fault));
            if fault == Fault::Salvage
                && world.lagging_decider.is_some()
                && scenario.shape.has_key_in_decider()
            {
                steps.push(Step::SalvageWithUndecidedWrite);
            }
        }
    }

    fn add_writes(&self, steps: &mut Vec<Step>) {
        let (world, shape) = (&self.world, self.scenario.shape);
        if shape == Shape::Guard {
            steps.push(Step::Write(Role::Decider, Entry::SetLease(!world.decider.data.has_lease)));
        }
        for (role, partition, has_key) in [
            (Role::Decider, &world.decider, shape.has_key_in_decider()),
            (Role::Participant, &world.participant, shape.has_participant()),
        ] {
            if has_key && partition.lock.is_none() {
                steps.push(Step::Write(role, Entry::SetKey(true)));
                steps.extend(partition.data.key.map(|_| Step::Write(role, Entry::SetKey(false))));
            }
        }
    }

    pub(super) fn forget(&mut self, entry: Entry) {
        if let (Some((.., id)), true) = (self.world.decider.oldest_id(), self.scenario.has_bounded_delay) {
            self.world.client.drop_request(id);
        }
        self.log(Role::Decider, entry);
    }

    pub(super) fn cause(&mut self, fault: Fault) {
        self.mark_as_past(fault);
        match fault {
            Fault::Backup => self.world.backup = [self.world.decider.data, self.world.participant.data],
            Fault::Lag => self.world.lagging_decider = Some(self.world.decider),
            Fault::Restore => self.begin_restore(false),
            Fault::NewRing => self.begin_restore(true),
            Fault::Salvage => {
                let survivor = self.world.lagging_decider.take().unwrap_or_default();
                self.note(Case::SalvageLosesCommit, survivor.data.effects != self.world.decider.data.effects);
                (self.world.decider, self.world.has_lost_data) = (survivor, true);
                self.log(Role::Decider, Entry::Salvage);
                self.mark_as_past(Fault::Lag);
            }
        }
    }

    fn mark_as_past(&mut self, fault: Fault) {
        if let Some(bit) = self.scenario.faults.iter().position(|other| *other == fault) {
            self.world.past_faults |= 1 << bit;
        }
    }

    pub(super) fn salvage_with_undecided_write(&mut self) {
        self.log_in_lagging(Entry::SetKey(true));
        self.cause(Fault::Salvage);
    }

    /// Versions continue above those of the ring so far, also in a new one.
    fn begin_restore(&mut self, is_new_ring: bool) {
        let World { decider, participant, backup, .. } = self.world;
        self.note(Case::RestoreLosesCommit, backup[0].effects != decider.data.effects);
        self.mark_as_past(Fault::Backup);
        let world = &mut self.world;
        world.has_lost_data = true;
        if is_new_ring {
            (world.decider, world.participant) = (Partition::default(), Partition::default());
            (world.is_new_ring, world.lagging_decider, world.coordinators) = (true, None, Default::default());
        }
        for (role, position) in [(Role::Decider, decider.position), (Role::Participant, participant.position)]
        {
            self.log(role, Entry::BeginRestore((position + 1).next_multiple_of(RESTORE_STEP)));
        }
    }

    pub(super) fn finish_restore(&mut self) {
        let [decider, participant] = core::mem::take(&mut self.world.backup);
        self.log(Role::Decider, Entry::FinishRestore(decider));
        self.log(Role::Participant, Entry::FinishRestore(participant));
    }
}
