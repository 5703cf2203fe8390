//! The frequent calls of the training load.

use crate::commands::churn::gateway::{DEADLINE, Step};
use benches::closed_loop::Servers;
use benches::http1::Connection;
use benches::secure;
use client::{Client, Condition, Operation, Span, Value};
use harness::poll::ensure;
use proto::etcd::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use tls::{ClientConfig, Files};
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tonic::transport::Channel;

const PREFIXES: [&str; 3] = ["user:", "sessions/eu-west/", "registry/deployments/default/frontend-"];
const KEYS_PER_PREFIX: u32 = 1500;
const ACCOUNTS: u32 = 400;

type Call = fn(&mut TrainingClient) -> Pin<Box<dyn Future<Output = Step<()>> + Send + '_>>;

/// The name of each kind of call, and how many of it a caller makes in a row.
pub(super) const MIX: [(&str, usize, Call); 15] = [
    ("batches", 3, |c| Box::pin(c.batches())),
    ("put", 50, |c| Box::pin(c.put())),
    ("get", 60, |c| Box::pin(c.get())),
    ("combined calls", 3, |c| Box::pin(c.combined_calls())),
    ("delete", 3, |c| Box::pin(c.delete())),
    ("commit", 5, |c| Box::pin(c.commit())),
    ("transaction", 4, |c| Box::pin(c.transaction())),
    ("collection", 4, |c| Box::pin(c.collection())),
    ("etcd put", 30, |c| Box::pin(c.etcd_put())),
    ("etcd get", 25, |c| Box::pin(c.etcd_get())),
    ("etcd update", 10, |c| Box::pin(c.etcd_update())),
    ("etcd list", 2, |c| Box::pin(c.etcd_list())),
    ("Consul", 5, |c| Box::pin(c.consul())),
    ("JSON", 3, |c| Box::pin(c.json())),
    ("JSON-RPC", 8, |c| Box::pin(c.json_rpc())),
];

/// The connections that the callers of one node share.
#[derive(Clone)]
pub(super) struct Connections {
    addr: SocketAddr,
    tls: Option<Arc<ClientConfig>>,
    /// It sends each call on its own.
    native: Client,
    combining: Client,
    etcd: KvClient<Channel>,
}

impl Connections {
    /// Connects, and starts a watcher of each API. The watchers end with the runtime.
    pub(super) async fn open(addr: SocketAddr, files: Option<&Files>, is_routing: bool) -> Step<Connections> {
        let tls = files.map(secure::config).transpose()?;
        let builder = Client::builder([addr.to_string()]).deadline(DEADLINE).route_to_leader(is_routing);
        let builder = builder.files(files.cloned().unwrap_or_default());
        let native = builder.clone().plain_calls(true).connect().await?;
        let combining = builder.connect().await?;
        let mut watch = native.collection("settings").watch(Span::all(), None).await?;
        tokio::spawn(async move { while watch.next().await.is_ok() {} });

        let channel = Servers::connect(vec![addr], 1, tls.clone()).await?.channels()[0].clone();
        let range = WatchCreateRequest {
            key: "registry/".into(),
            range_end: "registry0".into(),
            ..Default::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(range)) };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let mut events = WatchClient::new(channel.clone()).watch(requests).await?.into_inner();
        tokio::spawn(async move { while let Ok(Some(_)) = events.message().await {} });
        Ok(Connections { addr, tls, native, combining, etcd: KvClient::new(channel) })
    }
}

/// A client that makes one kind of call at a time.
pub(super) struct TrainingClient {
    node: Connections,
    http: Option<Connection>,
    random: SmallRng,
}

impl TrainingClient {
    pub(super) fn new(node: Connections, seed: u64) -> TrainingClient {
        TrainingClient { node, http: None, random: SmallRng::seed_from_u64(seed) }
    }

    /// Keys with low numbers are more popular.
    fn key(&mut self) -> String {
        let prefix = PREFIXES[self.random.random_range(0..PREFIXES.len())];
        let bound = self.random.random_range(1..=KEYS_PER_PREFIX);
        format!("{prefix}{}", self.random.random_range(0..bound))
    }

    /// Most texts have up to 320 bytes, and a few up to 8,000.
    fn text(&mut self) -> String {
        let words_max = if self.random.random_ratio(1, 40) { 500 } else { 20 };
        format!("{:016x}", self.random.random::<u64>()).repeat(self.random.random_range(1..=words_max))
    }

    fn value(&mut self) -> Value {
        let text = self.text();
        if self.random.random() { Value::bytes(text.as_bytes()) } else { Value::string(&text) }
    }

    fn accounts(&mut self) -> [String; 2] {
        ["debtors", "creditors"].map(|side| format!("{side}/{}", self.random.random_range(0..ACCOUNTS)))
    }

    async fn put(&mut self) -> Step<()> {
        let (key, value) = (self.key(), self.value());
        self.node.native.put(&key, value).await?;
        Ok(())
    }

    async fn get(&mut self) -> Step<()> {
        let key = self.key();
        self.node.native.get(&key).await?;
        Ok(())
    }

    async fn delete(&mut self) -> Step<()> {
        let key = self.key();
        self.node.native.delete(&key).await?;
        Ok(())
    }

