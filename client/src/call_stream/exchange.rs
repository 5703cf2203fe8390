//! The HTTP/2 request behind one stream of calls to a node.
//!
//! Callers put their calls into the stream's `Queue`. The task here opens the stream, sends those calls, and
//! passes the results back to the queue. It tells the connection's `CallStreams` whether the stream has
//! opened, because a proxy in between may not support streams.

use super::CallStreams;
use super::queue::{Answer, Queue};
use crate::transport::Transport;
use bytes::{Bytes, BytesMut};
use core::future::{poll_fn, ready};
use core::pin::pin;
use futures_util::{StreamExt, stream};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderValue, Method, Request, StatusCode, Uri, Version};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use proto::DIRECT_HEADER;
use proto::framing::{PREFIX_BYTES, take_message};
use proto::packed::{self, EXCHANGE};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::body::Body;
use tower_service::Service;

/// How long writes wait for a stream to open. Behind a proxy that buffers requests, it never opens.
const OPENING_WAIT_MAX: Duration = Duration::from_millis(500);
/// A node ends a stream after ten seconds. This limit closes the stream of a node that has fallen silent.
const LIFETIME_MAX: Duration = Duration::from_secs(12);
/// How long the end of a stream is awaited after its last call. Dropping it sooner would reset it.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// Ends the calls of a stream whose task is dropped.
struct FailOnDrop(Arc<Queue>);

impl Drop for FailOnDrop {
    fn drop(&mut self) {
        self.0.fail("the client's runtime has stopped");
    }
}

