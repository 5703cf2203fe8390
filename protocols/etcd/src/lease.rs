//! Leases: `etcdserverpb.Lease`.

use super::errors::{TTL_TOO_LARGE, to_status};
use super::responses::to_i64;
use super::{Etcd, RpcResult};
use bytes::Bytes;
use proto::etcd::etcdserverpb::lease_server::Lease;
use proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use runtime::task;
use store::{CollectionEdit, LeaseId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, async_trait};

/// The minimum and maximum TTL in seconds, as in etcd.
const TTL_MIN: u64 = 2;
const TTL_MAX: i64 = 9_000_000_000;
/// Responses buffered for a slow client.
const BUFFERED_RESPONSES_MAX: usize = 16;

impl Etcd {
    /// Renews a lease. The answer comes from the leader, so it also shows that this node has one (`heard`).
    pub(super) async fn renew_lease(&self, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        let renewed = self.collections().renew(&self.collection, LeaseId(id)).await;
        let (revision, ttl) = renewed.map_err(to_status)?;
        self.leadership.heard(revision);
        let header = self.header(revision).await?;
        // As in etcd, the TTL 0 says that the lease does not exist.
        Ok(LeaseKeepAliveResponse { header, id, ttl: ttl.map_or(0, to_i64) })
    }

    /// Answers a keep-alive stream's requests in order, until the client ends it or a renewal fails.
    async fn renew_all(
        &self,
        mut requests: Streaming<LeaseKeepAliveRequest>,
        responses: &mpsc::Sender<Result<LeaseKeepAliveResponse, Status>>,
    ) -> Result<(), Status> {
        while let Some(LeaseKeepAliveRequest { id }) = requests.message().await? {
            if responses.send(Ok(self.renew_lease(id).await?)).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Lease for Etcd {
    type LeaseKeepAliveStream = ReceiverStream<Result<LeaseKeepAliveResponse, Status>>;

    async fn lease_grant(&self, r: Request<LeaseGrantRequest>) -> RpcResult<LeaseGrantResponse> {
        let LeaseGrantRequest { ttl, id } = r.into_inner();
        if ttl > TTL_MAX {
            return Err(Status::out_of_range(TTL_TOO_LARGE));
        }
        let ttl_s = u64::try_from(ttl).unwrap_or(0).max(TTL_MIN);
        // The ID 0 asks the server to choose one.
        let name = (id != 0).then_some(LeaseId(id));
        let granted = self.collections().grant(&self.collection, name, ttl_s).await;
        let (LeaseId(id), edited) = granted.map_err(to_status)?;
        let header = self.header(edited.revision).await?;
        Ok(Response::new(LeaseGrantResponse { header, id, ttl: to_i64(ttl_s), error: String::new() }))
    }

    async fn lease_revoke(&self, r: Request<LeaseRevokeRequest>) -> RpcResult<LeaseRevokeResponse> {
        let revision = self.edit(CollectionEdit::Revoke { lease: LeaseId(r.get_ref().id) }).await?.revision;
        Ok(Response::new(LeaseRevokeResponse { header: self.header(revision).await? }))
    }

    async fn lease_keep_alive(
        &self,
        r: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> RpcResult<Self::LeaseKeepAliveStream> {
        let (sender, responses) = mpsc::channel(BUFFERED_RESPONSES_MAX);
        let etcd = self.clone();
        task::spawn(async move {
            let ended = tokio::select! {
                ended = etcd.renew_all(r.into_inner(), &sender) => ended,
                // The node stops, has lost the leader that the client requires, or the user has lost access.
                status = etcd.interrupted() => Err(status),
                () = sender.closed() => return,
            };
            if let Err(status) = ended {
                // This fails only if the client has disconnected.
                let _ = sender.send(Err(status)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(responses)))
    }

    async fn lease_time_to_live(
        &self,
        r: Request<LeaseTimeToLiveRequest>,
    ) -> RpcResult<LeaseTimeToLiveResponse> {
        let LeaseTimeToLiveRequest { id, keys } = r.into_inner();
        let queried = self.collections().lease(&self.collection, LeaseId(id), keys).await;
        let (revision, view) = queried.map_err(to_status)?;
        let header = self.header(revision).await?;
        // As in etcd, the TTL -1 says that the lease does not exist.
        let mut answer = LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() };
        if let Some(lease) = view {
            answer.ttl = to_i64(lease.remaining_ms / 1000);
            answer.granted_ttl = to_i64(lease.ttl_s);
            if keys {
                self.hold_response(lease.keys.iter().map(|key| key.as_bytes().len()).sum())?;
                answer.keys = lease.keys.iter().map(|k| Bytes::copy_from_slice(k.as_bytes())).collect();
            }
        }
        Ok(Response::new(answer))
    }

    async fn lease_leases(&self, _: Request<LeaseLeasesRequest>) -> RpcResult<LeaseLeasesResponse> {
        // This is a stale read, because etcd answers it from the member's own state.
        let (revision, leases) = self.serializable().leases(&self.collection).await.map_err(to_status)?;
        self.hold_response(size_of_val(leases.as_slice()))?;
        let leases = leases.into_iter().map(|LeaseId(id)| LeaseStatus { id }).collect();
        Ok(Response::new(LeaseLeasesResponse { header: self.header(revision).await?, leases }))
    }
}
