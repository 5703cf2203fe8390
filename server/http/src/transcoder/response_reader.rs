//! Splits a gRPC response body into messages.

use bytes::{Bytes, BytesMut};
use http::Response;
use http_body_util::BodyExt;
use proto::framing::{PREFIX_BYTES, Prefix, take_message};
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
                // A large message has a frame of its own. The encoder shares its memory, so it could not be
                // buffered without a copy.
                Ok(data) if self.buffer.is_empty() && is_one_message(&data) => {
                    return Ok(Some(data.slice(PREFIX_BYTES..)));
                }
                Ok(data) => self.buffer.extend_from_slice(&data),
                Err(frame) => self.status = frame.trailers_ref().and_then(Status::from_header_map),
            }
        }
    }
}

fn is_one_message(frame: &[u8]) -> bool {
    Prefix::peek(frame).is_some_and(|prefix| frame.len() - PREFIX_BYTES == prefix.message_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::Full;

    #[tokio::test]
    async fn a_message_in_a_shared_frame_is_not_copied() {
        let frame = Bytes::from(vec![0, 0, 0, 0, 2, 8, 1]);
        let mut reader = ResponseReader::new(Response::new(Body::new(Full::new(frame.clone()))));
        let message = reader.next().await.expect("no error").expect("a message");
        assert_eq!(message.as_ptr_range(), frame[PREFIX_BYTES..].as_ptr_range());
        assert!(reader.next().await.expect("no error").is_none());
    }
}
