//! Server-side elections: `v3electionpb.Election`. As in etcd, their errors have the code UNKNOWN
//! (`with_unknown_code`).

use super::errors::{over_budget, to_status};
use super::queue::{bytes, with_unknown_code};
use super::responses::{key_value, to_i64};
use super::{Etcd, RpcResult, request};
use bytes::Bytes;
use proto::etcd::v3electionpb::election_server::Election;
use proto::etcd::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use runtime::task;
use service::collections::QueueEntry;
use store::collection::CollectionItem;
use store::{Key, LeaseId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, async_trait};

const NO_LEADER: &str = "election: no leader";
const NOT_LEADER: &str = "election: not leader";
const NO_LEADER_KEY: &str = "\"leader\" field must be provided";
/// Responses buffered for a slow client.
const BUFFERED_RESPONSES_MAX: usize = 16;

type LeaderSender = mpsc::Sender<Result<LeaderResponse, Status>>;

/// The queue entry that a `LeaderKey` refers to. An election is a queue, whose first entry is the leader.
fn queue_entry(leader: Option<LeaderKey>) -> Result<QueueEntry, Status> {
    let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(|| Status::unknown(NO_LEADER_KEY))?;
    let created = u64::try_from(rev).unwrap_or(0);
    Ok(QueueEntry { key: Key::new(&key), lease: LeaseId(lease), create_revision: created })
}

impl Etcd {
    async fn send_leader(
        &self,
        item: &CollectionItem,
        revision: u64,
        responses: &LeaderSender,
    ) -> Result<(), Status> {
        let answer = LeaderResponse { header: self.header(revision).await?, kv: Some(key_value(item)) };
        responses.send(Ok(answer)).await.map_err(|_| Status::cancelled("the client disconnected"))
    }

    /// Streams each new leader, and each value that a leader proclaims.
    async fn observe_into(&self, name: &Bytes, responses: &LeaderSender) -> Result<(), Status> {
        // The stream counts towards the node's memory for as long as it is open.
        let _waiter = self.api.account().reserve_waiter(name.len()).map_err(over_budget)?;
        // Revision 0 is the current one. The watch, which needs no previous values, continues after it.
        let (mut owner, began) = self.queue(name).owner(0).await.map_err(to_status)?;
        if let Some(item) = &owner {
            self.send_leader(item, began, responses).await?;
        }
        let watch =
            self.collections().watch(&self.collection, self.queue(name).span(), Some(began + 1), false).await;
        let mut watch = watch.map_err(to_status)?;
        loop {
            let batch = watch.next().await.map_err(to_status)?;
            for revision in batch.revisions {
                let (now, _) = self.queue(name).owner(revision.revision).await.map_err(to_status)?;
                if let Some(item) = now.as_ref().filter(|_| now != owner) {
                    self.send_leader(item, revision.revision, responses).await?;
                }
                owner = now;
            }
        }
    }
}

#[async_trait]
impl Election for Etcd {
    type ObserveStream = ReceiverStream<Result<LeaderResponse, Status>>;

    async fn campaign(&self, r: Request<CampaignRequest>) -> RpcResult<CampaignResponse> {
        let CampaignRequest { name, lease, value } = r.into_inner();
        let elected = async {
            let entry = self.enqueue(&name, lease, &request::value(&value)).await?;
            let revision = self.await_ownership(&name, &entry).await?;
            let (key, rev, lease) = (bytes(&entry.key), to_i64(entry.create_revision), entry.lease.0);
            let leader = Some(LeaderKey { name, key, rev, lease });
            Ok(CampaignResponse { header: self.header(revision).await?, leader })
        };
        elected.await.map(Response::new).map_err(with_unknown_code)
    }

    async fn proclaim(&self, r: Request<ProclaimRequest>) -> RpcResult<ProclaimResponse> {
        let ProclaimRequest { leader, value } = r.into_inner();
        let txn = queue_entry(leader)?.put(request::value(&value));
        let (revision, done) = self.transact(txn).await.map_err(with_unknown_code)?;
        if !done.succeeded {
            return Err(Status::unknown(NOT_LEADER));
        }
        Ok(Response::new(ProclaimResponse { header: self.header(revision).await? }))
    }

    async fn leader(&self, r: Request<LeaderRequest>) -> RpcResult<LeaderResponse> {
        let owner = self.queue(&r.get_ref().name).owner(0).await;
        let (owner, revision) = owner.map_err(to_status).map_err(with_unknown_code)?;
        let owner = owner.ok_or_else(|| Status::unknown(NO_LEADER))?;
        Ok(Response::new(LeaderResponse {
            header: self.header(revision).await?,
            kv: Some(key_value(&owner)),
        }))
    }

    async fn observe(&self, r: Request<LeaderRequest>) -> RpcResult<Self::ObserveStream> {
        let (responses, stream) = mpsc::channel(BUFFERED_RESPONSES_MAX);
        let (etcd, name) = (self.clone(), r.into_inner().name);
        task::spawn(async move {
            let ended = tokio::select! {
                ended = etcd.observe_into(&name, &responses) => ended.map_err(with_unknown_code),
                status = etcd.interrupted() => Err(status),
                () = responses.closed() => return,
            };
            if let Err(status) = ended {
                // This fails only if the client has disconnected.
                let _ = responses.send(Err(status)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn resign(&self, r: Request<ResignRequest>) -> RpcResult<ResignResponse> {
        let txn = queue_entry(r.into_inner().leader)?.delete();
        let (revision, _) = self.transact(txn).await.map_err(with_unknown_code)?;
        Ok(Response::new(ResignResponse { header: self.header(revision).await? }))
    }
}
