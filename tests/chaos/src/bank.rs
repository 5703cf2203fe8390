//! The bank workload: concurrent transfers between accounts under faults must preserve the total.
//!
//! Invariants:
//! 1. Every committed read-only transaction sees the exact total.
//! 2. An acknowledged transfer is durable: the client's next transfer, or the final check, finds the receipt
//!    that it wrote.
//! 3. At the end, every account can be written without delay: no lock has leaked.

use crate::campaign::{Campaign, Counter};
use crate::endpoint::NodeEndpoints;
use client::{Answer, Client, Condition, Error, Operation, Outcome, Transaction, Value};
use harness::Res;
use harness::poll::ensure;
use num_bigint::BigInt;
use sim::rng::{RngStream, SimRng};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use store::Data;
use tokio::task::JoinHandle;

const ACCOUNTS: u64 = 1000;
const BALANCE: i64 = 100;
const CLIENTS: usize = 32;
/// The number of clients that repeatedly sum all accounts.
const AUDITORS: usize = 3;
const DEADLINE: Duration = Duration::from_secs(10);
const LOCK_FREE_WITHIN: Duration = Duration::from_secs(1);

/// What the bank's clients saw.
#[derive(Debug, Default)]
struct BankLedger {
    totals: u64,
    aborted: u64,
    unknown: u64,
    wrong: Vec<String>,
    /// Per client: the last acknowledged receipt, and later receipts whose outcome is unknown.
    receipts: Vec<(usize, i64, BTreeSet<i64>)>,
}

fn account(n: u64) -> String {
    format!("account-{n}")
}

fn receipt(client_index: usize) -> String {
    format!("receipt-{client_index}")
}

fn number(value: Option<&Value>) -> Option<i64> {
    if let Data::Int(i) = value?.decode() { i64::try_from(&i).ok() } else { None }
}

fn accounts() -> Vec<Operation> {
    (0..ACCOUNTS).map(|n| Operation::get(&account(n))).collect()
}

fn sum(answers: &[Result<Answer, Error>]) -> Result<BigInt, Error> {
    let mut total = BigInt::ZERO;
    for a in answers {
        let balance = a.as_ref().map_err(Clone::clone)?;
        total += number(balance.value.as_ref()).unwrap_or(0);
    }
    Ok(total)
}

fn expected() -> BigInt {
    BigInt::from(ACCOUNTS) * BALANCE
}

#[derive(Debug)]
struct BankClient {
    client_index: usize,
    endpoints: NodeEndpoints,
    stop: Arc<AtomicBool>,
    ledger: Arc<Mutex<BankLedger>>,
    transfers: Counter,
    draw: SimRng,
}

impl BankClient {
    async fn client(&mut self) -> Option<Client> {
        let open = self.endpoints.open();
        let is_any = open.is_empty() || self.draw.chance(50);
        let endpoints = if is_any { self.endpoints.all() } else { open };
        let node = self.draw.pick(&endpoints)?;
        node.client_with(DEADLINE).await.ok()
    }

    fn record_result<T>(&self, result: &Result<T, Error>) -> bool {
        let mut ledger = self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
        match result {
            Ok(_) => return true,
            Err(e) if e.outcome() == Outcome::Unknown => ledger.unknown += 1,
            Err(_) => ledger.aborted += 1,
        }
        false
    }

