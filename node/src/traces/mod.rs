//! Distributed tracing: one OpenTelemetry trace per operation, across all nodes that it touches.
//!
//! The gateway's event loop starts a trace or continues the client's. The core propagates it to leaders and
//! members, whose event loops add their spans. Finished spans pass through a bounded queue to the exporter.
//!
//! Invariants:
//! 1. Tracing is off unless a collector is configured. While off, nothing is inspected, stored or sent for it.
//! 2. The event loop never waits for the collector: spans that overflow the queue are dropped and counted.
//! 3. No span contains a key or a value.
//!
//! Source: W3C Trace Context; the OpenTelemetry protocol (OTLP) 1.x.

mod context;
mod export;

pub use context::Parent;
pub(crate) use context::{parent_in, parent_of};

use crate::metrics::{OperationKind, OutcomeKind, Traffic};
use crate::task;
use core::num::NonZeroU64;
use core::time::Duration;
use dht::message::{Denial, Outcome};
use dht::{Message, Trace};
use ring::{NodeId, NodeRef, Time};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The denominator of the sampling ratio.
pub const PER_MILLION: u32 = 1_000_000;
/// Limit on spans queued for export.
const QUEUE_MAX: usize = 4096;
/// Limit on open spans of operations in the partitions that this node leads.
const OPEN_MAX: usize = 4096;
/// A leader's span that has been open this long may be discarded: nobody waits for its response any more.
const OPEN_TIME_MAX: Duration = Duration::from_secs(10);

/// The tracing configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceSettings {
    /// The collector's endpoint for OTLP over gRPC, such as `http://127.0.0.1:4317`.
    pub endpoint: String,
    /// Operations sampled per million, among those without a `traceparent` header.
    pub per_million: u32,
}

/// A span that has started but not ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Open {
    trace: Trace,
    parent: Option<NonZeroU64>,
    name: &'static str,
    /// The requesting node, or `None` for a client.
    from: Option<SocketAddr>,
    began: Time,
}

impl Open {
    /// The trace context for child spans.
    pub(crate) fn trace(&self) -> Trace {
        self.trace
    }
}

/// A span that has ended.
#[derive(Debug)]
pub(crate) struct Span {
    open: Open,
    ended: Time,
    outcome: &'static str,
    is_error: bool,
}

/// Begins and ends spans; owned by the event loop.
#[derive(Debug)]
pub struct Tracer {
    queue: mpsc::Sender<Span>,
    traffic: Arc<Traffic>,
    /// A new trace is sampled if a random number does not exceed this.
    threshold: u64,
    state: u64,
    /// Open spans in the partitions that this node leads, by gateway, operation and attempt.
    at_homes: HashMap<(NodeId, u64, u32), Open>,
}

/// The offset from the core's monotonic time to Unix time. It changes when the wall clock is set, and after a
/// suspend, during which the core's time stands still.
#[derive(Clone, Copy, Debug)]
struct Offset {
    /// The core's time at the instant `at`.
    core: Duration,
    at: Instant,
}

impl Offset {
    fn new(now: Time) -> Offset {
        Offset { core: Duration::from_micros(now.0), at: Instant::now() }
    }

    /// The current offset.
    #[allow(clippy::disallowed_methods, reason = "spans of several nodes are compared by the wall clock")]
    fn now(self) -> Duration {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        wall.saturating_sub(self.core + self.at.elapsed())
    }
}

/// The threshold that a random `u64` stays below with probability `per_million` / 1,000,000.
fn threshold_of(per_million: u32) -> u64 {
    if per_million >= PER_MILLION {
        u64::MAX
    } else {
        u64::MAX / u64::from(PER_MILLION) * u64::from(per_million)
    }
}

impl Tracer {
    /// Creates the tracer of the node `me`, whose clock reads `now`. Must be called within a Tokio runtime,
    /// because it spawns the exporter.
    pub fn start(
        settings: &TraceSettings,
        me: NodeRef,
        now: Time,
        seed: u64,
        traffic: Arc<Traffic>,
    ) -> Result<Tracer, String> {
        let (queue, spans) = mpsc::channel(QUEUE_MAX);
        let exporter = export::Exporter::new(&settings.endpoint, me, Offset::new(now), Arc::clone(&traffic))?;
        task::spawn(exporter.run(spans));
        let threshold = threshold_of(settings.per_million);
        Ok(Tracer { queue, traffic, threshold, state: seed, at_homes: HashMap::new() })
    }

