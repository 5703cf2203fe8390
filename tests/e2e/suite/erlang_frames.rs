//! The Erlang interface, driven with raw frames so that no Erlang installation is needed.

use dht::{Config, Core, MemoryUsage};
use harness::address::loopback;
use harness::erlang::{ERLANG_PORT, call, connect};
use harness::poll::ensure;
use harness::process::Node;
use harness::{Res, Ring, cli};
use messages::api::AddressReport;
use messages::compat::Protocol;
use messages::link::LinkEvent;
use messages::storage::{WalSpace, WriteBatch};
use messages::tx_report::TxReport;
use messages::{Effect, Failure, Message, Reply, Request, RequestId, Trace};
use ring::{NodeId, NodeRef, RingId, Time};
use runtime::event_loop::{self, Clock, LoopSetup};
use runtime::handle::NodeHandle;
use runtime::peer::{PeerOptions, Peers};
use scalaris::erlang::term::{COMPRESSED, VERSION, Writer};
use service::Api;
use service::info::ServerInfo;
use std::collections::{BTreeMap, VecDeque};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const COOKIE: &str = "a test cookie";

fn term(write: impl FnOnce(&mut Writer) -> &mut Writer) -> Vec<u8> {
    write(&mut Writer::default()).0.clone()
}

fn expect(actual: Res<Vec<u8>>, expected: impl FnOnce(&mut Writer) -> &mut Writer) -> Res<()> {
    let (actual, expected) = (actual?, term(expected));
    ensure(actual == expected, || {
        format!("got {:.300}, not {}", actual.escape_ascii().to_string(), expected.escape_ascii())
    })
}

/// Checks for `{badrpc, {'EXIT', {kvnode, Code, not_done, _}}}`.
fn expect_refusal(actual: Res<Vec<u8>>, code: &str) -> Res<()> {
    let (actual, start) = (
        actual?,
        term(|t| t.tagged("badrpc").tagged("EXIT").tuple(4).atom("kvnode").atom(code).atom("not_done")),
    );
    ensure(actual.starts_with(&start), || {
        format!("got {:.300}, not {code}", actual.escape_ascii().to_string())
    })
}

fn write(stream: &mut TcpStream, module: &str, key: &str, value: &[u8]) -> Res<Vec<u8>> {
    call(stream, module, "write", |out| _ = out.begin_list(2).string(key).raw(value).nil())
}

fn read(stream: &mut TcpStream, key: &str) -> Res<Vec<u8>> {
    call(stream, "api_tx", "read", |out| _ = out.begin_list(1).string(key).nil())
}

fn lone_node(limits: &[(&str, &str)]) -> Res<(Node, TcpStream)> {
    let env =
        [("KVNODE_ERLANG_LISTEN", "{ip}"), ("KVNODE_ERLANG_COOKIE", COOKIE), ("KVNODE_ERLANG_EPMD", "0")];
    let node = Ring::processes(1).env(&[&env, limits].concat()).start_node()?;
    let stream = connect((node.ip(), ERLANG_PORT).into(), COOKIE)?;
    Ok((node, stream))
}

