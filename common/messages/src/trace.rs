//! The trace context of an operation. It accompanies peer messages and pending work, so that the spans of
//! several nodes can be correlated.
//!
//! Invariants:
//! 1. The core never inspects a trace context, and no decision depends on one.
//! 2. The core never starts a trace, and keeps no trace state for an untraced operation.
//!
//! Source: W3C Trace Context; OpenTelemetry.

use core::num::NonZeroU64;

/// A trace, and the span that is the parent of the work to which this is attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trace {
    /// The trace id, high half first.
    pub id: [u64; 2],
    /// The id of the parent span.
    pub span: NonZeroU64,
}