    /// Makes many calls at once, which the client combines.
    async fn combined_calls(&mut self) -> Step<()> {
        let mut calls = JoinSet::new();
        for _ in 0..self.random.random_range(4..80) {
            let (kv, key, value) = (self.node.combining.clone(), self.key(), self.value());
            match self.random.random_range(0..20) {
                0 => calls.spawn(async move { kv.delete(&key).await.map(drop) }),
                1..10 => calls.spawn(async move { kv.put(&key, value).await.map(drop) }),
                _ => calls.spawn(async move { kv.get(&key).await.map(drop) }),
            };
        }
        Ok(calls.join_all().await.into_iter().collect::<Result<(), _>>()?)
    }

    async fn batches(&mut self) -> Step<()> {
        let keys: Vec<_> = (0..self.random.random_range(2..80)).map(|_| self.key()).collect();
        let puts: Vec<_> =
            keys.iter().map(|key| Operation::put(key, &self.value(), Condition::Always)).collect();
        self.node.native.batch(&puts).await?.into_iter().try_for_each(|result| result.map(drop))?;
        let gets: Vec<_> = keys.iter().map(|key| Operation::get(key)).collect();
        self.node.native.batch(&gets).await?;
        Ok(())
    }

    async fn commit(&mut self) -> Step<()> {
        let additions = self.accounts().map(|key| Operation::add_on_number(&key, &Value::int(7)));
        self.node.native.commit(&additions).await?;
        Ok(())
    }

    async fn transaction(&mut self) -> Step<()> {
        let accounts = &self.accounts();
        let settle = |tx: client::Transaction| async move {
            tx.get_many(accounts.clone()).await?;
            tx.put(&accounts[0], &Value::int(0)).await?;
            tx.put(&accounts[1], &Value::int(0)).await
        };
        Ok(self.node.native.transaction(settle).await?)
    }

    async fn collection(&mut self) -> Step<()> {
        let (collection, key) = (self.node.native.collection("settings"), self.key());
        collection.put(&key, &self.value()).await?;
        collection.get(&key).await?;
        Ok(())
    }

    fn etcd_put_request(&mut self) -> PutRequest {
        PutRequest { key: self.key().into(), value: self.text().into(), ..Default::default() }
    }

    async fn etcd_put(&mut self) -> Step<()> {
        let request = self.etcd_put_request();
        self.node.etcd.put(request).await?;
        Ok(())
    }

    async fn etcd_get(&mut self) -> Step<()> {
        let request = RangeRequest { key: self.key().into(), ..Default::default() };
        self.node.etcd.range(request).await?;
        Ok(())
    }

    async fn etcd_list(&mut self) -> Step<()> {
        let request =
            RangeRequest { key: self.key().into(), range_end: "z".into(), limit: 30, ..Default::default() };
        self.node.etcd.range(request).await?;
        Ok(())
    }

    /// Reads a key, and writes it unless it has changed.
    async fn etcd_update(&mut self) -> Step<()> {
        let put = self.etcd_put_request();
        let get = RangeRequest { key: put.key.clone(), ..Default::default() };
        let found = self.node.etcd.range(get.clone()).await?.into_inner().kvs;
        let compare = vec![Compare {
            key: put.key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(found.first().map_or(0, |kv| kv.mod_revision))),
            ..Default::default()
        }];
        let [success, failure] = [Request::RequestPut(put), Request::RequestRange(get)]
            .map(|request| vec![RequestOp { request: Some(request) }]);
        self.node.etcd.txn(TxnRequest { compare, success, failure }).await?;
        Ok(())
    }

    /// Sends an HTTP request, whose response must contain `expected`. A connection that fails is not used
    /// again.
    async fn request(&mut self, target: &str, body: &str, expected: &str) -> Step<()> {
        let mut connection = match self.http.take() {
            Some(connection) => connection,
            None => Connection::open(self.node.addr, self.node.tls.clone()).await?,
        };
        let response = connection.request(target, "", body).await?;
        ensure(response.contains(expected), || response.to_owned())?;
        self.http = Some(connection);
        Ok(())
    }

    async fn consul(&mut self) -> Step<()> {
        let (key, text) = (self.key(), self.text());
        self.request(&format!("PUT /v1/kv/{key}"), &text, "true").await?;
        self.request(&format!("GET /v1/kv/{key}"), "", "ModifyIndex").await
    }

    async fn json(&mut self) -> Step<()> {
        let (key, text) = (self.key(), self.text());
        let put = format!(r#"{{"key": "json/{key}", "value": {{"name": "{text}", "visits": [1, 2.5]}}}}"#);
        self.request("POST /kvnode/v1/kv/put", &put, "version").await?;
        self.request("POST /kvnode/v1/kv/get", &format!(r#"{{"key": "json/{key}"}}"#), "visits").await
    }

    async fn json_rpc(&mut self) -> Step<()> {
        let key = format!(r#""rpc/{}""#, self.key());
        let write = format!(r#"{key},{{"type":"as_is","value":"{}"}}"#, self.text());
        for (method, params) in [("write", write), ("read", key)] {
            let call = format!(r#"{{"jsonrpc":"2.0","method":"{method}","params":[{params}],"id":1}}"#);
            self.request("POST /api/tx.yaws", &call, r#""status":"ok""#).await?;
        }
        Ok(())
    }
}
