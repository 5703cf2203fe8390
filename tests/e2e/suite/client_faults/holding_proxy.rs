//! An HTTP proxy for JSON and gRPC that keeps a copy of each commit, and delivers it again on request.
//!
//! It can also lose the first sending of each call, and make the others wait. It passes all other requests at
//! once. It refuses streams of calls, on which a proxy could repeat nothing.

use super::effects::KEY_PATTERN;
use super::lossy_proxy::Loss;
use super::site::TIMEOUT;
use bytes::Bytes;
use harness::Res;
use harness::address::loopback;
use http::{Request, Response, Version};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use regex_lite::Regex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The commits of one call of the application.
#[derive(Default)]
struct Sendings {
    /// Those that differ, in the order of their arrival.
    copies: Vec<Request<Bytes>>,
    is_waiting: bool,
}

struct State {
    node: SocketAddr,
    loss: Option<Loss>,
    /// By the call's key.
    calls: BTreeMap<String, Sendings>,
}

struct Shared {
    state: Mutex<State>,
    is_holding: watch::Sender<bool>,
    key_pattern: Regex,
}

pub(super) struct HoldingProxy {
    address: SocketAddr,
    shared: Arc<Shared>,
    runtime: Runtime,
}

/// Copies that are on their way.
pub(super) struct Delivery(Vec<(String, JoinHandle<String>)>);

impl Delivery {
    pub(super) fn unanswered(&self) -> usize {
        self.0.iter().filter(|(_, answer)| !answer.is_finished()).count()
    }
}

impl HoldingProxy {
    pub(super) fn start(node: SocketAddr) -> Res<HoldingProxy> {
        let failed = |e: std::io::Error| format!("cannot start a proxy: {e}");
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.map_err(failed)?;
        let listener = runtime.block_on(TcpListener::bind((loopback(1), 0))).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let shared = Arc::new(Shared {
            state: Mutex::new(State { node, loss: None, calls: BTreeMap::new() }),
            is_holding: watch::Sender::new(false),
            key_pattern: Regex::new(KEY_PATTERN).map_err(|e| e.to_string())?,
        });
        runtime.spawn(accept(listener, shared.clone()));
        Ok(HoldingProxy { address, shared, runtime })
    }

    pub(super) fn endpoint(&self) -> String {
        self.address.to_string()
    }

    /// Leads later and waiting requests to another node.
    pub(super) fn redirect(&self, node: SocketAddr) {
        self.shared.state().node = node;
    }

    /// From now on, the first commit of each call suffers this loss.
    pub(super) fn lose(&self, loss: Option<Loss>) {
        self.shared.state().loss = loss;
    }

    /// Makes each commit that is not lost wait for [`HoldingProxy::release`].
    pub(super) fn hold(&self) {
        self.shared.is_holding.send_replace(true);
    }

    pub(super) fn release(&self) {
        self.shared.is_holding.send_replace(false);
    }

    /// Whether a commit of this call has had to wait.
    pub(super) fn has_held(&self, key: &str) -> bool {
        self.shared.state().calls.get(key).is_some_and(|call| call.is_waiting)
    }

    /// Starts to send a node all commits of these calls again.
    pub(super) fn deliver(&self, keys: &[String], node: SocketAddr) -> Delivery {
        let state = self.shared.state();
        let copies = keys.iter().filter_map(|key| state.calls.get_key_value(key));
        let copies = copies.flat_map(|(key, call)| call.copies.iter().map(move |copy| (key, copy)));
        let start = |copy: Request<Bytes>| async move {
            match tokio::time::timeout(TIMEOUT, answer(copy, node)).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(failure)) => failure.to_string(),
                Err(elapsed) => elapsed.to_string(),
            }
        };
        Delivery(copies.map(|(key, copy)| (key.clone(), self.runtime.spawn(start(copy.clone())))).collect())
    }

    /// Waits for all answers, and returns that to the first commit of each call.
    pub(super) fn answers(&self, delivery: Delivery) -> BTreeMap<String, String> {
        let mut answers = BTreeMap::new();
        for (key, answer) in delivery.0 {
            let answer = self.runtime.block_on(answer).expect("a delivery does not panic");
            answers.entry(key).or_insert(answer);
        }
        answers
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) -> Result<(), Failure> {
    loop {
        let ((client, _), shared) = (listener.accept().await?, shared.clone());
        client.set_nodelay(true)?;
        let service = service_fn(move |request| shared.clone().pass(request));
        tokio::spawn(async move {
            auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(client), service).await
        });
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The key of the call whose commit this is.
    fn key_of(&self, request: &Request<Bytes>) -> Option<String> {
        if !request.uri().path().to_ascii_lowercase().ends_with("transactions/commit") {
            return None;
        }
        Some(self.key_pattern.find(&String::from_utf8_lossy(request.body()))?.as_str().to_owned())
    }

    /// Keeps a copy of a commit, and returns the loss that it suffers.
    fn record(&self, key: String, request: &Request<Bytes>) -> Option<Loss> {
        let mut state = self.state();
        let loss = if state.calls.contains_key(&key) { None } else { state.loss };
        let call = state.calls.entry(key).or_default();
        if call.copies.iter().all(|copy| copy.body() != request.body()) {
            call.copies.push(request.clone());
        }
        call.is_waiting |= loss.is_none() && *self.is_holding.borrow();
        loss
    }

    /// A failure closes a connection of HTTP/1, and resets a stream of HTTP/2.
    async fn pass(self: Arc<Shared>, request: Request<Incoming>) -> Result<Response<Incoming>, Failure> {
        let (mut head, body) = request.into_parts();
        if head.uri.path().ends_with("Calls/Exchange") {
            // The node answers UNIMPLEMENTED.
            head.uri = format!("{}Not", head.uri).parse()?;
            let node = self.state().node;
            return send(Request::from_parts(head, Bytes::new()), node).await;
        }
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        if let Some(key) = self.key_of(&request) {
            match self.record(key, &request) {
                Some(Loss::Request) => return Err("the request is lost".into()),
                Some(Loss::Response) => {
                    let node = self.state().node;
                    answer(request, node).await?;
                    return Err("the response is lost".into());
                }
                None => drop(self.is_holding.subscribe().wait_for(|is_holding| !is_holding).await?),
            }
        }
        let node = self.state().node;
        send(request, node).await
    }
}

/// Each request has a connection of its own, so a copy also reaches a node that was replaced.
async fn send(request: Request<Bytes>, node: SocketAddr) -> Result<Response<Incoming>, Failure> {
    let stream = TcpStream::connect(node).await?;
    stream.set_nodelay(true)?;
    let (io, request) = (TokioIo::new(stream), request.map(Full::new));
    if request.version() == Version::HTTP_2 {
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), io).await?;
        tokio::spawn(connection);
        return Ok(sender.send_request(request).await?);
    }
    let (mut sender, connection) = http1::handshake(io).await?;
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?)
}

/// The response as text, which has the code of an error in both protocols.
async fn answer(request: Request<Bytes>, node: SocketAddr) -> Result<String, Failure> {
    let (head, body) = send(request, node).await?.into_parts();
    let body = body.collect().await?;
    let status = tonic::Status::from_header_map(body.trailers().unwrap_or(&head.headers));
    let details = status.map(|status| String::from_utf8_lossy(status.details()).into_owned());
    Ok(details.unwrap_or_default() + &String::from_utf8_lossy(&body.to_bytes()))
}
