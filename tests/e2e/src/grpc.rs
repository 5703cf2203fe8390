//! A raw gRPC client without the Rust client's retries, so that tests see every failure.

use crate::Res;
use crate::load::{Client, Connect, WriteOutcome};
use crate::poll::block_on;
use proto::codec::Codec;
use proto::v1::cluster_client::ClusterClient;
use proto::v1::kv_client::KvClient;
use proto::v1::value::Kind;
use proto::v1::{DeleteRequest, GetRequest, PutRequest, PutResponse, StatusRequest, StatusResponse, Value};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_types::StatusExt;

/// Longer than a node's default request timeout, so that the node's own error arrives first.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection that is opened at the first call, and reopened after it breaks.
fn channel(endpoint: &str) -> Res<Channel> {
    let at = Endpoint::from_shared(format!("http://{endpoint}")).map_err(|e| format!("{endpoint}: {e}"))?;
    Ok(at.connect_timeout(CONNECT_TIMEOUT).tcp_nodelay(true).connect_lazy())
}

pub(crate) fn runtime() -> Res<Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| format!("cannot create a runtime: {e}"))
}

fn call<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

fn describe_status(endpoint: &str, status: &Status) -> String {
    format!("{endpoint}: {:?}: {}", status.code(), status.message())
}

/// A string value.
pub fn text(text: &str) -> Value {
    Value { kind: Some(Kind::StringValue(text.to_owned())) }
}

/// Classifies a failed write. It counts as not applied only if the node says so.
pub fn write_outcome(endpoint: &str, status: &Status) -> WriteOutcome {
    let details = status.get_error_details();
    let outcome = details.error_info().and_then(|i| i.metadata.get("outcome")).map(String::as_str);
    let reason = describe_status(endpoint, status);
    match outcome {
        Some("not_done") => WriteOutcome::NotDone(reason),
        _ => WriteOutcome::Unknown(reason),
    }
}

/// Clients that call the node's gRPC interface over one connection each.
pub fn by_grpc() -> Connect {
    Arc::new(|endpoint| Box::new(Grpc::new(endpoint).expect("an endpoint of a started node is an address")))
}

/// A blocking client of one node.
#[derive(Debug)]
pub struct Grpc {
    endpoint: String,
    channel: Channel,
    // Dropped after the channel that lives on it.
    runtime: Runtime,
}

impl Grpc {
    /// A client of the node at `endpoint`, not connected yet.
    pub fn new(endpoint: &str) -> Res<Grpc> {
        let runtime = runtime()?;
        let channel = {
            let _inside = runtime.enter();
            channel(endpoint)?
        };
        Ok(Grpc { endpoint: endpoint.to_owned(), channel, runtime })
    }

    /// The node's view of itself and its ring.
    pub fn status(&self) -> Res<StatusResponse> {
        self.runtime.block_on(ask_status(&self.endpoint, self.channel.clone()))
    }

    /// Reads any value; `None` if the key does not exist.
    pub fn value(&self, key: &str) -> Res<Option<Kind>> {
        let mut client = KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let answer = self.runtime.block_on(client.get(call(GetRequest {
            key: key.to_owned(),
            stale: None,
            omit_value: false,
        })));
        match answer {
            Ok(answer) => Ok(answer.into_inner().value.and_then(|v| v.kind)),
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(describe_status(&self.endpoint, &status)),
        }
    }

    /// Removes a key.
    pub fn delete(&self, key: &str) -> Res<()> {
        let mut client = KvClient::new(self.channel.clone());
        let request = DeleteRequest { key: key.to_owned(), ..Default::default() };
        self.runtime
            .block_on(client.delete(call(request)))
            .map(|_| ())
            .map_err(|s| describe_status(&self.endpoint, &s))
    }

    /// Writes any value.
    pub fn put_value(&self, key: &str, value: Value) -> Result<u64, Status> {
        let mut client = KvClient::new(self.channel.clone());
        let request = PutRequest { key: key.to_owned(), value: Some(value), ..Default::default() };
        self.runtime.block_on(client.put(call(request))).map(|r| r.into_inner().version)
    }
}

/// Calls Put with a malformed message: the condition field holds invalid bytes.
pub fn put_malformed(endpoint: &str) -> Res<Status> {
    let runtime = runtime()?;
    runtime.block_on(async {
        let mut client = tonic::client::Grpc::new(channel(endpoint)?);
        client.ready().await.map_err(|e| format!("{endpoint}: {e}"))?;
        let malformed = StatusResponse { ring: "\u{7}\u{7}".to_owned(), ..StatusResponse::default() };
        let path = PathAndQuery::from_static("/kvnode.v1.Kv/Put");
        let codec = Codec::<StatusResponse, PutResponse>::default();
        match client.unary(call(malformed), path, codec).await {
            Ok(_) => Err("a malformed message was accepted".to_owned()),
            Err(status) => Ok(status),
        }
    })
}

impl Client for Grpc {
    fn put(&mut self, key: &str, value: &str) -> WriteOutcome {
        match self.put_value(key, text(value)) {
            Ok(_) => WriteOutcome::Done,
            Err(status) => write_outcome(&self.endpoint, &status),
        }
    }

    fn get(&mut self, key: &str) -> Res<Option<String>> {
        match self.value(key)? {
            Some(Kind::StringValue(text)) => Ok(Some(text)),
            None => Ok(None),
            Some(_) => Err(format!("{key} does not hold a string")),
        }
    }
}

/// The status of the node at `endpoint`.
pub fn status(endpoint: &str) -> Res<StatusResponse> {
    block_on(async { ask_status(endpoint, channel(endpoint)?).await })
}

async fn ask_status(endpoint: &str, channel: Channel) -> Res<StatusResponse> {
    let response = ClusterClient::new(channel).status(call(StatusRequest {})).await;
    response.map(|r| r.into_inner()).map_err(|s| describe_status(endpoint, &s))
}

/// Whether the node sees exactly `n` live members and no lost ones.
pub fn sees_members(endpoint: &str, n: usize) -> Res<()> {
    let status = status(endpoint)?;
    match usize::try_from(status.members_alive) {
        Ok(seen) if seen == n => Ok(()),
        _ => Err(format!("it sees {} alive, {} lost", status.members_alive, status.members_lost)),
    }
}

/// Whether the node sees every replica of every key alive and complete, and any one node may be lost.
pub fn sees_fully_replicated(endpoint: &str) -> Res<()> {
    let status = status(endpoint)?;
    if status.fully_replicated && status.tolerated_failures >= 1 {
        return Ok(());
    }
    Err(format!("it can lose {} nodes; findings: {:?}", status.tolerated_failures, status.findings))
}
