//! The clients that write, through any node.
//!
//! Invariants:
//! 1. Transactions move money between accounts, whose total stays 0.
//! 2. The etcd key [`LOG_KEY`] holds the last acknowledged number, or a later one.
//! 3. Erlang's counter has each acknowledged increment, and no more than those that were sent.
//! 4. A lease that is renewed keeps its key. One that is not expires, and not early.

use super::observers::COOKIE;
use super::{TIMEOUT, text};
use client::{Answer, Client, Data, Edit, Lease, Operation, Value};
use harness::erlang::{ERLANG_PORT, call, connect};
use harness::poll::{ensure, until};
use harness::{Res, Ring};
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use scalaris::erlang::term::Writer;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

pub(super) const LOG_KEY: &str = "log";
pub(super) const COUNTER: &str = "erlang/counter";
const LEASED_KEY: &str = "leased";
const ABANDONED_KEY: &str = "abandoned";
const ACCOUNTS: i64 = 8;
/// Longer than the time for which all nodes are down. The client gives a lease up if it cannot renew it
/// within its TTL.
const LEASE_TTL: Duration = Duration::from_secs(15);
const ABANDONED_TTL: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(40);

/// How far each writer has come.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Acknowledged {
    transfers: i64,
    /// The last number in [`LOG_KEY`].
    log_number: i64,
    pub(super) increments: i64,
    /// Those that were sent, whatever their outcome.
    increments_sent: i64,
}

#[derive(Default)]
struct Ledger {
    acknowledged: Acknowledged,
    /// The revisions of the acknowledged writes to [`LOG_KEY`].
    revisions: Vec<i64>,
    failures: Vec<String>,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Ledger>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The running writers. They stop when this is dropped.
pub(super) struct Writers {
    ledger: Shared,
    lease: Lease,
    stop: CancellationToken,
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// A lease that is never renewed.
pub(super) struct Abandoned {
    requested: Instant,
}

impl Writers {
    /// Starts as soon as the ring takes a write. The writers have the addresses of all `nodes`, also of
    /// future ones.
    pub(super) fn start(ring: &Ring, nodes: usize, runtime: &Runtime) -> Res<Writers> {
        let begin = async || {
            let kv = ring.client(0..nodes).connect().await?;
            let lease = kv.collection("etcd").lease(LEASE_TTL).await?;
            kv.collection("etcd").edit(Edit::new().put_with(LEASED_KEY, &Value::int(0), lease.id())).await?;
            Ok::<_, client::Error>((kv, lease))
        };
        let (kv, lease) = until("the first write", TIMEOUT, || runtime.block_on(begin()).map_err(text))?;
        let (ledger, stop) = (Shared::default(), CancellationToken::new());
        let (log_number, increments) =
            (runtime.block_on(log_number(&kv))?, runtime.block_on(number(&kv, COUNTER))?);
        ledger.lock().acknowledged =
            Acknowledged { transfers: 0, log_number, increments, increments_sent: increments };

        runtime.spawn(stop.clone().run_until_cancelled_owned(transfer(kv.clone(), ledger.clone())));
        runtime.spawn(stop.clone().run_until_cancelled_owned(append(kv, ledger.clone(), log_number + 1)));
        let addresses: Vec<Ipv4Addr> = (0..nodes).map(|index| ring.ip(index)).collect();
        let (shared, stopped) = (ledger.clone(), stop.clone());
        std::thread::spawn(move || increment(&addresses, &shared, &stopped));
        Ok(Writers { ledger, lease, stop })
    }

    pub(super) fn acknowledged(&self) -> Acknowledged {
        self.ledger.lock().acknowledged
    }

    pub(super) fn revisions(&self) -> Vec<i64> {
        self.ledger.lock().revisions.clone()
    }

    /// The errors of transactions and etcd writes since the last call.
    pub(super) fn take_failures(&self) -> Vec<String> {
        std::mem::take(&mut self.ledger.lock().failures)
    }

    /// Waits until each writer has had several more writes acknowledged.
    pub(super) fn wait_for_progress(&self) -> Res<()> {
        let counts = |ledger: &Ledger| {
            let revisions = i64::try_from(ledger.revisions.len()).unwrap_or(i64::MAX);
            [ledger.acknowledged.transfers, revisions, ledger.acknowledged.increments]
        };
        let before = counts(&self.ledger.lock());
        until("writes continue", TIMEOUT, || {
            let ledger = self.ledger.lock();
            let now = counts(&ledger);
            ensure(now.iter().zip(before).all(|(now, before)| *now >= before + 5), || {
                format!(
                    "transfers, etcd writes and increments went from {before:?} to {now:?}: {:?}",
                    ledger.failures.last()
                )
            })
        })
    }

    /// Checks the invariants through one node.
    pub(super) fn check(&self, kv: &Client, runtime: &Runtime) -> Res<()> {
        let before = self.acknowledged();
        let stored = until("the keys are read", TIMEOUT, || runtime.block_on(Stored::read(kv)))?;
        stored.check([before, self.acknowledged()])?;
        ensure(stored.lease == Some(self.lease.id()), || {
            "a lease that is being renewed has expired".to_owned()
        })
    }

