//! The transactions of the Rust client and of `kvnode txn`: their calls, their errors and their progress.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::faulty::{Fault, FaultyNode};
use crate::common::launch::{self, eventually};
use client::{Client, Condition, Entry, Error, Operation, Patch, Value};
use messages::api::{TxOutcome, TxRequest, TxResponse};
use messages::{Failure, Reply, Request};
use parking_lot::Mutex;
use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

type Calls = Arc<Mutex<Vec<TxRequest>>>;

async fn start() -> (FaultyNode, Client) {
    connect(FaultyNode::start().await).await
}

async fn connect(node: FaultyNode) -> (FaultyNode, Client) {
    let builder = Client::builder([node.addr.to_string()]).deadline(Duration::from_mins(2));
    (node, builder.connect().await.unwrap())
}

/// Records the calls of transactions, and lets `reply` answer them in place of the core.
fn intercept(
    node: &FaultyNode,
    mut reply: impl FnMut(&TxRequest) -> Option<Reply> + Send + 'static,
) -> Calls {
    let calls = Calls::default();
    let recorded = Arc::clone(&calls);
    node.inject(move |request| {
        let Request::Transact(call) = request else { return None };
        recorded.lock().push((**call).clone());
        reply(call).map(Fault::Reply)
    });
    calls
}

fn ended(outcome: TxOutcome) -> Reply {
    TxResponse::ended(outcome).into()
}

fn conflict() -> Reply {
    ended(TxOutcome::Conflict(Vec::new()))
}

fn unknown() -> Reply {
    Reply::Failed(Failure::Unknown { waited: Duration::ZERO })
}

#[tokio::test]
async fn a_commit_that_a_resumed_node_refuses_is_sent_again_by_the_client_and_by_stubs() {
    let (node, kv) = start().await;
    let mut refusal = Some(Reply::Failed(Failure::Stalled));
    let calls = intercept(&node, move |call| if call.commit { refusal.take() } else { None });
    kv.transaction(|tx| async move { tx.add_on_number("a", &Value::int(1)).await }).await.unwrap();
    assert_eq!(calls.lock().iter().filter(|call| call.commit).count(), 2);
    assert_eq!(number(kv.get("a").await.unwrap().map(|entry| entry.value)), 1);

    // The service configuration of stubs retries this status.
    intercept(&node, |_| Some(Reply::Failed(Failure::Stalled)));
    let impatient = Client::builder([node.addr.to_string()]).deadline(Duration::from_millis(500));
    let error = impatient.connect().await.unwrap().commit(&transfer()).await.unwrap_err();
    assert_eq!(error.detail().unwrap().status, tonic::Code::Unavailable, "{error:?}");
}

fn transfer() -> [Operation; 2] {
    [Operation::add_on_number("a", &Value::int(-1)), Operation::add_on_number("b", &Value::int(1))]
}

fn numbers(entries: Vec<Option<Entry>>) -> Vec<i64> {
    entries.into_iter().map(|entry| number(entry.map(|e| e.value))).collect()
}

fn number(value: Option<Value>) -> i64 {
    value.map_or(0, |v| formats::json::to_json(&v.decode()).as_i64().unwrap())
}

fn code(error: &Error) -> &str {
    &error.detail().unwrap().code
}

#[tokio::test]
async fn a_handle_that_outlives_its_closure_accepts_no_write() {
    let (_node, kv) = start().await;
    let tx = kv.transaction(|tx| async move { Ok(tx) }).await.unwrap();
    assert_matches!(tx.put("a", &Value::int(1)).await, Err(Error::Rejected(_)));
    assert_matches!(tx.delete("a").await, Err(Error::Rejected(_)));
}

#[tokio::test]
async fn a_transfer_takes_one_call_for_its_reads_and_one_for_its_puts() {
    let (node, kv) = start().await;
    let calls = intercept(&node, |_| None);
    let moved = kv.transaction(|tx| async move {
        let read = numbers(tx.get_many(["a", "b"]).await?);
        tx.put("a", &Value::int(read[0] - 1)).await?;
        tx.put("b", &Value::int(read[1] + 1)).await
    });
    moved.await.unwrap();
    assert_eq!(numbers(kv.get_many(["b", "none", "a", "b"]).await.unwrap()), [1, 0, -1, 1]);
    let flags: Vec<_> = calls.lock().iter().map(|call| (call.commit, call.is_read_only)).collect();
    assert_eq!(flags, [(false, false), (true, false), (false, true)]);
}

