//! Splits a gRPC response body into messages.

use bytes::{Bytes, BytesMut};
use http::Response;
use http_body_util::BodyExt;
use proto::framing::take_message;
use tonic::body::Body;
use tonic::{Code, Status};

/// Reads the messages of one response.
#[derive(Debug)]
pub struct ResponseReader {
    /// The final status. A trailers-only response has it in its headers.
    status: Option<Status>,
    body: Body,
    buffer: BytesMut,
}

impl ResponseReader {
    /// Starts to read a response.
    pub fn new(answer: Response<Body>) -> ResponseReader {
        let status = Status::from_header_map(answer.headers());
        ResponseReader { status, body: answer.into_body(), buffer: BytesMut::new() }
    }

    /// The next message, or `None` after the last. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = take_message(&mut self.buffer) {
                if self.buffer.is_empty() {
                    // An idle stream would otherwise keep the whole allocation.
                    self.buffer = BytesMut::new();
                }
                return Ok(Some(message));
            }
            if let Some(status) = self.status.take() {
                return if status.code() == Code::Ok { Ok(None) } else { Err(status) };
            }
            let Some(frame) = self.body.frame().await else { return Ok(None) };
            match frame?.into_data() {
                // A frame usually holds whole messages, which are then not copied.
                Ok(data) if self.buffer.is_empty() => self.buffer = data.into(),
                Ok(data) => self.buffer.extend_from_slice(&data),
                Err(frame) => self.status = frame.trailers_ref().and_then(Status::from_header_map),
            }
        }
    }
}
