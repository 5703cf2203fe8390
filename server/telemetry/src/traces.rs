//! Distributed tracing: one OpenTelemetry trace per operation, across all nodes that it touches.
//!
//! The gateway's event loop starts a trace or continues the client's. The core propagates it to leaders and
//! members, whose event loops add their spans. Finished spans pass through a bounded queue to the exporter.
//! *Span* has OpenTelemetry's meaning here: one timed step of a trace. The span in which a leader serves an
//! attempt is named `home`.
//!
//! Invariants:
//! 1. Tracing is off unless a collector is configured. While off, nothing is inspected, stored or sent for
//!    it.
//! 2. The event loop never waits for the collector: spans that overflow the queue are dropped and counted.
//! 3. No span contains a key or a value.
//!
//! Source: W3C Trace Context; the OpenTelemetry protocol (OTLP) 1.x.

mod context;
mod export;

pub use context::TraceParent;
pub use context::{parent_from_headers, parent_from_metadata, parent_from_text};

use crate::metrics::{OperationKind, OutcomeKind, Traffic};
use core::num::NonZeroU64;
use core::time::Duration;
use messages::message::{AttemptResult, Rejection};
use messages::{Message, Trace};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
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
/// A leader's span that has been open this long may be discarded: no request waits for its response any more.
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
pub struct OpenSpan {
    trace: Trace,
    parent: Option<NonZeroU64>,
    name: &'static str,
    /// The requesting node, or `None` for a client.
    from: Option<SocketAddr>,
    began: Time,
}

impl OpenSpan {
    /// The trace context for child spans.
    pub fn trace(&self) -> Trace {
        self.trace
    }
}

/// A span that has ended.
#[derive(Debug)]
pub(crate) struct FinishedSpan {
    open: OpenSpan,
    ended: Time,
    outcome: &'static str,
    is_error: bool,
}

/// Begins and ends spans; owned by the event loop.
#[derive(Debug)]
pub struct Tracer {
    queue: mpsc::Sender<FinishedSpan>,
    traffic: Arc<Traffic>,
    /// A new trace is sampled if a random number does not exceed this.
    threshold: u64,
    rng: SmallRng,
    /// Open spans in the partitions that this node leads, by gateway, operation and attempt.
    leader_spans: HashMap<(NodeId, u64, u32), OpenSpan>,
}

/// The offset from the core's monotonic time to Unix time. It changes when the wall clock is set, and after a
/// suspend, during which the core's time stands still.
#[derive(Clone, Copy, Debug)]
struct WallClockOffset {
    /// The core's time at the instant `at`.
    core: Duration,
    at: Instant,
}

impl WallClockOffset {
    fn new(now: Time) -> WallClockOffset {
        WallClockOffset { core: Duration::from_micros(now.0), at: Instant::now() }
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
        let exporter =
            export::Exporter::new(&settings.endpoint, me, WallClockOffset::new(now), Arc::clone(&traffic))?;
        tokio::spawn(exporter.run(spans));
        let threshold = threshold_of(settings.per_million);
        Ok(Tracer {
            queue,
            traffic,
            threshold,
            rng: SmallRng::seed_from_u64(seed),
            leader_spans: HashMap::new(),
        })
    }

    fn new_span_id(&mut self) -> NonZeroU64 {
        NonZeroU64::new(self.rng.next_u64()).unwrap_or(NonZeroU64::MIN)
    }

    /// Starts the span of a client operation, or returns `None` if it is not sampled.
    pub fn begin_operation(
        &mut self,
        kind: OperationKind,
        parent: Option<TraceParent>,
        now: Time,
    ) -> Option<OpenSpan> {
        let name = match kind {
            OperationKind::Get => "kvnode get",
            OperationKind::Change | OperationKind::ConditionalChange => "kvnode change",
            OperationKind::Point => "kvnode point",
            OperationKind::Transaction => "kvnode transaction",
            OperationKind::Probe => return None,
        };
        let (id, parent) = match parent {
            Some(p) if !p.is_sampled => return None,
            Some(p) => (p.trace.id, Some(p.trace.span)),
            None if self.rng.next_u64() > self.threshold => return None,
            // A trace id of all zeros is invalid.
            None => ([self.rng.next_u64().max(1), self.rng.next_u64()], None),
        };
        let trace = Trace { id, span: self.new_span_id() };
        Some(OpenSpan { trace, parent, name, from: None, began: now })
    }

    /// Ends the span of a client operation.
    pub fn end_operation(&self, open: OpenSpan, outcome: OutcomeKind, now: Time) {
        let is_error = matches!(outcome, OutcomeKind::NotDone | OutcomeKind::Unknown);
        self.end(open, outcome.name(), is_error, now);
    }

