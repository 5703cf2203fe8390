//! What the answers need of the node that gives them.

use crate::call::{Call, Page};
use crate::envelope::Error;
use core::time::Duration;
use dht::{Reply, Request};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::time::Instant;

/// What does not change while a process runs.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The program's version.
    pub version: &'static str,
    /// Where the node talks to other nodes.
    pub overlay_addr: SocketAddr,
    /// Where it answers clients.
    pub client_addr: SocketAddr,
    /// When the process started.
    pub started: Instant,
    /// Longer values are refused.
    pub value_bytes_max: usize,
    /// The values of one answer have no more bytes.
    pub values_bytes_max: usize,
    /// Longer request lists are refused.
    pub operations_max: usize,
    /// Longer bodies are refused.
    pub body_bytes_max: usize,
    /// A body may take so long to come.
    pub body_time_max: Duration,
}

/// A node, on behalf of whoever asks.
pub trait Node: Clone + Send + Sync + 'static {
    /// The process that it runs in.
    type Process: Process;

    /// Hands a request over to the core. Its answer is waited for apart, so that many can be under way.
    fn submit(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<impl Future<Output = Result<Reply, Error>> + Send, Error>> + Send;

    /// Says of a reply for `key` that is not what was asked for why that is.
    fn explain(&self, key: &str, reply: &Reply) -> Error;

    /// Refuses a call as a whole, before any of it is done, if whoever asks may not make it.
    fn admit(&self, call: &Call) -> Result<(), Error>;

    /// Counts so many bytes towards the node's memory until the body is answered, or refuses the body.
    fn reserve(&self, bytes: usize) -> Result<(), Error>;

    /// To be awaited before so many bytes are converted: others may have to go on meanwhile.
    fn convert(&self, bytes: usize) -> impl Future<Output = ()> + Send;

    /// The same before each of `n` operations converts whatever the call has so far.
    fn convert_again(&self, n: usize) -> impl Future<Output = ()> + Send;

    /// To be awaited before a call that does more than read and change the keys that it names.
    fn leave(&self) -> impl Future<Output = ()> + Send;

    /// Seconds since 1970 that never go back.
    fn seconds(&self) -> u64;

    /// The process, if it can have more nodes.
    fn process(&self) -> Option<&Arc<Self::Process>>;

    /// This node, and the others of its process.
    fn all_here(&self) -> Vec<Self>;

    /// Has another process of the ring answer the same caller: its whole answer with its head, cut after so many bytes; none if
    /// there is none.
    fn ask_process(
        &self,
        client_addr: SocketAddr,
        page: Page,
        body: String,
        bytes_max: usize,
    ) -> impl Future<Output = Option<Vec<u8>>> + Send + use<Self>;
}

/// The nodes that a process has besides its first one, and its end.
pub trait Process: Send + Sync + 'static {
    /// Their names.
    fn names(&self) -> Vec<String>;

    /// Adds `n` nodes one after the other; gives the names of those that joined, and why the next did not.
    fn add(self: &Arc<Self>, n: usize) -> impl Future<Output = (Vec<String>, Vec<String>)> + Send;

    /// Ends those of these names that there are, and gives their names.
    fn end(self: &Arc<Self>, names: Vec<String>) -> impl Future<Output = Vec<String>> + Send;

    /// Ends any `n` of them, fewer if there are fewer, and gives their names.
    fn end_any(self: &Arc<Self>, n: usize) -> impl Future<Output = Vec<String>> + Send;

    /// Has the process hand everything over and end.
    fn shut_down(&self);

    /// Ends the process without a word to anybody, once the answer is sent.
    fn kill(&self);
}
