//! One node that sees a ring of many members.
//!
//! The node is real, with its event loop, client port and dashboard, and has just joined. The other members
//! exist only in its join response: they are placed one by one by the ring's own rules, each with the key
//! count that it would hold. None of them runs, so the node's messages are lost and it suspects no member.

use crate::Res;
use dht::{Config, DhtNode};
use http_server::ClientServer;
use messages::compat::Level;
use messages::message::{JoinGrant, RingInfo};
use messages::{Message, Request, RequestId};
use ring::layout::{Layout, PlacementRule};
use ring::members::{MemberInfo, MemberState};
use ring::{
    HashRing, NodeId, NodeRef, Partitions, RingId, Space, choose_balanced_position, compute_placement,
};
use runtime::event_loop::{self, Clock, LoopSetup};
use runtime::handle::NodeHandle;
use runtime::peer::{PeerOptions, Peers};
use service::info::ServerInfo;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Longer than any test.
const NEVER: Duration = Duration::from_hours(24);
const QUEUE_MAX: usize = 256;

/// Members of the ring, this node included.
pub const MEMBERS: u16 = 1000;
const REPLICATION_FACTOR: u8 = 3;
/// Keys of the ring for each member.
const KEYS_PER_MEMBER: u32 = 20;
/// Bytes that a key occupies on each replica.
const KEY_BYTES: u64 = 1100;

/// A loopback address at which nothing listens.
fn unused_addr(member: u16, port: u16) -> SocketAddr {
    let [high, low] = member.to_be_bytes();
    SocketAddr::from(([127, 200, high, low], port))
}

/// The join response for the last member of the ring, and its sender.
fn join_response(new_node: NodeId) -> Res<(NodeRef, Message)> {
    let partitions = Space::new(REPLICATION_FACTOR)
        .and_then(|s| Partitions::new(s, Partitions::COUNT_DEFAULT))
        .ok_or("the large ring's parameters are invalid")?;
    let layout = Layout::founding(partitions.space(), PlacementRule::Scattered);
    let choose_position = |hash_ring: &HashRing, new, jitter| {
        choose_balanced_position(hash_ring, &partitions, layout.copies, |_| None, new, jitter)
    };
    let mut hash_ring = HashRing::new();
    for member in 1..MEMBERS {
        let node = NodeRef { id: NodeId(1000 + u64::from(member)), addr: unused_addr(member, 14195) };
        let position = choose_position(&hash_ring, node.id, u64::from(member));
        hash_ring.insert(position, node);
    }
    let mut replicas: BTreeMap<NodeId, u32> = BTreeMap::new();
    for partition in partitions.all() {
        compute_placement(&partitions, partition, &hash_ring)
            .iter()
            .for_each(|n| *replicas.entry(n.id).or_default() += 1);
    }
    let mut keys: BTreeMap<NodeId, u64> = BTreeMap::new();
    for i in 0..KEYS_PER_MEMBER * u32::from(MEMBERS) {
        let partition = partitions.locate(format!("key {i}").as_bytes()).0;
        compute_placement(&partitions, partition, &hash_ring)
            .iter()
            .for_each(|n| *keys.entry(n.id).or_default() += 1);
    }
    let member = |(end, node): (u128, NodeRef)| {
        let keys = keys.get(&node.id).copied().unwrap_or(0);
        MemberInfo {
            node,
            client_addr: Some(SocketAddr::new(node.addr.ip(), 8000)),
            incarnation: 1,
            state: MemberState::Alive,
            position: end,
            replicas: replicas.get(&node.id).copied().unwrap_or(0),
            keys,
            bytes: keys * KEY_BYTES,
            is_full: false,
            scheduling_delay_ms: 0,
            packet_bytes_max: 0,
            profile: None,
            load: ring::Load::default(),
            health: None,
            leadership: None,
            layout: None,
        }
    };
    let from = hash_ring.iter().next().ok_or("the large ring has no members")?.1;
    let info = RingInfo {
        ring: RingId(1000),
        replaced: Vec::new(),
        replication_factor: REPLICATION_FACTOR,
        partitions: partitions.count(),
        has_data: true,
    };
    let position = choose_position(&hash_ring, new_node, 0);
    let members = hash_ring.iter().map(member).collect();
    let grant = Box::new(JoinGrant { info, position, members, founders: Vec::new() });
    Ok((from, Message::JoinAcceptedWithLayout(grant, Level::OLDEST, Vec::new(), layout)))
}

/// Runs the last node of a ring of a thousand until the process exits. Returns its client address.
pub fn start(ip: Ipv4Addr) -> Res<SocketAddr> {
    let (ready_sender, ready) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let done = runtime.map_err(|e| format!("cannot create a runtime: {e}")).and_then(|r| {
            r.block_on(async {
                let addr = serve(ip).await?;
                let _ = ready_sender.send(Ok(addr));
                std::future::pending::<Res<()>>().await
            })
        });
        if let Err(e) = done {
            let _ = ready_sender.send(Err(e));
        }
    });
    ready.recv().map_err(|e| format!("the node of a large ring ended: {e}"))?
}

async fn serve(ip: Ipv4Addr) -> Res<SocketAddr> {
    let fail = |e: std::io::Error| format!("cannot listen at {ip}: {e}");
    let listener = tokio::net::TcpListener::bind((ip, 0)).await.map_err(fail)?;
    let client = listener.local_addr().map_err(fail)?;
    let me = NodeRef { id: NodeId(1), addr: SocketAddr::new(ip.into(), client.port()) };
    let (handle, calls) = NodeHandle::channel(QUEUE_MAX);
    let (events, mut announced) = mpsc::channel(4096);
    let clock = Clock::start();
    // Disable pings, rebalancing and failover, so that the node's view of the ring never changes.
    let config = Config {
        ping_interval: NEVER,
        suspect_after: 2 * NEVER,
        dead_after: 3 * NEVER,
        rebalance_delay: NEVER,
        ..Config::default()
    };
    let mut core = DhtNode::new(config, me, Some(client), 7, clock.now());
    let (from, message) = join_response(me.id)?;
    let start = Request::Start { seeds: vec![from.addr], skip_probation: false, replication_factor: None };
    core.handle_request(clock.now(), RequestId(0), start);
    core.handle_message(clock.now(), from, message);
    tokio::spawn(async move { while announced.recv().await.is_some() {} });
    let clients = ClientServer::new(
        handle,
        ServerInfo::new(me.addr, client),
        kvnode::PROTOCOLS,
        CancellationToken::new(),
    );
    let begin = LoopSetup {
        events,
        clients: Some(
            clients.and_then(|c| c.listen_on(listener)).map_err(|e| format!("cannot answer clients: {e}"))?,
        ),
        ..LoopSetup::new(Box::new(core), clock, Peers::new(me, PeerOptions::default()), calls)
    };
    let mut running = event_loop::start(begin).map_err(|e| format!("cannot start the node: {e}"))?;
    tokio::spawn(async move { running.ended().await });
    Ok(client)
}