#[tokio::test]
async fn later_operations_see_the_puts_that_wait_for_the_commit() {
    let (_node, kv) = start().await;
    let seen = kv.transaction(|tx| async move {
        tx.put("a", &Value::int(1)).await?;
        tx.put("a", &Value::int(2)).await?;
        tx.put("b", &Value::int(3)).await?;
        let sum = number(tx.add_on_number("a", &Value::int(10)).await?);
        tx.put("b", &Value::int(4)).await?;
        let read = numbers(tx.get_many(["b"]).await?)[0];
        for n in 0..1100 {
            tx.put(&n.to_string(), &Value::int(n)).await?;
        }
        Ok([sum, read])
    });
    assert_eq!(seen.await.unwrap(), [12, 4]);
    assert_eq!(numbers(kv.get_many(["a", "b", "1099"]).await.unwrap()), [12, 4, 1099]);
}

#[tokio::test]
async fn opposite_transfers_are_decided_in_the_same_partition() {
    let (node, kv) = start().await;
    let calls = intercept(&node, |_| None);
    let [from, to] = transfer();
    for operations in [[from.clone(), to.clone()], [to, from.clone()]] {
        kv.commit(&operations).await.unwrap();
    }
    kv.commit(&[from]).await.unwrap();
    let calls = calls.lock();
    let deciders: Vec<_> =
        calls.iter().filter_map(|call| Some(call.once.as_ref()?.point?.partition)).collect();
    assert_eq!(deciders, [deciders[2]; 3]);
}

#[tokio::test]
async fn more_keys_than_fit_in_one_call_are_read_and_committed() {
    let (_node, kv) = start().await;
    let keys: &Vec<String> = &(0..1100).map(|n| n.to_string()).collect();
    let seen = kv.transaction(|tx| async move {
        for part in keys.chunks(1000) {
            let put = |key: &String| Operation::put(key, &Value::int(1), Condition::Always);
            tx.run(&part.iter().map(put).collect::<Vec<_>>()).await?;
        }
        tx.get_many(keys).await
    });
    assert_eq!(numbers(seen.await.unwrap()), [1; 1100]);
    assert_eq!(numbers(kv.get_many(keys).await.unwrap()), [1; 1100]);
}

#[tokio::test]
async fn a_closure_can_handle_a_refused_put_and_commit_its_other_writes() {
    let (_node, kv) = start().await;
    let handled = kv.transaction(|tx| async move {
        assert_eq!(code(&tx.put(&"k".repeat(2000), &Value::int(1)).await.unwrap_err()), "KV-KEY-002");
        tx.put("a", &Value::int(1)).await
    });
    handled.await.unwrap();
    assert_eq!(numbers(kv.get_many(["a"]).await.unwrap()), [1]);
}

#[tokio::test]
async fn many_reads_carry_no_growing_log_and_are_still_validated() {
    let (node, kv) = &start().await;
    let put = |n: u32| Operation::put(&n.to_string(), &Value::string(&"x".repeat(500)), Condition::Always);
    kv.batch(&(0..100).map(put).collect::<Vec<_>>()).await.unwrap();
    let calls = intercept(node, |_| None);
    let copied = kv.transaction(|tx| async move {
        for n in 0..100 {
            tx.get(&n.to_string()).await?;
        }
        let last = tx.get("last").await?;
        if last.is_none() {
            kv.put("last", Value::int(7)).await?;
        }
        tx.put("copy", &Value::int(number(last.map(|e| e.value)))).await
    });
    copied.await.unwrap();
    assert_eq!(numbers(kv.get_many(["copy"]).await.unwrap()), [7]);
    assert!(calls.lock().iter().map(|call| call.log.entries.len()).sum::<usize>() < 500);
}

#[tokio::test]
async fn a_reader_finishes_although_its_keys_change_during_every_attempt() {
    let ((_node, kv), totals) = (&start().await, &Mutex::new(Vec::new()));
    let read = kv.transaction(|tx| async move {
        let a = tx.get("a").await?;
        kv.commit(&transfer()).await?;
        let b = tx.get("b").await?;
        totals.lock().push(numbers(vec![a, b]).iter().sum::<i64>());
        Ok(())
    });
    read.await.unwrap();
    assert_eq!(*totals.lock(), [1, 0]);
}

#[tokio::test]
async fn an_error_is_passed_on_only_from_consistent_results() {
    let (_node, kv) = &start().await;
    for (is_disturbed, reads_by_adding) in [(true, false), (true, true), (false, false), (false, true)] {
        let totals = &Mutex::new(Vec::new());
        let failed = kv.transaction(|tx| async move {
            let a = match reads_by_adding {
                true => number(tx.add_on_number("a", &Value::int(5)).await?) - 5,
                false => numbers(tx.get_many(["a"]).await?)[0],
            };
            if is_disturbed {
                kv.commit(&transfer()).await?;
            }
            let b = numbers(tx.get_many(["b"]).await?)[0];
            totals.lock().push(a + b);
            tx.put("never", &Value::int(1)).await?;
            tx.test_and_set("b", &Value::string("other"), &Value::int(0)).await
        });
        assert_eq!(code(&failed.await.unwrap_err()), "KV-CON-003");
        assert_eq!(*totals.lock(), if is_disturbed { vec![1, 0] } else { vec![0] });
    }
    assert_eq!(numbers(kv.get_many(["a", "b", "never"]).await.unwrap()), [-4, 4, 0]);
}

