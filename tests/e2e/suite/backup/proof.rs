//! What `status` calls saved can be restored, whatever the destination does to its files.

use super::scheduled::{eventually, kvnode};
use super::unreliable_bucket::{DESTINATION, UnreliableBucket};
use super::{ACCOUNTS, BALANCE, connect, text, total};
use client::{Client, Data, Entry, Ttl, Value};
use harness::address::loopback;
use harness::poll::ensure;
use harness::{Res, Ring, cli};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const FLAGS: [&str; 5] = ["--backup-to", DESTINATION, "--backup-continuous", "--backup-every", "1s"];
/// The checking time is 30 intervals, and twice that if the turn passes to another node. The rest is for that
/// node to take over.
const CHECKING_TIME: Duration = Duration::from_secs(80);
const HOLDER: &str = "this node saves the ring's changes";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    DamageDelta,
    LoseDelta,
    DamageBase,
    LoseBase,
    /// Also those that are written later.
    HideDeltas,
    /// The same.
    HideBases,
    Delay,
}

/// The number of each transfer that was acknowledged, and when.
type Ledger = Arc<Mutex<Vec<(Instant, i64)>>>;

fn number(entry: Option<Entry>) -> i64 {
    let Some(Data::Int(number)) = entry.map(|entry| entry.value.decode()) else { return 0 };
    i64::try_from(number).unwrap_or(-1)
}

/// Makes the next transfer under a lock. It leaves a receipt that lasts, and one that soon expires.
async fn transfer(kv: &Client) -> Result<i64, client::Error> {
    let lock = kv.collection("locks").lock("ledger", Duration::from_secs(5)).await?;
    let fenced = kv.holding(&lock);
    let done = fenced.transaction(|tx| async move {
        let count = number(tx.get("count").await?) + 1;
        let (n, value) = (count.unsigned_abs(), Value::int(count));
        tx.add_on_number(&format!("account/{}", n % ACCOUNTS), &Value::int(-3)).await?;
        tx.add_on_number(&format!("account/{}", (n + 7) % ACCOUNTS), &Value::int(3)).await?;
        tx.put("count", &value).await?;
        tx.put_for("lasting", &value, Duration::from_hours(1)).await?;
        tx.put_for(&format!("brief/{n}"), &value, Duration::from_secs(2)).await?;
        Ok(count)
    });
    let count = done.await;
    _ = lock.unlock().await;
    count
}

