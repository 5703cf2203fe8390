//! The peer transport over loopback: message delivery, and handling of broken or unexpected peers.
#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "a test fails by panicking")]
use core::time::Duration;
use messages::Message;
use messages::message::PartitionOp;
use proto::peer::{
    HandshakeRejection, Hello, PROTOCOL_MAX, PROTOCOL_MIN, Welcome, put_ring, put_traced_message,
};
use ring::{NodeId, NodeKind, NodeRef, PartitionId};
use runtime::peer::{PeerError, PeerInput, PeerInputHandler, PeerOptions, Peers, Transport, serve_peers};
use std::assert_matches;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use store::{Action, Change, Condition, Key, SessionSeq, Value};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(20);
/// A range of protocol versions that only a future release supports.
const LATER: (u32, u32) = (PROTOCOL_MAX + 1, PROTOCOL_MAX + 7);

struct Node {
    me: NodeRef,
    peers: Arc<Peers>,
    transport: Transport,
    inputs: mpsc::UnboundedReceiver<PeerInput>,
    acceptor: JoinHandle<()>,
}

async fn node_at(id: u64, at: SocketAddr, options: PeerOptions) -> Node {
    let listener = TcpListener::bind(at).await.unwrap();
    let me = NodeRef { id: NodeId(id), addr: listener.local_addr().unwrap() };
    let (sender, inputs) = mpsc::unbounded_channel();
    let on_input: PeerInputHandler = Rc::new(move |input| {
        if !matches!(input, PeerInput::Address(..) | PeerInput::Link(..)) {
            drop(sender.send(input));
        }
    });
    let peers = Peers::new(me, options);
    let acceptor = tokio::task::spawn_local(serve_peers(listener, Arc::clone(&peers), Rc::clone(&on_input)));
    Node { me, transport: Transport::new(Arc::clone(&peers), on_input), peers, inputs, acceptor }
}

async fn node(id: u64) -> Node {
    node_at(id, loopback(), PeerOptions::default()).await
}

fn loopback() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

fn probe(nonce: u64) -> Message {
    Message::IdentityProbe { nonce }
}

fn put(value: Value) -> Message {
    let change = Change::Put { value, condition: Condition::Always };
    let action = Action::Change { key: Key::new(b"key"), change, value_bytes_max: u64::MAX };
    Message::Attempt {
        partition: PartitionId(1),
        operation: 2,
        attempt: 3,
        waits_for_locks: true,
        promise_count: 0,
        op: PartitionOp::Execute(SessionSeq::default(), action),
    }
}

impl Node {
    fn send(&mut self, to: NodeRef, message: Message) {
        self.transport.stage(to, message);
        self.transport.flush();
    }

    async fn input(&mut self) -> PeerInput {
        timeout(TIMEOUT, self.inputs.recv()).await.expect("an input in time").expect("an input")
    }

    /// The nonces of the next `n` probes, ignoring lost connections.
    async fn nonces(&mut self, n: usize) -> Vec<u64> {
        let mut seen = Vec::new();
        while seen.len() < n {
            if let PeerInput::Messages { messages, .. } = self.input().await {
                seen.extend(messages.iter().map(|m| match m {
                    Message::IdentityProbe { nonce } => *nonce,
                    other => panic!("not a probe: {other:?}"),
                }));
            }
        }
        seen
    }

    async fn lost(&mut self) -> NodeRef {
        loop {
            if let PeerInput::Lost(peer) = self.input().await {
                return peer;
            }
        }
    }

    async fn problem(&self) -> PeerError {
        for _ in 0..2000 {
            if let Some(p) = self.peers.problems().first() {
                return p.clone();
            }
            sleep(Duration::from_millis(5)).await;
        }
        panic!("no problem was noted");
    }
}

/// Proxies connections to `to`. Aborting the returned task closes all of them.
fn proxy(listener: TcpListener, to: SocketAddr) -> JoinHandle<()> {
    tokio::spawn(async move {
        let mut passing = tokio::task::JoinSet::new();
        loop {
            let (mut from, _) = listener.accept().await.unwrap();
            passing.spawn(async move {
                let mut onwards = TcpStream::connect(to).await.unwrap();
                let _ = tokio::io::copy_bidirectional(&mut from, &mut onwards).await;
            });
        }
    })
}

