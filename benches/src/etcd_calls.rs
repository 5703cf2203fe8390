//! Calls of etcd's API, which both etcd and kvnode answer.

use crate::closed_loop::Servers;
use crate::key_text;
use harness::Res;
use proto::etcd::etcdserverpb::kv_client::KvClient as EtcdClient;
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::transport::Channel;

const STARTS_WITHIN: Duration = Duration::from_mins(5);

/// A linearizable read. Returns whether the key exists.
pub async fn get(channel: Channel, key: String) -> Res<bool> {
    let response =
        EtcdClient::new(channel).range(RangeRequest { key: key.into(), ..Default::default() }).await;
    Ok(!response.map_err(|e| e.to_string())?.into_inner().kvs.is_empty())
}

/// Retries a read until it succeeds. Returns whether the key exists.
pub async fn first_read(addrs: &[SocketAddr], key: &str) -> Res<bool> {
    let began = Instant::now();
    for addr in addrs.iter().cycle() {
        let read = async {
            get(Servers::connect(vec![*addr], 1, None).await?.channels()[0].clone(), key.to_owned()).await
        };
        // etcd holds a read that arrives before it has a leader for seconds.
        match tokio::time::timeout(Duration::from_millis(100), read).await {
            Ok(Ok(exists)) => return Ok(exists),
            _ if began.elapsed() > STARTS_WITHIN => break,
            Ok(Err(_)) | Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
    Err(format!("{addrs:?} answered no read"))
}

/// Writes these keys through etcd's API, a hundred per transaction.
pub async fn preload(servers: &Servers, keys: Range<u32>, put: fn(String) -> PutRequest) -> Res<()> {
    let mut clients = JoinSet::new();
    for (number, channel) in servers.channels().iter().take(8).enumerate() {
        let (mut kv, keys) = (EtcdClient::new(channel.clone()), keys.clone());
        clients.spawn(async move {
            for first in keys.clone().step_by(100).skip(number).step_by(8) {
                let op = |i| RequestOp { request: Some(Request::RequestPut(put(key_text(i)))) };
                let success = (first..keys.end.min(first + 100)).map(op).collect();
                kv.txn(TxnRequest { success, ..Default::default() })
                    .await
                    .map_err(|e| format!("preloading: {e}"))?;
            }
            Ok(())
        });
    }
    clients.join_all().await.into_iter().collect()
}
