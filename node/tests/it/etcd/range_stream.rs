//! `RangeStream`, and what else a client of etcd 3.6 or 3.7 expects.

use super::{channel, everything, kv, put};
use crate::common::{http_get, http_post, launch};
use prost::Message;
use proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcd::etcdserverpb::range_request::SortOrder;
use proto::etcd::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, RangeRequest, RangeResponse, RangeStreamResponse,
    StatusRequest,
};
use tonic::{Code, Status, Streaming};

const KEYS: usize = 40;
/// A chunk has about ten such values.
const VALUE_BYTES: usize = 100_000;

async fn rest(mut stream: Streaming<RangeStreamResponse>) -> Result<Vec<RangeResponse>, Status> {
    let mut chunks = Vec::new();
    while let Some(message) = stream.message().await? {
        chunks.push(message.range_response.unwrap());
    }
    Ok(chunks)
}

/// The response that protobuf's merge makes of the chunks.
fn merged(chunks: &[RangeResponse]) -> RangeResponse {
    let (_, earlier) = chunks.split_last().unwrap();
    assert!(earlier.iter().all(|c| !c.kvs.is_empty() && c.header.is_none() && c.count == 0 && !c.more));
    RangeResponse::decode(&chunks.iter().map(Message::encode_to_vec).collect::<Vec<_>>().concat()[..])
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_chunks_merge_into_the_response_of_a_range() {
    let node = launch::node();
    let (mut kv, mut revisions) = (kv(&node), Vec::new());
    for number in 0..KEYS {
        revisions.push(put(&mut kv, &format!("k{number:02}"), vec![b'v'; VALUE_BYTES]).await);
    }
    let deleted = DeleteRangeRequest { key: "k35".into(), range_end: "l".into(), prev_kv: false };
    kv.delete_range(deleted).await.unwrap();
    let mut requests =
        Vec::from([0, 1, 11, 12, 22, 35, 36].map(|limit| RangeRequest { limit, ..everything() }));
    requests.extend([
        RangeRequest { revision: revisions[25], ..everything() },
        RangeRequest { keys_only: true, limit: 30, serializable: true, ..everything() },
        RangeRequest { count_only: true, limit: 3, ..everything() },
        RangeRequest { key: "k07".into(), ..Default::default() },
        RangeRequest { key: "none".into(), ..Default::default() },
    ]);
    let mut chunks_max = 0;
    for request in requests {
        let chunks = rest(kv.range_stream(request.clone()).await.unwrap().into_inner()).await.unwrap();
        assert!(merged(&chunks) == kv.range(request.clone()).await.unwrap().into_inner(), "{request:?}");
        assert!(
            chunks.iter().all(|c| c.encoded_len() < 2 << 20 && !(c.more && c.kvs.is_empty())),
            "{request:?}"
        );
        chunks_max = chunks.len().max(chunks_max);
    }
    assert!(chunks_max >= 4, "{chunks_max}");

    for (request, code) in [
        (RangeRequest { sort_order: SortOrder::Descend.into(), ..everything() }, Code::Unimplemented),
        (RangeRequest { min_mod_revision: 1, ..everything() }, Code::Unimplemented),
        (RangeRequest { revision: i64::MAX, ..everything() }, Code::OutOfRange),
        (RangeRequest::default(), Code::InvalidArgument),
    ] {
        assert_eq!(kv.range_stream(request).await.unwrap_err().code(), code);
    }
    assert_eq!(http_post(node.client_addr(), "/v3/kv/rangestream", &[], "{}").await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_slow_reader_gets_one_revision_or_the_error_that_it_is_compacted() {
    let node = launch::node();
    let mut writer = kv(&node);
    // Far more than the buffers between the node and a client hold.
    for number in 0..30 {
        put(&mut writer, &format!("k{number:02}"), vec![b'v'; 1 << 20]).await;
    }
    let expected = writer.range(everything()).await.unwrap().into_inner();
    let first = kv(&node).range_stream(everything()).await.unwrap().into_inner();
    let second = kv(&node).range_stream(everything()).await.unwrap().into_inner();
    put(&mut writer, "k29", "changed").await;
    let revision = put(&mut writer, "new", "created").await;
    assert!(merged(&rest(first).await.unwrap()) == expected);
    writer.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    let error = rest(second).await.map(|chunks| chunks.len()).unwrap_err();
    assert_eq!(error.message(), "etcdserver: mvcc: required revision has been compacted");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_and_the_hash_have_the_fields_of_the_reported_version() {
    let node = launch::node_with(&["--max-memory", "256MiB"]);
    let (first, second) = (put(&mut kv(&node), "k", "1").await, put(&mut kv(&node), "k", "2").await);
    let mut maintenance = MaintenanceClient::new(channel(&node));
    let status = maintenance.status(StatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.version.as_str(), status.storage_version.as_str()), ("3.7.0", "3.7.0"));
    assert!((200 << 20..300 << 20).contains(&(status.db_size_quota - status.db_size_in_use)), "{status:?}");
    assert_eq!(status.downgrade_info.map(|info| info.enabled), Some(false));
    assert!(http_get(node.client_addr(), "/version").await.body.contains(r#""etcdcluster":"3.7.0""#));
    for (revision, hashed) in [(0, second), (first, first)] {
        assert_eq!(
            maintenance.hash_kv(HashKvRequest { revision }).await.unwrap().get_ref().hash_revision,
            hashed
        );
    }
}
