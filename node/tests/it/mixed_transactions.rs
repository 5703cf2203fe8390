//! Transactions of the Rust client and of `kvnode txn` that use a collection, a lock or a lease, and their
//! commits with a point.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::faulty::{Fault, FaultyNode};
use crate::common::launch;
use client::{Client, Condition, Entry, Error, Operation, Patch, Span, Transaction, Value, v1};
use messages::api::{TxOutcome, TxRequest, TxResponse};
use messages::commit::{OnceCommit, PointRequest};
use messages::{Failure, Reply, Request};
use parking_lot::Mutex;
use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const TTL: Duration = Duration::from_mins(10);

/// The requests that have reached a node.
#[derive(Clone, Default)]
struct Seen(Arc<Mutex<Vec<Request>>>);

impl Seen {
    /// Records the requests of `node`, and gives each sending of a commit with a point the next of the
    /// `faults`.
    fn at(node: &FaultyNode, faults: impl IntoIterator<Item = Fault>) -> Seen {
        let (seen, mut faults) = (Seen::default(), Vec::from_iter(faults).into_iter());
        let recorded = seen.clone();
        node.inject(move |request| {
            recorded.0.lock().push(request.clone());
            if matches!(request, Request::Transact(call) if call.once.is_some()) {
                faults.next()
            } else {
                None
            }
        });
        seen
    }

    fn calls(&self) -> Vec<TxRequest> {
        let call = |r: &Request| if let Request::Transact(call) = r { Some((**call).clone()) } else { None };
        self.0.lock().iter().filter_map(call).collect()
    }

    fn commits(&self) -> Vec<OnceCommit> {
        self.calls().into_iter().filter_map(|call| Some(*call.once?)).collect()
    }

    fn points(&self) -> Vec<PointRequest> {
        let point = |r: &Request| if let Request::Point(point) = r { Some((**point).clone()) } else { None };
        self.0.lock().iter().filter_map(point).collect()
    }
}

/// Counts the runs of a closure.
#[derive(Default)]
struct Runs(AtomicU32);

impl Runs {
    /// Counts a run, and returns whether it is the first.
    fn begin(&self) -> bool {
        self.0.fetch_add(1, Ordering::SeqCst) == 0
    }

    fn count(&self) -> u32 {
        self.0.load(Ordering::SeqCst)
    }
}

async fn connect(node: FaultyNode) -> (FaultyNode, Client) {
    let builder = Client::builder([node.addr.to_string()]).deadline(Duration::from_mins(1));
    (node, builder.connect().await.unwrap())
}

async fn start() -> (FaultyNode, Client) {
    connect(FaultyNode::start().await).await
}

fn int(n: i64) -> Value {
    Value::int(n)
}

fn json(text: &str) -> Value {
    formats::json::parse(text).unwrap()
}

fn number(entry: Option<Entry>) -> i64 {
    entry.map_or(0, |e| formats::json::to_json(&e.value.decode()).as_i64().unwrap())
}

fn code<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    result.unwrap_err().detail().unwrap().code.clone()
}

fn failing(failure: Failure) -> Fault {
    Fault::Reply(Reply::Failed(failure))
}

fn lost_request() -> Fault {
    failing(Failure::Unknown { waited: Duration::ZERO })
}

/// The numbers at the key "n" among the plain keys and in the collection "c".
async fn both(kv: &Client) -> [i64; 2] {
    [number(kv.get("n").await.unwrap()), number(kv.keys(Some("c")).get("n").await.unwrap())]
}

fn add() -> Operation {
    Operation::add_on_number("n", &int(1))
}

fn add_to_both() -> [Operation; 2] {
    [add(), add().in_collection("c")]
}

async fn add_in_closure(tx: Transaction) -> Result<(), Error> {
    tx.add_on_number("n", &int(1)).await.map(drop)
}

