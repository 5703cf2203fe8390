//! Transactions keep committing under heavy contention on a few keys.

use super::txn_support::{add, call, get, one_call, put};
use core::time::Duration;
use messages::api::{TxOutcome, TxRequest, TxResponse};
use messages::{Reply, Request, RequestId};
use sim::hosts::Hosts;
use sim::network::NetworkConditions;
use std::collections::BTreeMap;
use store::{Data, Value};

fn key(i: usize) -> String {
    format!("hot-{i}")
}

fn number(read: &Reply) -> i64 {
    let Reply::Value { value, .. } = read else { panic!("unexpected reply to a read: {read:?}") };
    match value.as_ref().map(Value::decode) {
        Some(Data::Int(i)) => i64::try_from(&i).expect("it is small"),
        _ => 0,
    }
}

/// Two of so many keys, which depend on `n` without a pattern.
fn pair(n: usize, keys: usize) -> Vec<usize> {
    let bits = (n + 1).wrapping_mul(0x9e37_79b9).wrapping_pow(2) >> 20;
    vec![bits % keys, (bits + 1 + bits / keys % (keys - 1)) % keys]
}

/// A client whose transactions add 1 to some keys.
#[derive(Clone, Debug, Default)]
struct Client {
    keys: Vec<usize>,
    conflicts: u32,
    conflicts_max: u32,
    aborts: usize,
    commits: usize,
}

impl Client {
    fn request(&self, is_one_call: bool, read: Option<TxResponse>) -> Request {
        let keys = self.keys.iter().map(|i| key(*i));
        let mut request = match read {
            None if is_one_call => one_call(keys.map(|k| add(&k, 1)).collect()),
            None => TxRequest { steps: keys.map(|k| get(&k)).collect(), ..TxRequest::default() },
            Some(TxResponse { log, results, .. }) => {
                let puts = keys.zip(results).map(|(k, read)| put(&k, Value::int(number(&read) + 1)));
                TxRequest { log, ..one_call(puts.collect()) }
            }
        };
        request.conflicts = self.conflicts;
        request.reserve(|_| true);
        Request::Transact(Box::new(request))
    }
}

/// Runs clients in a closed loop for two seconds, and checks the sums. `choose` gets a client and the number of a transaction.
fn run(count: usize, is_one_call: bool, choose: impl Fn(usize, usize) -> Vec<usize>) -> Vec<Client> {
    let mut h = Hosts::ring(1, 3);
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_millis(1)));
    h.cluster.set_records_check_interval(1024);
    let host = |client: usize| 1 + u16::try_from(client % 3).expect("it is small");
    let mut clients: Vec<_> =
        (0..count).map(|i| Client { keys: choose(i, i), ..Client::default() }).collect();
    let mut open: Vec<(RequestId, usize)> =
        (0..count).map(|i| (h.submit(host(i), clients[i].request(is_one_call, None)), i)).collect();
    let (end, mut sums) = (h.cluster.now() + Duration::from_secs(2), BTreeMap::new());
    while !open.is_empty() {
        h.advance_ms(1);
        open.retain_mut(|(id, i)| {
            let (Some(reply), client) = (h.take(*id), &mut clients[*i]) else { return true };
            let Some(Reply::Transacted(response)) = reply else { panic!("{reply:?}") };
            if let TxOutcome::Committed(_) = response.outcome {
                client.keys.iter().for_each(|k| *sums.entry(*k).or_insert(0) += 1);
                if h.cluster.now() >= end {
                    return false;
                }
                (client.commits, client.conflicts) = (client.commits + 1, 0);
                client.keys = choose(*i, *i + client.commits * count);
            } else if response.outcome != TxOutcome::Open {
                (client.aborts, client.conflicts) = (client.aborts + 1, client.conflicts + 1);
                client.conflicts_max = client.conflicts_max.max(client.conflicts);
            }
            let read = Some(*response).filter(|response| response.outcome == TxOutcome::Open);
            *id = h.submit(host(*i), client.request(is_one_call, read));
            true
        });
    }
    let reply = call(&mut h, 1, one_call(sums.keys().map(|i| get(&key(*i))).collect()));
    let Reply::Transacted(read) = reply else { panic!("{reply:?}") };
    assert!(read.results.iter().map(number).eq(sums.into_values()), "each commit adds 1 to its keys");
    clients
}

fn commits_and_aborts(clients: &[Client]) -> (usize, usize) {
    (clients.iter().map(|c| c.commits).sum(), clients.iter().map(|c| c.aborts).sum())
}

#[test]
fn transfers_between_ten_hot_keys_commit_steadily() {
    let (commits, _) = commits_and_aborts(&run(16, true, |_, n| pair(n, 10)));
    assert!(commits >= 400, "only {commits} transfers in 2 s");
}

#[test]
fn clients_that_read_and_then_commit_hot_keys_rarely_conflict_twice() {
    let (commits, aborts) = commits_and_aborts(&run(64, false, |_, n| pair(n, 10)));
    assert!(commits >= 250 && aborts <= commits * 3 / 2, "{commits} commits and {aborts} aborts in 2 s");
}

/// Each reads all ten in one call, and writes them in the next: only one at a time can win.
#[test]
fn clients_that_read_and_write_ten_hot_keys_do_not_starve_each_other() {
    let clients = run(16, false, |_, _| (0..10).collect());
    assert!(clients.iter().all(|client| client.commits >= 3), "{clients:?}");
}

#[test]
fn a_client_that_rewrites_all_keys_commits_beside_transfers() {
    let clients = run(9, false, |client, n| if client == 0 { (0..100).collect() } else { pair(n, 100) });
    assert!((1..=3).contains(&clients[0].conflicts_max), "{:?}", clients[0]);
    assert!(clients.iter().all(|client| client.commits >= 3), "{clients:?}");
}
