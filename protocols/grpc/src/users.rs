//! `kvnode.v1.Users`.

use crate::{GrpcApi, RpcResult};
use proto::v1;
use proto::v1::users_server::Users;
use tonic::{Request, Response, async_trait};

#[async_trait]
impl Users for GrpcApi {
    async fn list_users(&self, r: Request<v1::ListUsersRequest>) -> RpcResult<v1::ListUsersResponse> {
        Ok(Response::new(self.0.list_users(r.get_ref()).await?))
    }

    async fn list_roles(&self, r: Request<v1::ListRolesRequest>) -> RpcResult<v1::ListRolesResponse> {
        Ok(Response::new(self.0.list_roles(r.get_ref()).await?))
    }

    async fn apply(&self, r: Request<v1::ApplyUsersRequest>) -> RpcResult<v1::ApplyUsersResponse> {
        Ok(Response::new(self.0.apply_users(r.get_ref()).await?))
    }

    async fn sync(&self, r: Request<v1::SyncUsersRequest>) -> RpcResult<v1::SyncUsersResponse> {
        Ok(Response::new(self.0.sync_users(&r.get_ref().names).await?))
    }
}
