//! `kvnode.v1.Cluster`.

use crate::GrpcApi;
use proto::v1;
use proto::v1::cluster_server::Cluster;
use tonic::{Request, Response, Status, async_trait};

#[async_trait]
impl Cluster for GrpcApi {
    async fn status(&self, _: Request<v1::StatusRequest>) -> Result<Response<v1::StatusResponse>, Status> {
        Ok(Response::new(self.0.status().await?))
    }

    async fn members(&self, _: Request<v1::MembersRequest>) -> Result<Response<v1::MembersResponse>, Status> {
        Ok(Response::new(v1::MembersResponse { members: self.0.members().await? }))
    }

    async fn ring(&self, _: Request<v1::RingRequest>) -> Result<Response<v1::RingResponse>, Status> {
        Ok(Response::new(self.0.ring().await?))
    }

    async fn leaders(&self, _: Request<v1::LeadersRequest>) -> Result<Response<v1::LeadersResponse>, Status> {
        Ok(Response::new(self.0.leaders().await?))
    }

    async fn locate(&self, r: Request<v1::LocateRequest>) -> Result<Response<v1::LocateResponse>, Status> {
        Ok(Response::new(self.0.locate(&r.get_ref().key).await?))
    }

    async fn history(&self, r: Request<v1::HistoryRequest>) -> Result<Response<v1::HistoryResponse>, Status> {
        Ok(Response::new(self.0.history(r.get_ref().after_milliseconds).await?))
    }

    async fn held(&self, r: Request<v1::HeldRequest>) -> Result<Response<v1::HeldResponse>, Status> {
        Ok(Response::new(self.0.local_keys(r.into_inner()).await?))
    }

    async fn salvage(&self, r: Request<v1::SalvageRequest>) -> Result<Response<v1::SalvageResponse>, Status> {
        Ok(Response::new(self.0.salvage(!r.get_ref().execute).await?))
    }

    async fn dissolve(
        &self,
        r: Request<v1::DissolveRequest>,
    ) -> Result<Response<v1::DissolveResponse>, Status> {
        Ok(Response::new(self.0.dissolve(&r.get_ref().ring).await?))
    }

    async fn remove(&self, r: Request<v1::RemoveRequest>) -> Result<Response<v1::RemoveResponse>, Status> {
        Ok(Response::new(self.0.remove_member(&r.get_ref().node, !r.get_ref().execute).await?))
    }

    async fn finish_upgrade(
        &self,
        r: Request<v1::FinishUpgradeRequest>,
    ) -> Result<Response<v1::FinishUpgradeResponse>, Status> {
        Ok(Response::new(self.0.finish_upgrade(!r.get_ref().execute).await?))
    }

    async fn leave(&self, r: Request<v1::LeaveRequest>) -> Result<Response<v1::LeaveResponse>, Status> {
        Ok(Response::new(v1::LeaveResponse { clean: self.0.leave_ring(r.get_ref().force).await? }))
    }
}
