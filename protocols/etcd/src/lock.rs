//! etcd's lock service, `v3lockpb.Lock`.
//!
//! A caller adds a key with its lease to the queue under the lock's name (`queue`), and has the lock once all
//! earlier keys are gone. Deleting its key unlocks. As in etcd, errors have the gRPC code UNKNOWN.

use super::queue::{bytes, with_unknown_code};
use super::{Etcd, RpcResult, request};
use proto::etcd::v3lockpb::lock_server::Lock;
use proto::etcd::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use store::Value;
use store::collection::{KeyRange, Op, Txn};
use tonic::{Request, Response, async_trait};

#[async_trait]
impl Lock for Etcd {
    async fn lock(&self, r: Request<LockRequest>) -> RpcResult<LockResponse> {
        let LockRequest { name, lease } = r.into_inner();
        let locked = async {
            let entry = self.enqueue(&name, lease, &Value::string("")).await?;
            let revision = self.await_ownership(&name, &entry).await?;
            Ok(LockResponse { header: self.header(revision).await?, key: bytes(&entry.key) })
        };
        locked.await.map(Response::new).map_err(with_unknown_code)
    }

    async fn unlock(&self, r: Request<UnlockRequest>) -> RpcResult<UnlockResponse> {
        let unlocked = async {
            let key = request::key(&r.get_ref().key)?;
            let op = Op::Delete { span: KeyRange::one(key), include_previous: false };
            let (revision, _) = self.transact(Txn::unconditional(op)).await?;
            Ok(UnlockResponse { header: self.header(revision).await? })
        };
        unlocked.await.map(Response::new).map_err(with_unknown_code)
    }
}