async fn teller(kv: Client, ledger: Ledger) {
    loop {
        if let Ok(count) = transfer(&kv).await {
            ledger.lock().unwrap_or_else(PoisonError::into_inner).push((Instant::now(), count));
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

struct Bank {
    ring: Ring,
    bucket: UnreliableBucket,
    ledger: Ledger,
    runtime: Runtime,
}

impl Bank {
    fn acknowledged_before(&self, time: Instant) -> i64 {
        let ledger = self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
        ledger.iter().filter(|(at, _)| *at < time).map(|(_, count)| *count).max().unwrap_or(0)
    }

    /// The last transfer that `status` calls saved, if any, and its findings.
    fn status(&self) -> Res<(Option<i64>, String)> {
        let (asked, status) = (Instant::now(), cli::json(&["status", "--endpoint", &self.ring.endpoint(0)])?);
        let unsaved = status["unsaved_seconds"].as_u64().map(Duration::from_secs);
        Ok((unsaved.map(|unsaved| self.acknowledged_before(asked - unsaved)), status["findings"].to_string()))
    }

    /// Waits until `status` calls a transfer saved that is still to come, and returns the last one that it
    /// does.
    fn wait_saved(&self) -> Res<i64> {
        let before = self.acknowledged_before(Instant::now());
        eventually("a new transfer is saved", || match self.status()? {
            (Some(saved), _) if saved > before => Ok(saved),
            other => Err(format!("{other:?}")),
        })
    }

    /// The newest base, and its deltas once it has some.
    fn chain(&self) -> Res<(String, Vec<String>)> {
        eventually("the newest chain has deltas", || {
            let names = Vec::from_iter(self.bucket.contents().objects.keys().cloned());
            let base = names.iter().rfind(|name| name.ends_with(".backup")).ok_or("there is no base")?;
            let is_delta = |name: &&String| name.ends_with(".delta") && name.contains(&sequence(base));
            let deltas = Vec::from_iter(names.iter().filter(is_delta).cloned());
            ensure(deltas.len() >= 4, || format!("{base} has {deltas:?}")).map(|()| (base.clone(), deltas))
        })
    }

    fn inflict(&self, harm: Harm, base: &str, delta: &str) {
        let mut bucket = self.bucket.contents();
        let file = if matches!(harm, Harm::DamageBase | Harm::LoseBase) { base } else { delta };
        match harm {
            Harm::DamageDelta | Harm::DamageBase => {
                bucket.objects.get_mut(file).into_iter().for_each(|bytes| bytes[40] ^= 1)
            }
            Harm::LoseDelta | Harm::LoseBase => bucket.objects.retain(|name, _| !name.starts_with(file)),
            Harm::HideDeltas => bucket.hidden.push("delta-".to_owned()),
            Harm::HideBases => bucket.hidden.push("kvnode-".to_owned()),
            Harm::Delay => {
                (bucket.round_trip, bucket.late_by) =
                    (Duration::from_millis(300), Some(Duration::from_secs(3)))
            }
        }
    }

    fn heal(&self) {
        let mut bucket = self.bucket.contents();
        (bucket.hidden, bucket.round_trip, bucket.late_by) = (Vec::new(), Duration::ZERO, None);
    }

    /// Kills the node that has saved deltas most often, and starts it again.
    fn kill_holder(&mut self) -> Res<()> {
        let turns =
            |index: &usize| self.ring.node(*index).map_or(0, |node| node.log().matches(HOLDER).count());
        let victim = (0..self.ring.size()).max_by_key(turns).unwrap_or(0);
        self.ring.take(victim)?.kill()?;
        self.ring.spawn(victim)?;
        eventually("the ring has all its replicas", || {
            self.ring.nodes().try_for_each(|node| node.wait_fully_replicated())
        })
    }

    /// Restores the newest point into a new ring. It must hold whole transfers, up to at least this one.
    fn restore(&self, saved: i64) -> Res<()> {
        let node = Ring::at(&[loopback(20)]).start_node()?;
        kvnode(&self.bucket.env(), &["restore", DESTINATION, "--endpoint", &node.endpoint()])?;
        self.runtime.block_on(async {
            let kv = connect(std::slice::from_ref(&node)).await?;
            let count = number(kv.get("count").await.map_err(text)?);
            let receipt = number(kv.get("lasting").await.map_err(text)?);
            let (total, ttl) = (total(&kv).await?, kv.keys(None).ttl("lasting").await.map_err(text)?);
            let found =
                format!("transfer {count}, receipt {receipt} with {ttl:?}, total {total}; {saved} was saved");
            println!("  restored {found}");
            let is_whole = total == BALANCE * i64::try_from(ACCOUNTS).map_err(text)? && receipt == count;
            ensure(is_whole && count >= saved && matches!(ttl, Some(Ttl::Remaining(_))), || found)
        })
    }

    /// Within the checking time, `status` must report the harm. Whatever it still calls saved then must be
    /// restored.
    fn suffer(&mut self, harm: Harm, kills: bool) -> Res<()> {
        let (base, deltas) = self.chain()?;
        let (began, before) = (Instant::now(), self.acknowledged_before(Instant::now()));
        self.inflict(harm, &base, &deltas[1]);
        if kills {
            self.kill_holder()?;
        }
        let is_reported = |findings: &str| {
            findings.contains("cannot be restored") && {
                findings.contains(&sequence(&base))
                    || harm == Harm::HideBases && findings.contains("no backup")
            }
        };
        if harm == Harm::Delay {
            std::thread::sleep(CHECKING_TIME / 2);
            let (saved, findings) = (self.wait_saved()?, self.status()?.1);
            ensure(!is_reported(&findings), || format!("a delay was taken for damage: {findings}"))?;
            return self.restore(saved);
        }
        while !self.status().is_ok_and(|(_, findings)| is_reported(&findings)) {
            ensure(began.elapsed() < CHECKING_TIME, || {
                format!("{harm:?} is not reported: {:?}", self.status())
            })?;
            std::thread::sleep(Duration::from_secs(1));
        }
        println!("  reported after {:.0?}", began.elapsed());
        if harm == Harm::HideBases {
            eventually("the new base is not counted either", || {
                let (saved, findings) = self.status()?;
                ensure(saved.is_none() && findings.contains("a listing omits"), || {
                    format!("{saved:?} {findings}")
                })
            })?;
            self.heal();
        }
        let saved = self.wait_saved()?;
        // The deltas of the new chain are hidden too, and have been called saved for less than the checking
        // time.
        self.restore(if harm == Harm::HideDeltas { before } else { saved })
    }
}

/// The part of a base's name that its deltas share.
fn sequence(base: &str) -> String {
    format!("-{}-", base.split('-').nth(3).unwrap_or_default())
}

/// Transfers with locks and TTLs go on, while nodes are killed and the bucket loses, damages, hides and
/// delays files.
pub(crate) fn harms() -> Res<()> {
    let (runtime, bucket) = (Runtime::new().map_err(text)?, UnreliableBucket::start()?);
    let ring = Ring::processes(3).flags(&FLAGS).env(&bucket.env()).start()?;
    let (kv, ledger) = (runtime.block_on(ring.client(0..3).connect()).map_err(text)?, Ledger::default());
    for n in 0..ACCOUNTS {
        runtime.block_on(kv.put(&format!("account/{n}"), Value::int(BALANCE))).map_err(text)?;
    }
    for _ in 0..2 {
        runtime.spawn(teller(kv.clone(), Arc::clone(&ledger)));
    }
    let mut bank = Bank { ring, bucket, ledger, runtime };
    for (harm, kills) in [
        (Harm::DamageDelta, true),
        (Harm::LoseDelta, false),
        (Harm::HideDeltas, false),
        (Harm::Delay, true),
        (Harm::DamageBase, false),
        (Harm::LoseBase, true),
        (Harm::HideBases, false),
    ] {
        println!("{harm:?}");
        bank.suffer(harm, kills)?;
        bank.heal();
        if harm == Harm::HideDeltas {
            // A check may just have found the new chain hidden too, and the next harm must hit a chain that
            // is whole.
            bank.wait_saved()?;
            kvnode(&[], &["backup", "--now", "--endpoint", &bank.ring.endpoint(0)])?;
        }
    }
    Ok(())
}