async fn add_to_both_in_closure(tx: Transaction) -> Result<(), Error> {
    add_in_closure(tx.collection("c")).await?;
    add_in_closure(tx).await
}

async fn revoke(kv: &Client, lease: i64) {
    kv.revoke_lease(v1::RevokeRequest { collection: "c".into(), lease }).await.unwrap();
}

async fn leases(kv: &Client) -> usize {
    kv.leases(v1::LeasesRequest { collection: "c".into(), lease: 0, ..Default::default() })
        .await
        .unwrap()
        .leases
        .len()
}

#[tokio::test]
async fn both_kinds_of_keys_change_together_or_not_at_all() {
    let (_node, kv) = start().await;
    kv.transaction(add_to_both_in_closure).await.unwrap();
    let operations = [
        Operation::add_on_number("n", &int(10)).in_collection("c"),
        add(),
        Operation::get("n").in_collection("c"),
    ];
    let answers = kv.commit(&operations).await.unwrap().unwrap();
    assert_eq!(Vec::from_iter(answers.into_iter().map(|a| a.unwrap().value.unwrap())), [11, 2, 11].map(int));

    let absent = Operation::put("n", &int(0), Condition::Absent);
    for operations in [[add(), absent.clone().in_collection("c")], [add().in_collection("c"), absent]] {
        assert_eq!(code(kv.commit(&operations).await), "KV-CON-001");
        assert_eq!(code(kv.prepare_and_commit(&operations).await), "KV-CON-001");
        let operations = &operations;
        let ignored = kv.transaction(|tx| async move { tx.run(operations).await }).await;
        assert_matches!(ignored, Err(Error::Rejected(_)));
        assert_eq!(code(ignored), "KV-TX-004");
    }
    assert_eq!(both(&kv).await, [2, 11]);
}

#[tokio::test(flavor = "multi_thread")]
async fn contending_mixed_transactions_apply_once_and_read_one_state() {
    let (_node, kv) = start().await;
    let mut tasks = tokio::task::JoinSet::new();
    for kv in vec![kv.clone(); 8] {
        tasks.spawn(async move {
            kv.transaction(add_to_both_in_closure).await.unwrap();
            kv.commit(&add_to_both()).await.unwrap();
            let difference = kv.transaction(|tx| async move {
                Ok(number(tx.get("n").await?) - number(tx.collection("c").get("n").await?))
            });
            difference.await.unwrap()
        });
    }
    assert_eq!(tasks.join_all().await, [0; 8]);
    assert_eq!(both(&kv).await, [16, 16]);
}

#[tokio::test]
async fn neither_a_result_nor_an_error_comes_from_reads_that_never_held_together() {
    let (_node, kv) = &start().await;
    for (fails, writes) in [(false, false), (true, false), (true, true)] {
        let (runs, differences) = (&Runs::default(), &Mutex::new(Vec::new()));
        let result = kv.transaction(|tx| async move {
            let plain = number(tx.get("n").await?);
            if runs.begin() {
                kv.commit(&add_to_both()).await?;
            }
            let item = number(tx.collection("c").get("n").await?);
            differences.lock().push(item - plain);
            if writes {
                tx.put("never", &int(1)).await?;
            }
            if fails { tx.collection("c").set_ttl("missing", None).await } else { Ok(()) }
        });
        assert_eq!(matches!(result.await, Err(Error::NotFound(_))), fails);
        assert_eq!(*differences.lock(), [1, 0]);
    }
    assert_eq!(kv.get("never").await.unwrap(), None);
}

