//! The changes in the etcd cluster that `kvnode copy` reads, its *source*. They come from a watch of all keys
//! that is reopened when it breaks.
//!
//! Invariant: each revision is delivered complete, once and in order, or the copy ends with an error.

use super::connection::{ALL, Connection};
use super::diagnostics::compacted;
use errors::Diagnostic;
use futures_util::{FutureExt, StreamExt, stream};
use proto::etcd::etcdserverpb::watch_client::WatchClient;
use proto::etcd::etcdserverpb::watch_request::RequestUnion;
use proto::etcd::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use proto::etcd::mvccpb::Event;
use std::time::Duration;
use tonic::{Request, Status, Streaming};

/// Responses that have already arrived are taken together, up to this many events.
const EVENTS_MAX: usize = 500;
const REOPEN_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Changes {
    source: Connection,
    stream: Option<Streaming<WatchResponse>>,
    /// The last revision that was delivered.
    delivered: i64,
    /// Whether each event also has the key's previous value.
    includes_previous: bool,
}

impl Changes {
    /// The changes after `revision`.
    pub(super) fn after(source: &Connection, revision: i64, includes_previous: bool) -> Changes {
        Changes { source: source.clone(), stream: None, delivered: revision, includes_previous }
    }

    pub(super) fn delivered(&self) -> i64 {
        self.delivered
    }

    /// Makes the next call open a new watch.
    pub(super) fn close(&mut self) {
        self.stream = None;
    }

    /// Waits for the events of one or more revisions. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Vec<Event>, Diagnostic> {
        let mut events = Vec::new();
        while events.len() < EVENTS_MAX {
            // The call waits only while it has no events. Cancelling it later would lose events that count as
            // delivered.
            let message = match &mut self.stream {
                Some(stream) if events.is_empty() => stream.message().await,
                Some(stream) => match stream.message().now_or_never() {
                    Some(message) => message,
                    None => break,
                },
                None if events.is_empty() => {
                    self.stream = Some(self.open().await?);
                    continue;
                }
                None => break,
            };
            match message {
                Ok(Some(response)) if response.compact_revision > 0 => {
                    return Err(compacted(self.delivered));
                }
                // This is how etcd refuses to create a watch.
                Ok(Some(response)) if response.canceled && response.created => {
                    return Err(self.source.refused(&Status::permission_denied(response.cancel_reason)));
                }
                Ok(Some(response)) if !response.canceled => {
                    let last = response.events.last().and_then(|event| event.kv.as_ref());
                    self.delivered = last.map_or(self.delivered, |kv| kv.mod_revision);
                    events.extend(response.events);
                }
                // The watch was cancelled, has ended or has broken. A new one continues after `delivered`.
                Ok(_) | Err(_) => {
                    self.stream = None;
                    if events.is_empty() {
                        tokio::time::sleep(REOPEN_PAUSE).await;
                    }
                }
            }
        }
        Ok(events)
    }

    async fn open(&self) -> Result<Streaming<WatchResponse>, Diagnostic> {
        // This read finds a healthy server and renews the login. It also fails if the next revision is the
        // compacted one, whose deletions some versions of etcd silently omit from a watch.
        self.source
            .range(RangeRequest { key: ALL.into(), revision: self.delivered, ..RangeRequest::default() })
            .await?;
        let create = WatchCreateRequest {
            key: ALL.into(),
            range_end: ALL.into(),
            start_revision: self.delivered + 1,
            prev_kv: self.includes_previous,
            ..WatchCreateRequest::default()
        };
        let watch = |channel, request: Request<WatchRequest>| async move {
            // The stream of requests stays open after the one that creates the watch.
            let request = request.map(|create| stream::iter([create]).chain(stream::pending()));
            WatchClient::new(channel).max_decoding_message_size(usize::MAX).watch(request).await
        };
        self.source
            .call(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }, watch)
            .await
    }
}
