//! Client requests that wait for the end of a node's probation.
//!
//! A node without join addresses is usually a new ring of one, and scripts use it as soon as its port is open. It may also be a
//! restarted first node, so it must not answer before its old ring has had time to reclaim it. Its first requests therefore wait.

use super::Joining;
use crate::api::{Phase, Request, RequestId};
use crate::context::Context;
use ring::Time;

/// The requests that wait.
#[derive(Debug, Default)]
pub(super) struct HeldRequests {
    /// Requests wait until this time at most. None: they are refused, so that clients fail over to other nodes.
    pub(super) until: Option<Time>,
    requests: Vec<(RequestId, Request)>,
}

impl HeldRequests {
    fn is_holding(&self, ctx: &Context) -> bool {
        ctx.phase == Phase::Probation && self.until.is_some_and(|until| ctx.now < until)
    }
}

impl Joining {
    /// Keeps a request for later, or returns it if it is to be handled now.
    pub(crate) fn hold(&mut self, ctx: &Context, id: RequestId, request: Request) -> Option<Request> {
        let uses_data = matches!(
            request,
            Request::Get { .. }
                | Request::Change { .. }
                | Request::Edit { .. }
                | Request::Look { .. }
                | Request::Transact(_)
        );
        if uses_data && self.held.is_holding(ctx) && self.held.requests.len() < ctx.config.operations_max {
            self.held.requests.push((id, request));
            return None;
        }
        Some(request)
    }

    /// The requests whose wait is over, in their order.
    pub(crate) fn release_held(&mut self, ctx: &Context) -> Vec<(RequestId, Request)> {
        if self.held.is_holding(ctx) { Vec::new() } else { core::mem::take(&mut self.held.requests) }
    }
}
