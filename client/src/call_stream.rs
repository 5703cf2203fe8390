//! Sends the unary calls of one connection on a stream of `kvnode.v1.Calls`, and replaces that stream when it
//! ends.
//!
//! This happens within one attempt, below retries and routing. A call gets the response or the status that it
//! would get *on its own*, as an ordinary gRPC request. A stream is cheaper, and no proxy can repeat a call
//! on it. That matters only for writes, so a read goes on its own whenever no stream is ready, while a large
//! write gets a stream to itself.
//!
//! Invariants:
//! 1. No call waits for the response to another. Only a write waits for a stream to open, and only briefly.
//! 2. A call is sent only after the stream's response has begun, so no proxy repeats it.
//! 3. A call is sent again, or handed back to its caller, only if the node certainly has not run it.
//!
//! Source: `proto/kvnode/v1/calls.proto`.

mod exchange;
mod queue;

use crate::error::{is_from_node, is_never_sent};
use crate::transport::{Identity, Transport};
use bytes::Bytes;
use parking_lot::Mutex;
use proto::packed::{REQUEST_BYTES_MAX, call_bytes};
use queue::{Answer, Pending, Queue, Refusal};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tonic::{Code, Status};

/// A larger call does not share a stream, because it would delay the calls behind it.
const SHARING_BYTES_MAX: usize = REQUEST_BYTES_MAX / 2;
/// A call that so many streams have not taken goes on its own.
const STREAMS_PER_CALL_MAX: usize = 3;
/// How long no stream is opened after a refusal that may soon end, and after any other.
const SHORT_PAUSE: Duration = Duration::from_secs(1);
const LONG_PAUSE: Duration = Duration::from_secs(30);

/// A request of any type.
pub(crate) trait Encode: Sync {
    fn wire_bytes(&self) -> usize;
    fn write_to(&self, buffer: &mut Vec<u8>);
}

impl<M: prost::Message> Encode for M {
    fn wire_bytes(&self) -> usize {
        self.encoded_len()
    }

    fn write_to(&self, buffer: &mut Vec<u8>) {
        self.encode_raw(buffer);
    }
}

/// The streams of one connection.
#[derive(Debug)]
pub(crate) struct CallStreams {
    transport: Transport,
    is_enabled: bool,
    /// The runtime of the connection. That of a caller may stop while others still use the stream.
    runtime: Handle,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The stream that calls share, and the headers with which it was opened.
    current: Option<(Arc<Queue>, Identity)>,
    paused_until: Option<Instant>,
    /// Whether the last stream was refused or slow to open, so that no call waits for the next.
    is_doubtful: bool,
    has_called: bool,
}

impl CallStreams {
    pub(crate) fn new(transport: Transport, is_enabled: bool) -> CallStreams {
        CallStreams { transport, is_enabled, runtime: Handle::current(), state: Mutex::default() }
    }

    pub(crate) fn transport(&self) -> &Transport {
        &self.transport
    }

    /// Makes a call, and returns its encoded response. `None` if no stream has taken it, so that it must go
    /// on its own.
    pub(crate) async fn call(
        self: &Arc<Self>,
        path: &str,
        request: &dyn Encode,
        is_write: bool,
    ) -> Result<Option<Bytes>, Status> {
        for _ in 0..STREAMS_PER_CALL_MAX {
            let Some(pending) = self.submit(path, request, is_write) else { break };
            match pending.await {
                Answer::Response(response) => return Ok(Some(response)),
                Answer::Failed(status) => return Err(*status),
                Answer::NotTaken => {}
                Answer::NoStream => break,
            }
        }
        Ok(None)
    }

    /// Queues a call on the shared stream, or a large write on a stream of its own, and opens that stream if
    /// necessary. `None` if the call must go on its own.
    fn submit(self: &Arc<Self>, path: &str, request: &dyn Encode, is_write: bool) -> Option<Pending> {
        let request_bytes = request.wire_bytes();
        let is_large = call_bytes(path, request_bytes) > SHARING_BYTES_MAX;
        if !self.is_enabled || is_large && !is_write {
            return None;
        }
        let identity = self.transport.identity();
        let mut state = self.state.lock();
        // A program that only reads once needs no stream.
        if !core::mem::replace(&mut state.has_called, true) && !is_write {
            return None;
        } else if is_large && !state.is_doubtful {
            drop(state);
            let own = self.open(true);
            let pending = own.push(path, request, request_bytes, true);
            own.close();
            return pending.ok();
        }
        // From here on, a large call goes on its own. It may still open the shared stream, whose success
        // shows that streams work again.
        if let Some((queue, opened_as)) = &state.current {
            if *opened_as == identity {
                if is_large && !queue.is_closed() {
                    return None;
                }
                match queue.push(path, request, request_bytes, is_write) {
                    Ok(pending) => return Some(pending),
                    // The stream is still opening, and this call may not wait for it.
                    Err(Refusal::NotOpen) => return None,
                    Err(Refusal::Closed) => {}
                }
            }
            queue.close();
            state.current = None;
        }
        if state.paused_until.is_some_and(|until| Instant::now() < until) {
            return None;
        }
        let queue = self.open(!state.is_doubtful);
        let pending = if is_large { None } else { queue.push(path, request, request_bytes, is_write).ok() };
        state.current = Some((queue, identity));
        pending
    }

    /// Begins to open a stream. With `writes_wait`, it takes writes before it is open.
    fn open(self: &Arc<Self>, writes_wait: bool) -> Arc<Queue> {
        let queue = Arc::new(Queue::new(writes_wait));
        self.runtime.spawn(exchange::run(Arc::downgrade(self), self.transport.clone(), &queue));
        queue
    }

    fn on_opened(&self) {
        self.state.lock().is_doubtful = false;
    }

    fn on_slow_opening(&self) {
        self.state.lock().is_doubtful = true;
    }

    /// Notes that a stream did not open. Returns what that means for the calls that have waited for it.
    fn on_refusal(&self, refusal: Status) -> Answer {
        let (code, is_from_node) = (refusal.code(), is_from_node(&refusal));
        // Only calls on their own can get around a refusal by a proxy, or by a node that lacks streams or has
        // no room for one.
        let is_about_streams = matches!(code, Code::Unimplemented | Code::ResourceExhausted);
        if is_never_sent(&refusal) || is_from_node && !is_about_streams {
            // On their own, the calls would fail in the same way, as with a node that is down or a wrong
            // token.
            return Answer::Failed(Box::new(refusal));
        }
        let is_lasting = matches!(code, Code::Unimplemented | Code::PermissionDenied);
        let state = &mut *self.state.lock();
        state.paused_until = Some(Instant::now() + if is_lasting { LONG_PAUSE } else { SHORT_PAUSE });
        state.is_doubtful = true;
        Answer::NoStream
    }
}

impl Drop for CallStreams {
    fn drop(&mut self) {
        if let Some((queue, _)) = &self.state.get_mut().current {
            queue.close();
        }
    }
}