async fn greet_raw(to: SocketAddr, hello: &Hello) -> (TcpStream, Welcome) {
    let mut stream = TcpStream::connect(to).await.unwrap();
    let body = hello.encode();
    stream.write_all(&Hello::MAGIC).await.unwrap();
    stream.write_all(&u32::try_from(body.len()).unwrap().to_le_bytes()).await.unwrap();
    stream.write_all(&body).await.unwrap();
    let mut head = [0u8; 12];
    stream.read_exact(&mut head).await.unwrap();
    assert_eq!(head[..8], Hello::MAGIC);
    let size = u32::from_le_bytes(head[8..].try_into().unwrap());
    let mut body = vec![0u8; usize::try_from(size).unwrap()];
    stream.read_exact(&mut body).await.unwrap();
    (stream, Welcome::decode(body.into()).unwrap())
}

fn hello(expected: u64, protocol: (u32, u32)) -> Hello {
    let sender = NodeRef { id: NodeId(77), addr: loopback() };
    Hello { protocol, ring: None, sender, expected: NodeId(expected), packet_bytes: 0 }
}

#[tokio::test(flavor = "local")]
async fn a_peer_counts_as_a_duplicate_only_with_a_proof() {
    let with_login = || {
        let folder = crate::common::folder::Folder::new("duplicate");
        let users = folder.path("users.toml");
        std::fs::write(&users, "nodes = 'shared'").unwrap();
        let settings = config::Settings { users: Some(users), ..config::Settings::default() };
        PeerOptions {
            access: Arc::new(auth::AccessControl::new(&settings).unwrap()),
            ..PeerOptions::default()
        }
    };
    let original = node_at(77, loopback(), with_login()).await;
    let mut duplicates = original.peers.watch_duplicates();
    let (mut stream, _) = greet_raw(original.me.addr, &hello(77, (PROTOCOL_MIN, PROTOCOL_MAX))).await;
    stream.read_to_end(&mut Vec::new()).await.unwrap();
    assert!(duplicates.borrow().is_none());

    let listener = TcpListener::bind(loopback()).await.unwrap();
    let copy = Peers::new(NodeRef { addr: listener.local_addr().unwrap(), ..original.me }, with_login());
    let impostor = node(77).await;
    assert!(runtime::peer::find_duplicate(&listener, &copy, &[impostor.me.addr]).await.is_none());
    assert!(copy.watch_duplicates().borrow().is_none());

    let addrs = [original.me.addr];
    tokio::select! {
        noted = timeout(TIMEOUT, duplicates.changed()) => noted.unwrap().unwrap(),
        _ = async { loop { runtime::peer::find_duplicate(&listener, &copy, &addrs).await; } } => {}
    }
}

#[tokio::test(flavor = "local")]
async fn messages_arrive_in_order_in_both_directions() {
    let (mut a, mut b) = (node(1).await, node(2).await);
    let (to_a, to_b) = (a.me, b.me);
    let n = 20_000u64;
    let sending = async {
        for i in 0..n {
            a.send(to_b, probe(i));
            b.send(to_a, probe(i));
            if i % 100 == 0 {
                tokio::task::yield_now().await;
            }
        }
    };
    sending.await;
    let (at_a, at_b) = tokio::join!(a.nonces(20_000), b.nonces(20_000));
    let expected: Vec<u64> = (0..n).collect();
    assert!(at_a == expected && at_b == expected);
    assert!(a.peers.flushed(TIMEOUT).await);
}

#[tokio::test(flavor = "local")]
async fn a_message_by_address_reaches_any_node_that_listens_there_and_names_its_sender() {
    let (mut a, mut b) = (node(1).await, node(2).await);
    a.send(NodeRef { id: NodeId::ANY, addr: b.me.addr }, probe(5));
    assert_matches!(b.input().await, PeerInput::Protocol(from, PROTOCOL_MAX) if from == a.me);
    match b.input().await {
        PeerInput::Messages { from, messages, .. } => assert_eq!((from, messages), (a.me, vec![probe(5)])),
        other => panic!("{other:?}"),
    }
    // A message to the node's own address is dropped.
    a.send(NodeRef { id: NodeId::ANY, addr: a.me.addr }, probe(6));
    assert!(a.peers.flushed(TIMEOUT).await);
}

#[tokio::test(flavor = "local")]
async fn a_broken_connection_is_reported_and_reestablished() {
    let (mut a, mut b) = (node(1).await, node(2).await);
    let listener = TcpListener::bind(loopback()).await.unwrap();
    let at = listener.local_addr().unwrap();
    let through = NodeRef { id: b.me.id, addr: at };
    let first = proxy(listener, b.me.addr);
    a.send(through, probe(1));
    assert_eq!(b.nonces(1).await, [1]);
    first.abort();
    assert_eq!(a.lost().await, through);
    let listener = TcpListener::bind(at).await.unwrap();
    let second = proxy(listener, b.me.addr);
    a.send(through, probe(2));
    assert_eq!(b.nonces(1).await, [2]);
    second.abort();
}

