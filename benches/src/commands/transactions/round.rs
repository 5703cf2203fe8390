//! One round of a workload on one system.
//!
//! Invariants:
//! 1. Every read of all accounts has the right total. After the round each balance matches the acknowledged
//!    commits, unless the workload overwrites it.
//! 2. A call that fails for another reason than a conflict fails the round.
//! 3. Rates count only the time in which all clients run. Latencies include retries, and the calls that end
//!    after that time.

use super::BankWorkload;
use super::bank::{Accounts, BankApi, Posting, Teller};
use super::library;
use super::points::Points;
use benches::closed_loop::{LoadResult, Servers, gather};
use benches::keys::Keys;
use benches::report::median;
use benches::usage::CpuClock;
use client::Client;
use harness::Res;
use harness::poll::ensure;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::transport::Channel;
use tonic::{Code, Status};

const BALANCE: i64 = 100;
/// The pause before each transaction over all accounts.
const BULK_PAUSE: Duration = Duration::from_millis(100);
/// The transfers go on until the last of those has ended, but at most this much longer than the round.
const OVERTIME_MAX: Duration = Duration::from_secs(10);
const RETRY_TIME_MAX: Duration = Duration::from_mins(1);

/// How the clients of one process reach a system together.
pub(super) enum Shared {
    Client(Client),
    Channel(Channel),
}

pub(super) struct BankSystem {
    pub(super) name: &'static str,
    pub(super) api: BankApi,
    pub(super) servers: Servers,
    pub(super) shared: Shared,
    pub(super) pids: Vec<u32>,
    pub(super) points: Arc<Points>,
}

pub(super) struct RoundFigures {
    pub(super) per_second: f64,
    /// The conflicts that clients see for each commit. A server's own retries do not count.
    pub(super) aborts_each: f64,
    /// The CPU time of all servers for each commit.
    pub(super) cpu_ms: f64,
    pub(super) p99_ms: f64,
    /// The median time of a transaction over all accounts, or NaN without any.
    pub(super) bulk_ms: f64,
    /// The most attempts of such a transaction. If it starves, the last one follows the end of the transfers.
    pub(super) bulk_attempts: f64,
}

/// What the clients of a round share.
struct Books {
    ends_at: Instant,
    commits: u32,
    aborts: u32,
    balances: BTreeMap<u32, i64>,
}

fn lock(books: &Mutex<Books>) -> MutexGuard<'_, Books> {
    books.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Repeats a transaction while it conflicts. `attempt` gets the number of conflicts so far.
async fn retry<T, F: Future<Output = Result<T, Status>>>(attempt: impl Fn(u32) -> F) -> Res<T> {
    let (began, mut conflicts) = (Instant::now(), 0);
    loop {
        match attempt(conflicts).await {
            Err(status) if status.code() == Code::Aborted && began.elapsed() < RETRY_TIME_MAX => {
                conflicts += 1
            }
            result => return result.map_err(|status| status.to_string()),
        }
    }
}

fn draw(work: BankWorkload, client: u32, random: &mut Keys) -> [Posting; 2] {
    let (_, accounts) = work.clients_and_accounts();
    if work == BankWorkload::SharedRead {
        return [(client, 1), (accounts - 1, 0)];
    }
    let from = random.below(accounts);
    [(from, -1), ((from + 1 + random.below(accounts - 1)) % accounts, 1)]
}

async fn call(
    teller: &Teller,
    library: Option<&Client>,
    work: BankWorkload,
    postings: [Posting; 2],
    books: &Mutex<Books>,
) -> Res<()> {
    if work == BankWorkload::List {
        let keys = teller.list().await.map_err(|status| status.to_string())?;
        return ensure(keys == lock(books).balances.len(), || format!("a listing has {keys} keys"));
    }
    let is_one_call =
        matches!(work, BankWorkload::OneCall | BankWorkload::OneCallHot | BankWorkload::ClientOneCall);
    let attempt = |conflicts| async move {
        lock(books).aborts += u32::from(conflicts > 0);
        if is_one_call {
            teller.add(postings, conflicts).await
        } else {
            teller.read_then_commit(&postings, conflicts).await
        }
    };
    match library {
        Some(client) if is_one_call => library::add(client, teller, postings).await?,
        Some(client) => {
            let conflicts = library::read_then_commit(client, teller, postings).await?;
            lock(books).aborts += conflicts;
        }
        None => retry(attempt).await?,
    }
    for (account, amount) in postings {
        *lock(books).balances.entry(account).or_default() += amount;
    }
    Ok(())
}

fn check_total(balances: &[i64], accounts: u32) -> Res<()> {
    let total: i64 = balances.iter().sum();
    ensure(total == i64::from(accounts) * BALANCE, || format!("{accounts} accounts have the total {total}"))
}

