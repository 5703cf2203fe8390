//! Transactions keep committing under heavy contention on a few keys.

use super::txn_support::*;
use core::time::Duration;
use messages::api::{TxOutcome, TxRequest, TxResponse};
use messages::commit::{CommitPoint, PointRequest};
use messages::{Reply, Request, RequestId};
use sim::hosts::Hosts;
use sim::network::NetworkConditions;
use std::collections::BTreeMap;
use store::collection::{KeyRange, Op, RangeQuery, TxnOpResult};
use store::transaction::once::CollectionPart;
use store::{Data, EditResult, LeaseId, Value};

/// How clients run their transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    OneCall,
    WithLog,
    /// They read keys of a collection, and commit with a point.
    InCollection,
}

fn key(i: usize) -> String {
    format!("hot-{i}")
}

fn int(value: Option<&Value>) -> i64 {
    match value.map(Value::decode) {
        Some(Data::Int(i)) => i64::try_from(&i).expect("it is small"),
        _ => 0,
    }
}

fn number(read: &Reply) -> i64 {
    let Reply::Value { value, .. } = read else { panic!("unexpected reply to a read: {read:?}") };
    int(value.as_ref())
}

fn read_items(keys: impl Iterator<Item = usize>) -> Request {
    let ranges = keys.map(|i| Op::Range(RangeQuery::of(KeyRange::one(name(&key(i))))));
    Request::Edit { collection: control(), edit: edit_of(ranges.collect()) }
}

/// The number and the revision of each key that was read.
fn items(read: Reply) -> Vec<(i64, u64)> {
    let Reply::Edited(edited) = read else { panic!("unexpected reply to a read: {read:?}") };
    let Ok(EditResult { txn: Some(txn), .. }) = *edited else { panic!("{edited:?}") };
    let item = |result: &TxnOpResult| {
        let TxnOpResult::Range(range) = result else { panic!("{result:?}") };
        range.items.first().map_or((0, 0), |item| (int(item.value.as_ref()), item.mod_revision))
    };
    txn.results.iter().map(item).collect()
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
    /// The point with which its attempt has reserved keys of the collection.
    reserved: Option<CommitPoint>,
}

impl Client {
    /// The request that follows this reply, or else the first one of an attempt.
    fn next(&mut self, form: Form, reply: Option<Reply>, cached: Option<CommitPoint>, id: u64) -> Request {
        let names = self.keys.iter().map(|i| name(&key(*i)));
        match reply {
            Some(Reply::Transacted(read)) => self.request(false, Some(*read)),
            None if form != Form::InCollection => self.request(form == Form::OneCall, None),
            None if self.conflicts > 0 => {
                Request::Point(Box::new(reserving(names.collect(), self.conflicts)))
            }
            None => read_items(self.keys.iter().copied()),
            Some(Reply::Point { point, .. }) => {
                self.reserved = Some(*point);
                read_items(self.keys.iter().copied())
            }
            Some(read) => {
                let (numbers, revisions): (Vec<_>, Vec<_>) = items(read).into_iter().unzip();
                let puts = self
                    .keys
                    .iter()
                    .zip(numbers)
                    .map(|(i, n)| put_item(&key(*i), Value::int(n + 1), LeaseId::NONE));
                let part = CollectionPart { reads: names.zip(revisions).collect(), ..part(puts.collect()) };
                let commit = once(
                    id,
                    self.reserved.take().or(cached).expect("it has a point"),
                    Vec::new(),
                    Some(part),
                );
                Request::Transact(Box::new(TxRequest { conflicts: self.conflicts, ..commit }))
            }
        }
    }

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

/// Runs clients in a closed loop for two seconds, and checks the sums. `choose` gets a client and the number
/// of a transaction.
fn run(count: usize, form: Form, choose: impl Fn(usize, usize) -> Vec<usize>) -> Vec<Client> {
    let mut h = Hosts::ring(1, 3);
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_millis(1)));
    h.cluster.set_records_check_interval(1024);
    let cached = (form == Form::InCollection).then(|| point(&mut h, PointRequest::new(control(), true)));
    let host = |client: usize| 1 + u16::try_from(client % 3).expect("it is small");
    let mut clients: Vec<_> =
        (0..count).map(|i| Client { keys: choose(i, i), ..Client::default() }).collect();
    let mut open: Vec<(RequestId, usize)> =
        (0..count).map(|i| (h.submit(host(i), clients[i].next(form, None, cached, 0)), i)).collect();
    let (end, mut sums) = (h.cluster.now() + Duration::from_secs(2), BTreeMap::new());
    while !open.is_empty() {
        h.advance_ms(1);
        open.retain_mut(|(id, i)| {
            let (Some(mut reply), client) = (h.take(*id), &mut clients[*i]) else { return true };
            assert!(!matches!(reply, None | Some(Reply::Failed(_))), "{reply:?}");
            if reply.take_if(|reply| is_committed(reply)).is_some() {
                client.keys.iter().for_each(|k| *sums.entry(*k).or_insert(0) += 1);
                if h.cluster.now() >= end {
                    return false;
                }
                (client.commits, client.conflicts) = (client.commits + 1, 0);
                client.keys = choose(*i, *i + client.commits * count);
            } else if reply
                .take_if(|reply| matches!(reply, Reply::Transacted(t) if t.outcome != TxOutcome::Open))
                .is_some()
            {
                (client.aborts, client.conflicts) = (client.aborts + 1, client.conflicts + 1);
                client.conflicts_max = client.conflicts_max.max(client.conflicts);
            }
            *id = h.submit(host(*i), client.next(form, reply, cached, id.0));
            true
        });
    }
    let numbers: Vec<i64> = if form == Form::InCollection {
        items(h.call(1, read_items(sums.keys().copied()))).into_iter().map(|(number, _)| number).collect()
    } else {
        let reply = call(&mut h, 1, one_call(sums.keys().map(|i| get(&key(*i))).collect()));
        let Reply::Transacted(read) = reply else { panic!("{reply:?}") };
        read.results.iter().map(number).collect()
    };
    assert!(numbers.into_iter().eq(sums.into_values()), "each commit adds 1 to its keys");
    clients
}