#[tokio::test(flavor = "local")]
async fn a_restarted_process_gets_nothing_that_was_for_the_old_one() {
    let mut a = node(1).await;
    let old = node(2).await;
    let old_ref = old.me;
    old.acceptor.abort();
    assert!(old.acceptor.await.is_err());
    let mut new = node_at(3, old_ref.addr, PeerOptions::default()).await;
    a.send(old_ref, probe(1));
    a.transport.stage(old_ref, probe(2));
    a.send(new.me, probe(3));
    assert_eq!(a.lost().await, old_ref);
    assert_eq!(new.nonces(1).await, [3]);
    // The same holds while a connection to the new process is open.
    a.send(old_ref, probe(4));
    a.send(new.me, probe(5));
    assert_eq!(a.lost().await, old_ref);
    assert_eq!(new.nonces(1).await, [5]);
    assert!(a.peers.flushed(TIMEOUT).await);
}

#[tokio::test(flavor = "local")]
async fn a_non_kvnode_server_at_a_peer_address_is_reported_with_its_response() {
    let mut a = node(1).await;
    let listener = TcpListener::bind(loopback()).await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut s, _) = listener.accept().await.unwrap();
            s.write_all(b"SSH-2.0-OpenSSH\r\n").await.unwrap();
            let mut rest = Vec::new();
            let _ = s.read_to_end(&mut rest).await;
        }
    });
    a.send(NodeRef { id: NodeId::ANY, addr }, probe(1));
    let problem = a.problem().await;
    let answered = "\"SSH-2.0-OpenSSH\\r\\n\"".to_owned();
    assert_eq!(problem, PeerError::NotKvnode { addr, answered });
    assert!(problem.to_string().contains(&addr.to_string()) && problem.fix().contains("14195"));
}

#[tokio::test(flavor = "local")]
async fn an_unreachable_peer_is_reported_and_its_queue_is_eventually_dropped() {
    let free = TcpListener::bind(loopback()).await.unwrap().local_addr().unwrap();
    let options = PeerOptions { unreachable_after: Duration::from_millis(100), ..PeerOptions::default() };
    let mut a = node_at(1, loopback(), options).await;
    let unreachable_peer = NodeRef { id: NodeId(9), addr: free };
    a.send(unreachable_peer, probe(1));
    assert_eq!(a.lost().await, unreachable_peer);
    assert_matches!(a.problem().await, PeerError::Connect { addr, .. } if addr == free);
    let drain = tokio::spawn(async move { while a.inputs.recv().await.is_some() {} });
    assert!(a.peers.flushed(TIMEOUT).await);
    drain.abort();
}

#[tokio::test(flavor = "local")]
async fn http_on_the_peer_port_gets_misdirected_request() {
    let a = node(1).await;
    let mut s = TcpStream::connect(a.me.addr).await.unwrap();
    s.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    let mut output = Vec::new();
    let _ = s.read_to_end(&mut output).await;
    assert!(String::from_utf8_lossy(&output).starts_with("HTTP/1.1 421"), "{output:?}");
}

#[tokio::test(flavor = "local")]
async fn another_protocol_version_is_refused_by_both_sides() {
    let mut a = node(1).await;
    let (_, welcome) = greet_raw(a.me.addr, &hello(0, LATER)).await;
    assert_eq!(welcome.result, Err(HandshakeRejection::Version));
    let (_, welcome) = greet_raw(a.me.addr, &hello(0, (PROTOCOL_MIN, LATER.1))).await;
    assert_eq!(welcome.result, Ok(PROTOCOL_MAX));

    let listener = TcpListener::bind(loopback()).await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let sender = NodeRef { id: NodeId(5), addr };
        let later = Welcome { protocol: LATER, ring: None, sender, result: Err(HandshakeRejection::Version) };
        let body = later.encode();
        loop {
            let (mut s, _) = listener.accept().await.unwrap();
            s.write_all(&Hello::MAGIC).await.unwrap();
            s.write_all(&u32::try_from(body.len()).unwrap().to_le_bytes()).await.unwrap();
            s.write_all(&body).await.unwrap();
            let mut rest = Vec::new();
            let _ = s.read_to_end(&mut rest).await;
        }
    });
    a.send(NodeRef { id: NodeId(5), addr }, probe(1));
    assert_eq!(
        a.problem().await,
        PeerError::Version { addr, theirs: LATER, ours: (PROTOCOL_MIN, PROTOCOL_MAX) }
    );
}

