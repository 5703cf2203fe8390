//! Connects [`Server`] to a running node: core requests, virtual nodes and permissions.

use crate::api::executor::Executor;
use crate::api::lists::Equality;
use crate::api::operation::Operation;
use crate::api::process::ReplicaListing;
use crate::body::ContentKind;
use crate::call::{Call, Page, VmCall};
use crate::envelope::Error;
use crate::error::ApplicationError;
use crate::fast_path::{FastPathCall, ParsedRpcBody, parse_body};
use crate::node::{Node, Process};
use crate::server::Server;
use auth::{Caller, Permission};
use bytes::Bytes;
use core::time::Duration;
use errors::Diagnostic;
use futures_util::future::{FutureExt, LocalBoxFuture};
use http::header::{AUTHORIZATION, CONNECTION, HOST};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use http_server::body::{ClientBody, drain_request};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use messages::{Reply, Request as CoreRequest};
use proto::error::ApiError;
use ring::Position;
use runtime::handle::NodeHandle;
use runtime::memory_budget::ConnectionQuota;
use runtime::{offload, request_budget};
use service::Api;
use service::error::{closed, explain};
use service::info::ServerInfo;
use service::virtual_nodes::VirtualNodes;
use std::net::SocketAddr;
use std::sync::Arc;
use telemetry::moment::Moment;
use tokio::runtime::Handle;
use tonic::body::Body;

/// How a request body is handled.
#[allow(clippy::large_enum_variant, reason = "boxing would add an allocation to every fast-path call")]
pub(crate) enum JsonRpcDispatch<'a> {
    /// The fast path: a single core request that the caller is authorized to make.
    FastPath(FastPathCall, CoreRequest),
    /// A future that produces the response.
    General(LocalBoxFuture<'a, String>),
}

/// A fast-path call with the core's reply.
pub(crate) struct CompletedCall {
    pub(crate) call: FastPathCall,
    pub(crate) reply: Reply,
    pub(crate) took: Duration,
}

impl CompletedCall {
    pub(crate) fn value_bytes(&self) -> usize {
        if let Reply::Value { value: Some(value), .. } = &self.reply { value.as_bytes().len() } else { 0 }
    }
}

/// The JSON-RPC endpoints.
#[derive(Debug)]
pub(crate) struct JsonRpc(Server<ScalarisNode>);

/// The node behind the endpoints, acting for one caller.
#[derive(Clone, Debug)]
struct ScalarisNode {
    handle: NodeHandle,
    info: Arc<ServerInfo>,
}

impl JsonRpc {
    /// The endpoints of the node behind `api`.
    pub(crate) fn new(api: &Api) -> JsonRpc {
        JsonRpc(Server::new(ScalarisNode { handle: api.handle().clone(), info: api.info_shared() }))
    }

    pub(crate) fn info(&self) -> &ServerInfo {
        &self.0.node().info
    }

    /// A handle that acts with the permissions of `caller`.
    pub(crate) fn on_behalf_of(&self, caller: Caller) -> JsonRpc {
        let ScalarisNode { handle, info } = self.0.node();
        JsonRpc(self.0.with(ScalarisNode { handle: handle.on_behalf_of(caller), info: Arc::clone(info) }))
    }

    /// Parses a body posted to `page`, on the connection's thread. Expensive work moves to `runtime`.
    pub(crate) fn dispatch<'a>(
        self: &Arc<Self>,
        runtime: &'a Handle,
        page: Page,
        kind: ContentKind,
        body: &[u8],
    ) -> JsonRpcDispatch<'a> {
        let bytes = body.len();
        let calls = match (bytes <= offload::INLINE_PARSE_BYTES_MAX).then(|| parse_body(page, kind, body)) {
            Some(ParsedRpcBody::FastPath(call, request))
                if self.0.node().handle.caller().authorize_request(&request).is_ok() =>
            {
                return JsonRpcDispatch::FastPath(call, request);
            }
            Some(ParsedRpcBody::Other(calls)) => calls,
            Some(ParsedRpcBody::FastPath(..)) | None => {
                let (this, body) = (Arc::clone(self), body.to_vec());
                let answer = async move { this.0.answer_body(page, kind, &body).await };
                return JsonRpcDispatch::General(start_inline(runtime, self.within_budget(answer)));
            }
        };
        let this = Arc::clone(self);
        let answer = async move {
            offload::charge(bytes).await;
            this.0.answer_calls(calls).await
        };
        JsonRpcDispatch::General(start_inline(runtime, self.within_budget(answer)))
    }

    /// Counts what a call allocates. Its connection has one call at a time, so a quota for the call equals the connection's.
    fn within_budget<F: Future>(&self, call: F) -> impl Future<Output = F::Output> + use<F> {
        let reservation = ConnectionQuota::new(&self.info().memory_budget).new_reservation();
        request_budget::scope(reservation, false, call)
    }

    /// Returns the JSON response for a small reply.
    pub(crate) fn render(&self, replied: CompletedCall) -> String {
        self.0.answer_fast_path(replied.call, replied.reply, replied.took)
    }

    /// Returns the JSON response for any reply. A large value is converted on `runtime`.
    pub(crate) async fn build_response(self: Arc<Self>, runtime: &Handle, replied: CompletedCall) -> String {
        let bytes = replied.value_bytes();
        if bytes <= offload::INLINE_PARSE_BYTES_MAX {
            return self.render(replied);
        }
        start_inline(runtime, offload::charge(bytes).map(move |()| self.render(replied))).await
    }

    /// Answers a request for `page`.
    pub(crate) async fn handle(&self, page: Page, request: Request<ClientBody>) -> Response<Body> {
        let (head, mut body) = request.into_parts();
        let answer = self.0.answer(page, &head, &mut body).await;
        drain_request(full_response(answer), body)
    }
}