/// The other interfaces share the store, and oversized calls get errors on a connection that stays open.
pub(crate) fn one_store_and_limits() -> Res<()> {
    let (node, mut stream) =
        lone_node(&[("KVNODE_VALUE_BYTES_MAX", "1MiB"), ("KVNODE_MAX_MEMORY", "4608KiB")])?;
    let (stream, endpoint) = (&mut stream, node.endpoint());
    ensure(node.log().contains(&format!("node1@{}", node.ip())), || {
        format!("the name is not logged: {}", node.log())
    })?;
    ensure(connect((node.ip(), ERLANG_PORT).into(), "another").is_err(), || {
        "a wrong cookie is accepted".to_owned()
    })?;

    expect(write(stream, "api_tx", "from-erlang", &term(|t| t.string("grüß €"))), |t| {
        t.tuple(1).atom("ok")
    })?;
    let text = cli::get(&endpoint, "from-erlang")?;
    ensure(text == "grüß €", || format!("gRPC reads {text}"))?;
    cli::put(&endpoint, "from-grpc", "text")?;
    expect(read(stream, "from-grpc"), |t| t.tagged("ok").string("text"))?;

    let binary = |bytes: usize| term(|t| t.binary(&vec![7; bytes]));
    let inflating =
        |size: u32| term(|t| t.binary(&[&[VERSION, COMPRESSED][..], &size.to_be_bytes(), b"x"].concat()));
    let deep = [term(|t| t.tuple(1)).repeat(100_000), term(Writer::nil)].concat();
    for (module, value, code) in [
        ("api_tx", binary(10 << 20), "KV-VAL-001"),
        ("api_tx", binary((1 << 20) + 1), "KV-VAL-001"),
        ("api_tx", binary(19 << 18), "KV-REQ-007"),
        ("api_txc", inflating(u32::MAX), "KV-VAL-001"),
        ("api_txc", inflating(19 << 18), "KV-REQ-007"),
        ("api_txc", inflating(10), "KV-REQ-001"),
        ("api_tx", deep, "KV-VAL-002"),
        ("api_tx", vec![255], "KV-REQ-001"),
    ] {
        expect_refusal(write(stream, module, "large", &value), code)?;
    }
    expect(read(stream, "large"), |t| t.tagged("fail").atom("not_found"))?;
    expect(write(stream, "api_tx", "large", &binary(300_000)), |t| t.tuple(1).atom("ok"))?;
    expect(read(stream, "large"), |t| t.tagged("ok").raw(&binary(300_000)))
}

/// A core that never learns the outcome of a request.
struct UnknownOutcomeCore(VecDeque<Effect>);

impl Core for UnknownOutcomeCore {
    fn handle_request(&mut self, _: Time, id: RequestId, _: Request) {
        let reply = Reply::Failed(Failure::Unknown { waited: Duration::from_secs(5) });
        self.0.push_back(Effect::Reply { id, reply });
    }

    fn poll_effect(&mut self) -> Option<Effect> {
        self.0.pop_front()
    }

    fn operation_limits(&self) -> (usize, Duration) {
        let config = Config::default();
        (config.operations_max, config.operation_deadline)
    }
    fn prefetch(&self, _: &[Message]) {}
    fn needs_exact_timeout(&self) -> bool {
        false
    }
    fn handle_message(&mut self, _: Time, _: NodeRef, _: Message) {}
    fn handle_connection_lost(&mut self, _: Time, _: NodeRef) {}
    fn handle_address(&mut self, _: Time, _: SocketAddr, _: AddressReport) {}
    fn handle_peer_protocol(&mut self, _: NodeRef, _: Protocol) {}
    fn poll_write(&mut self) -> Option<WriteBatch> {
        None
    }
    fn handle_synced(&mut self, _: Time, _: u64) {}
    fn set_disk_full(&mut self, _: bool) {}
    fn set_wal_space(&mut self, _: WalSpace) {}
    fn set_disk_gone(&mut self) {}
    fn poll_scrub(&mut self) -> bool {
        false
    }
    fn handle_scrubbed(&mut self, _: bool) {}
    fn rewrite_wal(&mut self, _: u64) {}
    fn wal_peak_bytes(&self) -> u64 {
        0
    }
    fn handle_packet_size(&mut self, _: NodeRef, _: Option<u16>) {}
    fn handle_peer_activity(&mut self, _: Time, _: NodeRef) {}
    fn handle_link(&mut self, _: Time, _: NodeRef, _: LinkEvent) {}
    fn handle_timeout(&mut self, _: Time) {}
    fn next_timeout(&self) -> Option<Time> {
        None
    }
    fn accepts(&self, _: Option<RingId>, _: &Message) -> bool {
        true
    }
    fn set_trace(&mut self, _: Option<Trace>) {}
    fn poll_report(&mut self) -> Option<TxReport> {
        None
    }
    fn memory_usage(&self) -> MemoryUsage {
        MemoryUsage::default()
    }
    fn set_external_memory(&mut self, _: dht::ExternalMemory) {}
    fn set_growth_paused(&mut self, _: bool) {}
    fn defragment(&mut self, _: &mut dht::DefragmentCursor, _: &mut dyn store::defragment::Heap) -> bool {
        true
    }
    fn set_waited(&mut self, _: Duration) {}
}

