//! The interface that the JSON-RPC server needs from its node.

use crate::api::executor::Executor;
use crate::call::{Call, Page};
use crate::envelope::Error;
use messages::{Reply, Request};
use service::info::ServerInfo;
use std::net::SocketAddr;
use std::sync::Arc;

/// A handle to a node that acts on behalf of one caller.
pub trait Node: Clone + Send + Sync + 'static {
    /// The process that it runs in.
    type Process: Process;

    /// The settings and shared state of the process.
    fn info(&self) -> &ServerInfo;

    /// Submits a request to the core. The reply is awaited separately, so that many requests can be in flight.
    fn submit(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<impl Future<Output = Result<Reply, Error>> + Send, Error>> + Send;

    /// Executes operations on keys for the caller.
    fn executor(&self) -> Executor<'_>;

    /// Converts a failed or unexpected reply for `key` into an error.
    fn explain(&self, key: &str, reply: &Reply) -> Error;

    /// Authorizes a call as a whole, before any of it is executed.
    fn authorize(&self, call: &Call) -> Result<(), Error>;

    /// Reserves `bytes` of the node's memory budget until the response is sent, or rejects the body.
    fn reserve(&self, bytes: usize) -> Result<(), Error>;

    /// Await this before converting `bytes` bytes, so that CPU-heavy work does not block other requests.
    fn convert(&self, bytes: usize) -> impl Future<Output = ()> + Send;

    /// Await this before a call that does more than read and write the keys that it names.
    fn leave(&self) -> impl Future<Output = ()> + Send;

    /// Unix time in seconds. It never decreases.
    fn seconds(&self) -> u64;

    /// The process, if it can host additional nodes.
    fn process(&self) -> Option<&Arc<Self::Process>>;

    /// This node, and the others of its process.
    fn local_nodes(&self) -> Vec<Self>;

    /// Forwards a request to another process of the ring, as the same caller. Returns the response body, or
    /// `None` if the request fails, its status is not 200, or the body exceeds `bytes_max`.
    fn forward_to_process(
        &self,
        client_addr: SocketAddr,
        page: Page,
        body: String,
        bytes_max: usize,
    ) -> impl Future<Output = Option<Vec<u8>>> + Send + use<Self>;
}

/// Manages a process: its virtual nodes other than the first, and its shutdown.
pub trait Process: Send + Sync + 'static {
    /// The names of the additional nodes.
    fn names(&self) -> Vec<String>;

    /// Starts `n` nodes sequentially. Returns the names of those that joined, and why the next one did not.
    fn add(self: &Arc<Self>, n: usize) -> impl Future<Output = (Vec<String>, Vec<String>)> + Send;

    /// Stops the named nodes that exist, and returns their names.
    fn stop_nodes(self: &Arc<Self>, names: Vec<String>) -> impl Future<Output = Vec<String>> + Send;

    /// Stops up to `n` of the nodes, and returns their names.
    fn stop_any_nodes(self: &Arc<Self>, n: usize) -> impl Future<Output = Vec<String>> + Send;

    /// Starts a graceful shutdown, in which the process hands over its data.
    fn shut_down(&self);

    /// Exits without a handover, once the response is sent.
    fn kill(&self);
}