#[tokio::test]
async fn a_lost_lock_leadership_or_lease_denies_the_commit_without_a_retry() {
    let (_node, kv) = &start().await;
    let c = kv.collection("c");
    let (lock, lease, id) =
        (c.lock("l", TTL).await.unwrap(), c.lease(TTL).await.unwrap(), c.grant(TTL).await.unwrap());
    let leadership = c.campaign("e", &int(0), TTL).await.unwrap();
    let all = kv.holding(&lock).holding(&leadership).holding(&lease).holding(id);
    all.transaction(add_in_closure).await.unwrap();
    all.commit(&add_to_both()).await.unwrap();
    c.holding(id).transaction(add_in_closure).await.unwrap();
    assert_eq!(code(kv.holding(id).commit(&[add()]).await), "KV-REQ-001");

    for (fenced, lease, expected) in [
        (kv.holding(&lock), lock.lease().id(), "KV-CON-002"),
        (c.holding(&leadership), leadership.lease().id(), "KV-CON-002"),
        (kv.holding(&lease), lease.id(), "KV-COL-003"),
        (kv.holding(c.lease_by_id(id)), id, "KV-COL-003"),
    ] {
        let runs = &Runs::default();
        let deposed = fenced.transaction(|tx| async move {
            runs.begin();
            add_in_closure(tx).await?;
            revoke(kv, lease).await;
            Ok(())
        });
        assert_eq!((code(deposed.await).as_str(), runs.count()), (expected, 1));
        assert_eq!(code(fenced.commit(&add_to_both()).await), expected);
        assert_eq!(code(fenced.commit(&[Operation::get("n")]).await), expected);
    }
    assert_eq!(both(kv).await, [2, 2]);
}

