//! Two sites with fixed settings swap roles, by plan and by disaster.

use super::Sites;
use crate::common::launch::{wait, wait_for};
use crate::common::rooted::ROOT_TOKEN;
use client::{Client, Value};
use harness::address::addresses;
use harness::poll::{block_on, ensure};
use harness::process::Node;
use harness::ring::builder::Builder;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

const ACCOUNTS: u32 = 12;
const CLIENTS: usize = 3;

/// Durable nodes that save to one destination, and have the other site's as `--standby-of`.
pub(super) struct Site {
    plan: Builder,
    pub(super) nodes: Vec<Node>,
}

impl Site {
    /// Two sites, of which the first is open.
    pub(super) fn pair<const N: usize>(sites: &Sites, flags: &[&str]) -> [Site; 2] {
        sites.create(&["east", "west"]);
        let pair = [("east", "west"), ("west", "east")].map(|(own, other)| {
            let plan = sites.standby_nodes(&addresses::<N>(), other).seeds(N).flags(flags);
            let plan = plan.flags(&["--data-dir", "data-{ip}", "--backup-to", own]);
            Site { nodes: plan.spawn_nodes().unwrap(), plan }
        });
        wait("the first site is open", || sites.0.root(&pair[0].nodes[0], "open").code == Some(0));
        pair
    }

    pub(super) fn kill(&mut self) {
        self.nodes.drain(..).for_each(|node| node.kill().unwrap());
    }

    pub(super) fn boot(&mut self) {
        self.nodes = self.plan.spawn_nodes().unwrap();
    }

    fn reboot_node(&mut self, index: usize) {
        self.nodes.remove(index).kill().unwrap();
        self.nodes.insert(index, self.plan.spawn_node(index).unwrap());
    }

    fn client(&self, deadline: Duration) -> client::Builder {
        Client::builder(self.nodes.iter().map(Node::endpoint)).token(ROOT_TOKEN).deadline(deadline)
    }

    /// Demands that no node answers a read or a write.
    #[track_caller]
    pub(super) fn assert_closed(&self, sites: &Sites) {
        for node in &self.nodes {
            for line in ["put intruder v --timeout 300ms", "get intruder --timeout 300ms"] {
                let ran = sites.0.root(node, line);
                assert!(![Some(0), Some(3)].contains(&ran.code), "{line}: {ran:?}\n{}", node.log());
            }
        }
    }

    /// Repeats a command until it succeeds, and returns its output.
    #[track_caller]
    pub(super) fn insist(&self, sites: &Sites, line: &str) -> String {
        wait_for(line, || {
            let ran = sites.0.root(&self.nodes[0], line);
            ensure(ran.code == Some(0), || format!("{ran:?}\n{}", self.nodes[0].log())).map(|()| ran.out)
        })
    }
}

/// Transfers between accounts in several partitions. Each leaves a receipt in a collection.
#[derive(Default)]
struct Bank {
    next: AtomicU32,
    acknowledged: Mutex<Vec<u32>>,
    is_paused: AtomicBool,
}

/// The two accounts of a transfer.
fn accounts_of(transfer: u32) -> [u32; 2] {
    [transfer % ACCOUNTS, (transfer + 1 + transfer / ACCOUNTS % (ACCOUNTS - 1)) % ACCOUNTS]
}

