//! The gRPC service `kvnode.v1.Snapshots`, which opens, reads and releases clients' snapshots.

use crate::documents::{document_to_wire, malformed, page_token};
use crate::{GrpcApi, RpcResult};
use core::time::Duration;
use messages::cut::ClientSnapshotId;
use messages::find::Found;
use proto::error::ApiError;
use proto::tokens::PageToken;
use proto::v1;
use proto::v1::snapshots_server::Snapshots;
use store::Key;
use tonic::{Request, Response, async_trait};

/// The life of a snapshot if the client sets none.
const TTL_DEFAULT_S: u32 = 60;

/// The ID as clients see it: 16 hex digits for the cut, and 16 that tell apart the snapshots which share it.
fn id_to_wire(id: ClientSnapshotId) -> String {
    format!("{:016x}{:016x}", id.cut, id.reader)
}

pub(crate) fn id_from_wire(text: &str) -> Result<ClientSnapshotId, ApiError> {
    let number = |digits| u64::from_str_radix(digits, 16).ok();
    let halves = text.split_at_checked(16).filter(|_| text.len() == 32);
    halves
        .and_then(|(cut, reader)| Some(ClientSnapshotId { cut: number(cut)?, reader: number(reader)? }))
        .ok_or_else(|| {
            let fix = "pass the 'snapshot' of the response to Snapshots.Open";
            malformed("the snapshot's id is not valid", "no node has returned it", fix)
        })
}

#[async_trait]
impl Snapshots for GrpcApi {
    async fn open(&self, r: Request<v1::OpenSnapshotRequest>) -> RpcResult<v1::OpenSnapshotResponse> {
        let ttl_seconds = Some(r.get_ref().ttl_seconds).filter(|ttl| *ttl > 0).unwrap_or(TTL_DEFAULT_S);
        let id = self.open_snapshot(Duration::from_secs(ttl_seconds.into())).await?;
        Ok(Response::new(v1::OpenSnapshotResponse { snapshot: id_to_wire(id), ttl_seconds }))
    }

    async fn get(&self, r: Request<v1::SnapshotGetRequest>) -> RpcResult<v1::SnapshotGetResponse> {
        let v1::SnapshotGetRequest { snapshot, mut keys } = r.into_inner();
        let names = keys.iter().map(|key| Key::new(key.as_bytes())).collect();
        let page = self.snapshot_get(id_from_wire(&snapshot)?, names).await?;
        // This reserves the memory for converting the values.
        self.hold_items(page.found.iter().map(|found| &found.item)).await?;
        // The keys from `page.next` on did not fit, and the client has to ask for them again.
        keys.retain(|key| page.next.as_ref().is_some_and(|next| key.as_bytes() >= next.as_bytes()));
        let documents = page.found.iter().map(|found| document_to_wire(found, self.value_form())).collect();
        Ok(Response::new(v1::SnapshotGetResponse { documents, unread_keys: keys }))
    }

    async fn list_keys(&self, r: Request<v1::SnapshotListKeysRequest>) -> RpcResult<v1::ListKeysResponse> {
        let v1::SnapshotListKeysRequest { snapshot, prefix, after, limit } = r.into_inner();
        let request = v1::ListKeysRequest { prefix, after, limit, ..Default::default() };
        Ok(Response::new(self.list_page(request, Some(id_from_wire(&snapshot)?)).await?))
    }

    async fn find(&self, r: Request<v1::SnapshotFindRequest>) -> RpcResult<v1::FindResponse> {
        let v1::SnapshotFindRequest { snapshot, prefix, filter, limit, page, keys_only } = r.into_inner();
        let request = v1::FindRequest { prefix, filter, limit, page, keys_only, ..Default::default() };
        Ok(Response::new(self.find_page(request, Some(id_from_wire(&snapshot)?)).await?))
    }

    async fn list_collections(
        &self,
        r: Request<v1::SnapshotCollectionsRequest>,
    ) -> RpcResult<v1::SnapshotCollectionsResponse> {
        let r = r.into_inner();
        let from = page_token(&r.page)?.map_or_else(|| Key::new(b""), |page| page.from);
        let page = self.snapshot_collections(id_from_wire(&r.snapshot)?, from).await?;
        // The page has one item for each collection, whose key is the collection's name.
        let collection = |found: &Found| v1::SnapshotCollection {
            name: String::from_utf8_lossy(found.item.key.as_bytes()).into_owned(),
            revision: found.item.mod_revision,
        };
        Ok(Response::new(v1::SnapshotCollectionsResponse {
            collections: page.found.iter().map(collection).collect(),
            next_page: page.next.map(|from| PageToken::starting_at(from).encode()).unwrap_or_default().into(),
        }))
    }

    async fn release(
        &self,
        r: Request<v1::ReleaseSnapshotRequest>,
    ) -> RpcResult<v1::ReleaseSnapshotResponse> {
        self.release_snapshot(id_from_wire(&r.get_ref().snapshot)?).await?;
        Ok(Response::new(v1::ReleaseSnapshotResponse {}))
    }
}
