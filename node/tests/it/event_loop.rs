//! The event loop around a core.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::common::faulty::{FaultyNode, thread_cpu_time};
use crate::common::http_get;
use client::Client;
use core::time::Duration;
use dht::{Config, DhtNode};
use messages::{Reply, Request};
use ring::{NodeId, NodeRef};
use runtime::event_loop::{Clock, LoopSetup, start};
use runtime::handle::NodeHandle;
use runtime::peer::{PeerOptions, Peers};
use std::assert_matches;
use tokio::time::timeout;

#[tokio::test]
async fn the_loop_replies_and_exits_when_the_last_handle_is_dropped() {
    let me = NodeRef { id: NodeId(1), addr: "127.0.0.1:1".parse().unwrap() };
    let (handle, calls) = NodeHandle::channel(4);
    let clock = Clock::start();
    let core = Box::new(DhtNode::new(Config::default(), me, None, 7, clock.now()));
    let mut running =
        start(LoopSetup::new(core, clock, Peers::new(me, PeerOptions::default()), calls)).unwrap();
    // More requests than the channel holds, which proves that the loop drains it.
    let mut waiting = Vec::new();
    for _ in 0..40 {
        waiting.push(handle.submit(Request::Status).await.unwrap());
    }
    for pending in waiting {
        assert_matches!(pending.answer().await, Ok(Reply::Status(_)));
    }
    drop(handle);
    timeout(Duration::from_secs(10), running.ended()).await.unwrap();
}

#[tokio::test]
async fn the_longest_iteration_includes_the_work_on_a_request() {
    let node = FaultyNode::start().await;
    let longest = async || {
        let page = http_get(node.addr, "/metrics").await.body;
        let seconds = page.lines().find_map(|line| line.strip_prefix("kvnode_loop_iteration_max_seconds "));
        Duration::from_secs_f64(seconds.unwrap().parse().unwrap())
    };
    let work = longest().await + Duration::from_millis(100);
    node.inject(move |request| {
        let began = thread_cpu_time();
        while matches!(request, Request::Get { key } if key.as_bytes() == b"slow")
            && thread_cpu_time() - began < work
        {}
        None
    });
    Client::connect([node.addr.to_string()]).await.unwrap().get("slow").await.unwrap();
    assert!(longest().await >= work);
}