    /// Starts the span of a traced peer message, or returns `None` if no request waits for that message.
    pub fn begin_message(
        &mut self,
        from: NodeRef,
        message: &Message,
        trace: Trace,
        now: Time,
    ) -> Option<OpenSpan> {
        if !message.is_traced() {
            return None;
        }
        let is_attempt = matches!(message, Message::Attempt { .. });
        let name = if is_attempt { "home" } else { messages::counters::MessageKind::of(message).name() };
        let open = OpenSpan {
            trace: Trace { id: trace.id, span: self.new_span_id() },
            parent: Some(trace.span),
            name,
            from: Some(from.addr),
            began: now,
        };
        if let Message::Attempt { operation, attempt, .. } = message {
            if self.leader_spans.len() >= OPEN_MAX {
                self.leader_spans.retain(|_, o| now.since(o.began) < OPEN_TIME_MAX);
            }
            if self.leader_spans.len() >= OPEN_MAX {
                // The span counts as dropped (0 exported, 1 dropped).
                self.traffic.record_spans(0, 1);
            } else {
                self.leader_spans.insert((from.id, *operation, *attempt), open);
            }
        }
        Some(open)
    }

    /// Ends the span of a handled message. A leader's span (`home`) stays open until it responds.
    pub fn end_message(&self, open: OpenSpan, now: Time) {
        if open.name != "home" {
            self.end(open, "answered", false, now);
        }
    }

    /// Observes an outgoing message: a leader's response ends its span.
    pub fn on_send(&mut self, to: NodeRef, message: &Message, now: Time) {
        let Message::AttemptReply { operation, attempt, result: outcome } = message else { return };
        let Some(open) = self.leader_spans.remove(&(to.id, *operation, *attempt)) else { return };
        let (outcome, is_error) = match outcome {
            AttemptResult::Applied(store::CommandResult::Refused { .. }) => ("refused", false),
            AttemptResult::Applied(_)
            | AttemptResult::Read { .. }
            | AttemptResult::TxRead { .. }
            | AttemptResult::ValueOmitted { .. }
            | AttemptResult::Point(_)
            | AttemptResult::TxStatus(_)
            | AttemptResult::CommittedAt(..)
            | AttemptResult::Queried(_)
            | AttemptResult::Keys(_)
            | AttemptResult::Found(_)
            | AttemptResult::Scanned(..)
            | AttemptResult::History(_)
            | AttemptResult::Backup(_)
            | AttemptResult::Checksum(_)
            | AttemptResult::ReadIndex(_) => ("done", false),
            AttemptResult::Rejected(Rejection::NotLeader(_)) => ("not_home", false),
            AttemptResult::Rejected(Rejection::Locked) => ("locked", false),
            AttemptResult::Rejected(Rejection::Busy | Rejection::NotReceived | Rejection::Overloaded) => {
                ("busy", true)
            }
            AttemptResult::Rejected(Rejection::Full) => ("full", true),
            AttemptResult::Rejected(Rejection::QuotaExceeded) => ("quota", true),
            AttemptResult::LeadershipLost => ("unknown", true),
        };
        self.end(open, outcome, is_error, now);
    }

    fn end(&self, open: OpenSpan, outcome: &'static str, is_error: bool, now: Time) {
        if self.queue.try_send(FinishedSpan { open, ended: now, outcome, is_error }).is_err() {
            self.traffic.record_spans(0, 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracer(per_million: u32) -> (Tracer, mpsc::Receiver<FinishedSpan>) {
        let (queue, spans) = mpsc::channel(2);
        let traffic = Arc::new(Traffic::default());
        let threshold = threshold_of(per_million);
        (
            Tracer {
                queue,
                traffic,
                threshold,
                rng: SmallRng::seed_from_u64(7),
                leader_spans: HashMap::new(),
            },
            spans,
        )
    }

    #[test]
    fn the_sampled_flag_overrides_the_ratio() {
        let span = NonZeroU64::MIN;
        let parent = |is_sampled| Some(TraceParent { trace: Trace { id: [1, 2], span }, is_sampled });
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
    fn queue_overflow_is_dropped_and_counted() {
        let (mut t, mut spans) = tracer(PER_MILLION);
        for _ in 0..5 {
            let open = t.begin_operation(OperationKind::Change, None, Time(0)).expect("traced");
            t.end_operation(open, OutcomeKind::Done, Time(1));
        }
        let counts = [&t.traffic.spans_exported, &t.traffic.spans_dropped];
        assert_eq!(counts.map(|count| count.load(core::sync::atomic::Ordering::Relaxed)), [0, 3]);
        assert!(spans.try_recv().is_ok() && spans.try_recv().is_ok() && spans.try_recv().is_err());
    }
}
