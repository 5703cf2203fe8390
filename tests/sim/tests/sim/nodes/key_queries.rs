//! Queries of plain keys beside transactions.

use messages::api::{TxOutcome, TxRequest};
use messages::keys::{KeyInfo, KeyQuery};
use messages::scan::{Scan, Shows};
use messages::tx::Step;
use messages::{Reply, Request};
use ring::PartitionId;
use sim::hosts::{Hosts, PARTITIONS};
use std::assert_matches;
use store::collection::PageBudget;
use store::{Change, Condition, Key, Value};

/// The keys of all partitions, which are asked at the same instant.
fn list(h: &mut Hosts, host: u16, prefix: &str) -> Vec<KeyInfo> {
    let (prefix, budget) = (Key::new(prefix.as_bytes()), PageBudget { keys_max: 100, bytes_max: 1 << 20 });
    let page =
        |id| KeyQuery::Page { partition: PartitionId(id), prefix: prefix.clone(), after: None, budget };
    let requests: Vec<_> =
        (0..PARTITIONS).map(|id| h.submit(host, Request::Keys(Box::new(page(id))))).collect();
    let keys = |id| match h.reply(id) {
        Some(Reply::Keys(page)) => page.keys,
        other => panic!("a query was answered {other:?}"),
    };
    requests.into_iter().flat_map(keys).collect()
}

#[test]
fn the_keys_of_an_acknowledged_transaction_are_listed_and_counted_while_they_are_still_locked() {
    let (mut h, mut only_locked, mut uncertain) = (Hosts::ring(1, 5), 0, 0);
    // The coordinator's messages, which release the locks, take longer than those of the listing.
    for other in 2..=5 {
        h.delay(&[1, other], core::time::Duration::from_millis(8));
    }
    for round in 0..40 {
        let change = Some(Change::Put { value: Value::int(1), condition: Condition::Always });
        let step = |n| Step { key: Key::new(format!("{round}/{n}").as_bytes()), change: change.clone() };
        let request = TxRequest { steps: (0..6).map(step).collect(), commit: true, ..TxRequest::default() };
        let id = h.submit(1, Request::Transact(Box::new(request)));
        assert_matches!(h.reply(id), Some(Reply::Transacted(done)) if matches!(done.outcome, TxOutcome::Committed(_)));
        let count = Scan { shows: Shows::Count, ..super::sweeps::of_prefix(&format!("{round}/")) };
        let count = h.submit(2, Request::ScanKeys(Box::new(count)));
        let keys = list(&mut h, 2, &format!("{round}/"));
        assert_eq!(keys.len(), 6, "{keys:?}");
        only_locked += keys.iter().filter(|key| key.is_locked && key.version == 0).count();
        let Some(Reply::Swept(swept)) = h.reply(count) else { panic!("the count has failed") };
        if swept.missing.is_empty() {
            assert_eq!(swept.page.count + ring::to_u64(swept.page.found.len()), 6, "{swept:?}");
            uncertain += swept.page.found.len();
        }
    }
    assert!(only_locked > 0, "no listing overtook the release of a lock");
    assert!(uncertain > 0, "no count overtook the release of a lock");
}
