//! Erlang's port mapper, epmd, which clients ask for a node's port before they connect.
//!
//! The node answers epmd's requests itself. If epmd's port is taken, the node registers with the process that
//! holds it, and takes the port over when that process ends. While the node holds the port, it also accepts
//! registrations of other Erlang nodes of this machine, because `erl` cannot start otherwise.

use crate::erlang::handshake::{read_message, sized};
use crate::erlang::term::Reader;
use config::sources::Sources;
use core::time::Duration;
use parking_lot::Mutex;
use runtime::{listener, task};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

const NAMES_REQUEST: u8 = 110;
const ALIVE2_X_RESPONSE: u8 = 118;
const PORT2_RESPONSE: u8 = 119;
const ALIVE2_REQUEST: u8 = 120;
const ALIVE2_RESPONSE: u8 = 121;
const PORT_PLEASE2_REQUEST: u8 = 122;
/// A hidden node over TCP that accepts the handshake versions 6 down to 5.
const NODE_KIND: [u8; 6] = [72, 0, 0, 6, 0, 5];
/// Open connections, including those that hold a registration.
const CONNECTIONS_MAX: usize = 256;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A node's registration: its port, kind, name and extra data, as they are on the wire.
#[derive(Clone, Debug)]
pub(crate) struct Registration(Vec<u8>);

impl Registration {
    /// `alive` is Erlang's word for the part of a node's name before `@`.
    pub(crate) fn new(alive: &str, port: u16) -> Registration {
        Registration([&port.to_be_bytes()[..], &NODE_KIND, &sized(alive.as_bytes()), &sized(&[])].concat())
    }

    /// The name and the port; `None` if the registration is malformed.
    fn entry(&self) -> Option<(&str, usize)> {
        let mut reader = Reader(&self.0);
        let port = reader.number(2)?;
        reader.bytes(NODE_KIND.len())?;
        let name = str::from_utf8(reader.sized(2)?).ok().filter(|name| !name.contains(char::is_control))?;
        reader.sized(2).map(|_| (name, port))
    }
}

/// How clients find the node at present.
enum Role {
    Serving(TcpListener),
    /// The registration lasts as long as this connection.
    Registered(TcpStream),
}

/// Keeps the node findable at one address.
pub(crate) struct PortMapper {
    addr: SocketAddr,
    /// This node's own registration.
    own: Registration,
    role: Option<Role>,
}

impl PortMapper {
    /// Makes the first attempt. A failure is only a warning, because clients that are given the port need no
    /// epmd.
    pub(crate) async fn start(addr: SocketAddr, own: Registration) -> PortMapper {
        let role = acquire(addr, &own).await.inspect_err(|e| warn_unavailable(addr, e)).ok();
        PortMapper { addr, own, role }
    }

    /// Never returns.
    pub(crate) async fn run(mut self, sources: &Sources) {
        loop {
            let was_available = self.role.is_some();
            match self.role.take() {
                Some(Role::Serving(listener)) => return serve(listener, self.own, sources).await,
                // epmd sends nothing more, so this read waits until the connection ends.
                Some(Role::Registered(mut stream)) => _ = stream.read_u8().await,
                None => {}
            }
            sleep(RETRY_INTERVAL).await;
            match acquire(self.addr, &self.own).await {
                Ok(role) => self.role = Some(role),
                Err(error) if was_available => warn_unavailable(self.addr, &error),
                Err(_) => {}
            }
        }
    }
}

fn warn_unavailable(addr: SocketAddr, error: &io::Error) {
    let fix = "give each node of this machine its own --erlang-name, or set another --erlang-epmd";
    warn!(%addr, cause = %error, fix, "Erlang clients cannot look up this node in epmd; retrying");
}

