//! Relays HTTP/2 calls between the thread that owns the connection and the slow-path runtime.

use crate::BoxError;
use crate::protocol::ResponseFuture;
use crate::unary::wait_for_capacity;
use bytes::Bytes;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Poll, ready};
use h2::server::SendResponse;
use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderValue, Response};
use hyper::body::Body as HttpBody;
use tonic::body::Body;

/// Sends the response to a request. Completes when all of it is queued, or the client has reset the stream.
pub(super) async fn deliver(mut answer: ResponseFuture, is_head: bool, mut respond: SendResponse<Bytes>) {
    let response = poll_fn(|context| {
        if respond.poll_reset(context).is_ready() {
            return Poll::Ready(None);
        }
        answer.as_mut().poll(context).map(Result::ok)
    });
    let Some(response) = response.await else { return };
    drop(answer);
    // The receiver may have been dropped.
    let _ = send(response, is_head, respond).await;
}

async fn send(
    response: Response<Body>,
    is_head: bool,
    mut respond: SendResponse<Bytes>,
) -> Result<(), BoxError> {
    let (mut head, mut body) = response.into_parts();
    // HTTP/2 forbids both headers.
    head.headers.remove(CONNECTION);
    head.headers.remove(TRANSFER_ENCODING);
    if let Some(n) = body.size_hint().exact().filter(|n| *n > 0) {
        head.headers.entry(CONTENT_LENGTH).or_insert_with(|| HeaderValue::from(n));
    }
    let is_empty = is_head || body.is_end_stream();
    let mut stream = respond.send_response(Response::from_parts(head, ()), is_empty)?;
    if is_empty {
        return Ok(());
    }
    loop {
        let frame = poll_fn(|context| {
            if let Poll::Ready(frame) = Pin::new(&mut body).poll_frame(context) {
                return Poll::Ready(frame.map(|f| f.map_err(BoxError::from)));
            }
            let reason = ready!(stream.poll_reset(context));
            Poll::Ready(Some(Err(reason.map_or_else(BoxError::from, |r| h2::Error::from(r).into()))))
        });
        let frame = match frame.await {
            Some(Ok(frame)) => frame,
            Some(Err(e)) => {
                stream.send_reset(h2::Reason::INTERNAL_ERROR);
                return Err(e);
            }
            None => {
                stream.send_data(Bytes::new(), true)?;
                return Ok(());
            }
        };
        match frame.into_data() {
            Ok(data) => {
                let is_last = body.is_end_stream();
                wait_for_capacity(&mut stream, data.len()).await?;
                stream.send_data(data, is_last)?;
                if is_last {
                    return Ok(());
                }
            }
            Err(frame) => {
                if let Ok(trailers) = frame.into_trailers() {
                    stream.send_trailers(trailers)?;
                    return Ok(());
                }
            }
        }
    }
}
