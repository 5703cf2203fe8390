//! The download of a backup.
//!
//! It needs a POST, like every route that returns keys. A browser sends no `Origin` with a GET, so the CSRF check could not
//! tell the node's own page from one that uses DNS rebinding.

use crate::{Dashboard, set_headers};
use bytes::Bytes;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use http::Response;
use http::header::{CONTENT_DISPOSITION, HeaderValue};
use hyper::body::{Body as HttpBody, Frame};
use service::Api;
use service::backup::BackupStream;
use tonic::Status;
use tonic::body::Body;

pub(super) const PATH: &str = "/ui/api/backup";

/// An error aborts the response, so no client takes a part for the whole file.
struct Download {
    chunks: BackupStream,
    /// Taken when the download ends.
    api: Option<Api>,
}

impl HttpBody for Download {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let end = match ready!(self.chunks.poll_chunk(context)) {
            Some(Ok(chunk)) => return Poll::Ready(Some(Ok(Frame::data(chunk.data)))),
            Some(Err(error)) => Some(error),
            None => self.api.as_ref().and_then(|api| api.acknowledge_backup().err()),
        };
        self.api = None;
        Poll::Ready(end.map(|error| Err(error.into())))
    }
}

pub(super) async fn download(api: &Api) -> Response<Body> {
    let chunks = match api.take_backup().await {
        Ok(chunks) => chunks,
        Err(error) => return Dashboard::error_response(PATH, error.diagnostic()),
    };
    let mut response = Response::new(Body::new(Download { chunks, api: Some(api.clone()) }));
    set_headers(&mut response, "application/octet-stream");
    let headers = response.headers_mut();
    headers.insert(CONTENT_DISPOSITION, HeaderValue::from_static("attachment; filename=\"kvnode.backup\""));
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}
