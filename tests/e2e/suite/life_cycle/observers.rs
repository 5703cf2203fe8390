//! The clients that stay with one node: an etcd watch, a blocking Consul query and an Erlang connection.
//!
//! They write nothing, and reconnect for as long as their node is down.

use super::writers::{COUNTER, LOG_KEY};
use super::{TIMEOUT, text};
use client::Client;
use harness::daemon::output;
use harness::direct::Direct;
use harness::erlang::{ERLANG_PORT, call, connect};
use harness::poll::{ensure, until};
use harness::process::CLIENT_PORT;
use harness::ring::secured::CA_FILE;
use harness::{Res, Ring};
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{WatchCreateRequest, WatchRequest};
use scalaris::erlang::term::Term;
use serde_json::Value;
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;
use tonic::codegen::tokio_stream::{self, StreamExt};

pub(super) const COOKIE: &str = "a test cookie";
pub(super) const SERVICE: &str = "web";
const PAUSE: Duration = Duration::from_millis(100);

/// The tokens of the users that may only read.
pub(super) struct Tokens {
    pub(super) consul: String,
    pub(super) etcd: String,
}

/// What the clients of one node have seen.
#[derive(Debug, Default)]
struct Seen {
    is_watching: bool,
    /// Whether the watch has been told that its history is gone.
    is_compacted: bool,
    /// The revisions that the watch has delivered.
    revisions: Vec<i64>,
    /// The ports in the last answer to the Consul query.
    service_ports: Option<Vec<u64>>,
    /// The counter, as last read through Erlang.
    counter: Option<i64>,
    /// The last error of each client.
    errors: [String; 3],
    violations: Vec<String>,
}

#[derive(Clone)]
struct Observer {
    ip: Ipv4Addr,
    seen: Arc<Mutex<Seen>>,
    stop: CancellationToken,
}

/// The clients of all nodes. They stop when this is dropped.
pub(super) struct Observers(Vec<Observer>);

impl Drop for Observers {
    fn drop(&mut self) {
        self.0.iter().for_each(|observer| observer.stop.cancel());
    }
}

impl Observers {
    /// Starts the clients of a new ring.
    pub(super) fn start(ring: &Ring, nodes: usize, tokens: &Tokens, runtime: &Runtime) -> Observers {
        Observers::start_at(ring, nodes, tokens, runtime, 1)
    }

    /// Starts clients whose watches begin at this revision.
    pub(super) fn start_at(
        ring: &Ring,
        nodes: usize,
        tokens: &Tokens,
        runtime: &Runtime,
        revision: i64,
    ) -> Observers {
        let start = |index| {
            let observer =
                Observer { ip: ring.ip(index), seen: Arc::default(), stop: CancellationToken::new() };
            let builder = Client::builder([ring.endpoint(index)]).ca_file(CA_FILE).token(&tokens.etcd);
            let watch = observer.clone().watch(Direct::new(builder, TIMEOUT), revision);
            runtime.spawn(observer.stop.clone().run_until_cancelled_owned(watch));
            let (consul, erlang, token) = (observer.clone(), observer.clone(), tokens.consul.clone());
            std::thread::spawn(move || consul.reconnecting(1, || consul.query_consul(&token)));
            std::thread::spawn(move || erlang.reconnecting(2, || erlang.read_counter()));
            observer
        };
        Observers((0..nodes).map(start).collect())
    }

    /// The highest revision that any watch has delivered.
    pub(super) fn revision(&self) -> i64 {
        self.0.iter().filter_map(|observer| observer.seen().revisions.last().copied()).max().unwrap_or(0)
    }

    /// Waits until a condition holds for a node's clients, and checks that they have seen no violation.
    fn wait(&self, index: usize, what: &str, holds: impl Fn(&Seen) -> Res<()>) -> Res<()> {
        let observer = &self.0[index];
        let result = until(what, TIMEOUT, || {
            let seen = observer.seen();
            holds(&seen).map_err(|e| format!("{e}; the last errors: {:?}", seen.errors))
        });
        observer.seen().violations.first().cloned().map_or(result, Err)
    }

    /// Waits until each client of a node has had an answer.
    pub(super) fn wait_connected(&self, index: usize) -> Res<()> {
        self.wait(index, "the clients connect", |seen| {
            let is_connected = seen.is_watching && seen.service_ports.is_some() && seen.counter.is_some();
            ensure(is_connected, || format!("{seen:?}"))
        })
    }

    /// Checks that the node's watch delivers each of these revisions.
    pub(super) fn check_watch(&self, index: usize, acknowledged: &[i64]) -> Res<()> {
        self.wait(index, "the watch catches up", |seen| {
            let (last, expected) = (seen.revisions.last(), acknowledged.last());
            ensure(last >= expected, || format!("it is at {last:?} of {expected:?}"))
        })?;
        let seen = self.0[index].seen();
        ensure(!seen.is_compacted, || "the watch was canceled as compacted".to_owned())?;
        let skipped = acknowledged.iter().find(|revision| seen.revisions.binary_search(revision).is_err());
        skipped.map_or(Ok(()), |revision| Err(format!("the watch has skipped revision {revision}")))
    }

