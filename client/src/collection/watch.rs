//! A watch that fails over to another node.
//!
//! Invariants:
//! 1. Each revision is delivered whole, once and in order: every message holds one revision, and a new stream starts after
//!    the last one.
//! 2. A watch never resumes in another history. If the ring's ID has changed or the revision has gone back, it fails.

use super::range::{Item, Span};
use super::{Collection, CollectionsClient};
use crate::attempts::Effect;
use crate::channel::Channel;
use crate::error::{Detail, Error, failed};
use crate::link::timeout_moving;
use crate::pool::Node;
use crate::pool::probe::Probe;
use proto::etcd::etcdserverpb as etcd;
use proto::v1;
use proto::v1::cluster_client::ClusterClient;
use ring::RingId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status, Streaming};

/// Nodes send progress every few seconds. A stream that is silent for this long is abandoned.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The pause before reconnecting: a node that stops may close its port a moment after its watches.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a node may take to open a stream before another one is tried too.
const HEDGE_DELAY: Duration = Duration::from_millis(500);

/// What one revision has changed in the span of a watch.
#[derive(Clone, Debug, PartialEq)]
pub struct Revision {
    /// The revision.
    pub revision: u64,
    /// The revision's changes, at most one per key.
    pub events: Vec<Event>,
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The key after the change. It has no value if it was deleted.
    pub item: Item,
    /// The key before the change, if it existed and its previous state is known.
    pub before: Option<Item>,
}

/// A watch; see [`Collection::watch`]. Dropping it ends it.
#[derive(Debug)]
pub struct Watch {
    collection: Collection,
    span: Span,
    /// The first revision that has not been delivered.
    next: u64,
    /// A revision that the collection is known to have reached.
    reached: u64,
    /// The ring that these revisions belong to.
    ring: Option<RingId>,
    stream: Option<Stream>,
}

/// A watch's stream at one node.
#[derive(Debug)]
struct Stream {
    messages: Streaming<v1::WatchResponse>,
    node: Arc<Node>,
    last_message: Instant,
    stalls: watch::Receiver<()>,
    _probe: Option<Arc<Probe>>,
}

impl Stream {
    /// The next message, or `None` if the stream has ended or the node has stalled. Cancel safe.
    async fn next(&mut self) -> Result<Option<v1::WatchResponse>, Status> {
        let deadline = || self.node.link().postpone(self.last_message, self.last_message + SILENCE_MAX);
        let message = tokio::select! {
            biased;
            message = timeout_moving(deadline, self.messages.message()) => message.unwrap_or(Ok(None)),
            _ = self.stalls.changed() => Ok(None),
        };
        self.last_message = Instant::now();
        message
    }
}

impl Watch {
    pub(super) async fn begin(collection: Collection, span: Span, from: Option<u64>) -> Result<Watch, Error> {
        let mut watch =
            Watch { collection, span, next: from.unwrap_or(0), reached: 0, ring: None, stream: None };
        watch.connect().await?;
        Ok(watch)
    }

    /// The first revision that has not been delivered yet. A new watch from there continues this one, in the same ring.
    pub fn position(&self) -> u64 {
        self.next
    }

    async fn connect(&mut self) -> Result<(), Error> {
        let Collection { client, name, hedge_delay } = &self.collection;
        let request = v1::WatchRequest {
            collection: name.to_string(),
            span: Some(self.span.0.clone()),
            from: self.next,
            shows_before: true,
        };
        let call = |channel: Channel| {
            let request = request.clone();
            async move {
                let mut service =
                    CollectionsClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
                let mut messages = service.watch(request).await?.into_inner();
                let Some(first) = messages.message().await? else {
                    return Err(Status::unavailable("the watch ended before it began"));
                };
                let ring = match first.ring.parse() {
                    Ok(ring) => Some(ring),
                    Err(_) => ring_of_older_node(channel).await?,
                };
                Ok((first.revision, ring, messages))
            }
        };
        let opened = client.run_hedged(hedge_delay.unwrap_or(HEDGE_DELAY), name, Effect::Read, call).await;
        let ((revision, ring, messages), node) = opened.map_err(|e| match e.detail() {
            // The ring accepted this position before.
            Some(refusal) if refusal.code == errors::REVISION_FUTURE.code && self.reached > 0 => {
                history_gone(
                    &refusal.endpoint,
                    format!("the watch was at revision {}, but {}", self.next - 1, refusal.cause),
                )
            }
            _ => e,
        })?;
        if let (Some(old), Some(new)) = (self.ring, ring)
            && old != new
        {
            return Err(history_gone(
                &node.address,
                format!("the watch began in ring {old}, and this is ring {new}"),
            ));
        }
        if revision < self.reached {
            let cause = format!("the collection went back from revision {} to {revision}", self.reached);
            return Err(history_gone(&node.address, cause));
        }
        (self.ring, self.reached, self.next) = (self.ring.or(ring), revision, self.next.max(revision + 1));
        let (stalls, probe) = (node.stalls(), client.can_fail_over().then(|| node.probe()));
        self.stream = Some(Stream { messages, node, last_message: Instant::now(), stalls, _probe: probe });
        Ok(())
    }

