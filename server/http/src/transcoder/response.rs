//! Converts the response of a gRPC service to a JSON body.

use crate::transcoder::Transcoder;
use crate::transcoder::response_reader::ResponseReader;
use bytes::Bytes;
use futures_util::stream;
use http::Response;
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost_reflect::MessageDescriptor;
use proto::error::ApiError;
use runtime::memory_budget::{ConnectionQuota, MemoryBudget};
use runtime::{offload, request_budget};
use std::sync::Arc;
use tonic::Status;
use tonic::body::Body;

/// How an API writes a stream.
#[derive(Clone, Copy, Debug)]
pub struct StreamFormat {
    /// The texts before and after each message. The second ends the line.
    pub envelope: [&'static str; 2],
    /// The last line of a stream that fails, with its line break.
    pub error_line: fn(&Transcoder, &Status) -> String,
}

/// A stream that has not ended.
struct Lines {
    transcoder: Transcoder,
    kind: MessageDescriptor,
    format: StreamFormat,
    quota: ConnectionQuota,
    /// The message that was read before the response began.
    first: Option<Bytes>,
    rest: ResponseReader,
}

impl Lines {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let message = match self.first.take() {
            Some(first) => Some(first),
            None => self.rest.next().await?,
        };
        let Some(message) = message else { return Ok(None) };
        let (transcoder, kind, envelope) = (self.transcoder.clone(), self.kind.clone(), self.format.envelope);
        let reservation = self.quota.new_reservation();
        let line = offload::run_blocking_if_large(message.len(), move || {
            transcoder.write(&kind, message, envelope, &|bytes| reservation.grow_for_response(bytes))
        });
        Ok(Some(line.await.map_err(ApiError::from)?.into()))
    }
}

impl Transcoder {
    /// The JSON of a unary call's response, followed by `end`. Its memory is added to the current call's.
    pub async fn unary(
        &self,
        kind: &MessageDescriptor,
        response: Response<Body>,
        end: &str,
    ) -> Result<Bytes, Status> {
        let message = ResponseReader::new(response).next().await?.unwrap_or_default();
        offload::charge(message.len()).await;
        let text = self.write(kind, message, ["", end], &request_budget::reserve_response);
        Ok(text.map_err(ApiError::from)?.into())
    }

    /// A body with one line for each message of a stream. It waits for the first, so that an early error can set the HTTP status.
    pub async fn stream(
        &self,
        kind: MessageDescriptor,
        response: Response<Body>,
        format: StreamFormat,
        budget: &Arc<MemoryBudget>,
    ) -> Result<Body, Status> {
        let mut rest = ResponseReader::new(response);
        let first = rest.next().await?;
        let quota = ConnectionQuota::new(budget);
        let lines = Lines { transcoder: self.clone(), kind, format, quota, first, rest };
        let frames = stream::unfold(Some(lines), |lines| async {
            let mut lines = lines?;
            let (line, lines) = match lines.next().await {
                Ok(line) => (line?, Some(lines)),
                Err(status) => ((lines.format.error_line)(&lines.transcoder, &status).into(), None),
            };
            Some((Ok::<_, Status>(Frame::data(line)), lines))
        });
        Ok(Body::new(StreamBody::new(stream::StreamExt::fuse(frames))))
    }
}