#[tokio::test(flavor = "local")]
async fn an_oversized_damaged_or_malformed_frame_closes_only_its_connection() {
    let mut a = node(1).await;
    let mut good = bytes::BytesMut::new();
    put_ring(&mut good, None);
    put_traced_message(&mut good, &probe(8), None);
    let nonce_at = good.len() - 1;
    good.extend_from_slice(&0x864e_10f4_u32.to_le_bytes());
    let mut damaged = [&u32::try_from(good.len()).unwrap().to_le_bytes()[..], &good].concat();
    damaged[4 + nonce_at] ^= 1;
    let (short_fragment, excess_fragment) = ([1, 0, 0, 128, 0], [&[14, 0, 0, 128][..], &[0; 14]].concat());
    for bad in [
        &short_fragment,
        &excess_fragment[..],
        &damaged[..],
        &u32::MAX.to_le_bytes()[..],
        &[3, 0, 0, 0, 0x0a, 200, 1],
        &[1, 0, 0, 0, 0x07],
    ] {
        let (mut s, welcome) = greet_raw(a.me.addr, &hello(1, (PROTOCOL_MIN, PROTOCOL_MAX))).await;
        assert_eq!(welcome.result, Ok(PROTOCOL_MAX));
        s.write_all(&u32::try_from(good.len()).unwrap().to_le_bytes()).await.unwrap();
        s.write_all(&good).await.unwrap();
        assert_eq!(a.nonces(1).await, [8]);
        s.write_all(bad).await.unwrap();
        let mut rest = Vec::new();
        let _ = timeout(TIMEOUT, s.read_to_end(&mut rest)).await.expect("closed in time");
        assert!(rest.is_empty());
    }
}

#[tokio::test(flavor = "local")]
async fn a_wrong_destination_is_refused_with_the_real_id() {
    let a = node(1).await;
    let (_, welcome) = greet_raw(a.me.addr, &hello(4, (PROTOCOL_MIN, PROTOCOL_MAX))).await;
    assert_eq!((welcome.result, welcome.sender), (Err(HandshakeRejection::WrongNode), a.me));
}

#[tokio::test(flavor = "local")]
async fn a_message_of_16_mib_is_overtaken_except_in_its_partition() {
    let (mut a, mut b) = (node(1).await, node(2).await);
    let big = put(Value::bytes(&vec![7u8; 16 << 20]));
    a.transport.stage(b.me, probe(1));
    a.transport.stage(b.me, big.clone());
    a.transport.stage(b.me, put(Value::int(1)));
    a.send(b.me, probe(2));
    let mut got = Vec::new();
    while got.len() < 4 {
        if let PeerInput::Messages { messages, .. } = b.input().await {
            got.extend(messages);
        }
    }
    assert!(got == [probe(1), probe(2), big, put(Value::int(1))]);
}

#[tokio::test(flavor = "local")]
async fn a_ping_does_not_wait_for_a_large_message_in_the_socket() {
    let (mut a, mut b) = (node(1).await, node(2).await);
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(16 << 10).unwrap();
    socket.bind(loopback()).unwrap();
    let (through, listener) =
        (NodeRef { id: b.me.id, addr: socket.local_addr().unwrap() }, socket.listen(1).unwrap());
    a.send(through, put(Value::bytes(&vec![7; 16 << 20])));
    let (mut from, mut back) = listener.accept().await.unwrap().0.into_split();
    let (mut answers, mut onwards) = TcpStream::connect(b.me.addr).await.unwrap().into_split();
    tokio::spawn(async move { tokio::io::copy(&mut answers, &mut back).await });
    tokio::io::copy(&mut (&mut from).take(32 << 10), &mut onwards).await.unwrap();
    // The sender fills its socket, which would take megabytes without a limit.
    sleep(Duration::from_millis(200)).await;
    a.send(through, probe(1));
    tokio::io::copy(&mut (&mut from).take(400 << 10), &mut onwards).await.unwrap();
    assert_eq!(b.nonces(1).await, [1]);
}

#[tokio::test(flavor = "local")]
async fn a_message_larger_than_a_frame_is_dropped() {
    let options = PeerOptions { frame_bytes_max: 1000, ..PeerOptions::default() };
    let (mut a, mut b) = (node_at(1, loopback(), options).await, node(2).await);
    a.transport.stage(b.me, probe(1));
    a.transport.stage(b.me, put(Value::bytes(&[7u8; 2000])));
    a.send(b.me, probe(2));
    assert_eq!(b.nonces(2).await, [1, 2]);
}