#[tokio::test]
async fn a_commit_takes_one_call_and_writes_all_or_nothing() {
    let (node, kv) = start().await;
    let calls = intercept(&node, |_| None);
    let answers = kv.commit(&transfer()).await.unwrap().unwrap();
    assert_eq!(answers.into_iter().map(|a| number(a.unwrap().value)).collect::<Vec<_>>(), [-1, 1]);
    assert_eq!(calls.lock().iter().map(|call| call.once.is_some()).collect::<Vec<_>>(), [true]);
    let failing = [Operation::get("none"), Operation::put("a", &Value::int(0), Condition::Absent)];
    assert_eq!(code(&kv.commit(&[transfer(), failing].concat()).await.unwrap_err()), "KV-CON-001");
    assert_eq!(numbers(kv.get_many(["a", "b"]).await.unwrap()), [-1, 1]);
}

/// Returns the exit code, stdout and stderr of `kvnode txn`.
fn txn(node: &FaultyNode, operations: &[&str]) -> (i32, String, String) {
    let done = launch::kvnode()
        .args(["txn", "--endpoint", &node.addr.to_string()])
        .args(operations)
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (done.status.code().unwrap(), text(done.stdout), text(done.stderr))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_leaves_the_retry_to_the_server_after_a_conflict() {
    let (node, _) = start().await;
    let calls = intercept(&node, |call| (call.commit && call.steps.is_empty()).then(conflict));
    let operations = ["incr a -1", "put b x", "get c", "del d"];
    assert_eq!(txn(&node, &operations).1, "a\t-1\nb\ttrue\nc\tnot found\nd\tfalse\n");
    let sent: Vec<_> = calls
        .lock()
        .iter()
        .map(|call| (call.steps.len(), call.op.is_some() || call.once.is_some()))
        .collect();
    assert_eq!(sent, [(4, false), (0, true), (4, true)]);

    let committed = || ended(TxOutcome::Committed(Vec::new()));
    for (replies, result) in
        [(vec![unknown(), committed()], "0"), (vec![conflict(), unknown(), committed()], "unknown")]
    {
        let mut replies = replies.into_iter();
        intercept(&node, move |call| if call.commit { replies.next() } else { None });
        let (exit, out, err) = txn(&node, &["incr a"]);
        assert_eq!(
            (exit, out, err.contains("were lost")),
            (0, format!("a\t{result}\n"), result == "unknown")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn patches_and_ttls_work_in_a_closure_and_on_the_command_line() {
    let (node, kv) = start().await;
    let json = |text: &str| formats::json::parse(text).unwrap();
    let written = kv.transaction(|tx| async move {
        tx.put_for("a", &json("{}"), Duration::from_millis(200)).await?;
        tx.patch("a", &Patch::Merge(json(r#"{"x": 1}"#))).await?;
        tx.patch("doc", &Patch::Merge(json(r#"{"x": 1}"#))).await
    });
    written.await.unwrap();
    let patches =
        [r#"patch doc {"y": 2}"#, r#"["patch", "doc", [{"op": "move", "from": "/x", "path": "/z"}]]"#];
    let puts = ["put-for b 200ms two words", r#"["put-for", "c", "200ms", 3]"#];
    let (_, out, err) = txn(&node, &[patches, puts, ["get b", "get c"]].concat());
    assert!(out.ends_with("b\t\"two words\"\nc\t3\n"), "{out}{err}");
    assert_eq!(kv.get("doc").await.unwrap().unwrap().value, json(r#"{"y": 2, "z": 1}"#));
    eventually("the keys expire", async || kv.get_many(["a", "b", "c"]).await.unwrap() == [None, None, None])
        .await;
    for bad in [
        "patch a",
        "patch a 1",
        r#"patch a {"op": "remove", "path": "/y"}"#,
        "put-for a 1s",
        "put-for a 0s v",
    ] {
        assert_eq!(txn(&node, &[bad]).0, 2, "{bad}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn contending_tasks_apply_each_commit_once_and_read_one_state() {
    let (_node, kv) = start().await;
    let mut tasks = tokio::task::JoinSet::new();
    for kv in vec![kv.clone(); 16] {
        tasks.spawn(async move {
            kv.commit(&transfer()).await.unwrap();
            kv.prepare_and_commit(&transfer()).await.unwrap();
            let inside = kv.transaction(|tx| async move { tx.get_many(["a", "b"]).await }).await;
            [inside, kv.get_many(["a", "b"]).await].map(|read| numbers(read.unwrap()).iter().sum::<i64>())
        });
    }
    assert_eq!(tasks.join_all().await, [[0, 0]; 16]);
    assert_eq!(numbers(kv.get_many(["a", "b"]).await.unwrap()), [-32, 32]);
}