    /// The next pseudo-random number (SplitMix64).
    fn draw(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn draw_span(&mut self) -> NonZeroU64 {
        NonZeroU64::new(self.draw()).unwrap_or(NonZeroU64::MIN)
    }

    /// Starts the span of a client operation, or returns `None` if it is not sampled.
    pub(crate) fn begin_operation(
        &mut self,
        kind: OperationKind,
        parent: Option<Parent>,
        now: Time,
    ) -> Option<Open> {
        let name = match kind {
            OperationKind::Get => "kvnode get",
            OperationKind::Change => "kvnode change",
            OperationKind::Transaction => "kvnode transaction",
            OperationKind::Probe => return None,
        };
        let (id, parent) = match parent {
            Some(p) if !p.is_sampled => return None,
            Some(p) => (p.trace.id, Some(p.trace.span)),
            None if self.draw() > self.threshold => return None,
            None => ([self.draw().max(1), self.draw()], None),
        };
        let trace = Trace { id, span: self.draw_span() };
        Some(Open { trace, parent, name, from: None, began: now })
    }

    /// Ends the span of a client operation.
    pub(crate) fn end_operation(&self, open: Open, outcome: OutcomeKind, now: Time) {
        let is_error = matches!(outcome, OutcomeKind::NotDone | OutcomeKind::Unknown);
        self.end(open, outcome.name(), is_error, now);
    }

    /// Starts the span of a traced peer message, or returns `None` if nobody waits for that message.
    pub(crate) fn begin_message(
        &mut self,
        from: NodeRef,
        message: &Message,
        trace: Trace,
        now: Time,
    ) -> Option<Open> {
        if !message.is_traced() {
            return None;
        }
        let is_home = matches!(message, Message::Attempt { .. });
        let name = if is_home { "home" } else { dht::counters::MessageKind::of(message).name() };
        let open = Open {
            trace: Trace { id: trace.id, span: self.draw_span() },
            parent: Some(trace.span),
            name,
            from: Some(from.addr),
            began: now,
        };
        if let Message::Attempt { operation, attempt, .. } = message {
            if self.at_homes.len() >= OPEN_MAX {
                self.at_homes.retain(|_, o| now.since(o.began) < OPEN_TIME_MAX);
            }
            if self.at_homes.len() >= OPEN_MAX {
                self.traffic.spans.dropped(1);
            } else {
                self.at_homes.insert((from.id, *operation, *attempt), open);
            }
        }
        Some(open)
    }

    /// Ends the span of a handled message. A leader's span (`home`) stays open until it responds.
    pub(crate) fn end_message(&self, open: Open, now: Time) {
        if open.name != "home" {
            self.end(open, "answered", false, now);
        }
    }

    /// Observes an outgoing message: a leader's response ends its span.
    pub(crate) fn sends(&mut self, to: NodeRef, message: &Message, now: Time) {
        let Message::Answered { operation, attempt, outcome } = message else { return };
        let Some(open) = self.at_homes.remove(&(to.id, *operation, *attempt)) else { return };
        let (outcome, is_error) = match outcome {
            Outcome::Applied(store::Answer::Refused { .. }) => ("refused", false),
            Outcome::Applied(_)
            | Outcome::Read { .. }
            | Outcome::Stands(_)
            | Outcome::Looked(_)
            | Outcome::Horizon(_) => ("done", false),
            Outcome::Denied(Denial::NotLeader(_)) => ("not_home", false),
            Outcome::Denied(Denial::Locked) => ("locked", false),
            Outcome::Denied(Denial::Busy) => ("busy", true),
            Outcome::Denied(Denial::Full) => ("full", true),
            Outcome::AskAgain => ("unknown", true),
        };
        self.end(open, outcome, is_error, now);
    }

    fn end(&self, open: Open, outcome: &'static str, is_error: bool, now: Time) {
        if self.queue.try_send(Span { open, ended: now, outcome, is_error }).is_err() {
            self.traffic.spans.dropped(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracer(per_million: u32) -> (Tracer, mpsc::Receiver<Span>) {
        let (queue, spans) = mpsc::channel(2);
        let traffic = Arc::new(Traffic::default());
        let threshold = threshold_of(per_million);
        (Tracer { queue, traffic, threshold, state: 7, at_homes: HashMap::new() }, spans)
    }

    #[test]
    fn the_client_decides_whether_it_is_traced_and_else_the_ratio_does() {
        let span = NonZeroU64::MIN;
        let parent = |is_sampled| Some(Parent { trace: Trace { id: [1, 2], span }, is_sampled });
        let begin = |t: &mut Tracer, p| t.begin_operation(OperationKind::Get, p, Time(0));
        let (mut never, _) = tracer(0);
        assert!(begin(&mut never, None).is_none() && begin(&mut never, parent(false)).is_none());
        let continued = begin(&mut never, parent(true)).expect("the client set the sampled flag");
        assert_eq!((continued.trace.id, continued.parent), ([1, 2], Some(span)));
        let (mut always, _) = tracer(PER_MILLION);
        assert!((0..1000).all(|_| begin(&mut always, None).is_some()));
        assert!(begin(&mut always, parent(false)).is_none());
        let (mut some, _) = tracer(250_000);
        let n = (0..4000).filter(|_| begin(&mut some, None).is_some()).count();
        assert!((850..1150).contains(&n), "{n}");
    }

    #[test]
    fn what_does_not_fit_is_dropped_and_counted() {
        let (mut t, mut spans) = tracer(PER_MILLION);
        for _ in 0..5 {
            let open = t.begin_operation(OperationKind::Change, None, Time(0)).expect("traced");
            t.end_operation(open, OutcomeKind::Done, Time(1));
        }
        assert_eq!(t.traffic.spans.counts(), (0, 3));
        assert!(spans.try_recv().is_ok() && spans.try_recv().is_ok() && spans.try_recv().is_err());
    }
}
