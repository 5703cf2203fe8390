//! A rolling upgrade from the previous release, the rollback, and the end of the upgrade, under load.
//!
//! Beside the load of a rolling restart, one client uses everything else that a ring stores. Checked after
//! each pass:
//! 1. No call failed, and the history of the plain keys is linearizable.
//! 2. Transactions over several partitions took effect exactly once.
//! 3. A watch delivered each acknowledged write to a collection once, in order.
//! 4. A lease that was renewed throughout still holds its key.
//! 5. A key that was given a TTL before the pass expires, and not early.
//! 6. Only `upgrade finish` raises the feature level.
//!
//! The collection workload runs from the previous release until after the whole durable ring has been killed.

use crate::campaign::{Campaign, RECOVERY_TIMEOUT};
use crate::collections::Collections;
use crate::fleet::Release;
use crate::options::{ChaosFault, Outage};
use client::{Client, Condition, Edit, Operation, Span, Value};
use harness::Res;
use harness::poll::{ensure, until};
use harness::release::{self, FEATURE_LEVEL};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const COLLECTION: &str = "upgrade";
const LEASE_TTL: Duration = Duration::from_secs(10);
const KEY_TTL: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(10);
/// How long to wait for a watch event or an expiry that is due.
const TIMEOUT: Duration = Duration::from_secs(20);

impl Campaign {
    /// Each round upgrades every node and rolls every node back. Then the upgrade is made for good,
    /// memory-only nodes get data directories, and the whole ring is killed.
    pub(crate) fn upgrade(&mut self) -> Res<()> {
        self.fleet.use_release(|_| Release::Previous);
        self.start()?;
        let collections = Collections::start(self)?;
        if let Err(why) = self.upgrade_steps() {
            self.fail(self.tally.rounds + 1, &why);
        }
        collections.finish(self);
        Ok(())
    }

    fn upgrade_steps(&mut self) -> Res<()> {
        let rounds = self.options.rounds;
        for round in 1..=rounds {
            self.switch_to(Release::Current, 2 * round - 1)?;
            self.switch_to(Release::Previous, 2 * round)?;
            self.tally.rounds += 1;
        }
        self.switch_to(Release::Current, 2 * rounds + 1)?;
        self.pass(2 * rounds + 2, Campaign::finish_upgrade).map_err(|e| format!("finishing: {e}"))?;
        self.round(2 * rounds + 3, ChaosFault::Outage(Outage::Kill))?;
        self.has_feature_level(FEATURE_LEVEL)?;
        self.cold.verify(&self.runtime, &self.fleet.node_endpoints, &mut self.draw, true)
    }

    fn switch_to(&mut self, release: Release, pass: u64) -> Res<()> {
        self.fleet.use_release(|_| release);
        self.pass(pass, Campaign::roll_all).map_err(|e| format!("switching to {release:?}: {e}"))
    }

    fn has_feature_level(&self, level: u32) -> Res<()> {
        (0..self.fleet.len()).try_for_each(|slot| {
            let found = self.fleet.status(slot)?.durability.unwrap_or_default().feature_level;
            ensure(found == level, || format!("node {slot} is at feature level {found}, not {level}"))
        })
    }

    /// Raises the feature level, and restarts every node with a data directory.
    fn finish_upgrade(&mut self) -> Res<()> {
        self.has_feature_level(release::Release::previous()?.feature_level)?;
        self.fleet.administer(0, &["upgrade", "finish"])?;
        until("the upgrade is finished", TIMEOUT, || self.has_feature_level(FEATURE_LEVEL))?;
        self.log_event("the upgrade is finished".to_owned());
        self.fleet.is_durable = true;
        self.roll_all()?;
        self.fleet.wait_fully_replicated(RECOVERY_TIMEOUT).map(drop)
    }

    fn pass(&mut self, pass: u64, change: fn(&mut Campaign) -> Res<()>) -> Res<()> {
        self.timeline.clear();
        self.cold.write(&self.runtime, &self.fleet.node_endpoints, pass, &mut self.draw);
        let connecting = Client::builder(self.fleet.endpoints()).connect();
        let kv = self.runtime.block_on(connecting).map_err(|e| e.to_string())?;
        let stop = Arc::new(AtomicBool::new(false));
        let client = self.runtime.spawn(use_every_feature(kv, pass, Arc::clone(&stop)));

        let restarted = self.without_failed_calls(pass, change);
        stop.store(true, Ordering::Relaxed);
        let checked = self.runtime.block_on(client).map_err(|e| e.to_string())?;
        restarted?;
        self.tally.count("transactions, each with a watched write", checked.map_err(|e| e.to_string())?);
        self.cold.verify(&self.runtime, &self.fleet.node_endpoints, &mut self.draw, true)
    }
}

/// Runs until `stop` is set, checks invariants 2 to 5, and returns the number of iterations.
async fn use_every_feature(
    kv: Client,
    pass: u64,
    stop: Arc<AtomicBool>,
) -> Result<u64, Box<dyn std::error::Error + Send + Sync>> {
    let collection = kv.collection(COLLECTION);
    let [leased, watched, expiring, debit, credit] =
        ["leased", "watched", "expiring", "debit", "credit"].map(|name| format!("{name}-{pass}"));
    let lease = collection.lease(LEASE_TTL).await?;
    let revision = collection.edit(Edit::new().put_with(&leased, &Value::int(0), lease.id())).await?.revision;
    let mut watch = collection.watch(Span::key(&watched), Some(revision + 1)).await?;
    let written = Instant::now();
    kv.put_for(&expiring, Value::int(0), Condition::Always, KEY_TTL).await?;

    let transfer = [
        Operation::add_on_number(&debit, &Value::int(-1)),
        Operation::add_on_number(&credit, &Value::int(1)),
    ];
    let (mut iterations, mut has_expired) = (0, false);
    while !(has_expired && stop.load(Ordering::Relaxed)) {
        iterations += 1;
        let transfer = &transfer;
        kv.transaction(|tx| async move { tx.run(transfer).await?.into_iter().try_for_each(|a| a.map(drop)) })
            .await?;

        let revision = collection.put(&watched, &Value::int(iterations)).await?;
        let seen = tokio::time::timeout(TIMEOUT, watch.next()).await.map_err(|_| "the watch is silent")??;
        if seen.revision != revision {
            return Err(
                format!("the watch delivered revision {} instead of {revision}", seen.revision).into()
            );
        }

        has_expired = kv.get(&expiring).await?.is_none();
        let age = written.elapsed();
        if has_expired && age < KEY_TTL
            || !has_expired && age > KEY_TTL + TIMEOUT && stop.load(Ordering::Relaxed)
        {
            return Err(
                format!("a key with a TTL of {KEY_TTL:?}, after {age:?}: expired is {has_expired}").into()
            );
        }
        tokio::time::sleep(PAUSE).await;
    }

    for (key, expected) in [(&debit, -iterations), (&credit, iterations)] {
        let found = kv.get(key).await?.map(|entry| entry.value);
        if found != Some(Value::int(expected)) {
            return Err(format!("{key} is {found:?} after {iterations} transfers").into());
        }
    }
    if lease.is_lost() || collection.get(&leased).await?.is_none() {
        return Err("a lease that was being renewed has expired".into());
    }
    Ok(iterations.unsigned_abs())
}