/// Lets `time` pass, with the workload's transactions over all accounts. Returns how many milliseconds each
/// took, and the most attempts.
async fn run_bulk(
    teller: &Teller,
    work: BankWorkload,
    time: Duration,
    books: &Mutex<Books>,
) -> Res<(Vec<f64>, u32)> {
    let (until, (_, accounts), mut times_ms) =
        (Instant::now() + time, work.clients_and_accounts(), Vec::new());
    let mut attempts_max = 1;
    while Instant::now() < until {
        sleep(BULK_PAUSE).await;
        let began = Instant::now();
        if work == BankWorkload::ReadAll {
            check_total(&retry(|conflicts| teller.read_all(accounts, conflicts)).await?, accounts)?;
        } else if work == BankWorkload::WriteAll {
            retry(|conflicts| teller.write_all(accounts, BALANCE, conflicts)).await?;
        } else if work == BankWorkload::RewriteAll {
            let interest = &Vec::from_iter((0..accounts).map(|account| (account, 1)));
            let attempt = |conflicts| async move {
                teller.read_then_commit(interest, conflicts).await.map(|()| conflicts + 1)
            };
            attempts_max = attempts_max.max(retry(attempt).await?);
            lock(books).balances.values_mut().for_each(|balance| *balance += 1);
        } else {
            continue;
        }
        times_ms.push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok((times_ms, attempts_max))
}

pub(super) async fn measure(
    system: &BankSystem,
    work: BankWorkload,
    round: u32,
    time: Duration,
) -> Res<RoundFigures> {
    let ((client_count, accounts), channels) = (work.clients_and_accounts(), system.servers.channels());
    let last = channels.last().ok_or("there are no connections")?;
    let mut auditor =
        Teller { points: Arc::clone(&system.points), ..Teller::new(system.api, last.clone(), &work.name()) };
    if work == BankWorkload::FencedTransfer {
        let lock = auditor.lock(format!("round-{round}")).await;
        auditor.accounts = Accounts::Fenced(lock.map_err(|status| status.to_string())?);
    } else if work == BankWorkload::CollectionHot && system.api != BankApi::Etcd {
        auditor.accounts = Accounts::InCollection;
    }
    let teller = |channel| Teller { channel, ..auditor.clone() };
    retry(|conflicts| auditor.write_all(accounts, BALANCE, conflicts)).await?;

    let clock = CpuClock::new()?;
    let (cpu_before, began, mut clients) = (clock.cpu_time(&system.pids)?, Instant::now(), JoinSet::new());
    let balances = (0..accounts).map(|account| (account, BALANCE)).collect();
    let books =
        Arc::new(Mutex::new(Books { ends_at: began + time + OVERTIME_MAX, commits: 0, aborts: 0, balances }));
    let is_shared = matches!(work, BankWorkload::ClientTransfer | BankWorkload::ClientOneCall);
    let (channels, library) = match &system.shared {
        Shared::Client(client) if is_shared => (channels, Some(client)),
        Shared::Channel(channel) if is_shared => (std::slice::from_ref(channel), None),
        Shared::Client(_) | Shared::Channel(_) => (channels, None),
    };
    for (client, channel) in (0_u32..).zip(channels.iter().cycle().take(client_count)) {
        let (teller, library, books) = (teller(channel.clone()), library.cloned(), Arc::clone(&books));
        let mut random = Keys::new(u64::from(round) << 32 | u64::from(client + 1), accounts);
        clients.spawn(async move {
            let mut result = LoadResult::default();
            while result.failed == 0 && Instant::now() < lock(&books).ends_at {
                let is_done = result
                    .record(call(&teller, library.as_ref(), work, draw(work, client, &mut random), &books))
                    .await;
                lock(&books).commits += u32::from(is_done);
            }
            result
        });
    }
    let (bulk_times_ms, bulk_attempts) = run_bulk(&auditor, work, time, &books).await?;
    let (commits, aborts, elapsed) = {
        let mut books = lock(&books);
        books.ends_at = books.ends_at.min(Instant::now());
        (f64::from(books.commits), f64::from(books.aborts), books.ends_at - began)
    };
    let cpu = clock.cpu_time(&system.pids)?.saturating_sub(cpu_before);
    let result = gather(clients, began).await;
    result.reason.clone().map_or(Ok(()), Err)?;

    let found = retry(|conflicts| auditor.read_all(accounts, conflicts)).await?;
    if work == BankWorkload::WriteAll {
        check_total(&found, accounts)?;
    } else {
        ensure(lock(&books).balances.values().eq(&found), || {
            "the balances differ from the commits".to_owned()
        })?;
    }
    Ok(RoundFigures {
        per_second: commits / elapsed.as_secs_f64(),
        aborts_each: aborts / commits,
        cpu_ms: cpu.as_secs_f64() * 1e3 / commits,
        p99_ms: result.latency(990).as_secs_f64() * 1e3,
        bulk_ms: median(bulk_times_ms),
        bulk_attempts: bulk_attempts.into(),
    })
}
