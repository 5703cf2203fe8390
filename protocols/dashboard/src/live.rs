//! Server-sent events that update the dashboard within a second of a change on the node.
//!
//! A stream has three kinds of events: `state` has the status and the members, `ring` or `chord` has the
//! placement whenever that changes, and `feed` has the new entries of the node's list of recent events.
//!
//! Source: WHATWG HTML, "Server-sent events".

use super::{Dashboard, chord};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use runtime::budget::Slot;
use runtime::task;
use serde_json::Value as Json;
use service::Api;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::body::Body;

/// How often the state is sent.
const INTERVAL: Duration = Duration::from_millis(900);
/// Delay after a feed entry, so that a burst of entries is sent together.
const DEBOUNCE: Duration = Duration::from_millis(60);
/// A member list up to this length is sent with every state.
const MEMBERS_ALWAYS_MAX: usize = 100;
/// A longer list is sent when a member or its state changes, and once per this many states to refresh the
/// timings.
const STATES_PER_MEMBERS: u32 = 6;
/// Backpressure: with this many events queued for a slow reader, no further state is computed.
const QUEUED_EVENTS_MAX: usize = 8;

/// The event with which a stream describes the placement.
#[derive(Clone, Copy, Debug)]
pub(super) enum Placement {
    /// `ring`: every range of partitions, as the command line prints them. There are thousands.
    Ranges,
    /// `chord`: how many partitions each node holds, which is what the pages ask for.
    Shares,
}

impl Placement {
    pub(super) fn of_query(query: Option<&str>) -> Placement {
        if query == Some("chord") { Placement::Shares } else { Placement::Ranges }
    }

    /// The event's name and data, or `None` if the placement cannot be read now.
    async fn read(self, api: &Api) -> Option<(&'static str, Json)> {
        Some(match self {
            Placement::Ranges => ("ring", formats::status::ring(&api.ring().await.ok()?)),
            Placement::Shares => ("chord", chord::summary(api).await?),
        })
    }
}

fn event(name: &str, data: &Json) -> Bytes {
    // Compact JSON has no line break, so one data line holds it.
    Bytes::from(format!("event: {name}\ndata: {data}\n\n"))
}

/// Starts the event stream for one viewer. `slot` counts the viewer towards the node's limit until the stream
/// ends, which is when the viewer leaves or the node stops.
pub(super) fn start_stream(dashboard: Arc<Dashboard>, placement: Placement, slot: Slot) -> Body {
    let (out, mut events) = mpsc::channel(QUEUED_EVENTS_MAX);
    task::spawn(async move {
        dashboard.shutdown.run_until_cancelled(feed(&dashboard, placement, &out)).await;
        drop(slot);
    });
    let events = stream::poll_fn(move |context| events.poll_recv(context));
    Body::new(StreamBody::new(events.map(|event| Ok::<_, !>(Frame::data(event)))))
}

/// Omits the member list of a large ring from a state, unless it is due or a member has changed its state.
#[derive(Debug, Default)]
struct MemberThrottle {
    /// The number of states since the list was last sent.
    states: u32,
    last_sent: Vec<[Json; 2]>,
}

impl MemberThrottle {
    fn apply(&mut self, state: &mut Json) {
        let Some(members) = state.get("members").and_then(Json::as_array) else { return };
        if members.len() <= MEMBERS_ALWAYS_MAX {
            return;
        }
        let stable_fields = ["node", "state"];
        let now: Vec<[Json; 2]> = members.iter().map(|m| stable_fields.map(|name| m[name].clone())).collect();
        self.states = (self.states + 1) % STATES_PER_MEMBERS;
        if now == self.last_sent && self.states != 0 {
            if let Some(o) = state.as_object_mut() {
                o.remove("members");
            }
        } else {
            (self.last_sent, self.states) = (now, 0);
        }
    }
}

/// Sends the events of one stream. It ends when the viewer leaves, the node cannot report its state, or the
/// budget has no memory for an event.
async fn feed(dashboard: &Dashboard, placement: Placement, out: &mpsc::Sender<Bytes>) {
    let send = |name, data: &Json| {
        let charged = dashboard.api.account().attach(event(name, data));
        async { out.send(charged.ok()?).await.ok() }
    };
    let feed = &dashboard.api.info().feed;
    let mut updates = feed.watch();
    let mut last_sent = 0;
    let mut ring = Json::Null;
    let mut throttle = MemberThrottle::default();
    loop {
        let Some(mut state) = dashboard.state().await else { return };
        throttle.apply(&mut state);
        if send("state", &state).await.is_none() {
            return;
        }
        if let Some((name, now)) = placement.read(&dashboard.api).await
            && now != ring
        {
            ring = now;
            if send(name, &ring).await.is_none() {
                return;
            }
        }
        let entries = feed.after(last_sent);
        if let Some(last) = entries.last() {
            last_sent = last.number;
            let entries: Vec<Json> = entries.iter().map(telemetry::event_feed::FeedEntry::json).collect();
            if send("feed", &Json::Array(entries)).await.is_none() {
                return;
            }
        }
        tokio::select! {
            () = out.closed() => return,
            () = tokio::time::sleep(INTERVAL) => {}
            changed = updates.changed() => {
                if changed.is_err() {
                    return;
                }
                tokio::time::sleep(DEBOUNCE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn state(n: usize, dead: usize, keys: u64) -> Json {
        let one = |i| json!({ "node": i, "state": if i < dead { "dead" } else { "alive" }, "keys": keys });
        json!({ "status": 1, "members": (0..n).map(one).collect::<Vec<_>>() })
    }

    #[test]
    fn large_member_lists_are_sent_on_change_and_periodically() {
        let lists_sent = |n: usize, steps: &[(usize, u64)]| -> Vec<bool> {
            let mut throttle = MemberThrottle::default();
            let one = |(dead, keys): &(usize, u64)| {
                let mut s = state(n, *dead, *keys);
                throttle.apply(&mut s);
                assert_eq!(s["status"], 1);
                s.get("members").is_some()
            };
            steps.iter().map(one).collect()
        };
        let steps = [(1, 1), (1, 2), (1, 3), (2, 4), (2, 5), (2, 6), (2, 7), (2, 8), (2, 9), (2, 10)];
        assert_eq!(lists_sent(100, &steps), [true; 10]);
        assert_eq!(
            lists_sent(101, &steps),
            [true, false, false, true, false, false, false, false, false, true]
        );
    }
}
