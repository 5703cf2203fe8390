//! Faults that end every process of a durable ring at once. The ring must return with all that it
//! acknowledged.

use crate::bank::Bank;
use crate::campaign::{Campaign, RECOVERY_TIMEOUT};
use crate::collections::Collections;
use crate::disk_image::DiskImage;
use crate::options::Outage;
use crate::volume::Volume;
use harness::Res;
use std::time::Instant;

/// The count of power cuts that have shown that they work.
const CANARIES_DROPPED: &str = "disks that lost an unsynced test write in a power cut";

impl Campaign {
    /// Runs rounds of one kind of outage, with transactions, leases and watches beside each round's own load.
    pub(crate) fn outages(&mut self, outage: Outage) -> Res<()> {
        self.start()?;
        let (bank, collections) = (Bank::start(self)?, Collections::start(self)?);
        self.rounds()?;
        collections.stop_writers();
        bank.finish(self);
        collections.finish(self);
        // The host may flush its page cache at any time, so one cut that drops nothing is no error.
        if outage == Outage::PowerCut && self.tally.counts.get(CANARIES_DROPPED).is_none_or(|n| *n == 0) {
            self.fail(
                self.options.rounds,
                "no power cut has dropped unsynced data, so the run proves nothing",
            );
        }
        Ok(())
    }

    /// Ends all nodes while every workload is active, and starts them again.
    pub(crate) fn outage(&mut self, outage: Outage) -> Res<()> {
        self.wait_for_workloads()?;
        self.end_all(outage)?;
        if self.draw.chance(150) {
            self.restart_all()?;
            self.sleep(0, 200);
            self.log_event("the recovery is interrupted".to_owned());
            self.end_all(if outage == Outage::PowerCut { outage } else { Outage::Kill })?;
        }
        self.restart_all()
    }

    pub(crate) fn end_all(&mut self, outage: Outage) -> Res<()> {
        let exits = self.fleet.unexpected_exits();
        if !exits.is_empty() {
            return Err(exits.join("; "));
        }
        self.log_event(format!("{outage:?} of all nodes"));
        self.tally.count("outages of the whole ring", 1);
        match outage {
            Outage::Kill => self.fleet.kill_all(),
            Outage::Stop => self.stop_all(),
            Outage::PowerCut => self.cut_power(),
            Outage::LoseWrites => self.lose_writes(),
        }
    }

    /// Starts the nodes in a random order and with random delays, and at times each at another one's address.
    pub(crate) fn restart_all(&mut self) -> Res<()> {
        if self.draw.chance(250) {
            self.log_event("each data directory moves to the next address".to_owned());
            self.fleet.volumes.rotate_right(1);
        }
        // A long delay lets a quorum continue without the last nodes.
        let delay_ms_max = if self.draw.chance(100) { 1200 } else { 60 };
        for slot in self.shuffled_slots() {
            self.sleep(0, delay_ms_max);
            self.log_event(format!("{slot} starts"));
            self.fleet.start_and_join(slot)?;
        }
        Ok(())
    }

    fn stop_all(&mut self) -> Res<()> {
        let began = Instant::now();
        self.fleet.signal_all("TERM")?;
        for slot in 0..self.fleet.len() {
            self.fleet.wait_clean_exit(slot)?;
        }
        (0..self.fleet.len()).for_each(|slot| self.fleet.close(slot));
        self.tally.time("time to stop all nodes", began.elapsed());
        Ok(())
    }

    fn cut_power(&mut self) -> Res<()> {
        self.fleet.pause_all()?;
        self.fleet.images().try_for_each(DiskImage::copy_device)?;
        self.fleet.kill_all()?;
        for image in self.fleet.volumes.iter_mut().filter_map(|volume| volume.image.as_mut()) {
            self.tally.count(CANARIES_DROPPED, u64::from(image.mount_copy()?));
        }
        Ok(())
    }

    /// Replaces all data directories with earlier copies. No node can notice that, but every checker must.
    fn lose_writes(&mut self) -> Res<()> {
        self.fleet.kill_all()?;
        self.fleet.volumes.iter().try_for_each(Volume::save)?;
        self.restart_all()?;
        self.fleet.wait_fully_replicated(RECOVERY_TIMEOUT)?;
        self.cold.write(&self.runtime, &self.fleet.node_endpoints, 0, &mut self.draw);
        // Several times, so that each workload also begins and completes operations after the copy.
        (0..5).try_for_each(|_| self.wait_for_workloads())?;
        self.fleet.kill_all()?;
        self.fleet.volumes.iter().try_for_each(Volume::restore)
    }
}