    /// Waits for the next revision that changes something. It is cancel safe: dropping the future loses nothing.
    ///
    /// # Errors
    ///
    /// [`Error::Rejected`] with the code `KV-COL-001` if the watch cannot continue, because revisions that it has not delivered
    /// were compacted or because the ring was recreated. Discard what you have, read the keys again, and watch from there.
    /// After [`Error::Unavailable`], [`Error::Unknown`] and [`Error::CannotConnect`], the next call resumes the watch.
    pub async fn next(&mut self) -> Result<Revision, Error> {
        loop {
            let Some(stream) = &mut self.stream else {
                self.connect().await?;
                continue;
            };
            let message = match stream.next().await {
                Ok(Some(message)) => message,
                ended => {
                    let node = Arc::clone(&stream.node);
                    self.stream = None;
                    if let Err(failed) = ended.map_err(|status| failed(&status, &node.address, true))
                        && !failed.is_safe_to_retry
                        && !self.collection.client.may_have_new_token(&failed.error)
                    {
                        return Err(failed.error);
                    }
                    node.start_cooldown();
                    sleep(PAUSE).await;
                    continue;
                }
            };
            stream.node.answered();
            self.collection.client.0.endpoints.refresh_in_background();
            let endpoint = &stream.node.address;
            let is_new = message.revision >= self.next;
            let event = |e: v1::Event| {
                let item =
                    e.item.ok_or_else(|| Error::malformed_response(endpoint, "an event without a key"))?;
                let before = e.before.map(|b| Item::of(b, endpoint)).transpose()?;
                Ok(Event { item: Item::of(item, endpoint)?, before })
            };
            let events = message.events.into_iter().map(event).collect::<Result<Vec<_>, Error>>()?;
            self.next = self.next.max(message.revision + 1);
            if is_new && !events.is_empty() {
                self.reached = message.revision;
                return Ok(Revision { revision: message.revision, events });
            }
        }
    }
}

/// The ring of a node that does not name it in a watch's first message.
async fn ring_of_older_node(channel: Channel) -> Result<Option<RingId>, Status> {
    match ClusterClient::new(channel.clone()).status(v1::StatusRequest {}).await {
        Ok(status) => Ok(status.get_ref().ring.parse().ok()),
        // Not every user may read the status, but etcd's member list gives all of them the ID.
        Err(status) if status.code() == Code::PermissionDenied => {
            let mut cluster = etcd::cluster_client::ClusterClient::new(channel);
            let members = cluster.member_list(etcd::MemberListRequest::default()).await?;
            Ok(members.into_inner().header.map(|header| RingId(header.cluster_id)))
        }
        Err(status) => Err(status),
    }
}

/// It has the code of a compacted revision, which callers already handle by reading the keys again.
fn history_gone(endpoint: &str, cause: String) -> Error {
    Error::Rejected(Box::new(Detail {
        code: errors::REVISION_COMPACTED.code.into(),
        message: "the watch cannot continue: the ring was recreated or has lost data".into(),
        cause,
        fix: "read the keys again, and watch from the revision of that answer".into(),
        metadata: Default::default(),
        status: Code::OutOfRange,
        endpoint: endpoint.to_owned(),
    }))
}