async fn acquire(addr: SocketAddr, own: &Registration) -> io::Result<Role> {
    match listener::bind(addr).await {
        Ok(listener) => return Ok(Role::Serving(listener)),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
        Err(error) => return Err(error),
    }
    let register = async {
        let mut stream = net::connect_any(&[config::reachable(addr)]).await?;
        stream.write_all(&sized(&[&[ALIVE2_REQUEST], &own.0[..]].concat())).await?;
        // The second byte is the result, 0 for success. The `creation` number that follows is not needed.
        match (stream.read_u8().await?, stream.read_u8().await?) {
            (ALIVE2_X_RESPONSE, 0) => _ = stream.read_u32().await?,
            (ALIVE2_RESPONSE, 0) => _ = stream.read_u16().await?,
            (ALIVE2_X_RESPONSE | ALIVE2_RESPONSE, _) => {
                return Err(io::Error::other("another node has registered the name"));
            }
            _ => return Err(io::Error::other("the process that holds the port is not epmd")),
        }
        info!(%addr, "registered with a running epmd");
        Ok(Role::Registered(stream))
    };
    timeout(REQUEST_TIMEOUT, register).await?
}

/// The registered nodes by name.
type Registry = Mutex<BTreeMap<String, Registration>>;

async fn serve(listener: TcpListener, own: Registration, sources: &Sources) {
    let name = own.entry().map(|(name, _)| name.to_owned()).unwrap_or_default();
    let registry = Arc::new(Mutex::new(BTreeMap::from([(name, own)])));
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        let ((stream, _), registry) =
            (listener::accept_from(&listener, sources).await, Arc::clone(&registry));
        task::spawn(async move {
            if let Err(error) = answer(stream, &registry).await {
                debug!(%error, "epmd connection closed");
            }
            drop(slot);
        });
    }
}

/// Each response is written in one piece, because JInterface reads only once.
async fn answer(mut stream: TcpStream, registry: &Registry) -> io::Result<()> {
    let request = timeout(REQUEST_TIMEOUT, read_message(&mut stream)).await??;
    let (from, to) = (stream.peer_addr()?.ip().to_canonical(), stream.local_addr()?);
    let response = match request.split_first() {
        Some((&PORT_PLEASE2_REQUEST, name)) => match registry.lock().get(&*String::from_utf8_lossy(name)) {
            Some(node) => [&[PORT2_RESPONSE, 0], &node.0[..]].concat(),
            None => vec![PORT2_RESPONSE, 1],
        },
        Some((&NAMES_REQUEST, _)) => {
            let line = |(name, port)| format!("name {name} at port {port}\n");
            let lines: String = registry.lock().values().filter_map(Registration::entry).map(line).collect();
            [&u32::from(to.port()).to_be_bytes(), lines.as_bytes()].concat()
        }
        // Only a node of this machine may register.
        Some((&ALIVE2_REQUEST, node)) if from.is_loopback() || from == to.ip().to_canonical() => {
            return hold_registration(stream, Registration(node.to_vec()), registry).await;
        }
        _ => return Ok(()),
    };
    timeout(REQUEST_TIMEOUT, stream.write_all(&response)).await?
}

/// Registers another node until it closes its connection.
async fn hold_registration(mut stream: TcpStream, node: Registration, registry: &Registry) -> io::Result<()> {
    let Some((name, _)) = node.entry() else { return Ok(()) };
    let is_new = {
        let mut nodes = registry.lock();
        // Half of the connections stay available for look-ups.
        let is_free = nodes.len() < CONNECTIONS_MAX / 2 && !nodes.contains_key(name);
        is_free && nodes.insert(name.to_owned(), node.clone()).is_none()
    };
    let response = [&[ALIVE2_X_RESPONSE, u8::from(!is_new)][..], &creation().to_be_bytes()].concat();
    let written = stream.write_all(&response).await;
    if is_new {
        // The node sends nothing more, so this read waits until it disconnects.
        let _ = stream.read_u8().await;
        registry.lock().remove(name);
    }
    written
}

/// A number that distinguishes a node from earlier ones with its name. Erlang reserves 0 to 3.
pub(crate) fn creation() -> u32 {
    rand::random_range(4..=u32::MAX)
}
