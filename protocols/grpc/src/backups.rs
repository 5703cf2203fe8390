//! The gRPC service `kvnode.v1.Backups`. Each method only converts its messages, and calls `service`.

use crate::collections::collection_key;
use crate::{GrpcApi, RpcResult};
use proto::v1;
use proto::v1::backups_server::Backups;
use service::backup::BackupStream;
use tokio_stream::StreamExt;
use tonic::{Request, Response, Status, async_trait};

type Chunks = tonic::codegen::BoxStream<v1::BackupChunk>;

fn chunks(backup: BackupStream) -> Chunks {
    Box::pin(backup.map(|chunk| chunk.map_err(Status::from)))
}

#[async_trait]
impl Backups for GrpcApi {
    type TakeStream = Chunks;

    async fn take(&self, r: Request<v1::TakeBackupRequest>) -> RpcResult<Chunks> {
        let backup =
            if r.get_ref().partial { self.0.take_partial_backup().await } else { self.0.take_backup().await };
        Ok(Response::new(chunks(backup?)))
    }

    type SaveStream = tonic::codegen::BoxStream<v1::SaveBackupResponse>;

    async fn save(&self, r: Request<v1::SaveBackupRequest>) -> RpcResult<Self::SaveStream> {
        let progress = self.0.save_backup(r.into_inner()).await?;
        Ok(Response::new(Box::pin(progress.map(|message| message.map_err(Status::from)))))
    }

    async fn acknowledge(
        &self,
        _: Request<v1::AcknowledgeBackupRequest>,
    ) -> RpcResult<v1::AcknowledgeBackupResponse> {
        // The task stores the backup's time in the ring. If it fails, this node still knows that time.
        _ = self.0.acknowledge_backup()?.await;
        Ok(Response::new(v1::AcknowledgeBackupResponse {}))
    }

    async fn begin_restore(
        &self,
        r: Request<v1::BeginRestoreRequest>,
    ) -> RpcResult<v1::BeginRestoreResponse> {
        Ok(Response::new(self.0.begin_restore(r.into_inner()).await?))
    }

    async fn load_block(&self, r: Request<v1::LoadBlockRequest>) -> RpcResult<v1::LoadBlockResponse> {
        self.0.load_block(r.into_inner()).await?;
        Ok(Response::new(v1::LoadBlockResponse {}))
    }

    async fn finish_restore(
        &self,
        r: Request<v1::FinishRestoreRequest>,
    ) -> RpcResult<v1::FinishRestoreResponse> {
        self.0.finish_restore(r.into_inner()).await?;
        Ok(Response::new(v1::FinishRestoreResponse {}))
    }

    async fn promote(&self, r: Request<v1::PromoteRequest>) -> RpcResult<v1::PromoteResponse> {
        Ok(Response::new(self.0.promote(r.into_inner()).await?))
    }

    async fn demote(&self, r: Request<v1::DemoteRequest>) -> RpcResult<v1::DemoteResponse> {
        Ok(Response::new(self.0.demote(r.into_inner()).await?))
    }

    async fn load_ring_records(
        &self,
        r: Request<v1::LoadRingRecordsRequest>,
    ) -> RpcResult<v1::LoadRingRecordsResponse> {
        Ok(Response::new(self.0.load_ring_records(r.into_inner()).await?))
    }

    async fn raise_revision(
        &self,
        r: Request<v1::RaiseRevisionRequest>,
    ) -> RpcResult<v1::RaiseRevisionResponse> {
        let r = r.into_inner();
        let revision = self.0.raise_revision(collection_key(&r.collection)?, r.above).await?;
        Ok(Response::new(v1::RaiseRevisionResponse { revision }))
    }

    type TakeCollectionStream = Chunks;

    async fn take_collection(&self, r: Request<v1::TakeCollectionRequest>) -> RpcResult<Chunks> {
        let collection = collection_key(&r.get_ref().collection)?;
        Ok(Response::new(chunks(self.0.take_collection_backup(collection).await?)))
    }

    async fn begin_collection_restore(
        &self,
        r: Request<v1::BeginCollectionRestoreRequest>,
    ) -> RpcResult<v1::BeginCollectionRestoreResponse> {
        let r = r.into_inner();
        let restore = self.0.begin_collection_restore(collection_key(&r.collection)?, &r).await?;
        Ok(Response::new(v1::BeginCollectionRestoreResponse { restore }))
    }

    async fn load_collection_block(
        &self,
        r: Request<v1::LoadCollectionBlockRequest>,
    ) -> RpcResult<v1::LoadCollectionBlockResponse> {
        let r = r.into_inner();
        self.0.load_collection_block(collection_key(&r.collection)?, r).await?;
        Ok(Response::new(v1::LoadCollectionBlockResponse {}))
    }

    async fn finish_collection_restore(
        &self,
        r: Request<v1::FinishCollectionRestoreRequest>,
    ) -> RpcResult<v1::FinishCollectionRestoreResponse> {
        let r = r.into_inner();
        let revision =
            self.0.finish_collection_restore(collection_key(&r.collection)?, r.restore, r.overwrite).await?;
        Ok(Response::new(v1::FinishCollectionRestoreResponse { revision }))
    }

    async fn cancel_collection_restore(
        &self,
        r: Request<v1::CancelCollectionRestoreRequest>,
    ) -> RpcResult<v1::CancelCollectionRestoreResponse> {
        let r = r.into_inner();
        self.0.cancel_collection_restore(collection_key(&r.collection)?, r.restore).await?;
        Ok(Response::new(v1::CancelCollectionRestoreResponse {}))
    }
}
