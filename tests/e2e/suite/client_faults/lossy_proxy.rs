//! A TCP proxy that loses one request or its response, and closes that connection. It parses no protocol.

use harness::Res;
use harness::address::loopback;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{sleep, spawn};
use std::time::Duration;

/// How long the node gets for a request whose response is lost.
const RESPONSE_TIME: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    Request,
    Response,
}

struct Trap {
    loss: Loss,
    marker: String,
    /// How many requests with the marker still pass.
    passing: usize,
}

#[derive(Clone)]
pub(super) struct LossyProxy {
    address: SocketAddr,
    trap: Arc<Mutex<Option<Trap>>>,
    route: Arc<Mutex<Route>>,
    streamed_losses: Arc<AtomicUsize>,
}

struct Route {
    node: SocketAddr,
    clients: Vec<Weak<TcpStream>>,
}

impl LossyProxy {
    /// It runs until the process ends.
    pub(super) fn start(node: SocketAddr) -> Res<LossyProxy> {
        LossyProxy::start_at((loopback(1), 0).into(), node)
    }

    pub(super) fn start_at(address: SocketAddr, node: SocketAddr) -> Res<LossyProxy> {
        let failed = |e: io::Error| format!("cannot start a proxy: {e}");
        let listener = TcpListener::bind(address).map_err(failed)?;
        let route = Arc::new(Mutex::new(Route { node, clients: Vec::new() }));
        let (address, (trap, streamed_losses)) = (listener.local_addr().map_err(failed)?, Default::default());
        let proxy = LossyProxy { address, trap, route, streamed_losses };
        let shared = proxy.clone();
        spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let (proxy, client, mut route) = (shared.clone(), Arc::new(client), shared.route());
                route.clients.push(Arc::downgrade(&client));
                let node = route.node;
                spawn(move || proxy.serve(&client, &TcpStream::connect(node)?));
            }
        });
        Ok(proxy)
    }

    pub(super) fn endpoint(&self) -> String {
        self.address.to_string()
    }

    fn route(&self) -> MutexGuard<'_, Route> {
        self.route.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the connections, and leads later ones to another node.
    pub(super) fn redirect(&self, node: SocketAddr) {
        let mut route = self.route();
        route.node = node;
        for client in route.clients.drain(..).filter_map(|client| client.upgrade()) {
            // It may have ended already.
            let _ = client.shutdown(Shutdown::Both);
        }
    }

    fn trap(&self) -> MutexGuard<'_, Option<Trap>> {
        self.trap.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The loss hits a request that contains `marker`, after `passing` such requests.
    pub(super) fn arm(&self, loss: Loss, marker: &str, passing: usize) {
        *self.trap() = Some(Trap { loss, marker: marker.to_owned(), passing });
    }

    /// How many requests with the marker still pass.
    pub(super) fn passing(&self) -> usize {
        self.trap().as_ref().map_or(0, |trap| trap.passing)
    }

    /// Returns whether the loss has happened.
    pub(super) fn disarm(&self) -> bool {
        self.trap().take().is_none()
    }

    /// How many losses have hit a call on a stream. Only there is a method's path not compressed.
    pub(super) fn streamed_losses(&self) -> usize {
        self.streamed_losses.load(SeqCst)
    }

    fn loss_of(&self, request: &[u8]) -> Option<Loss> {
        let contains = |text: &str| request.windows(text.len()).any(|bytes| bytes == text.as_bytes());
        let is_hit = |trap: &mut Trap| {
            let has_marker = contains(&trap.marker);
            let is_hit = has_marker && trap.passing == 0;
            trap.passing = trap.passing.saturating_sub(usize::from(has_marker));
            is_hit
        };
        let trap = self.trap().take_if(is_hit)?;
        self.streamed_losses.fetch_add(usize::from(contains("/kvnode.v1.")), SeqCst);
        Some(trap.loss)
    }

    fn serve(&self, client: &TcpStream, node: &TcpStream) -> io::Result<()> {
        let is_muted = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                copy(node, client, |part| (if is_muted.load(SeqCst) { 0 } else { part.len() }, true))
            });
            copy(client, node, |part| match self.loss_of(part) {
                None => (part.len(), true),
                Some(loss) => {
                    is_muted.store(true, SeqCst);
                    (if loss == Loss::Response { part.len() } else { 0 }, false)
                }
            })
        })
    }
}

/// `decide` returns how many bytes of a part pass, and whether the connection stays open.
fn copy(mut from: &TcpStream, mut to: &TcpStream, decide: impl Fn(&[u8]) -> (usize, bool)) -> io::Result<()> {
    to.set_nodelay(true)?;
    let mut buffer = vec![0; 1 << 16];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        let (passing, stays_open) = decide(&buffer[..count]);
        if to.write_all(&buffer[..passing]).is_err() || !stays_open {
            sleep(RESPONSE_TIME);
            break;
        }
    }
    from.shutdown(Shutdown::Both).and(to.shutdown(Shutdown::Both))
}
