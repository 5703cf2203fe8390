//! The transactions of the Rust client: their calls, their errors and their progress.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::faulty::{Fault, FaultyNode};
use crate::common::launch::eventually;
use client::{Client, Error, Value};
use messages::api::{TxOutcome, TxRequest, TxResponse};
use messages::{Failure, Reply, Request};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

type Calls = Arc<Mutex<Vec<TxRequest>>>;

async fn start() -> (FaultyNode, Client) {
    let node = FaultyNode::start().await;
    let builder = Client::builder([node.addr.to_string()]).deadline(Duration::from_secs(120));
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
    Reply::Transacted(Box::new(TxResponse { log: Default::default(), results: Vec::new(), outcome }))
}

fn conflict() -> Reply {
    ended(TxOutcome::Conflict(Vec::new()))
}

fn unknown() -> Reply {
    Reply::Failed(Failure::Unknown { waited: Duration::ZERO })
}

#[tokio::test]
async fn a_conflict_after_a_lost_commit_is_believed_only_while_the_ring_remembers_its_id() {
    for (outage_s, runs_again) in [(1, true), (70, false)] {
        let (node, kv) = start().await;
        let has_recovered = Arc::new(AtomicBool::new(false));
        let is_up = Arc::clone(&has_recovered);
        let calls = intercept(&node, move |call| match is_up.load(Ordering::SeqCst) {
            false => call.commit.then(unknown),
            true => call.is_retry.then(conflict),
        });
        let outage = async {
            eventually("the commit is repeated", async || calls.lock().iter().any(|c| c.is_retry)).await;
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(outage_s)).await;
            tokio::time::resume();
            has_recovered.store(true, Ordering::SeqCst);
        };
        let addition = kv.transaction(|tx| async move { tx.add_on_number("a", &Value::int(1)).await });
        let (result, ()) = tokio::join!(addition, outage);
        assert_eq!(matches!(result, Err(Error::Unknown(_))), !runs_again, "{result:?}");
        assert_eq!(kv.get("a").await.unwrap().is_some(), runs_again);
    }
}
