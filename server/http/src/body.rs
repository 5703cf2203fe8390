//! Request bodies of both HTTP versions.
//!
//! Invariant: a protocol gets the bytes of a body only through [`ClientBody::read_to_end`] or as a
//! `GrpcRequestBody`, and both charge them to the call's account.

mod discard;

pub use discard::drain_request;

pub use crate::body_error::BodyError;
use crate::request_stream::RequestStream;
use bytes::Bytes;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use http::Request;
use http::header::CONTENT_LENGTH;
use hyper::body::{Body as _, Incoming};
use runtime::budget::{Account, Class};
use runtime::offload;
use tokio::time::{Instant, Sleep, sleep, timeout_at};

/// How long a body may take to arrive, beyond what its size needs on a slow link.
const TIME_MAX: Duration = Duration::from_mins(1);
/// The time that each byte adds to that: what it takes at 1 Mbit/s.
const TIME_PER_BYTE: Duration = Duration::from_micros(8);
/// A large request holds its memory as soon as it has announced its length. It fails if nothing more arrives
/// for this long.
pub const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The body of a client's request.
pub struct ClientBody {
    source: Source,
    /// The `Content-Length`, or 0.
    announced_bytes: usize,
    pub(crate) account: Account,
    /// The timer for `SILENCE_MAX`. It runs only while memory is reserved for many bytes that have not
    /// arrived.
    silence: Option<Pin<Box<Sleep>>>,
}

pub(crate) enum Source {
    Http1(Incoming),
    /// The bytes that have been read already, and the rest.
    Http2(Bytes, RequestStream),
}

impl ClientBody {
    pub(crate) fn wrap(request: Request<Source>, account: Account) -> Request<ClientBody> {
        let announced = request.headers().get(CONTENT_LENGTH).and_then(|n| n.to_str().ok()?.parse().ok());
        request.map(|source| ClientBody {
            source,
            announced_bytes: announced.unwrap_or(0),
            account,
            silence: None,
        })
    }

    /// The account of its call.
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Reads the whole body, of at most `bytes_max`. Its memory stays charged until the call is answered.
    /// After a large body, the call continues on a blocking thread (`runtime::offload`).
    pub async fn read_to_end(&mut self, bytes_max: usize) -> Result<Bytes, BodyError> {
        let (mut bytes, mut data, began) = (Vec::new(), Bytes::new(), Instant::now());
        let mut grant = self.account.grant(Class::Requests);
        loop {
            // All that is announced is paid for at once. Otherwise concurrent uploads take each other's
            // memory, and all fail halfway.
            let needed = self.announced_bytes.max(bytes.len() + data.len());
            if needed > bytes_max {
                return Err(BodyError::TooLong(bytes_max));
            } else if needed > bytes.capacity() {
                let capacity = needed.max(bytes.len() + bytes.len() / 2);
                // The keys are not known yet, so the call counts towards a separate tenant for its user's
                // uploads.
                if offload::is_large(capacity) {
                    self.account.charge_to_uploads();
                }
                let held = self.account.with_room(|| grant.resize_ahead(capacity, capacity));
                held.await.map_err(BodyError::OverBudget)?;
                bytes.reserve_exact(capacity - bytes.len());
            }
            bytes.extend_from_slice(&core::mem::take(&mut data));
            // This also restarts the timer for `SILENCE_MAX`.
            self.set_prepaid(bytes.capacity() - bytes.len());
            let next = timeout_at(began + time_max(bytes.len()), poll_fn(|context| self.poll_data(context)));
            let Some(next) = next.await.map_err(|_| BodyError::Late(TIME_MAX))? else { break };
            data = next?;
        }
        // The account keeps the bytes charged after the grant is dropped.
        grant.hand_over();
        offload::charge(bytes.len()).await;
        Ok(bytes.into())
    }

    /// Declares that the reader has paid for the next `bytes`, so that they are not refused when they arrive.
    pub(crate) fn set_prepaid(&mut self, bytes: usize) {
        self.silence = offload::is_large(bytes).then(|| Box::pin(sleep(SILENCE_MAX)));
        if let Source::Http2(_, rest) = &mut self.source {
            rest.set_prepaid(bytes);
        }
    }

    pub(crate) fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, BodyError>>> {
        // An HTTP/1 frame of trailers counts as empty data.
        let data = match &mut self.source {
            Source::Http1(body) => Pin::new(body)
                .poll_frame(context)
                .map_ok(|frame| frame.into_data().unwrap_or_default())
                .map_err(|error| BodyError::Broken(error.into())),
            Source::Http2(first, rest) if first.is_empty() => rest.poll_data(context),
            Source::Http2(first, _) => Poll::Ready(Some(Ok(core::mem::take(first)))),
        };
        match self.silence.as_mut().filter(|_| data.is_pending()) {
            Some(silence) => silence.as_mut().poll(context).map(|()| Some(Err(BodyError::Late(SILENCE_MAX)))),
            None => data,
        }
    }
}

/// The time within which more than `arrived_bytes` must have arrived.
fn time_max(arrived_bytes: usize) -> Duration {
    TIME_MAX + TIME_PER_BYTE * u32::try_from(arrived_bytes).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_may_arrive_over_a_slow_link_but_not_trickle() {
        let (slow, trickling) = (time_max(100 * 250_000), time_max(100 * 1000));
        assert!((trickling..slow).contains(&Duration::from_secs(100)));
    }
}
