//! `kvnode.v1.Cluster`.

use crate::{GrpcApi, RpcResult};
use proto::v1;
use proto::v1::cluster_server::Cluster;
use tonic::{Request, Response, async_trait};

#[async_trait]
impl Cluster for GrpcApi {
    async fn status(&self, _: Request<v1::StatusRequest>) -> RpcResult<v1::StatusResponse> {
        Ok(Response::new(self.0.status().await?))
    }

    async fn members(&self, _: Request<v1::MembersRequest>) -> RpcResult<v1::MembersResponse> {
        Ok(Response::new(v1::MembersResponse { members: self.0.members().await? }))
    }

    async fn ring(&self, _: Request<v1::RingRequest>) -> RpcResult<v1::RingResponse> {
        Ok(Response::new(self.0.ring().await?))
    }

    async fn leaders(&self, _: Request<v1::LeadersRequest>) -> RpcResult<v1::LeadersResponse> {
        Ok(Response::new(self.0.leaders().await?))
    }

    async fn locate(&self, r: Request<v1::LocateRequest>) -> RpcResult<v1::LocateResponse> {
        Ok(Response::new(self.0.locate(&r.get_ref().key).await?))
    }

    async fn history(&self, r: Request<v1::HistoryRequest>) -> RpcResult<v1::HistoryResponse> {
        Ok(Response::new(self.0.history(r.get_ref().after_milliseconds).await?))
    }

    async fn held(&self, r: Request<v1::HeldRequest>) -> RpcResult<v1::HeldResponse> {
        Ok(Response::new(self.0.local_keys(r.into_inner()).await?))
    }

    async fn salvage(&self, r: Request<v1::SalvageRequest>) -> RpcResult<v1::SalvageResponse> {
        Ok(Response::new(self.0.salvage(!r.get_ref().execute).await?))
    }

    async fn dissolve(&self, r: Request<v1::DissolveRequest>) -> RpcResult<v1::DissolveResponse> {
        Ok(Response::new(self.0.dissolve(&r.get_ref().ring).await?))
    }

    async fn remove(&self, r: Request<v1::RemoveRequest>) -> RpcResult<v1::RemoveResponse> {
        Ok(Response::new(self.0.remove_member(&r.get_ref().node, !r.get_ref().execute).await?))
    }

    async fn change_layout(
        &self,
        r: Request<v1::ChangeLayoutRequest>,
    ) -> RpcResult<v1::ChangeLayoutResponse> {
        Ok(Response::new(self.0.change_layout(r.get_ref()).await?))
    }

    async fn finish_upgrade(
        &self,
        r: Request<v1::FinishUpgradeRequest>,
    ) -> RpcResult<v1::FinishUpgradeResponse> {
        Ok(Response::new(self.0.finish_upgrade(!r.get_ref().execute).await?))
    }

    async fn verify(&self, r: Request<v1::VerifyRequest>) -> RpcResult<v1::VerifyResponse> {
        Ok(Response::new(self.0.verify(r.get_ref().run).await?))
    }

    async fn differences(&self, _: Request<v1::DifferencesRequest>) -> RpcResult<v1::DifferencesResponse> {
        Ok(Response::new(self.0.differences().await?))
    }

    async fn keep_replica(&self, r: Request<v1::KeepReplicaRequest>) -> RpcResult<v1::KeepReplicaResponse> {
        Ok(Response::new(self.0.keep_replica(r.get_ref().partition, &r.get_ref().node).await?))
    }

    async fn leave(&self, r: Request<v1::LeaveRequest>) -> RpcResult<v1::LeaveResponse> {
        Ok(Response::new(v1::LeaveResponse { clean: self.0.leave_ring(r.get_ref().force).await? }))
    }
}
