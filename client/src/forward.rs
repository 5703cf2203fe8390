//! Plain HTTP requests over the client's connections. For `kvnode agent`, and not a stable interface.

mod gateway;
mod pinning;

pub use gateway::{Gateway, Gateways, SendError};

use crate::attempts::Effect;
use crate::hedge::Retry;
use crate::route::Target;
use crate::{Channel, Client, Error, v1};
use bytes::Bytes;
use core::future::poll_fn;
use errors::Diagnostic;
use futures_util::future::join_all;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use proto::error::ApiError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;
use tower_service::Service;

/// The most members that are kept besides the endpoints.
const LEARNED_MAX: usize = 8;
/// The key under which an error's metadata has the HTTP status.
const HTTP_STATUS: &str = "http_status";

/// The status of the response that has made [`Client::send_hedged`] fail, if a node has responded.
pub fn http_status(error: &Error) -> Option<StatusCode> {
    error.detail()?.metadata.get(HTTP_STATUS)?.parse().ok()
}

async fn send(mut channel: Channel, request: &Request<Bytes>) -> Result<Response<Body>, Status> {
    let request = request.clone().map(|bytes| Body::new(Full::new(bytes)));
    let response = async {
        poll_fn(|context| channel.poll_ready(context)).await?;
        channel.call(request).await
    };
    response.await.map_err(|e| Status::from_error(e.into()))
}

impl Client {
    /// Sends an idempotent request, and to one more node after every `delay`. Returns the first successful
    /// response, of at most `bytes_max`, that `decode` accepts. Otherwise the error's cause is what a node
    /// has answered.
    #[doc(hidden)]
    pub async fn send_hedged<T>(
        &self,
        request: &Request<Bytes>,
        delay: Duration,
        bytes_max: usize,
        decode: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<T, Error> {
        let call = |channel| async {
            let (head, body) = send(channel, request).await?.into_parts();
            let body = Limited::new(body, bytes_max).collect().await.map_err(Status::from_error)?.to_bytes();
            head.status.is_success().then(|| decode(&body)).flatten().ok_or_else(|| {
                let cause =
                    Vec::from_iter(String::from_utf8_lossy(&body).lines().take(4).map(str::trim)).join("; ");
                let message = format!("the node answers {}", head.status);
                Status::from(ApiError::from(
                    Diagnostic::new(errors::NODE_NOT_READY, message, cause, "")
                        .with(HTTP_STATUS, head.status.as_u16()),
                ))
            })
        };
        Ok(self.hedge(delay, Retry::UntilResponse, Target::Endpoint, Effect::Idempotent, call).await?.0)
    }

    /// Gives this client and `other` some members to fail over to, and returns how many nodes they know.
    /// Unlike routing, it keeps no connection to those members. `other` is the agent's second client, which
    /// has no credentials with which to list them.
    ///
    /// A member that is reported as down is kept while there is room, because the node that says so may be
    /// the one that is cut off.
    #[doc(hidden)]
    pub async fn learn_members(&self, other: &Client) -> Result<usize, Error> {
        // `known` has the members that earlier calls have learned, and `given` the configured endpoints.
        let (members, known) = (self.members().await?, self.0.discovered.read().clone());
        let is_known =
            |id: &String, address: &String| known.get(id).is_some_and(|node| node.address == *address);
        let (given, mut ranked) = (self.0.endpoints.nodes(), Vec::new());
        // A node that is alone may have lost its ring.
        if members.len() < 2 {
            return Ok(given.len() + known.len());
        }
        for member in members {
            let is_alive = member.state() == v1::member::State::Alive;
            let has_left = member.state() == v1::member::State::Left;
            let (id, address) = (member.node.unwrap_or_default().id, member.client_address);
            if (is_alive || is_known(&id, &address) && !has_left)
                && given.iter().all(|node| node.address != address)
            {
                ranked.push(((!is_alive, !is_known(&id, &address), rand::random::<u64>()), id, address));
            }
        }
        // Live members come first, then the known ones, and otherwise the order is random.
        ranked.sort();
        // From here, an advertised address may lead nowhere, or to another ring.
        let verified = ranked.into_iter().take(LEARNED_MAX).map(|(_, id, address)| async move {
            (is_known(&id, &address) || self.connect_member(&id, &address).await.is_some())
                .then_some((id, address))
        });
        let learned: BTreeMap<_, _> = join_all(verified).await.into_iter().flatten().collect();
        for client in [self, other] {
            let mut nodes = client.0.discovered.write();
            nodes.retain(|id, node| learned.get(id) == Some(&node.address));
            for (id, address) in &learned {
                nodes.entry(id.clone()).or_insert_with(|| Arc::new(client.0.new_member_node(address)));
            }
        }
        Ok(given.len() + learned.len())
    }
}