    async fn audit(mut self) {
        while !self.stop.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let Some(kv) = self.client().await else { continue };
            let result = kv.transaction(|tx| async move { sum(&tx.run(&accounts()).await?) }).await;
            if self.record_result(&result)
                && let Ok(total) = result
            {
                let mut ledger = self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
                ledger.totals += 1;
                if total != expected() {
                    ledger.wrong.push(format!("a total of {total} instead of {}", expected()));
                }
            }
        }
    }

    async fn transfer(mut self) {
        let (mut last, mut done, mut unknown) = (0i64, 0i64, BTreeSet::new());
        while !self.stop.load(Ordering::Relaxed) {
            tokio::time::sleep(self.draw.millis(10, 60)).await;
            let Some(kv) = self.client().await else { continue };
            let from = self.draw.below(ACCOUNTS);
            let to = (from + 1 + self.draw.below(ACCOUNTS - 1)) % ACCOUNTS;
            let amount = i64::try_from(self.draw.between(1, 9)).unwrap_or(1);
            last += 1;
            let (slip, n) = (receipt(self.client_index), last);
            let result = kv
                .transaction(|tx| {
                    transfer_with_receipt(tx, [account(from), account(to)], amount, slip.clone(), n)
                })
                .await;
            if self.record_result(&result)
                && let Ok(found) = result
            {
                let mut ledger = self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
                ledger.wrong.extend(check_receipt(self.client_index, found, done, &unknown).err());
                done = n;
                unknown.clear();
                self.transfers.increment();
            } else if result.is_err_and(|e| e.outcome() == Outcome::Unknown) {
                unknown.insert(n);
            }
        }
        let mut ledger = self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
        ledger.receipts.push((self.client_index, done, unknown));
    }
}

fn check_receipt(client_index: usize, found: i64, done: i64, unknown: &BTreeSet<i64>) -> Res<()> {
    ensure(found == done || unknown.contains(&found), || {
        format!(
            "LOST: client {client_index} has receipt {found}; acknowledged was {done}, unknown {unknown:?}"
        )
    })
}

/// Moves money and leaves a receipt. Returns the receipt that it replaces.
async fn transfer_with_receipt(
    tx: Transaction,
    pair: [String; 2],
    amount: i64,
    slip: String,
    n: i64,
) -> Result<i64, Error> {
    let [from, to] = pair;
    let mut balances = Vec::new();
    for answer in tx.run(&[Operation::get(&from), Operation::get(&to), Operation::get(&slip)]).await? {
        balances.push(match answer {
            // The client's first transfer finds no receipt.
            Err(Error::NotFound(_)) => 0,
            answer => number(answer?.value.as_ref()).unwrap_or(0),
        });
    }
    let [a, b, replaced] = balances[..] else { unreachable!("each operation has an answer") };
    let put = |key: &str, v: i64| Operation::put(key, &Value::int(v), Condition::Always);
    let writes = [put(&from, a - amount), put(&to, b + amount), put(&slip, n)];
    for answer in tx.run(&writes).await? {
        answer?;
    }
    Ok(replaced)
}

/// The running workload.
#[derive(Debug)]
pub(crate) struct Bank {
    stop: Arc<AtomicBool>,
    ledger: Arc<Mutex<BankLedger>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Bank {
    pub(crate) fn start(campaign: &mut Campaign) -> Res<Bank> {
        let endpoints = campaign.fleet.node_endpoints.clone();
        campaign.open_accounts(&endpoints)?;
        let transfers = campaign.workload_counter("transfers committed");
        let (stop, ledger) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(BankLedger::default())));
        let mut tasks = Vec::new();
        for client_index in 0..CLIENTS {
            let draw_seed = campaign
                .options
                .seed
                .wrapping_mul(7919)
                .wrapping_add(u64::try_from(client_index).unwrap_or(0));
            let bank_client = BankClient {
                client_index,
                endpoints: endpoints.clone(),
                stop: Arc::clone(&stop),
                ledger: Arc::clone(&ledger),
                transfers: transfers.clone(),
                draw: SimRng::new(draw_seed, RngStream::Transactions),
            };
            tasks.push(if client_index < AUDITORS {
                campaign.runtime.spawn(bank_client.audit())
            } else {
                campaign.runtime.spawn(bank_client.transfer())
            });
        }
        Ok(Bank { stop, ledger, tasks })
    }

    /// Stops the clients, checks the invariants, and records a failure if one is broken.
    pub(crate) fn finish(self, campaign: &mut Campaign) {
        println!("checking the bank");
        self.stop.store(true, Ordering::Relaxed);
        let panics = self.tasks.into_iter().filter_map(|task| campaign.runtime.block_on(task).err());
        let panics: Vec<String> = panics.map(|e| e.to_string()).collect();
        let mut ledger = std::mem::take(&mut *self.ledger.lock().unwrap_or_else(PoisonError::into_inner));
        ledger.wrong.extend(panics);
        campaign.tally.count("totals read by transactions", ledger.totals);
        campaign.tally.count("transactions not applied", ledger.aborted);
        campaign.tally.count("transactions of unknown outcome", ledger.unknown);
        if let Err(why) = campaign.check_bank(&campaign.fleet.node_endpoints.clone(), &ledger) {
            campaign.fail(campaign.tally.rounds, &format!("bank: {why}"));
        }
    }
}