    pub(super) fn check_watch_is_compacted(&self, index: usize) -> Res<()> {
        self.wait(index, "the watch is canceled", |seen| ensure(seen.is_compacted, || format!("{seen:?}")))
    }

    pub(super) fn check_consul(&self, index: usize, port: u16) -> Res<()> {
        self.wait(index, "the blocking query returns", |seen| {
            let ports = &seen.service_ports;
            ensure(*ports == Some(vec![port.into()]), || format!("it has the ports {ports:?}, not {port}"))
        })
    }

    pub(super) fn check_erlang(&self, index: usize, counter_min: i64) -> Res<()> {
        self.wait(index, "Erlang reads the counter", |seen| {
            ensure(seen.counter >= Some(counter_min), || {
                format!("it is {:?}, not {counter_min}", seen.counter)
            })
        })
    }
}

impl Observer {
    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reconnecting(&self, client: usize, session: impl Fn() -> Res<()>) {
        while !self.stop.is_cancelled() {
            if let Err(error) = session() {
                self.seen().errors[client] = error;
            }
            sleep(PAUSE);
        }
    }

    async fn watch(self, client: Direct, first: i64) {
        loop {
            let next = self.seen().revisions.last().map_or(first, |last| last + 1);
            if let Err(error) = self.watch_from(&client, next).await {
                self.seen().errors[0] = error;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn watch_from(&self, client: &Direct, start_revision: i64) -> Res<()> {
        let open = |channel| async move {
            let create = WatchCreateRequest { key: LOG_KEY.into(), start_revision, ..Default::default() };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            WatchClient::new(channel).watch(tokio_stream::once(request).chain(tokio_stream::pending())).await
        };
        let mut responses = client.call(open).await?;
        while let Some(response) = responses.message().await.map_err(text)? {
            let mut seen = self.seen();
            seen.is_compacted |= response.compact_revision != 0;
            ensure(!response.canceled, || response.cancel_reason.clone())?;
            seen.is_watching = true;
            for revision in response.events.iter().filter_map(|event| Some(event.kv.as_ref()?.mod_revision)) {
                if let Some(last) = seen.revisions.last().copied().filter(|last| *last >= revision) {
                    seen.violations.push(format!("the watch has delivered revision {revision} after {last}"));
                }
                seen.revisions.push(revision);
            }
        }
        Ok(())
    }

    /// Makes one blocking query after the other. Each waits for longer than a check does, so only a change
    /// ends it in time.
    fn query_consul(&self, token: &str) -> Res<()> {
        // Starting curl for a node that is down would waste CPU time.
        TcpStream::connect((self.ip, CLIENT_PORT)).map_err(text)?;
        let mut index = "0".to_owned();
        while !self.stop.is_cancelled() {
            let url = format!(
                "https://{}:{CLIENT_PORT}/v1/catalog/service/{SERVICE}?index={index}&wait=2m",
                self.ip
            );
            let mut curl = Command::new("curl");
            curl.args([
                "--disable",
                "--silent",
                "--show-error",
                "--fail-with-body",
                "--include",
                "--noproxy",
                "*",
            ]);
            let response = output(curl.args(["--cacert", CA_FILE, "--oauth2-bearer", token, &url]))?;
            let (head, body) = response.split_once("\r\n\r\n").ok_or_else(|| response.clone())?;
            let header = head.lines().find_map(|line| line.strip_prefix("x-consul-index: "));
            header.ok_or_else(|| format!("no index in {head}"))?.clone_into(&mut index);
            let instances: Vec<Value> = serde_json::from_str(body).map_err(text)?;
            let ports =
                Some(instances.iter().filter_map(|instance| instance["ServicePort"].as_u64()).collect());
            let mut seen = self.seen();
            if ports < seen.service_ports {
                let violation = format!("Consul has answered {ports:?} after {:?}", seen.service_ports);
                seen.violations.push(violation);
            }
            seen.service_ports = ports;
        }
        Ok(())
    }

    fn read_counter(&self) -> Res<()> {
        let mut stream = connect((self.ip, ERLANG_PORT).into(), COOKIE)?;
        while !self.stop.is_cancelled() {
            let result =
                call(&mut stream, "api_tx", "read", |out| _ = out.begin_list(1).string(COUNTER).nil())?;
            let counter = match Term::parse(&result).and_then(Term::fields) {
                Some([status, value]) if status.is_atom("ok") => value.small_integer().map(i64::from),
                Some([_, reason]) if reason.is_atom("not_found") => Some(0),
                _ => None,
            };
            ensure(counter.is_some(), || format!("a read got {}", result.escape_ascii()))?;
            let last = std::mem::replace(&mut self.seen().counter, counter);
            if counter < last {
                self.seen().violations.push(format!("Erlang has read {counter:?} after {last:?}"));
            }
            sleep(PAUSE);
        }
        Ok(())
    }
}