impl Bank {
    async fn transfer(&self, kv: &Client) {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let done = kv.transaction(|tx| async move {
            for (account, amount) in accounts_of(number).into_iter().zip([-1, 1]) {
                tx.add_on_number(&format!("account/{account}"), &Value::int(amount)).await?;
            }
            tx.collection("receipts").put(&number.to_string(), &Value::int(1)).await
        });
        if done.await.is_ok() {
            self.acknowledged.lock().unwrap().push(number);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    /// Keeps transferring at a site during `work`, whether that site serves or not.
    fn during<T>(&self, site: client::Builder, work: impl FnOnce() -> T) -> T {
        self.is_paused.store(false, Ordering::Relaxed);
        std::thread::scope(|scope| {
            let _pauses = super::faults::SetOnDrop(&self.is_paused);
            for site in vec![site; CLIENTS] {
                scope.spawn(|| {
                    block_on(async {
                        let kv = site.connect().await.unwrap();
                        while !self.is_paused.load(Ordering::Relaxed) {
                            self.transfer(&kv).await;
                        }
                    });
                });
            }
            work()
        })
    }

    fn count(&self) -> usize {
        self.acknowledged.lock().unwrap().len()
    }

    fn wait_for_more(&self) {
        let before = self.count();
        wait("transfers are acknowledged", || self.count() > before + 10);
    }

    /// Demands that the balances follow from the receipts, and that the first `kept` acknowledged transfers
    /// have one. It forgets the others that were lost.
    #[track_caller]
    fn audit(&self, sites: &Sites, site: &Site, kept: usize) {
        let receipts = site.insist(sites, "ls --collection receipts");
        let receipts: Vec<u32> = receipts.lines().map(|line| line.parse().unwrap()).collect();
        let mut acknowledged = self.acknowledged.lock().unwrap();
        let lost = Vec::from_iter(acknowledged[..kept].iter().filter(|number| !receipts.contains(number)));
        assert!(lost.is_empty(), "the transfers {lost:?} are lost");
        acknowledged.retain(|number| receipts.contains(number));
        for account in 0..ACCOUNTS {
            let count =
                |side: usize| receipts.iter().filter(|number| accounts_of(**number)[side] == account).count();
            let balance = count(1).cast_signed() - count(0).cast_signed();
            assert_eq!(site.insist(sites, &format!("get account/{account}")), balance.to_string());
        }
    }
}

fn swap_roles(plans: &[bool]) {
    let (sites, bank) = (Sites::new(), Bank::default());
    let [mut old, mut new] = Site::pair::<3>(&sites, &["--backup-every", "1s"]);
    (0..ACCOUNTS).for_each(|account| _ = old.insist(&sites, &format!("incr account/{account} 0")));
    for (swap, is_planned) in plans.iter().enumerate() {
        println!("swap {swap}, planned: {is_planned}");
        sites.0.wait_healthy(ROOT_TOKEN, &old.nodes);
        let saved = bank.during(old.client(Duration::from_secs(2)), || {
            bank.wait_for_more();
            old.reboot_node(swap % 3);
            new.reboot_node((swap + 1) % 3);
            bank.wait_for_more();
            let saved = bank.count();
            sites.wait_current(&new.nodes[0]);
            if *is_planned {
                old.insist(&sites, "demote --yes");
            } else {
                old.kill();
            }
            if *is_planned && swap % 2 == 0 {
                old.kill();
                old.boot();
            }
            let promoted = new.insist(&sites, "promote --yes");
            assert_eq!(promoted.contains("nothing was lost"), *is_planned, "{promoted}");
            saved
        });
        bank.audit(&sites, &new, if *is_planned { bank.count() } else { saved });
        if !is_planned {
            old.boot();
            wait("the old site finds its successor", || {
                old.assert_closed(&sites);
                sites.status(&old.nodes[0])["findings"].to_string().contains("replaces it")
            });
            old.insist(&sites, "demote --yes");
        }
        old.assert_closed(&sites);
        core::mem::swap(&mut old, &mut new);
    }
    sites.wait_current(&new.nodes[0]);
    [old, new].iter().for_each(|site| sites.0.wait_healthy(ROOT_TOKEN, &site.nodes));
    for destination in ["east", "west"] {
        assert_eq!(sites.files(destination, ".forked"), [""; 0]);
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn two_sites_swap_roles_by_plan_and_back_after_a_disaster() {
    swap_roles(&[true, false]);
}

#[test]
#[ignore = "slow"]
fn two_sites_swap_roles_ten_times_under_transfers() {
    swap_roles(&[true, true, false, true, false, false, true, false, true, true]);
}
