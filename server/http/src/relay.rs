//! Sends the response to an HTTP/2 call that the fast path has not answered. The response is produced on
//! another runtime, and the thread that owns the connection passes its body on, as fast as the client reads.

use crate::BoxError;
use crate::protocol::ResponseFuture;
use crate::unary::wait_for_capacity;
use bytes::Bytes;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::{Poll, ready};
use h2::SendStream;
use h2::server::SendResponse;
use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderValue, Response};
use hyper::body::Body as HttpBody;
use runtime::budget::{Account, Stall};
use tonic::body::Body;

/// A watch sends large messages in pieces of this size, which show whether its client still reads.
const PIECE_BYTES: usize = 64 << 10;

/// Sends the response to a request. Completes when all of it is queued, or the client has reset the stream.
/// `is_head` says that the request was HEAD, whose response has no body.
pub(super) async fn deliver(mut answer: ResponseFuture, is_head: bool, mut respond: SendResponse<Bytes>) {
    let response = poll_fn(|context| {
        if respond.poll_reset(context).is_ready() {
            return Poll::Ready(None);
        }
        answer.as_mut().poll(context).map(Result::ok)
    });
    let Some(response) = response.await else { return };
    drop(answer);
    // This fails if the client has gone, or if the stream was reset because of an error.
    let _ = send(response, is_head, respond).await;
}

async fn send(
    response: Response<Body>,
    is_head: bool,
    mut respond: SendResponse<Bytes>,
) -> Result<(), BoxError> {
    let (mut head, mut body) = response.into_parts();
    // The router has added the call's account if the call is a watch.
    let watch = head.extensions.remove::<Account>();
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
            // While the body has nothing to send, a reset by the client ends the wait.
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
                if let Some(watch) = &watch {
                    send_events(&mut stream, watch, data, is_last).await?;
                } else {
                    wait_for_capacity(&mut stream, data.len()).await?;
                    stream.send_data(data, is_last)?;
                }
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

/// Sends a part of a watch's response. A watch whose client does not read has to give way when memory is
/// short, which `Stall` decides. The stream is then reset, which drops all that is queued.
async fn send_events(
    stream: &mut SendStream<Bytes>,
    watch: &Account,
    mut data: Bytes,
    is_last: bool,
) -> Result<(), BoxError> {
    let is_large = data.len() > PIECE_BYTES;
    loop {
        let mut stall = None;
        let given_way = poll_fn(|context| stall.get_or_insert_with(Stall::begin).poll_stream(watch, context));
        let has_capacity = tokio::select! {
            biased;
            granted = wait_for_capacity(stream, data.len()) => granted.map(|()| true)?,
            () = given_way => false,
        };
        if !has_capacity {
            // A status cannot interrupt a message. gRPC reports this reason as UNAVAILABLE, after which
            // clients resume a watch.
            stream.send_reset(h2::Reason::REFUSED_STREAM);
            return Err("the client does not read".into());
        } else if data.len() <= PIECE_BYTES {
            // The last piece of a large message is copied. It would otherwise keep the whole message's memory
            // in `h2`'s queue, where nothing notices a stall.
            let last = if is_large { Bytes::copy_from_slice(&data) } else { data };
            return Ok(stream.send_data(last, is_last)?);
        }
        stream.send_data(data.split_to(PIECE_BYTES), false)?;
    }
}
