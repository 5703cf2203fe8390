//! The backups in the ring's destination, a new one there, and the download of a backup of the ring or of one
//! collection.
//!
//! A download needs a POST, like every route that returns keys. A browser sends no `Origin` with a GET, so
//! the CSRF check could not tell the node's own page from one that uses DNS rebinding.

use crate::response::{Answer, api_error_json};
use crate::{Dashboard, malformed_request, set_headers};
use futures_util::{TryStreamExt, stream};
use http::Response;
use http::header::{CONTENT_DISPOSITION, HeaderValue};
use http_body_util::StreamBody;
use hyper::body::Frame;
use percent_encoding::percent_decode_str;
use proto::error::ApiError;
use proto::v1;
use serde_json::json;
use service::Api;
use service::backup::BackupStream;
use store::Key;
use tonic::Status;
use tonic::body::Body;

pub(super) const PATH: &str = "/ui/api/backup";
/// Its query is `collection=NAME`.
pub(super) const COLLECTION_PATH: &str = "/ui/api/collections/backup";

/// The newest full backups in the ring's destination, and the ranges of time that its chains can restore.
pub(super) async fn list(api: &Api) -> Answer {
    let all = api.backup_inventory().await.map_err(|e| api_error_json(&e))?;
    let backups = all.backups.iter().map(|backup| {
        json!({
            "file": backup.name, "ring": backup.ring.to_string(), "time_seconds": backup.time_s, "bytes": backup.bytes,
            "is_forked": backup.is_forked,
        })
    });
    let chains = all.chains.iter().map(|chain| {
        json!({
            "base": chain.base, "ring": chain.ring.to_string(), "range_seconds": chain.range_s, "deltas": chain.deltas,
            "delta_bytes": chain.delta_bytes, "missing": chain.missing, "is_forked": chain.forked_from_s.is_some(),
        })
    });
    Ok(json!({
        "destination": all.location.to_string(), "backups": Vec::from_iter(backups), "chains": Vec::from_iter(chains),
        "has_older": all.has_older,
    }))
}

/// Saves a backup in the ring's destination, and answers when that backup is verified.
pub(super) async fn save(api: &Api) -> Answer {
    let progress = api.save_backup(v1::SaveBackupRequest::default()).await.map_err(|e| api_error_json(&e))?;
    let last = progress.try_fold(v1::SaveBackupResponse::default(), |_, message| async { Ok(message) }).await;
    let v1::SaveBackupResponse { file, bytes, is_unchanged, warnings } =
        last.map_err(|e| api_error_json(&e))?;
    Ok(json!({ "file": file, "bytes": bytes, "unchanged": is_unchanged, "warnings": warnings }))
}

pub(super) async fn download(api: &Api) -> Response<Body> {
    respond(api.take_backup().await.and_then(|chunks| api.encrypt_backup(chunks)), Some(api.clone()))
}

pub(super) async fn download_collection(api: &Api, query: Option<&str>) -> Response<Body> {
    let Some(name) = query.and_then(|query| query.strip_prefix("collection=")) else {
        let report =
            malformed_request("it names no collection".to_owned(), "add ?collection=NAME to the URL");
        return Dashboard::error_response(COLLECTION_PATH, &report);
    };
    let name: Vec<u8> = percent_decode_str(name).collect();
    respond(
        api.take_collection_backup(Key::new(&name)).await.and_then(|chunks| api.encrypt_backup(chunks)),
        None,
    )
}

/// Streams a backup as a download. An error aborts the response, so no client takes a part for the whole
/// file. With `api`, a complete download is recorded as the ring's last stored backup.
fn respond(backup: Result<BackupStream, ApiError>, api: Option<Api>) -> Response<Body> {
    let chunks = match backup {
        Ok(chunks) => chunks,
        Err(error) => return Dashboard::error_response(PATH, error.diagnostic()),
    };
    let frames = stream::try_unfold((chunks, api), |(mut chunks, api)| async {
        match chunks.try_next().await? {
            Some(chunk) => Ok(Some((Frame::data(chunk.data), (chunks, api)))),
            None => api.map_or(Ok(None), |api| api.acknowledge_backup().map(|_| None)),
        }
    });
    let mut response = Response::new(Body::new(StreamBody::new(frames.map_err(Status::from))));
    set_headers(&mut response, "application/octet-stream");
    let headers = response.headers_mut();
    headers.insert(CONTENT_DISPOSITION, HeaderValue::from_static("attachment; filename=\"kvnode.backup\""));
    response
}