/// Runs a stream until the node ends it, or until shortly after it is *abandoned*: closed to new calls, and
/// without a waiting caller. The age `LIFETIME_MAX` or a GOAWAY closes it.
pub(super) fn run(
    streams: Weak<CallStreams>,
    transport: Transport,
    queue: &Arc<Queue>,
) -> impl Future<Output = ()> + Send + use<> {
    let (guard, mut goaways) = (FailOnDrop(Arc::clone(queue)), transport.socket.goaways());
    async move {
        let FailOnDrop(queue) = &guard;
        let abandoned = async {
            tokio::select! {
                _ = timeout(LIFETIME_MAX, queue.abandoned()) => {}
                // After a GOAWAY, a proxy waits for the open streams only for its grace period.
                Ok(()) = goaways.changed() => {}
            }
            queue.close();
            queue.abandoned().await;
            sleep(END_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = exchange(&streams, transport, queue) => {}
            () = abandoned => {}
        }
        drop(guard);
    }
}

/// Opens the stream, and passes on its results until it ends. If it opens slowly, the calls that wait for it
/// are handed back to their callers, but later calls can still use it.
async fn exchange(streams: &Weak<CallStreams>, transport: Transport, queue: &Arc<Queue>) {
    let mut opening = pin!(open(transport, Arc::clone(queue)));
    let opened = match timeout(OPENING_WAIT_MAX, &mut opening).await {
        Ok(opened) => opened,
        Err(_) => {
            streams.upgrade().iter().for_each(|streams| streams.on_slow_opening());
            queue.stop_waiting();
            let opened = opening.await;
            if opened.is_ok() && queue.is_closed() {
                // A proxy that buffers requests also responds, once the request has ended. So this response
                // does not show that streams work.
                return;
            }
            opened
        }
    };
    match opened {
        Ok(responses) => {
            streams.upgrade().iter().for_each(|streams| streams.on_opened());
            let end = responses.pass_on(queue).await;
            queue.fail(end.message());
        }
        Err(refusal) => {
            let answer = streams.upgrade().map_or(Answer::NoStream, |streams| streams.on_refusal(refusal));
            // No call was sent, so all of them get this answer.
            queue.close_from(0, &answer);
        }
    }
}

/// An empty message, which the node answers to open the stream, and then the messages of the queue.
fn request_body(queue: Arc<Queue>) -> Body {
    let calls = stream::unfold(queue, |queue| async move {
        // True means that further calls are likely to follow.
        if poll_fn(|context| queue.poll_ready(context)).await {
            // The other tasks that are ready add their calls to the same message.
            tokio::task::yield_now().await;
        }
        Some((queue.take_message()?, queue))
    });
    let messages = stream::once(ready(Bytes::from_static(&[0; PREFIX_BYTES]))).chain(calls);
    Body::new(StreamBody::new(messages.map(|message| Ok::<_, Status>(Frame::data(message)))))
}

/// Sends the request, and waits for the node's empty first message. An HTTP error is reported as
/// `Unavailable` if it may pass, and otherwise as `Unimplemented`, after which the client tries no stream for
/// longer.
async fn open(mut transport: Transport, queue: Arc<Queue>) -> Result<Responses, Status> {
    let mut request = Request::new(request_body(queue));
    *request.method_mut() = Method::POST;
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = Uri::from_static(EXCHANGE);
    request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
    if let Some(address) = transport.socket.local_address() {
        request.headers_mut().insert(DIRECT_HEADER, address);
    }
    let response = async {
        poll_fn(|context| transport.poll_ready(context)).await?;
        transport.call(request).await
    };
    let (head, body) = response.await.map_err(|error| Status::from_error(error.into()))?.into_parts();
    if let Some(status) = Status::from_header_map(&head.headers) {
        return Err(status);
    } else if head.status.is_server_error() || head.status == StatusCode::TOO_MANY_REQUESTS {
        return Err(Status::unavailable(head.status.to_string()));
    } else if head.status != StatusCode::OK {
        return Err(Status::unimplemented(head.status.to_string()));
    }
    let is_direct = head.headers.contains_key(DIRECT_HEADER);
    let mut responses = Responses { body, buffer: BytesMut::new(), is_direct };
    if responses.next().await?.is_empty() {
        Ok(responses)
    } else {
        Err(Status::unimplemented("no node has answered"))
    }
}

/// The messages that the node sends.
struct Responses {
    body: Body,
    buffer: BytesMut,
    /// Whether the node has confirmed that no proxy is in between.
    is_direct: bool,
}

impl Responses {
    /// The next message, or why there is none.
    async fn next(&mut self) -> Result<Bytes, Status> {
        loop {
            if let Some(message) = take_message(&mut self.buffer) {
                return Ok(message);
            }
            let ended = || Status::unavailable("the node has ended it");
            match self.body.frame().await.ok_or_else(ended)??.into_data() {
                Ok(data) => self.buffer.extend_from_slice(&data),
                Err(frame) => {
                    let status = frame.trailers_ref().and_then(Status::from_header_map);
                    return Err(status.filter(|status| !status.message().is_empty()).unwrap_or_else(ended));
                }
            }
        }
    }

    /// Lets the queue send, and passes on the results until the stream ends. Returns why it has.
    async fn pass_on(mut self, queue: &Queue) -> Status {
        queue.set_open(self.is_direct);
        let (mut parts, mut answers) = (BTreeMap::new(), Vec::new());
        loop {
            let read = self.next().await.and_then(|message| read_answers(&message, &mut parts, &mut answers));
            queue.answer(&mut answers);
            match read {
                Ok(None) => {}
                Ok(Some(taken)) => queue.close_from(taken, &Answer::NotTaken),
                Err(end) => return end,
            }
        }
    }
}

/// Adds the results of a message to `answers`, or to the `parts` that have arrived. If the node is ending the
/// stream, returns how many calls it has taken. It will not run the later ones.
fn read_answers(
    message: &Bytes,
    parts: &mut BTreeMap<u64, Vec<u8>>,
    answers: &mut Vec<(u64, Answer)>,
) -> Result<Option<u64>, Status> {
    let (mut rest, mut taken) = (&message[..], None);
    while let Some(answer) = packed::take_answer(&mut rest).map_err(|e| Status::internal(e.to_string()))? {
        match answer {
            packed::Answer::Response { number, bytes, has_more: true } => {
                parts.entry(number).or_default().extend_from_slice(bytes);
            }
            packed::Answer::Response { number, bytes, has_more: false } => {
                let response = match parts.remove(&number) {
                    Some(mut whole) => {
                        whole.extend_from_slice(bytes);
                        whole.into()
                    }
                    None => message.slice_ref(bytes),
                };
                answers.push((number, Answer::Response(response)));
            }
            packed::Answer::Error(number, status) => answers.push((number, Answer::Failed(status))),
            packed::Answer::Taken(count) => taken = Some(count),
        }
    }
    Ok(taken)
}
