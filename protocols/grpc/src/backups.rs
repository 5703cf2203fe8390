//! `kvnode.v1.Backups`.

use crate::GrpcApi;
use crate::collections::collection_key;
use core::pin::Pin;
use core::task::{Context, Poll};
use proto::v1;
use proto::v1::backups_server::Backups;
use service::backup::BackupStream;
use tokio_stream::Stream;
use tonic::{Request, Response, Status, async_trait};

/// The response stream of `Take`.
pub(crate) struct Chunks(BackupStream);

impl Stream for Chunks {
    type Item = Result<v1::BackupChunk, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_chunk(context).map_err(Status::from)
    }
}

#[async_trait]
impl Backups for GrpcApi {
    type TakeStream = Chunks;

    async fn take(&self, _: Request<v1::TakeBackupRequest>) -> Result<Response<Chunks>, Status> {
        Ok(Response::new(Chunks(self.0.take_backup().await?)))
    }

    async fn acknowledge(
        &self,
        _: Request<v1::AcknowledgeBackupRequest>,
    ) -> Result<Response<v1::AcknowledgeBackupResponse>, Status> {
        self.0.acknowledge_backup()?;
        Ok(Response::new(v1::AcknowledgeBackupResponse {}))
    }

    async fn begin_restore(
        &self,
        r: Request<v1::BeginRestoreRequest>,
    ) -> Result<Response<v1::BeginRestoreResponse>, Status> {
        Ok(Response::new(self.0.begin_restore(r.into_inner()).await?))
    }

    async fn load_block(
        &self,
        r: Request<v1::LoadBlockRequest>,
    ) -> Result<Response<v1::LoadBlockResponse>, Status> {
        self.0.load_block(r.into_inner()).await?;
        Ok(Response::new(v1::LoadBlockResponse {}))
    }

    async fn finish_restore(
        &self,
        r: Request<v1::FinishRestoreRequest>,
    ) -> Result<Response<v1::FinishRestoreResponse>, Status> {
        self.0.finish_restore(r.into_inner()).await?;
        Ok(Response::new(v1::FinishRestoreResponse {}))
    }

    async fn raise_revision(
        &self,
        r: Request<v1::RaiseRevisionRequest>,
    ) -> Result<Response<v1::RaiseRevisionResponse>, Status> {
        let r = r.into_inner();
        let revision = self.0.raise_revision(collection_key(&r.collection)?, r.above).await?;
        Ok(Response::new(v1::RaiseRevisionResponse { revision }))
    }
}