impl Campaign {
    /// Runs rounds of kills and network partitions under the bank workload.
    pub(crate) fn bank(&mut self) -> Res<()> {
        self.start()?;
        let bank = Bank::start(self)?;
        self.rounds()?;
        bank.finish(self);
        Ok(())
    }

    fn open_accounts(&mut self, endpoints: &NodeEndpoints) -> Res<()> {
        let node = endpoints.open().first().cloned().ok_or("no node serves")?;
        let puts: Vec<Operation> = (0..ACCOUNTS)
            .map(|n| Operation::put(&account(n), &Value::int(BALANCE), Condition::Always))
            .collect();
        let opened = async {
            let kv = node.client_with(DEADLINE).await?;
            kv.transaction(|tx| {
                let puts = puts.clone();
                async move { tx.run(&puts).await?.into_iter().try_for_each(|a| a.map(drop)) }
            })
            .await
        };
        self.runtime.block_on(opened).map_err(|e| format!("the accounts cannot be opened: {e}"))
    }

    /// Checks the invariants after the workload and the faults have stopped.
    fn check_bank(&mut self, endpoints: &NodeEndpoints, ledger: &BankLedger) -> Res<()> {
        if let Some(wrong) = ledger.wrong.first() {
            return Err(format!("{wrong} ({} violations in all)", ledger.wrong.len()));
        }
        let node = endpoints.open().last().cloned().ok_or("no node serves")?;
        let kv = self.runtime.block_on(node.client_with(DEADLINE)).map_err(|e| e.to_string())?;
        let mut slowest = Duration::ZERO;
        for first in (0..ACCOUNTS).step_by(CLIENTS) {
            let write = |n| {
                let (kv, began) = (kv.clone(), Instant::now());
                self.runtime.spawn(async move {
                    let added = kv.add_on_number(&account(n), Value::int(0)).await;
                    added
                        .map(|_| began.elapsed())
                        .map_err(|e| format!("{} cannot be written: {e:?}", account(n)))
                })
            };
            let writes: Vec<_> = (first..ACCOUNTS).take(CLIENTS).map(write).collect();
            for write in writes {
                slowest = slowest.max(self.runtime.block_on(write).map_err(|e| e.to_string())??);
            }
        }
        self.tally.time("slowest write to an idle account", slowest);
        if slowest > LOCK_FREE_WITHIN {
            return Err(format!("a write to an idle account took {slowest:?}: a lock has leaked"));
        }
        let answers = self.runtime.block_on(kv.batch(&accounts())).map_err(|e| e.to_string())?;
        let total = sum(&answers).map_err(|e| e.to_string())?;
        if total != expected() {
            return Err(format!("the accounts hold {total} at the end instead of {}", expected()));
        }
        for (client_index, done, unknown) in &ledger.receipts {
            let entry = self.runtime.block_on(kv.get(&receipt(*client_index))).map_err(|e| e.to_string())?;
            let found = number(entry.as_ref().map(|e| &e.value)).unwrap_or(0);
            check_receipt(*client_index, found, *done, unknown)?;
        }
        Ok(())
    }
}
