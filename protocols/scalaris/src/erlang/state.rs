//! The state that all connections share.

use crate::api::latencies::{Latencies, unix_seconds};
use crate::erlang::call::CallLimits;
use crate::erlang::name::NodeNames;
use crate::erlang::nodes::ProcessNodes;
use auth::Caller;
use config::erlang::Cookie;
use core::time::Duration;
use errors::Diagnostic;
use service::Api;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

pub(crate) struct ServerState {
    /// The node, with its own permissions.
    pub(crate) api: Api,
    /// The runtime for expensive work.
    pub(crate) runtime: Handle,
    pub(crate) names: NodeNames,
    pub(crate) nodes: ProcessNodes,
    pub(crate) frame_bytes_max: usize,
    pub(crate) cookie: Cookie,
    /// Distinguishes this process from earlier ones with the same Erlang name.
    pub(crate) creation: u32,
    /// The user whose permissions clients have, if authentication is on.
    pub(crate) user: Option<String>,
    pub(crate) latencies: Latencies,
    /// One permit for each connection that may still open.
    pub(crate) slots: Arc<Semaphore>,
}

impl ServerState {
    /// The identity that the cookie stands for. It is looked up for each call, so that it follows the users
    /// file.
    pub(crate) fn caller(&self) -> Result<Caller, Diagnostic> {
        self.api.info().access.caller_named(self.user.as_deref())
    }

    pub(crate) fn limits(&self) -> CallLimits {
        CallLimits {
            inflated_bytes_max: self.frame_bytes_max,
            operations_max: self.api.info().batch_operations_max,
        }
    }

    pub(crate) fn record_latency(&self, took: Duration) {
        self.latencies.record(unix_seconds(), took);
    }
}
