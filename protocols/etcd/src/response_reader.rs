//! Splits a gRPC response body into messages.

use bytes::{Buf, Bytes, BytesMut};
use http::Response;
use http_body_util::BodyExt;
use tonic::body::Body;
use tonic::{Code, Status};

/// The gRPC frame prefix: a compression flag and a four-byte length.
const PREFIX_BYTES: usize = 5;

/// Reads the messages of one response.
pub(super) struct ResponseReader {
    /// The final status. A trailers-only response has it in its headers.
    status: Option<Status>,
    body: Body,
    buffer: BytesMut,
}

impl ResponseReader {
    pub(super) fn new(answer: Response<Body>) -> ResponseReader {
        let status = Status::from_header_map(answer.headers());
        ResponseReader { status, body: answer.into_body(), buffer: BytesMut::new() }
    }

    /// The next message, or `None` after the last. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(&[_, a, b, c, d]) = self.buffer.first_chunk::<PREFIX_BYTES>() {
                let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
                if self.buffer.len() - PREFIX_BYTES >= length {
                    self.buffer.advance(PREFIX_BYTES);
                    return Ok(Some(self.buffer.split_to(length).freeze()));
                }
            }
            if let Some(status) = self.status.take() {
                return if status.code() == Code::Ok { Ok(None) } else { Err(status) };
            }
            let Some(frame) = self.body.frame().await else { return Ok(None) };
            match frame?.into_data() {
                Ok(data) => self.buffer.extend_from_slice(&data),
                Err(frame) => self.status = frame.trailers_ref().and_then(Status::from_header_map),
            }
        }
    }
}