fn commits_and_aborts(clients: &[Client]) -> (usize, usize) {
    (clients.iter().map(|c| c.commits).sum(), clients.iter().map(|c| c.aborts).sum())
}

#[test]
fn transfers_between_ten_hot_keys_commit_steadily() {
    let (commits, _) = commits_and_aborts(&run(16, Form::OneCall, |_, n| pair(n, 10)));
    assert!(commits >= 400, "only {commits} transfers in 2 s");
}

#[test]
fn clients_that_read_and_then_commit_hot_keys_rarely_conflict_twice() {
    let (commits, aborts) = commits_and_aborts(&run(64, Form::WithLog, |_, n| pair(n, 10)));
    assert!(commits >= 250 && aborts <= commits * 3 / 2, "{commits} commits and {aborts} aborts in 2 s");
}

/// Each reads all ten in one call, and writes them in the next: only one at a time can win.
#[test]
fn clients_that_read_and_write_ten_hot_keys_do_not_starve_each_other() {
    let clients = run(16, Form::WithLog, |_, _| (0..10).collect());
    assert!(clients.iter().all(|client| client.commits >= 3), "{clients:?}");
}

#[test]
fn a_client_that_rewrites_all_keys_commits_beside_transfers() {
    let clients =
        run(9, Form::WithLog, |client, n| if client == 0 { (0..100).collect() } else { pair(n, 100) });
    assert!((1..=3).contains(&clients[0].conflicts_max), "{:?}", clients[0]);
    assert!(clients.iter().all(|client| client.commits >= 3), "{clients:?}");
}

#[test]
fn among_ten_hot_keys_of_a_collection_a_commit_costs_at_most_one_and_a_half_aborts() {
    let (commits, aborts) = commits_and_aborts(&run(64, Form::InCollection, |_, n| pair(n, 10)));
    assert!(commits >= 250 && aborts <= commits * 3 / 2, "{commits} commits and {aborts} aborts in 2 s");
}

#[test]
fn a_client_that_reads_500_keys_of_a_collection_commits_beside_writers() {
    let clients =
        run(9, Form::InCollection, |client, n| if client == 0 { (0..500).collect() } else { pair(n, 500) });
    assert!((1..=3).contains(&clients[0].conflicts_max), "{} conflicts", clients[0].conflicts_max);
    assert!(clients.iter().all(|client| client.commits >= 3), "{clients:?}");
}
