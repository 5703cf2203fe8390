//! The unary calls that can share a stream, with their retries.

use crate::attempts::Effect;
use crate::call_stream::Encode;
use crate::channel::{Channel, decode};
use crate::pool::Node;
use crate::route::Target;
use crate::{Client, Error};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) const GET: &str = "/kvnode.v1.Kv/Get";
pub(crate) const DESCRIBE: &str = "/kvnode.v1.Kv/Describe";
pub(crate) const BATCH: &str = "/kvnode.v1.Kv/Batch";
pub(crate) const GRANT: &str = "/kvnode.v1.Collections/Grant";
pub(crate) const EXECUTE: &str = "/kvnode.v1.Transactions/Execute";
pub(crate) const COMMIT: &str = "/kvnode.v1.Transactions/Commit";

/// The plain key or the collection that a write changes.
#[derive(Clone, Copy)]
pub(crate) enum Written<'a> {
    Key(&'a str),
    Collection(&'a str),
}

/// A call that must not be applied twice.
#[derive(Clone, Copy)]
pub(crate) struct Write<'a> {
    pub(crate) path: &'static str,
    pub(crate) request: &'a dyn Encode,
    pub(crate) target: Target<'a>,
    /// Where its ticket is recorded if it goes on its own. `None` for a commit, which has an id.
    pub(crate) decider: Option<Written<'a>>,
    pub(crate) attempt_max: Duration,
}

/// Decodes the response of a node.
pub(crate) fn decoded<T: Message + Default>(response: Bytes, node: &Node) -> Result<T, Error> {
    decode(response).map_err(|status| Error::malformed_response(&node.address, status.message()))
}

impl Client {
    /// A write at the leader of this plain key.
    pub(crate) fn key_write<'a>(
        &'a self,
        key: &'a str,
        path: &'static str,
        request: &'a dyn Encode,
    ) -> Write<'a> {
        let decider = Some(Written::Key(key));
        Write { path, request, target: Target::Leader(key), decider, attempt_max: self.0.config.deadline }
    }

    /// A write at the leader of this collection.
    pub(crate) fn collection_write<'a>(
        &'a self,
        name: &'a str,
        path: &'static str,
        request: &'a dyn Encode,
    ) -> Write<'a> {
        let decider = Some(Written::Collection(name));
        Write { decider, ..self.key_write(name, path, request) }
    }

    /// Makes a write, and repeats it while it is refused.
    pub(crate) async fn write<T: Message + Default>(
        &self,
        write: Write<'_>,
    ) -> Result<(T, Arc<Node>), Error> {
        // The retries are compiled once for all types.
        let encoded: BoxFuture<'_, _> = Box::pin(self.write_encoded(write));
        let (response, node) = encoded.await?;
        Ok((decoded(response, &node)?, node))
    }

    pub(crate) async fn write_encoded(&self, write: Write<'_>) -> Result<(Bytes, Arc<Node>), Error> {
        let Write { path, request, target, attempt_max, .. } = write;
        let begin = Instant::now();
        if self.0.config.combines_calls {
            let call = |channel: Channel| async move { channel.streams().call(path, request, true).await };
            if let (Some(response), node) =
                self.run_since(begin, attempt_max, target, Effect::Write, call).await?
            {
                return Ok((response, node));
            }
        }
        self.write_singly(write, begin).await
    }
}
