//! Converts the response of a gRPC service to a JSON body. The text can be much larger than the message, so
//! its memory is taken from the call's account while it is written.

use crate::text::Pieces;
use crate::transcoder::Transcoder;
use crate::transcoder::response_reader::ResponseReader;
use bytes::Bytes;
use core::cell::Cell;
use futures_util::stream;
use http::Response;
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost_reflect::MessageDescriptor;
use proto::error::ApiError;
use runtime::budget::{Account, Class};
use runtime::offload;
use tonic::Status;
use tonic::body::Body;

/// A call has reserved twice the size of its values. The message and its text may take this fraction more,
/// which leaves room for base64.
const TEXT_SURPLUS_DIVISOR: usize = 4;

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
    account: Account,
    /// The message that was read before the response began.
    first: Option<Bytes>,
    rest: ResponseReader,
    /// The part of the last line that has not been sent.
    line: Pieces,
}

impl Lines {
    /// The next piece of the body, or `None` at the end of the stream.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if let Some(piece) = self.line.next() {
            return Ok(Some(piece));
        }
        let message = match self.first.take() {
            Some(first) => Some(first),
            None => self.rest.next().await?,
        };
        let Some(message) = message else { return Ok(None) };
        let (transcoder, kind, envelope) = (self.transcoder.clone(), self.kind.clone(), self.format.envelope);
        // `waiting` counts the message until its conversion begins, which may have to wait for a thread.
        let (account, waiting) = (
            self.account.clone(),
            self.account.reserve(Class::Responses, message.len()).map_err(ApiError::from)?,
        );
        let line = offload::convert_if_large(&self.account, message.len(), move || {
            drop(waiting);
            let line =
                transcoder.write(&kind, message, envelope, &|bytes| account.hold(Class::Responses, bytes));
            // A stream has no answer that would release what `hold` has taken, so each line does.
            account.settle();
            line
        });
        self.line = line.await.map_err(ApiError::from)?;
        Ok(self.line.next())
    }
}

impl Transcoder {
    /// The JSON of a unary call's response, followed by `end`. Its memory is held until the call is answered.
    pub async fn unary(
        &self,
        kind: &MessageDescriptor,
        response: Response<Body>,
        end: &str,
        account: &Account,
    ) -> Result<Body, Status> {
        account.trim_before_copying();
        let message = ResponseReader::new(response).next().await?.unwrap_or_default();
        offload::charge(message.len()).await;
        // The text takes over the memory with which the message was built, so a call that has got this far is
        // rarely refused.
        let held_bytes = account.held_bytes(Class::Responses);
        let surplus = account.force(Class::Responses, held_bytes / TEXT_SURPLUS_DIVISOR);
        let paid_bytes = Cell::new(held_bytes + surplus.bytes());
        // The text first uses up `paid_bytes`, and only what exceeds them is taken from the budget.
        let reserve = |bytes: usize| {
            let paid = paid_bytes.replace(paid_bytes.get().saturating_sub(bytes));
            account.hold(Class::Responses, bytes.saturating_sub(paid))
        };
        Ok(Body::new(self.write(kind, message, ["", end], &reserve).map_err(ApiError::from)?))
    }

    /// A body with one line for each message of a stream. It waits for the first, so that an early error can
    /// set the HTTP status.
    pub async fn stream(
        &self,
        kind: MessageDescriptor,
        response: Response<Body>,
        format: StreamFormat,
        account: Account,
    ) -> Result<Body, Status> {
        let mut rest = ResponseReader::new(response);
        let first = rest.next().await?;
        let lines =
            Lines { transcoder: self.clone(), kind, format, account, first, rest, line: Pieces::default() };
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
