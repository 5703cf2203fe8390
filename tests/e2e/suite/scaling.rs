//! A ring grows from 3 to 20 nodes and shrinks to 3 again, by starts and SIGTERM alone, while clients
//! transfer between accounts. All timeouts are the defaults. A node that stays is paused during each change,
//! and then the network fails.
//!
//! Invariants:
//! 1. Every node exits with 0, and none leaves a partition without a quorum.
//! 2. No acknowledged write is lost, and the accounts keep their total.
//! 3. `kvnode status` ends without a finding at every node that is left.

use crate::overlay::accounts;
use crate::overlay::ledger::{TransferForm, Writer, wait_for_progress};
use client::{Client, Value};
use harness::address::loopback;
use harness::network::interrupt_loopback_peers;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::{Res, Ring, binary, cli};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const NODES_MAX: u8 = 20;
/// One of the first nodes, and two of those that were added.
const STAYING: [usize; 3] = [0, 9, 19];
const VALUES: u64 = 2000;
const VALUE_BYTES: usize = 25_000;
/// Long enough for the others to declare the node dead.
const PAUSE: Duration = Duration::from_secs(3);
/// Longer than a stopping node stays if it takes itself for unneeded.
const OUTAGE: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_mins(5);
const FORMS: &[TransferForm] = &[TransferForm::ReadThenCommit, TransferForm::OneCall];

pub(crate) fn memory_only() -> Res<()> {
    grow_and_shrink(Ring::processes(3).timeout(TIMEOUT).start()?)
}

pub(crate) fn durable() -> Res<()> {
    grow_and_shrink(Ring::processes(3).timeout(TIMEOUT).start_durable(&binary::scratch("data")?)?)
}

/// A value that no compression shortens.
fn value(number: u64) -> Value {
    let next = |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    let bytes = std::iter::successors(Some(number), next).map(|state| state.to_be_bytes()[0]);
    Value::bytes(&Vec::from_iter(bytes.take(VALUE_BYTES)))
}

async fn write_values(kv: &Client) -> Res<()> {
    for number in 0..VALUES {
        kv.put(&format!("value/{number}"), value(number))
            .await
            .map_err(|e| format!("writing {number}: {e}"))?;
    }
    Ok(())
}

async fn verify_values(kv: &Client) -> Res<()> {
    for number in 0..VALUES {
        let entry = kv.get(&format!("value/{number}")).await.map_err(|e| format!("reading {number}: {e}"))?;
        ensure(entry.is_some_and(|entry| entry.value == value(number)), || format!("LOST: value {number}"))?;
    }
    Ok(())
}

fn grow_and_shrink(mut ring: Ring) -> Res<()> {
    let runtime = Runtime::new().map_err(|e| e.to_string())?;
    let kv = runtime.block_on(ring.client(0..3).connect()).map_err(|e| e.to_string())?;
    runtime.block_on(write_values(&kv))?;
    runtime.block_on(accounts::open(&kv))?;
    let writers = ["first", "second"].map(|name| Writer::start(name, kv.clone(), FORMS, &runtime));
    wait_for_progress(&writers)?;

    let began = Instant::now();
    (3..NODES_MAX).try_for_each(|index| ring.add(loopback(100 + index)))?;
    pause_and_interrupt(&ring, STAYING[0])?;
    ring.wait_healthy()?;
    println!("{NODES_MAX} nodes are ready after {:.1?}", began.elapsed());
    wait_for_progress(&writers)?;

    let began = Instant::now();
    let surplus = (0..usize::from(NODES_MAX)).filter(|index| !STAYING.contains(index));
    let mut stopping = surplus.map(|index| ring.take(index)).collect::<Res<Vec<Node>>>()?;
    stopping.iter().try_for_each(|node| node.signal("TERM"))?;
    pause_and_interrupt(&ring, STAYING[1])?;
    stopping.iter_mut().try_for_each(wait_for_exit)?;
    ensure(stopping.iter().any(|node| node.log().contains("still handing over")), || {
        "the handover had ended before the faults".to_owned()
    })?;
    println!("the surplus nodes have exited after {:.1?}", began.elapsed());
    for index in STAYING {
        until("the status has no finding", TIMEOUT, || {
            let out = cli::run(&["status", "--endpoint", &ring.endpoint(index)])?;
            ensure(out.code == Some(0), || format!("{out:?}"))
        })?;
    }
    println!("the status is clean after {:.1?}", began.elapsed());
    wait_for_progress(&writers)?;

    runtime.block_on(async {
        let mut ledgers = Vec::new();
        for writer in writers {
            ledgers.push(writer.finish().await?);
        }
        let mut receipts = Vec::new();
        for ledger in ledgers {
            receipts.extend(ledger.verify(&kv).await?);
        }
        accounts::verify(&kv, &receipts).await?;
        verify_values(&kv).await
    })
}

fn pause_and_interrupt(ring: &Ring, paused: usize) -> Res<()> {
    ring.node(paused)?.signal("STOP")?;
    std::thread::sleep(PAUSE);
    ring.node(paused)?.signal("CONT")?;
    interrupt_loopback_peers(OUTAGE)
}

fn wait_for_exit(node: &mut Node) -> Res<()> {
    let (status, _) = node.wait_exit(TIMEOUT)?;
    let log = node.log();
    ensure(status.success() && !log.contains("no quorum without") && !log.contains("kvnode salvage"), || {
        format!("{} ended with {status}; its log:\n{log}", node.ip())
    })
}
