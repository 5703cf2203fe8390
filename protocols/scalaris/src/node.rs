//! The node behind the JSON-RPC server.

use crate::api::executor::Executor;
use crate::api::lists::Equality;
use crate::api::operation::Operation;
use crate::call::{Call, Page, VmCall};
use crate::envelope::Error;
use auth::Permission;
use http::header::{AUTHORIZATION, CONNECTION, HOST};
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use runtime::budget::Class;
use runtime::handle::NodeHandle;
use service::info::ServerInfo;
use std::net::SocketAddr;
use std::sync::Arc;

/// A node, with the permissions and the account of one call.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) handle: NodeHandle,
    pub(crate) info: Arc<ServerInfo>,
}

impl Node {
    pub(crate) fn executor(&self) -> Executor<'_> {
        Executor::new(&self.handle, &self.info, Equality::Typed)
    }

    /// Holds the memory for results of a list that take `bytes` as JSON. They exist as text until they are copied into the body.
    pub(crate) fn hold_results(&self, bytes: usize) -> Result<(), Error> {
        Ok(self.handle.account().hold(Class::Responses, 2 * bytes)?)
    }

    /// Authorizes a call as a whole, before any of it is executed.
    pub(crate) fn authorize(&self, call: &Call) -> Result<(), Error> {
        let may = |permission| self.handle.caller().authorize(permission).map_err(Error::from);
        match call {
            Call::Nop
            | Call::Unknown
            | Call::Autoscale(_)
            // These are authorized key by key, when they are submitted to the core.
            | Call::Single(..)
            | Call::ReqList(..)
            | Call::Delete { .. } => Ok(()),
            // These commit one by one, so all of them are authorized before the first.
            Call::ReqListCommitEach(operations) => operations.iter().try_for_each(|(key, operation)| {
                may(match operation {
                    Operation::Read | Operation::ReadPart(_) => Permission::Read(key.as_bytes()),
                    Operation::Edit(_) => Permission::Write(key.as_bytes()),
                })
            }),
            Call::RangeRead { .. } | Call::RangeReadHere { .. } => may(Permission::Read(&[])),
            Call::Vm(call) => may(match call {
                VmCall::GetVersion
                | VmCall::GetInfo
                | VmCall::NumberOfNodes
                | VmCall::GetNodes
                | VmCall::GetOtherVms(_) => Permission::Monitor,
                VmCall::AddNodes(_) => Permission::Administer("add nodes"),
                VmCall::ShutdownNodes(_) => Permission::Administer("stop nodes"),
                VmCall::ShutdownVm | VmCall::KillVm => Permission::Administer("stop the process"),
            }),
            Call::GetReplicationFactor
            | Call::Monitor(_)
            | Call::GetRingSize { .. }
            | Call::WaitForRingSize { .. } => may(Permission::Monitor),
            Call::Benchmark(_) => may(Permission::Administer("benchmark")),
        }
    }

    /// This node, and the others of its process.
    pub(crate) fn local_nodes(&self) -> Vec<Node> {
        let others = self.info.virtual_nodes.iter().flat_map(|nodes| nodes.handles());
        let node = |other: NodeHandle| Node {
            handle: other.for_call(self.handle.account().clone(), other.caller().clone()),
            info: Arc::clone(&self.info),
        };
        core::iter::once(self.clone()).chain(others.map(node)).collect()
    }

    /// Forwards a request to another process of the ring, as the same caller. Returns the response body, or
    /// `None` if the request fails, its status is not 200, or the body exceeds `bytes_max`.
    /// If this node uses TLS, the caller's token is never sent in plaintext.
    pub(crate) fn forward_to_process(
        &self,
        client_addr: SocketAddr,
        page: Page,
        body: String,
        bytes_max: usize,
    ) -> impl Future<Output = Option<Vec<u8>>> + Send + use<> {
        let mut request =
            Request::post(page.path()).header(HOST, client_addr.to_string()).header(CONNECTION, "close");
        if let Some(token) = self.handle.caller().token() {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let secure = self.info.tls().cloned();
        async move {
            let request = request.body(body).ok()?;
            let socket = net::connect_any(&[client_addr]).await.ok()?;
            let stream = match secure {
                Some(secure) => secure.connect(client_addr, socket).await.ok()?,
                None => tls::MaybeTlsStream::Plain(socket),
            };
            let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
            let exchange = async move {
                let response =
                    sender.send_request(request).await.ok().filter(|r| r.status() == StatusCode::OK)?;
                Some(Limited::new(response.into_body(), bytes_max).collect().await.ok()?.to_bytes().into())
            };
            // The connection ends when the exchange drops the sender and the response.
            tokio::join!(exchange, connection).0
        }
    }
}
