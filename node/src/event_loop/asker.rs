//! Who waits for a reply of the core.

use crate::http::PROBE_KEY;
use crate::metrics::OperationKind;
use crate::traces::Open;
use dht::collections::Query;
use dht::{Reply, Request};
use ring::Time;

/// Why a request has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Late;

/// What is done with the reply, on the loop's thread and between two inputs of the core.
pub(crate) type Answer = Box<dyn FnOnce(Result<Reply, Late>)>;

/// The two kinds of it.
pub(super) enum Answering {
    Plain(Answer),
    /// It is told when it asked, and the time now.
    Timed(Box<dyn FnOnce(Reply, Time, Time)>),
}

/// Who waits for a reply, and what is to be counted when it comes.
pub(super) struct Asker {
    pub(super) answer: Answering,
    pub(super) began: Time,
    pub(super) operation: Option<OperationKind>,
    pub(super) deadline: Option<Time>,
    pub(super) span: Option<Box<Open>>,
}

/// What a request is counted as.
pub(super) fn operation_kind(request: &Request) -> Option<OperationKind> {
    match request {
        Request::Get { key } if key.as_bytes() == PROBE_KEY => Some(OperationKind::Probe),
        Request::Get { .. } => Some(OperationKind::Get),
        Request::Change { .. } => Some(OperationKind::Change),
        Request::Transact(_) => Some(OperationKind::Transaction),
        Request::Edit { .. } => Some(OperationKind::Change),
        // Whoever waits for changes does not wait for this node.
        Request::Look { query: Query::Changes { .. }, .. } => None,
        Request::Look { query: Query::Page(range, _), .. } if range.span.from.as_bytes() == PROBE_KEY => {
            Some(OperationKind::Probe)
        }
        Request::Look { .. } | Request::LookLocal { .. } => Some(OperationKind::Get),
        Request::Start { .. }
        | Request::Seeds(_)
        | Request::Status
        | Request::Insight
        | Request::Inspect { .. }
        | Request::List
        | Request::Members
        | Request::Ring
        | Request::Locate { .. }
        | Request::Scan { .. }
        | Request::Salvage { .. }
        | Request::Dissolve { .. }
        | Request::Leave => None,
    }
}