    pub(super) fn abandon_lease(&self, kv: &Client, runtime: &Runtime) -> Res<Abandoned> {
        let grant = async || {
            let (requested, etcd) = (Instant::now(), kv.collection("etcd"));
            let lease = etcd.grant(ABANDONED_TTL).await?;
            etcd.edit(Edit::new().put_with(ABANDONED_KEY, &Value::int(0), lease)).await?;
            Ok::<_, client::Error>(Abandoned { requested })
        };
        until("a lease is granted", TIMEOUT, || runtime.block_on(grant()).map_err(text))
    }
}

impl Abandoned {
    pub(super) fn check_expiry(self, kv: &Client, runtime: &Runtime) -> Res<()> {
        until("an abandoned lease expires", TIMEOUT, || {
            let item = runtime.block_on(kv.collection("etcd").get(ABANDONED_KEY)).map_err(text)?;
            ensure(item.is_none(), || "its key exists".to_owned())
        })?;
        let age = self.requested.elapsed();
        ensure(age >= ABANDONED_TTL, || format!("a lease of {ABANDONED_TTL:?} has expired after {age:?}"))
    }
}

/// Checks that a restored ring has what the writers had achieved at some point of the backup's `period`.
pub(super) fn check_restored(kv: &Client, runtime: &Runtime, period: [Acknowledged; 2]) -> Res<()> {
    let stored = runtime.block_on(Stored::read(kv))?;
    stored.check(period)?;
    // One more write may have been on its way.
    let is_in_period = stored.log_number <= period[1].log_number + 1;
    ensure(is_in_period && stored.lease.is_some(), || format!("{stored:?} was restored from {period:?}"))
}

/// The writers' keys.
#[derive(Debug)]
struct Stored {
    balances: Vec<i64>,
    log_number: i64,
    counter: i64,
    /// The lease of [`LEASED_KEY`], if that exists.
    lease: Option<i64>,
}

impl Stored {
    async fn read(kv: &Client) -> Res<Stored> {
        let reads = &(0..ACCOUNTS).map(|n| Operation::get(&account(n))).collect::<Vec<_>>();
        let balances = kv.transaction(|tx| async move {
            let balance = |answer: Result<Answer, client::Error>| match answer {
                Err(client::Error::NotFound(_)) => Ok(None),
                answer => answer.map(|answer| answer.value),
            };
            tx.run(reads).await?.into_iter().map(balance).collect::<Result<Vec<_>, _>>()
        });
        Ok(Stored {
            balances: balances.await.map_err(text)?.into_iter().map(integer).collect::<Res<_>>()?,
            log_number: log_number(kv).await?,
            counter: number(kv, COUNTER).await?,
            lease: kv.collection("etcd").get(LEASED_KEY).await.map_err(text)?.map(|item| item.lease),
        })
    }

    /// Checks invariants 1 to 3 for a state from between these two points.
    fn check(&self, [before, after]: [Acknowledged; 2]) -> Res<()> {
        let is_balanced = self.balances.iter().sum::<i64>() == 0 && self.balances.iter().any(|b| *b != 0);
        let is_counted = (before.increments..=after.increments_sent).contains(&self.counter);
        ensure(is_balanced && is_counted && self.log_number >= before.log_number, || {
            format!("the ring has {self:?}, between {before:?} and {after:?}")
        })
    }
}

fn account(number: i64) -> String {
    format!("account/{}", number % ACCOUNTS)
}

/// A missing key counts as 0.
fn integer(value: Option<Value>) -> Res<i64> {
    match value.map(|value| value.decode()) {
        None => Ok(0),
        Some(Data::Int(integer)) => i64::try_from(integer).map_err(text),
        Some(other) => Err(format!("{other:?} is no integer")),
    }
}

async fn number(kv: &Client, key: &str) -> Res<i64> {
    integer(kv.get(key).await.map_err(text)?.map(|entry| entry.value))
}

async fn log_number(kv: &Client) -> Res<i64> {
    let range =
        kv.etcd_range(RangeRequest { key: LOG_KEY.into(), ..RangeRequest::default() }).await.map_err(text)?;
    range.kvs.first().map_or(Ok(0), |kv| String::from_utf8_lossy(&kv.value).parse().map_err(text))
}

async fn transfer(kv: Client, ledger: Shared) {
    for n in 1..i64::MAX {
        let operations = &[
            Operation::add_on_number(&account(n), &Value::int(-n)),
            Operation::add_on_number(&account(n + 3), &Value::int(n)),
        ];
        let transfer = kv.transaction(|tx| async move {
            tx.run(operations).await?.into_iter().try_for_each(|a| a.map(drop))
        });
        match transfer.await {
            Ok(()) => ledger.lock().acknowledged.transfers += 1,
            Err(e) => ledger.lock().failures.push(format!("a transaction: {e}")),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn append(kv: Client, ledger: Shared, first: i64) {
    for number in first..i64::MAX {
        let put =
            PutRequest { key: LOG_KEY.into(), value: number.to_string().into(), ..PutRequest::default() };
        let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
        match kv.etcd_txn(TxnRequest { success, ..TxnRequest::default() }).await {
            Ok(response) => {
                let mut ledger = ledger.lock();
                ledger.acknowledged.log_number = number;
                ledger.revisions.push(response.header.unwrap_or_default().revision);
            }
            Err(e) => ledger.lock().failures.push(format!("an etcd write: {e:?}")),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Uses one node until a call fails there, and then the next. Erlang's protocol cannot announce that a node
/// stops.
fn increment(addresses: &[Ipv4Addr], ledger: &Shared, stop: &CancellationToken) {
    let ok = Writer::default().tuple(1).atom("ok").0.clone();
    for ip in addresses.iter().cycle().take_while(|_| !stop.is_cancelled()) {
        std::thread::sleep(PAUSE);
        let Ok(mut stream) = connect((*ip, ERLANG_PORT).into(), COOKIE) else { continue };
        while !stop.is_cancelled() {
            ledger.lock().acknowledged.increments_sent += 1;
            let arguments = |out: &mut Writer| _ = out.begin_list(2).string(COUNTER).integer(1).nil();
            if call(&mut stream, "api_tx", "add_on_nr", arguments).as_ref() != Ok(&ok) {
                break;
            }
            ledger.lock().acknowledged.increments += 1;
            std::thread::sleep(PAUSE);
        }
    }
}
