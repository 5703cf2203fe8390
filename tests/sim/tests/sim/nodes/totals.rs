//! A bank of a thousand accounts in a ring of five: three clients repeatedly sum all accounts while 29 move
//! money. Neither side starves the other, and every total is exact.

use core::time::Duration;
use dht::DhtNode;
use messages::api::{TxOutcome, TxRequest};
use messages::tx::Step;
use messages::{Reply, Request, RequestId};
use num_bigint::BigInt;
use ring::NodeId;
use sim::cluster::{Cluster, SimTimer};
use sim::network::NetworkConditions;
use sim::rng::{RngStream, SimRng};
use sim::{Profile, Scenario, Settings};
use std::collections::BTreeMap;
use store::{Change, Data, Key, Value};

const ACCOUNTS: u64 = 1000;
const TRANSFER_CLIENTS: usize = 29;
const AUDITORS: usize = 3;

fn account(i: u64) -> Key {
    Key::new(format!("account-{i}").as_bytes())
}

fn add(i: u64, by: i64) -> Step {
    Step { key: account(i), change: Some(Change::AddOnNumber { by: Value::int(by) }) }
}

struct Bank {
    cluster: Cluster<DhtNode>,
    nodes: Vec<NodeId>,
    draw: SimRng,
    open: BTreeMap<RequestId, usize>,
    transfers: usize,
    totals: usize,
    refused: usize,
}

impl Bank {
    fn new() -> Bank {
        let mut s = Settings::draw(1, Profile::Steady, Scenario::Transactions, 5, 0);
        s.config = dht::Config { partitions: 64, ..dht::Config::default() };
        let cluster = Cluster::new(&s, false);
        let draw = SimRng::new(1, RngStream::Transactions);
        let (nodes, open) = (Vec::new(), BTreeMap::new());
        let mut bank = Bank { cluster, nodes, draw, open, transfers: 0, totals: 0, refused: 0 };
        for host in 1..=5 {
            let node = bank.cluster.start(host, &[1], host == 1).expect("no invariant is violated");
            bank.nodes.push(node);
            bank.pass(Duration::from_secs(1), false);
        }
        bank.pass(Duration::from_secs(3), false);
        bank.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_millis(1)));
        bank
    }

    /// The next transaction of a client.
    fn begin(&mut self, client: usize) {
        let steps = if client < TRANSFER_CLIENTS {
            let from = self.draw.below(ACCOUNTS);
            let to = (from + 1 + self.draw.below(ACCOUNTS - 1)) % ACCOUNTS;
            vec![add(from, -1), add(to, 1)]
        } else {
            (0..ACCOUNTS).map(|i| Step { key: account(i), change: None }).collect()
        };
        let request = TxRequest { steps, commit: true, ..TxRequest::default() };
        let node = self.nodes[client % self.nodes.len()];
        let id = self.cluster.request(node, Request::Transact(Box::new(request)));
        self.open.insert(id.expect("no invariant is violated"), client);
    }

    fn complete(&mut self, client: usize, reply: Option<Reply>) {
        match reply {
            Some(Reply::Transacted(t)) if matches!(t.outcome, TxOutcome::Committed(_)) => {
                if client < TRANSFER_CLIENTS {
                    self.transfers += 1;
                    return;
                }
                let mut total = BigInt::ZERO;
                for r in &t.results {
                    let Reply::Value { value, .. } = r else { panic!("unexpected reply to a read: {r:?}") };
                    if let Some(Data::Int(i)) = value.as_ref().map(Value::decode) {
                        total += i;
                    }
                }
                assert_eq!(total, BigInt::ZERO, "money was made or lost");
                self.totals += 1;
            }
            _ => self.refused += 1,
        }
    }

    fn pass(&mut self, time: Duration, keeps_issuing: bool) {
        let end = self.cluster.now() + time;
        self.cluster.schedule(time, SimTimer::Poll);
        while self.cluster.now() < end {
            self.cluster.step().expect("no invariant is violated");
            while let Some(done) = self.cluster.poll_completion() {
                let Some(client) = self.open.remove(&done.id) else { continue };
                self.complete(client, done.reply);
                if keeps_issuing {
                    self.begin(client);
                }
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn totals_commit_steadily_while_money_moves() {
    let mut bank = Bank::new();
    (0..TRANSFER_CLIENTS + AUDITORS).for_each(|client| bank.begin(client));
    bank.pass(Duration::from_secs(12), true);
    let (transfers, totals) = (bank.transfers, bank.totals);
    println!("in 12 s: {transfers} transfers, {totals} totals, {} refused", bank.refused);
    assert!(totals >= 12, "only {totals} totals, beside {transfers} transfers");
    assert!(transfers >= 800, "only {transfers} transfers, beside {totals} totals");
    bank.pass(Duration::from_secs(3), false);
    assert!(bank.open.is_empty() && bank.cluster.unfinished().is_none(), "a lock or transaction is left");
}
