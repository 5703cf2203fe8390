//! Asynchronous gRPC calls to one node, or to one member of etcd, with or without TLS.
//!
//! A call that has reached the server is never repeated, so a test sees every failure.

use crate::Res;
use client::{Builder, Channel, Client};
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcd::etcdserverpb::{PutRequest, RangeRequest, StatusRequest, StatusResponse};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tonic::{Response, Status};

/// A connection that is opened at the first call, and reopened after it breaks. Clones share it.
#[derive(Clone, Debug)]
pub struct Direct {
    builder: Builder,
    client: Arc<OnceCell<Client>>,
    timeout: Duration,
}

impl Direct {
    /// `builder` has one endpoint and the credentials. A call fails after `timeout`.
    pub fn new(builder: Builder, timeout: Duration) -> Direct {
        Direct { builder: builder.route_to_leader(false).deadline(timeout), client: Arc::default(), timeout }
    }

    /// Makes one call with a generated client.
    pub async fn call<T, A>(&self, call: impl Fn(Channel) -> A) -> Res<T>
    where
        A: Future<Output = Result<Response<T>, Status>>,
    {
        let client = self.client.get_or_try_init(|| self.builder.clone().connect());
        // The client would retry after an error, so the error is passed through it as a result.
        let once = |channel| {
            let response = call(channel);
            async { Ok(response.await) }
        };
        let result = client.await.map_err(|e| e.to_string())?.call_idempotent(self.timeout, once).await;
        let response = result.map_err(|e| e.to_string())?;
        response.map(Response::into_inner).map_err(|s| format!("{:?}: {}", s.code(), s.message()))
    }

    /// etcd's `Put`. A `lease` of 0 stands for none.
    pub async fn etcd_put(&self, key: &str, value: &[u8], lease: i64) -> Res<()> {
        let (key, value) = (key.to_owned().into(), value.to_vec().into());
        let request = PutRequest { key, value, lease, ..PutRequest::default() };
        let put = |channel| {
            let request = request.clone();
            async move { KvClient::new(channel).put(request).await }
        };
        self.call(put).await.map(drop)
    }

    /// etcd's linearizable `Range` of one key.
    pub async fn etcd_get(&self, key: &str) -> Res<Option<Vec<u8>>> {
        let range = |channel| async move {
            let request = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
            KvClient::new(channel).max_decoding_message_size(usize::MAX).range(request).await
        };
        Ok(self.call(range).await?.kvs.first().map(|kv| kv.value.to_vec()))
    }

    /// etcd's `Status`.
    pub async fn etcd_status(&self) -> Res<StatusResponse> {
        self.call(|channel| async { MaintenanceClient::new(channel).status(StatusRequest {}).await }).await
    }

    /// Whether this server leads the etcd key space.
    pub async fn leads_etcd_keys(&self) -> Res<bool> {
        let status = self.etcd_status().await?;
        Ok(status.header.is_some_and(|header| header.member_id == status.leader))
    }
}
