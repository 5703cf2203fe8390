//! Server-side locks: `v3lockpb.Lock`.

use super::queue::{bytes, uncoded};
use super::{Etcd, request};
use proto::etcd::v3lockpb::lock_server::Lock;
use proto::etcd::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use store::Value;
use store::collection::{Op, Span, Txn};
use tonic::{Request, Response, Status, async_trait};

#[async_trait]
impl Lock for Etcd {
    async fn lock(&self, r: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let LockRequest { name, lease } = r.into_inner();
        let locked = async {
            let place = self.queue_up(&name, lease, &Value::string("")).await?;
            let revision = self.await_turn(&name, &place).await?;
            Ok(LockResponse { header: self.header(revision).await?, key: bytes(&place.key) })
        };
        locked.await.map(Response::new).map_err(uncoded)
    }

    async fn unlock(&self, r: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        let unlocked = async {
            let key = request::key(&r.get_ref().key)?;
            let op = Op::Delete { span: Span::one(key), shows_before: false };
            let (revision, _) = self.transact(Txn::just(op)).await?;
            Ok(UnlockResponse { header: self.header(revision).await? })
        };
        unlocked.await.map(Response::new).map_err(uncoded)
    }
}