/// Serves Erlang clients from a [`UnknownOutcomeCore`] core until the result is dropped.
async fn serve_unknown_outcomes() -> std::io::Result<(SocketAddr, event_loop::LoopThread)> {
    let flags =
        BTreeMap::from([("erlang-listen", "127.0.0.1".to_owned()), ("erlang-cookie", COOKIE.to_owned())]);
    let settings = config::Layers::resolve(&flags, &BTreeMap::new(), None)
        .and_then(|layers| config::Settings::from_layers(&layers));
    let erlang = settings.map_err(std::io::Error::other)?.erlang.ok_or(std::io::ErrorKind::NotFound)?;
    let listener = tokio::net::TcpListener::bind((loopback(2), 0)).await?;
    let server = scalaris::erlang::Server::new(listener, "node1@test", loopback(2).into(), None).await?;
    let (addr, (handle, calls), opened) = (server.addr(), NodeHandle::channel(64), CancellationToken::new());
    opened.cancel();
    let (listen, _) = server.start(scalaris::erlang::ServerSetup {
        api: Api::new(handle, Arc::new(ServerInfo::new(addr, addr))),
        cookie: erlang.cookie().map_err(std::io::Error::other)?,
        user: None,
        opened,
        shutdown: CancellationToken::new(),
    });
    let running = event_loop::start(LoopSetup {
        core: Box::new(UnknownOutcomeCore(VecDeque::new())),
        clock: Clock::start(),
        peers: Peers::new(NodeRef { id: NodeId(1), addr }, PeerOptions::default()),
        calls,
        events: tokio::sync::mpsc::channel(1).0,
        tracer: None,
        recent: Arc::default(),
        wal: None,
        overlay: None,
        clients: Some(listen),
        io_threads: 0,
    });
    Ok((addr, running?))
}

/// A client retries after `abort`, so a write that may have been applied must say `timeout` on every path.
pub(crate) fn unknown_outcomes() -> Res<()> {
    let runtime = tokio::runtime::Runtime::new().map_err(|e| e.to_string())?;
    let (addr, _running) = runtime.block_on(serve_unknown_outcomes()).map_err(|e| e.to_string())?;
    let stream = &mut connect(addr, COOKIE)?;
    let timeout = term(|t| t.tagged("fail").atom("timeout"));
    let add = term(|t| t.tuple(3).atom("add_on_nr").string("k").integer(1));
    expect(write(stream, "api_tx", "k", &term(Writer::nil)), |t| t.raw(&timeout))?;
    let each = call(stream, "api_tx", "req_list_commit_each", |out| {
        _ = out.begin_list(1).begin_list(2).raw(&add).raw(&add).nil().nil()
    });
    expect(each, |t| t.begin_list(2).raw(&timeout).raw(&timeout).nil())?;
    let single = call(stream, "api_tx", "req_list", |out| {
        _ = out.begin_list(1).begin_list(2).raw(&add).tuple(1).atom("commit").nil().nil()
    });
    expect(single, |t| t.tuple(2).nil().begin_list(2).tuple(1).atom("ok").raw(&timeout).nil())?;
    for keys in [&["a"][..], &["a", "b"]] {
        let entry =
            scalaris::api::log::Entry { write: Some(store::Value::int(1)), ..Default::default() }.to_bytes();
        let log =
            term(|t| t.list(keys.len(), keys, |t, key| _ = t.tuple(3).integer(0).string(key).binary(&entry)));
        expect(call(stream, "api_tx", "commit", |out| _ = out.begin_list(1).raw(&log).nil()), |t| {
            t.raw(&timeout)
        })?;
    }
    Ok(())
}
