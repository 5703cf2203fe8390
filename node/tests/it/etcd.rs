//! The etcd API over gRPC, against rings of real processes.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod auth;
mod fast_path;
mod key_spaces;
mod large;
mod leader;
mod lease_lists;
mod passwords;
mod prefixes;
mod range_stream;
mod ranges;
mod settings;
mod slow_clients;
mod users;

use bytes::Bytes;
use harness::process::Node;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::request_op::Request as Op;
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, WatchCreateRequest, WatchRequest, WatchResponse,
};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};

/// The timeout of each wait.
const TIMEOUT: Duration = Duration::from_mins(1);

fn channel(node: &Node) -> Channel {
    Endpoint::from_shared(format!("http://{}:8000", node.ip())).unwrap().connect_lazy()
}

fn kv(node: &Node) -> KvClient<Channel> {
    KvClient::new(channel(node)).max_decoding_message_size(usize::MAX)
}

/// Writes a key and returns the revision.
async fn put(kv: &mut KvClient<Channel>, key: &str, value: impl Into<Bytes>) -> i64 {
    let request = PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
    kv.put(request).await.unwrap().into_inner().header.unwrap().revision
}

/// A range over all keys.
fn everything() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

fn range_op(range: RangeRequest) -> RequestOp {
    RequestOp { request: Some(Op::RequestRange(range)) }
}

/// A watcher of all keys.
fn watch_everything() -> WatchCreateRequest {
    WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

fn with_metadata<T>(message: T, metadata: &[(&'static str, &str)]) -> Request<T> {
    let mut request = Request::new(message);
    for (name, value) in metadata {
        request.metadata_mut().insert(*name, value.parse().unwrap());
    }
    request
}

/// A watch stream.
struct Watch {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watch {
    /// Opens a stream with one watcher, and returns it with the response to the watcher's creation.
    async fn open(
        node: &Node,
        create: WatchCreateRequest,
        metadata: &[(&'static str, &str)],
    ) -> Result<(Watch, WatchResponse), Status> {
        Watch::open_on(channel(node), create, metadata).await
    }

    async fn open_on(
        channel: Channel,
        create: WatchCreateRequest,
        metadata: &[(&'static str, &str)],
    ) -> Result<(Watch, WatchResponse), Status> {
        let (requests, stream) = mpsc::channel(4);
        let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        let responses =
            client.watch(with_metadata(ReceiverStream::new(stream), metadata)).await?.into_inner();
        let mut watch = Watch { requests, responses };
        watch.send(RequestUnion::CreateRequest(create)).await;
        let created = watch.next().await?;
        assert!(created.created, "{created:?}");
        Ok((watch, created))
    }

    async fn send(&self, request: RequestUnion) {
        // If the stream has ended, the next response says why.
        let _ = self.requests.send(WatchRequest { request_union: Some(request) }).await;
    }

    async fn next(&mut self) -> Result<WatchResponse, Status> {
        let next = timeout(TIMEOUT, self.responses.message()).await.expect("the watch went silent");
        next.map(|response| response.expect("a watch never ends with OK"))
    }
}