#[tokio::test]
async fn a_second_collection_is_refused_before_anything_is_sent() {
    let (node, kv) = start().await;
    let lock = kv.collection("locks").lock("leader", TTL).await.unwrap();
    let (seen, leased) =
        (Seen::at(&node, []), Operation::put_with("n", &int(1), Condition::Always, lock.lease()));
    let ignored = kv.transaction(|tx| async move {
        tx.collection("c").put("n", &int(1)).await?;
        assert!(tx.collection("d").put("n", &int(1)).await.is_err());
        Ok(())
    });
    for (result, fix) in [
        (ignored.await, r#"tx.collection("c")"#),
        (
            kv.commit(&[add(), add().in_collection("c"), add().in_collection("d")]).await.map(drop),
            r#"tx.collection("c")"#,
        ),
        (kv.holding(&lock).transaction(add_to_both_in_closure).await, r#"kv.collection("c").lock("leader""#),
        (
            kv.collection("c").holding(&lock).transaction(add_in_closure).await,
            r#"kv.collection("c").lock("leader""#,
        ),
        (
            kv.collection("c").commit(std::slice::from_ref(&leased)).await.map(drop),
            r#"kv.collection("c").lease("#,
        ),
        (kv.commit(&[leased]).await.map(drop), "put_for"),
        (kv.batch(&add_to_both()).await.map(drop), "Client::commit"),
    ] {
        let Err(Error::Rejected(detail)) = result else { panic!("{fix}: {result:?}") };
        assert!(detail.code == "KV-REQ-001" && detail.fix.contains(fix), "{detail:?}");
    }
    assert!(seen.calls().is_empty() && seen.points().is_empty());
    assert_eq!(both(&kv).await, [0, 0]);
}

#[tokio::test]
async fn a_collection_is_read_at_one_revision_and_again_after_a_compaction() {
    let (node, kv) = &start().await;
    let (c, seen) = (&kv.collection("c"), Seen::at(node, []));
    let set = |n| ["a", "b"].map(|key| Operation::put(key, &int(n), Condition::Always));
    for (compacts, expected) in [(false, ([1, 1], 1)), (true, ([2, 2], 2))] {
        c.commit(&set(1)).await.unwrap();
        let runs = &Runs::default();
        let read = c.transaction(|tx| async move {
            let a = number(tx.get("a").await?);
            if runs.begin() {
                let revision = c.commit(&set(2)).await?.unwrap().remove(0)?.version;
                if compacts {
                    c.compact(revision).await?;
                }
            }
            Ok([a, number(tx.get("b").await?)])
        });
        assert_eq!((read.await.unwrap(), runs.count()), expected);
    }
    assert_eq!(seen.commits().len(), 4, "the readers commit nothing");
}

#[tokio::test]
async fn more_keys_of_a_collection_than_fit_in_one_call_are_read() {
    let (_node, kv) = start().await;
    let (c, keys) = (kv.keys(Some("c")), Vec::from_iter((0..1100).map(|n| n.to_string())));
    c.commit(&[7, 1099].map(|n| Operation::put(&n.to_string(), &int(n), Condition::Always))).await.unwrap();
    let read = Vec::from_iter(c.get_many(&keys).await.unwrap().into_iter().map(number));
    assert_eq!((read.len(), read[7], read[1099], read.iter().sum::<i64>()), (1100, 7, 1099, 1106));

    // Together these exceed the 64 MiB of a response.
    let (large, keys) = (Value::bytes(&vec![7; 1_000_000]), &keys[..70]);
    for key in keys {
        c.put(key, large.clone(), Condition::Always, None).await.unwrap();
    }
    let read = c.get_many(keys).await.unwrap();
    assert_eq!(read.into_iter().flatten().filter(|entry| entry.value == large).count(), 70);
}

#[tokio::test]
async fn a_call_computes_in_a_collection_what_its_partition_would() {
    let (_node, kv) = start().await;
    let c = kv.collection("c");
    let test = Patch::Operations(json(r#"[{"op": "test", "path": "/x", "value": 2}]"#));
    let operations = [
        Operation::get("k"),
        Operation::delete("k", Condition::Always),
        Operation::delete("k", Condition::Version(1 << 40)),
        Operation::put("k", &int(5), Condition::Absent),
        Operation::put("k", &int(5), Condition::Always).keeping_ttl(),
        Operation::put_for("k", &int(5), Condition::Always, TTL),
        Operation::set_ttl("k", None, Condition::Always),
        Operation::test_and_set("k", &Value::bytes(b"text"), &int(5)),
        Operation::add_on_number("k", &int(2)),
        Operation::add_del_on_list("k", &[int(1)], &[int(2)]),
        Operation::patch("k", &Patch::Merge(json(r#"{"y": 1}"#)), Condition::Always),
        Operation::patch("k", &test, Condition::Always),
    ];
    let lease = c.grant(TTL).await.unwrap();
    for before in [None, Some("1"), Some(r#""text""#), Some("[2]"), Some(r#"{"x": 1}"#)] {
        for operation in operations.chunks(1) {
            let mut outcomes = Vec::new();
            for is_computed in [false, true] {
                let reset = before.map_or(Operation::delete("k", Condition::Always), |text| {
                    Operation::put_with("k", &json(text), Condition::Always, lease)
                });
                c.commit(&[reset]).await.unwrap();
                let answer = if is_computed {
                    c.transaction(|tx| async move { tx.run(operation).await?.remove(0) }).await
                } else {
                    c.commit(operation).await.and_then(|answers| answers.unwrap().remove(0))
                };
                let answer = answer.map(|a| (a.value, a.existed));
                let answer =
                    answer.map_err(|e| (std::mem::discriminant(&e), e.detail().unwrap().code.clone()));
                let after =
                    c.get("k").await.unwrap().map(|item| (item.value, item.lease == lease, item.lease == 0));
                outcomes.push((answer, after));
            }
            assert_eq!(outcomes[0], outcomes[1], "{operation:?} on {before:?}");
        }
    }
}

#[tokio::test]
async fn a_key_of_a_collection_can_be_written_several_times() {
    let (_node, kv) = start().await;
    let c = kv.collection("c");
    let lease = &c.lease(TTL).await.unwrap();
    c.commit(&[Operation::put_with("freed", &int(1), Condition::Always, lease)]).await.unwrap();
    let written = c.transaction(|tx| async move {
        tx.put_with("doc", &json(r#"{"x": 1}"#), lease).await?;
        tx.patch("doc", &Patch::Merge(json(r#"{"y": 2}"#))).await?;
        assert!(tx.delete("freed").await? && !tx.delete("freed").await?);
        tx.put_keeping_ttl("freed", &int(2)).await?;
        tx.get("doc").await
    });
    let document = json(r#"{"x": 1, "y": 2}"#);
    assert_eq!(written.await.unwrap(), Some(Entry { value: document.clone(), version: 0 }));
    let stored =
        c.list(Span::all()).await.unwrap().items.into_iter().map(|item| (item.value.unwrap(), item.lease));
    assert_eq!(Vec::from_iter(stored), [(document, lease.id()), (int(2), 0)]);
    let sums = c.commit(&[add(), add()]).await.unwrap().unwrap();
    assert_eq!(Vec::from_iter(sums.into_iter().map(|a| a.unwrap().value.unwrap())), [int(1), int(2)]);
    assert_eq!(both(&kv).await, [0, 2]);
}

#[tokio::test]
async fn a_closure_can_update_as_many_keys_as_an_edit() {
    let (_node, kv) = start().await;
    let additions = &Vec::from_iter((0..1000).map(|n| Operation::add_on_number(&n.to_string(), &int(1))));
    let c = kv.collection("c");
    for _ in 0..2 {
        c.transaction(|tx| async move { tx.run(additions).await }).await.unwrap();
    }
    assert_eq!(number(c.get_many(["999"]).await.unwrap().remove(0)), 2);
}

#[tokio::test]
async fn only_a_lease_for_a_ttl_ends_with_its_keys() {
    let (_node, kv) = start().await;
    let (c, keys) = (kv.collection("c"), kv.keys(Some("c")));
    keys.put("session", int(1), Condition::Always, Some(TTL)).await.unwrap();
    keys.set_ttl("session", Some(TTL), Condition::Always).await.unwrap();
    keys.transaction(|tx| async move { tx.set_ttl("session", Some(TTL)).await }).await.unwrap();
    assert_eq!(
        code(c.commit(&[Operation::put_for("session", &int(1), Condition::Absent, TTL)]).await),
        "KV-CON-001"
    );
    assert_eq!(leases(&kv).await, 1);

    let (granted, renewed) = (c.grant(TTL).await.unwrap(), c.lease(TTL).await.unwrap());
    for lease in [granted, renewed.id()] {
        c.commit(&[Operation::put_with("session", &int(1), Condition::Always, lease)]).await.unwrap();
    }
    c.delete(Span::all()).await.unwrap();
    assert_eq!(leases(&kv).await, 2);
}

#[tokio::test]
async fn a_ttl_takes_no_entry_of_its_own_and_no_failure_takes_its_lease_away() {
    let (node, kv) = &start().await;
    let (keys, seen) = (kv.keys(Some("c")), Seen::at(node, [Fault::LoseReply, failing(Failure::PointUnfit)]));
    keys.put("single", int(1), Condition::Always, Some(TTL)).await.unwrap();
    kv.collection("c").edit(client::Edit::new().put_for("edited", &int(1), TTL)).await.unwrap();
    let both_kinds = kv.transaction(|tx| async move {
        tx.put("n", &int(1)).await?;
        tx.collection("c").put_for("n", &int(1), TTL).await
    });
    both_kinds.await.unwrap();
    let is_on_lease = |r: &&Request| matches!(r, Request::Edit { edit, .. } if edit.txn().is_none());
    let on_leases = seen.0.lock().iter().filter(is_on_lease).count();
    assert_eq!((on_leases, seen.commits().len()), (0, 3));
    assert_eq!((both(kv).await, leases(kv).await), ([1, 1], 3));

    keys.put("brief", int(1), Condition::Always, Some(Duration::from_millis(1))).await.unwrap();
    launch::eventually("the key expires", async || keys.get("brief").await.unwrap().is_none()).await;
}

#[tokio::test]
async fn a_lease_id_that_is_in_use_is_replaced() {
    let (node, kv) = &start().await;
    let mut has_collided = [false; 2];
    node.inject(move |request| {
        let (kind, edit) = if let Request::Edit { edit, .. } = request {
            (0, edit)
        } else if let Request::Transact(call) = request {
            (1, call.collection()?.edit.as_ref()?)
        } else {
            return None;
        };
        let (lease, ttl_s) = edit.granted_leases().next()?;
        let grant = Request::Edit {
            collection: store::Key::new(b"c"),
            edit: store::CollectionEdit::Grant { lease, ttl_s },
        };
        (!std::mem::replace(&mut has_collided[kind], true)).then_some(Fault::After(grant))
    });
    kv.keys(Some("c")).put("a", int(1), Condition::Always, Some(TTL)).await.unwrap();
    kv.collection("c").commit(&[Operation::put_for("b", &int(1), Condition::Always, TTL)]).await.unwrap();
    assert_eq!((kv.collection("c").list(Span::all()).await.unwrap().count, leases(kv).await), (2, 4));
}

#[tokio::test]
async fn a_call_in_a_collection_reads_only_its_own_keys() {
    let (node, kv) = &start().await;
    let seen = Seen::at(node, []);
    let c = kv.collection("c");
    let written = c.transaction(|tx| async move {
        for n in 0..50 {
            tx.put(&n.to_string(), &int(number(tx.get(&n.to_string()).await?) + 1)).await?;
            tx.add_on_number("n", &int(1)).await?;
        }
        Ok(())
    });
    written.await.unwrap();
    let keys_read =
        |r: &Request| if let Request::Edit { edit, .. } = r { edit.txn().unwrap().success.len() } else { 0 };
    assert_eq!(seen.0.lock().iter().map(keys_read).sum::<usize>(), 51);
    assert_eq!(both(kv).await, [0, 50]);
}

#[tokio::test]
async fn a_retry_reserves_the_keys_that_it_has_read_and_always_releases_them() {
    let (node, kv) = &start().await;
    let c = &kv.collection("c");
    for retry_writes in [true, false] {
        let (runs, seen) = (&Runs::default(), Seen::at(node, []));
        let retried = c.transaction(|tx| async move {
            let (is_first, n) = (runs.begin(), number(tx.get("n").await?));
            tx.get("other").await?;
            if is_first {
                c.add_on_number("n", &int(1)).await?;
            }
            if is_first || retry_writes { tx.put("n", &int(n + 1)).await } else { Ok(()) }
        });
        retried.await.unwrap();
        let reserving = seen.points().pop().unwrap();
        assert_eq!(
            (reserving.conflicts, reserving.reserved_keys),
            (1, [&b"n"[..], b"other"].map(store::Key::new).to_vec())
        );
        let [denied, last] = seen.commits().try_into().unwrap();
        assert!(denied.id != last.id && last.point.unwrap().started_us.is_some());
        assert_eq!(last.collection.is_some(), retry_writes);
    }
    assert_eq!(both(kv).await, [0, 3]);
}

#[tokio::test]
async fn a_point_is_read_only_for_a_first_or_a_large_commit() {
    let (node, kv) = start().await;
    let seen = Seen::at(&node, []);
    kv.transaction(add_in_closure).await.unwrap();
    assert!(seen.points().is_empty() && seen.commits()[0].point.is_none(), "the log stands for it");
    for _ in 0..3 {
        kv.commit(&add_to_both()).await.unwrap();
    }
    assert_eq!(seen.points().len(), 1);
    let large = &Value::bytes(&vec![7; 300_000]);
    kv.transaction(|tx| async move { tx.put("large", large).await }).await.unwrap();
    kv.collection("c").commit(&[Operation::put("large", large, Condition::Always)]).await.unwrap();
    assert_eq!(
        Vec::from_iter(seen.points().iter().map(|point| point.commit_bytes > 300_000)),
        [false, true, true]
    );
}

#[tokio::test]
async fn a_commit_without_a_response_is_sent_again_unchanged_and_applied_once() {
    let (node, kv) = &start().await;
    for first in [|| Fault::LoseReply, lost_request] {
        for kind in 0..4 {
            // After an unknown outcome, no refusal is final.
            let (seen, runs) = (Seen::at(node, [first(), failing(Failure::PointUnfit)]), &Runs::default());
            let body = |tx| async move {
                runs.begin();
                if kind == 2 { add_to_both_in_closure(tx).await } else { add_in_closure(tx).await }
            };
            match kind {
                0 | 2 => kv.transaction(body).await.unwrap(),
                1 => kv.collection("c").transaction(body).await.unwrap(),
                _ => drop(kv.commit(&add_to_both()).await.unwrap()),
            }
            let sendings = Vec::from_iter(seen.calls().into_iter().filter(|call| call.commit));
            assert!(sendings.len() == 3 && sendings.iter().all(|call| *call == sendings[0]), "{sendings:?}");
            assert!(runs.count() <= 1);
        }
    }
    assert_eq!(both(kv).await, [6, 6]);
}

#[tokio::test]
async fn only_a_denial_makes_the_closure_run_again() {
    let (node, kv) = &start().await;
    let denial = || Fault::Reply(TxResponse::ended(TxOutcome::Conflict(Vec::new())).into());
    for (faults, expected, expected_runs) in [
        (vec![failing(Failure::PointUnfit)], Some(client::Outcome::NotDone), 1),
        (vec![failing(Failure::Stalled)], None, 1),
        (vec![lost_request(), denial()], None, 2),
    ] {
        let (_seen, runs) = (Seen::at(node, faults), &Runs::default());
        let result = kv.transaction(|tx| async move {
            runs.begin();
            // A validation after the refusal would find this change.
            tx.get_many(["x", "y"]).await?;
            if expected.is_some() {
                kv.add_on_number("x", int(1)).await?;
            }
            add_to_both_in_closure(tx).await
        });
        assert_eq!((result.await.err().map(|e| e.outcome()), runs.count()), (expected, expected_runs));
    }
    assert_eq!(both(kv).await, [2, 2]);

    let seen = Seen::at(node, std::iter::repeat_with(lost_request).take(1000));
    let impatient = Client::builder([node.addr.to_string()]).deadline(Duration::from_secs(2));
    let result = impatient.connect().await.unwrap().commit(&add_to_both()).await;
    assert_matches!(result, Err(Error::Unknown(_)));
    let commits = seen.commits();
    assert!(commits.len() > 1 && commits.iter().all(|commit| *commit == commits[0]));
}

#[tokio::test]
async fn a_forgotten_point_leaves_the_outcome_unknown_unless_nothing_was_written() {
    let (node, kv) = start().await;
    kv.commit(&add_to_both()).await.unwrap();
    for faults in
        [vec![failing(Failure::CommitUnknown)], vec![lost_request(), failing(Failure::CommitUnknown)]]
    {
        let (sendings, seen) = (faults.len(), Seen::at(&node, faults));
        let result = kv.transaction(add_to_both_in_closure).await;
        assert_matches!(result, Err(Error::Unknown(_)));
        assert_eq!(
            (code(result).as_str(), seen.commits().len(), seen.points().len()),
            ("KV-TX-005", sendings, 0)
        );
        kv.commit(&add_to_both()).await.unwrap();
        assert_eq!(seen.points().len(), 1, "the cached point is dropped");
    }
    let seen = Seen::at(&node, [failing(Failure::CommitUnknown)]);
    kv.commit(&[Operation::get("n"), Operation::get("n").in_collection("c")]).await.unwrap();
    assert_eq!((seen.commits().len(), both(&kv).await), (2, [3, 3]));
}

/// Returns the exit code, and stdout followed by stderr.
fn run(node: &FaultyNode, env: &[(&str, &str)], args: &[&str]) -> (i32, String) {
    let mut command = launch::kvnode();
    command.env("KVNODE_ENDPOINT", node.addr.to_string()).envs(env.iter().copied()).args(args);
    let done = command.output().unwrap();
    (done.status.code().unwrap(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
}

#[track_caller]
fn expect(node: &FaultyNode, args: &[&str], exit: i32, part: &str) {
    let (code, text) = run(node, &[], args);
    assert!(code == exit && text.contains(part), "{args:?}: {code}, {text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_mixes_keys_and_holds_leases() {
    let (node, kv) = start().await;
    let id = kv.collection("c").grant(TTL).await.unwrap();
    let (hex, held) = (format!("{id:x}"), format!("c:{id:x}"));
    let claim = format!("in c put-with claim {hex} ann");
    let mixed = ["txn", "in c incr n 5", "incr n", &claim, r#"["in", "c", "get", "claim"]"#];
    expect(&node, &mixed, 0, "n\t5\nn\t1\nclaim\ttrue\nclaim\t\"ann\"\n");
    assert_eq!(kv.collection("c").get("claim").await.unwrap().unwrap().lease, id);
    expect(&node, &["txn", "--holding-lease", &held, "incr n"], 0, "n\t2\n");
    expect(
        &node,
        &["txn", "--holding-lease", &hex, "--collection", "c", "incr n", "in c incr n"],
        0,
        "n\t6\nn\t7\n",
    );
    expect(&node, &["txn", "-o", "json", "in c get n"], 0, "\"collection\"");
    expect(&node, &["txn", "incr n", "in c cas claim bob eve"], 4, "KV-CON-003");

    expect(&node, &["txn", "in c incr n", "in d put k v"], 2, "'in c put d/k VALUE'");
    expect(&node, &["txn", "--collection", "c", "in d put k v"], 2, "only one collection");
    expect(&node, &["txn", "--holding-lease", &held, "in d incr n"], 2, "lease list --collection d");
    expect(&node, &["txn", "--holding-lease", &hex, "incr n"], 2, "--holding-lease COLLECTION:ID");
    expect(&node, &["txn", &format!("put-with k {hex} v")], 2, "in COLLECTION put-with");
    revoke(&kv, id).await;
    expect(&node, &["txn", "--holding-lease", &held, "incr n"], 3, "KV-COL-003");
    expect(&node, &["get", "claim"], 3, "add --collection NAME");
    assert_eq!(both(&kv).await, [2, 7]);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_flag_fences_a_transaction_with_the_lock_of_its_command() {
    let (node, kv) = start().await;
    let program = env!("CARGO_BIN_EXE_kvnode");
    let txn = ["--", program, "txn", "--holding-lock", "incr n", "in c incr n"];
    expect(&node, &[&["lock", "l", "--collection", "c"][..], &txn].concat(), 0, "n\t1\nn\t1\n");
    expect(&node, &[&["lock", "l"][..], &txn].concat(), 2, "kvnode lock NAME --collection c --");
    expect(&node, &txn[2..], 2, "LOCK_COLLECTION is not set");

    let print = "echo $LOCK_COLLECTION $LOCK_KEY $LOCK_TOKEN $LOCK_LEASE";
    let (_, printed) = run(&node, &[], &["lock", "l", "--collection", "c", "--", "/bin/sh", "-c", print]);
    let [collection, key, token, lease] = Vec::from_iter(printed.split_whitespace()).try_into().unwrap();
    assert_eq!(key, format!("l/{lease}"));
    let released = [("LOCK_COLLECTION", collection), ("LOCK_KEY", key), ("LOCK_TOKEN", token)];
    let (exit, text) = run(&node, &released, &txn[2..]);
    assert!(exit == 4 && text.contains("is no longer held"), "{exit}: {text}");
    assert_eq!(both(&kv).await, [1, 1]);
}