#[tokio::test(flavor = "local")]
async fn a_full_queue_drops_its_oldest() {
    let options = PeerOptions { queue_bytes_max: 10_000, ..PeerOptions::default() };
    let (mut a, mut b) = (node_at(1, loopback(), options).await, node(2).await);
    // No await in this loop, so that nothing is written in between.
    for i in 0..1000 {
        a.transport.stage(b.me, probe(i));
    }
    a.transport.flush();
    let first = b.nonces(1).await;
    assert!(first[0] > 800, "{first:?}");
    assert!(a.peers.flushed(TIMEOUT).await);
}

#[tokio::test(flavor = "local")]
async fn an_idle_connection_is_closed_and_reopened_on_demand() {
    let options = PeerOptions { idle_after: Duration::from_millis(30), ..PeerOptions::default() };
    let (mut a, mut b) = (node_at(1, loopback(), options).await, node(2).await);
    for i in 0..3 {
        a.send(b.me, probe(i));
        assert_eq!(b.nonces(1).await, [i]);
        sleep(Duration::from_millis(150)).await;
    }
    while let Ok(input) = a.inputs.try_recv() {
        assert_matches!(input, PeerInput::Protocol(..), "an idle close is not reported as a lost connection");
    }
}

#[tokio::test(flavor = "local")]
async fn a_durable_node_is_reached_when_it_returns_to_an_address() {
    let (mut a, mut other) = (node(1).await, node(2).await);
    let durable = NodeRef { id: NodeId::new(NodeKind::Durable, u64::MAX), addr: other.me.addr };
    a.send(durable, probe(1));
    assert_eq!(a.lost().await, durable);
    a.send(other.me, probe(2));
    assert_eq!(other.nonces(1).await, [2]);

    // The old connection stays open, as it does when a host vanishes.
    other.acceptor.abort();
    let _ = (&mut other.acceptor).await;
    let mut returned = node_at(durable.id.0, durable.addr, PeerOptions::default()).await;
    let resend = async {
        loop {
            a.send(durable, probe(3));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        nonces = returned.nonces(1) => assert_eq!(nonces[0], 3),
        () = resend => {}
    }
}

async fn read_hello(s: &mut TcpStream) -> Hello {
    s.read_exact(&mut [0; 8]).await.unwrap();
    let mut body = vec![0; usize::try_from(s.read_u32_le().await.unwrap()).unwrap()];
    s.read_exact(&mut body).await.unwrap();
    Hello::decode(body.into()).unwrap()
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "local")]
async fn a_connection_uses_no_jumbo_frames() {
    let mut a = node(1).await;
    let listener = TcpListener::bind(loopback()).await.unwrap();
    a.send(NodeRef { id: NodeId(5), addr: listener.local_addr().unwrap() }, probe(1));
    let (mut s, _) = listener.accept().await.unwrap();
    let packet_bytes = read_hello(&mut s).await.packet_bytes;
    assert!((1400..=1460).contains(&packet_bytes), "{packet_bytes}");
}

#[tokio::test(flavor = "local")]
async fn a_new_message_is_not_sent_over_an_old_protocol() {
    let mut a = node(1).await;
    let listener = TcpListener::bind(loopback()).await.unwrap();
    let old = NodeRef { id: NodeId(5), addr: listener.local_addr().unwrap() };
    let new = || {
        let op = PartitionOp::ReadOrChecksum(Key::new(b"k"));
        let partition = PartitionId(0);
        Message::Attempt { partition, operation: 1, attempt: 1, waits_for_locks: true, promise_count: 0, op }
    };
    a.send(old, new());
    let (mut s, _) = listener.accept().await.unwrap();
    let mut packet = vec![0; usize::try_from(read_hello(&mut s).await.packet_bytes).unwrap()];
    let body =
        Welcome { protocol: (2, PROTOCOL_MIN), ring: None, sender: old, result: Ok(PROTOCOL_MIN) }.encode();
    let size = u32::try_from(body.len()).unwrap().to_le_bytes();
    s.write_all(&[&Hello::MAGIC[..], &size, &body].concat()).await.unwrap();
    s.read_exact(&mut packet).await.unwrap();
    s.write_all(&packet).await.unwrap();
    assert_matches!(a.input().await, PeerInput::Protocol(peer, PROTOCOL_MIN) if peer == old);

    // The first one was queued, and this one meets an open connection.
    a.send(old, new());
    a.send(old, probe(1));
    let mut frame = vec![0; usize::try_from(s.read_u32_le().await.unwrap()).unwrap()];
    s.read_exact(&mut frame).await.unwrap();
    // The checksum follows the messages.
    frame.truncate(frame.len() - 4);
    assert_eq!(proto::peer::decode_frame(frame.into()).unwrap().messages, [probe(1)]);
    assert!(a.peers.flushed(TIMEOUT).await);
}