/// `range_read` for Erlang's protocol. Processes list each other's replicas over JSON-RPC.
pub(crate) async fn range_read(
    api: &Api,
    from: Position,
    to: Position,
) -> Result<ReplicaListing, Diagnostic> {
    JsonRpc::new(api).0.list_replicas(from, to).await
}

fn start_inline(
    runtime: &Handle,
    answer: impl Future<Output = String> + Send + 'static,
) -> LocalBoxFuture<'_, String> {
    Box::pin(offload::run_inline_first(runtime, Box::pin(answer)))
}

/// The response to a caller that is not authorized, or for whose response there is no memory.
pub(crate) fn refused(report: &Diagnostic) -> Response<Body> {
    full_response(refusal(report))
}

/// The same as the text of an HTTP/1.1 response that closes its connection.
pub(crate) fn closing_refusal(report: &Diagnostic) -> String {
    let (head, body) = refusal(report).into_parts();
    let (status, length) = (head.status, body.len());
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    )
}

fn refusal(report: &Diagnostic) -> Response<String> {
    let code = StatusCode::from_u16(report.code.http).unwrap_or(StatusCode::FORBIDDEN);
    crate::server::refusal(code, diagnostic_to_rpc(report))
}

fn full_response(answer: Response<String>) -> Response<Body> {
    answer.map(|text| Body::new(Full::new(Bytes::from(text))))
}

fn diagnostic_to_rpc(report: &Diagnostic) -> Error {
    let Diagnostic { code, message, cause, fix, .. } = report;
    ApplicationError { code: code.code, message, cause, fix, outcome: code.outcome.as_str() }.into()
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Error {
        diagnostic_to_rpc(error.diagnostic())
    }
}

impl Node for ScalarisNode {
    type Process = VirtualNodes;

    fn info(&self) -> &ServerInfo {
        &self.info
    }

    async fn submit(
        &self,
        request: CoreRequest,
    ) -> Result<impl Future<Output = Result<Reply, Error>> + Send, Error> {
        let pending = self.handle.submit(request).await.map_err(closed)?;
        Ok(async { Ok(pending.answer().await.map_err(closed)?) })
    }

    fn executor(&self) -> Executor<'_> {
        Executor::new(&self.handle, &self.info, Equality::Typed)
    }

    fn explain(&self, key: &str, reply: &Reply) -> Error {
        explain(key, reply).into()
    }

    fn authorize(&self, call: &Call) -> Result<(), Error> {
        let may = |permission| self.handle.caller().authorize(permission).map_err(|r| diagnostic_to_rpc(&r));
        match call {
            Call::Nop
            | Call::Unknown
            | Call::Autoscale(_)
            // These are authorized key by key, when they are submitted to the core.
            | Call::Single(..)
            | Call::ReqList(..)
            | Call::Delete { .. }
            | Call::RbrWrite(..) => Ok(()),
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
                VmCall::ShutdownNodes(_) | VmCall::KillNodes(_) => Permission::Administer("stop nodes"),
                VmCall::ShutdownVm | VmCall::KillVm => Permission::Administer("stop the process"),
            }),
            Call::GetReplicationFactor
            | Call::Monitor(_)
            | Call::GetRingSize { .. }
            | Call::WaitForRingSize { .. } => may(Permission::Monitor),
            Call::Benchmark(_) => may(Permission::Administer("benchmark")),
        }
    }

    fn reserve(&self, bytes: usize) -> Result<(), Error> {
        request_budget::reserve(bytes).map_err(|report| diagnostic_to_rpc(&report))
    }

    fn convert(&self, bytes: usize) -> impl Future<Output = ()> + Send {
        offload::charge(bytes)
    }

    fn leave(&self) -> impl Future<Output = ()> + Send {
        offload::leave_event_loop()
    }

    fn seconds(&self) -> u64 {
        Moment::now().stable_unix_ms() / 1000
    }

    fn process(&self) -> Option<&Arc<VirtualNodes>> {
        self.info.virtual_nodes.as_ref()
    }

    fn local_nodes(&self) -> Vec<ScalarisNode> {
        let others = self.process().map(|p| p.handles()).unwrap_or_default();
        let node = |handle| ScalarisNode { handle, info: Arc::clone(&self.info) };
        core::iter::once(self.clone()).chain(others.into_iter().map(node)).collect()
    }

    /// If this node uses TLS, the caller's token is never sent in plaintext.
    fn forward_to_process(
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

impl Process for VirtualNodes {
    fn names(&self) -> Vec<String> {
        VirtualNodes::names(self)
    }

    async fn add(self: &Arc<Self>, n: usize) -> (Vec<String>, Vec<String>) {
        VirtualNodes::add(self, n).await
    }

    async fn stop_nodes(self: &Arc<Self>, names: Vec<String>) -> Vec<String> {
        VirtualNodes::stop_nodes(self, names).await
    }

    async fn stop_any_nodes(self: &Arc<Self>, n: usize) -> Vec<String> {
        VirtualNodes::stop_any_nodes(self, n).await
    }

    fn shut_down(&self) {
        VirtualNodes::shut_down(self);
    }

    fn kill(&self) {
        VirtualNodes::kill(self);
    }
}
