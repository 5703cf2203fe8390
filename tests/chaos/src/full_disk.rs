//! A full disk on every node: filled first by the ring's own data, then to the last byte by another program.
//!
//! Checked both times:
//! 1. Writes are refused as not applied, with an error that mentions the disk, and `status` reports it.
//! 2. Every acknowledged key can be read, and no refused one.
//! 3. The ring restarts on the full disks.
//! 4. It accepts writes again once keys, or the other program's file, are deleted.

use crate::campaign::{Campaign, RECOVERY_TIMEOUT};
use crate::disk_image::DiskImage;
use crate::options::Outage;
use client::{Client, Outcome, Value};
use harness::Res;
use harness::poll::{ensure, until};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 32 << 10;
/// The error code of a write for which there is no memory or disk space.
const FULL: &str = "KV-OP-004";
/// The client retries a refused write until this deadline.
const DEADLINE: Duration = Duration::from_secs(1);
const FILL_TIMEOUT: Duration = Duration::from_mins(1);
/// A follower that is killed before it has stored the latest decisions may need more snapshots than a disk
/// without space takes. It then waits for space, and the ring is not fully replicated.
const DECISIONS_STORED_AFTER: Duration = Duration::from_millis(1500);

/// Writes large values, and remembers what the ring must hold.
struct Filler {
    kv: Client,
    /// Whether each key exists. A key is left out while that is unknown.
    exists: BTreeMap<u64, bool>,
    next: u64,
}

fn key(number: u64) -> String {
    format!("filler-{number}")
}

fn value(number: u64) -> Value {
    Value::string(&format!("{number:08}").repeat(VALUE_BYTES / 8))
}

impl Filler {
    async fn write(&mut self) -> Result<(), client::Error> {
        let number = self.next;
        self.next += 1;
        let result = self.kv.put(&key(number), value(number)).await;
        if !result.as_ref().is_err_and(|e| e.outcome() == Outcome::Unknown) {
            self.exists.insert(number, result.is_ok());
        }
        result.map(drop)
    }

    /// Writes until a write is refused for lack of space.
    async fn fill(&mut self) -> Res<()> {
        let began = Instant::now();
        loop {
            let result = self.write().await;
            if let Some(refusal) = result.as_ref().err().and_then(|e| e.detail()).filter(|d| d.code == FULL) {
                return ensure(refusal.message.contains("disk"), || format!("an unclear error: {refusal}"));
            }
            ensure(began.elapsed() < FILL_TIMEOUT, || format!("no write is refused; the last: {result:?}"))?;
        }
    }

    /// Deletes three of every four keys.
    async fn delete_most(&mut self) -> Res<()> {
        for (number, exists) in self.exists.iter_mut().filter(|(n, exists)| **exists && **n % 4 != 0) {
            self.kv.delete(&key(*number)).await.map_err(|e| format!("a delete on a full disk: {e}"))?;
            *exists = false;
        }
        Ok(())
    }

    async fn verify(&self) -> Res<()> {
        for (number, exists) in &self.exists {
            let key = key(*number);
            let found = self.kv.get(&key).await.map_err(|e| format!("a read of {key}: {e}"))?;
            let is_right = found.map(|entry| entry.value) == exists.then(|| value(*number));
            ensure(is_right, || match exists {
                true => format!("LOST: {key} is missing or has another value"),
                false => format!("{key} was refused or deleted, but exists"),
            })?;
        }
        Ok(())
    }
}

impl Campaign {
    pub(crate) fn full_disks(&mut self) -> Res<()> {
        self.start()?;
        let connecting = Client::builder(self.fleet.endpoints()).deadline(DEADLINE).connect();
        let kv = self.runtime.block_on(connecting).map_err(|e| e.to_string())?;
        let mut filler = Filler { kv, exists: BTreeMap::new(), next: 0 };
        for round in 1..=self.options.rounds {
            self.timeline.clear();
            self.tally.rounds += 1;
            if let Err(why) = self.full_disk_round(&mut filler) {
                self.fail(round, &why);
                break;
            }
        }
        self.tally.count("large values written or refused", filler.next);
        Ok(())
    }

    fn full_disk_round(&mut self, filler: &mut Filler) -> Res<()> {
        self.log_event("the ring's data fills the disks".to_owned());
        self.runtime.block_on(filler.fill())?;
        self.wait_until_reported()?;
        self.verify_across(Outage::Kill, filler)?;
        self.runtime.block_on(filler.fill())?;
        self.log_event("most keys are deleted".to_owned());
        self.runtime.block_on(filler.delete_most())?;
        self.wait_until_writable(filler)?;

        self.log_event("another program fills the disks".to_owned());
        self.fleet.images().try_for_each(DiskImage::add_ballast)?;
        self.wait_until_reported()?;
        self.runtime.block_on(filler.fill())?;
        std::thread::sleep(DECISIONS_STORED_AFTER);
        self.verify_across(Outage::Kill, filler)?;
        self.log_event("its files are deleted".to_owned());
        self.fleet.images().try_for_each(DiskImage::remove_ballast)?;
        self.wait_until_writable(filler)?;
        self.verify_across(Outage::PowerCut, filler)
    }

    fn wait_until_reported(&self) -> Res<()> {
        until("status reports the full disk", RECOVERY_TIMEOUT, || {
            let findings = self.fleet.poll_status(0)?.findings;
            let is_named = |f: &String| f.contains("disk is nearly full") || f.contains("disk is full");
            ensure(findings.iter().any(is_named), || format!("its findings are {findings:?}"))
        })
    }

    fn wait_until_writable(&mut self, filler: &mut Filler) -> Res<()> {
        let began = Instant::now();
        until("writes are accepted again", RECOVERY_TIMEOUT, || {
            // Enough keys to reach every node.
            (0..8).try_for_each(|_| self.runtime.block_on(filler.write())).map_err(|e| e.to_string())
        })?;
        self.tally.time("time from freeing space to accepted writes", began.elapsed());
        Ok(())
    }

    /// Reads every key before and after an outage.
    fn verify_across(&mut self, outage: Outage, filler: &Filler) -> Res<()> {
        self.runtime.block_on(filler.verify())?;
        self.end_all(outage)?;
        self.restart_all()?;
        self.fleet.wait_fully_replicated(RECOVERY_TIMEOUT)?;
        self.runtime.block_on(filler.verify())
    }
}
