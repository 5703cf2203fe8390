//! Unary calls, which are sent and retried as the options of their methods say.

use crate::attempts::Effect;
use crate::call_stream::Encode;
use crate::channel::{Channel, decode};
use crate::pool::Node;
use crate::route::Target;
use crate::{Client, Error};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;
use proto::methods;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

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
    /// A write that is not sent on the shared stream of calls may get a ticket, so that a proxy cannot have
    /// it applied twice. The partition of this key or collection records that. `None` for a commit, which has
    /// an id.
    pub(crate) decider: Option<Written<'a>>,
    /// The timeout of one attempt.
    pub(crate) attempt_max: Duration,
}

/// Decodes the response of a node.
pub(crate) fn decoded<T: Message + Default>(response: Bytes, node: &Node) -> Result<T, Error> {
    decode(response).map_err(|status| Error::malformed_response(&node.address, status.message()))
}

impl Client {
    /// Calls a method that is safe to repeat, at the configured endpoints.
    pub(crate) async fn call<T: Message + Default>(
        &self,
        path: &'static str,
        request: &dyn Encode,
    ) -> Result<T, Error> {
        Ok(self.call_at(Target::Endpoint, path, request).await?.0)
    }

    /// Like [`Client::call`], at any target. It also returns the node that has answered.
    pub(crate) async fn call_at<T: Message + Default>(
        &self,
        target: Target<'_>,
        path: &'static str,
        request: &dyn Encode,
    ) -> Result<(T, Arc<Node>), Error> {
        let (response, node) = self.call_encoded(target, path, request).await?;
        Ok((decoded(response, &node)?, node))
    }

    /// Takes and returns bytes, so that the retries are compiled once for all types.
    fn call_encoded<'a>(
        &'a self,
        target: Target<'a>,
        path: &'static str,
        request: &'a dyn Encode,
    ) -> BoxFuture<'a, Result<(Bytes, Arc<Node>), Error>> {
        let effect = Effect::of(path);
        assert_ne!(effect, Effect::Write, "{path} needs a ticket");
        Box::pin(self.run_as(target, effect, move |channel: Channel| channel.unary_encoded(path, request)))
    }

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

    /// Makes a write. It is repeated only after attempts that were certainly not applied.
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
        // A proxy cannot repeat a call on the stream, so the call needs no ticket. `true` marks it as a
        // write, and `None` means that no stream took it.
        if self.0.config.combines_calls && methods::properties(path).shares_stream {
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
