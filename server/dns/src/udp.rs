//! DNS over UDP.
//!
//! A response leaves from the address to which the query was sent (RFC 2181, section 4.1). On a wildcard
//! socket the kernel would choose the source by route, and clients discard a response from another address.

use super::query::Query;
use super::responder::{Request, Responder};
use super::response::Transport;
use config::sources::{Sources, TRUST_FIX};
use core::time::Duration;
use futures_util::FutureExt;
use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use runtime::budget::{Connection, Work};
use runtime::task;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::time::sleep;
use tracing::{debug, warn};

/// The kernel may coalesce datagrams of one sender up to this size (UDP_GRO).
const BUFFER_BYTES: usize = 1 << 16;
const ERROR_BACKOFF: Duration = Duration::from_millis(20);

/// A socket that reports each datagram's destination address, and sends from a chosen source address.
#[derive(Debug)]
pub(super) struct Socket {
    io: UdpSocket,
    state: UdpSocketState,
    bound_ip: IpAddr,
}

impl Socket {
    pub(super) async fn bind(addr: SocketAddr) -> io::Result<Socket> {
        let io = UdpSocket::bind(addr).await?;
        let state = UdpSocketState::new((&io).into())?;
        Ok(Socket { io, state, bound_ip: addr.ip() })
    }

    async fn receive(&self, buffer: &mut [u8]) -> io::Result<RecvMeta> {
        let mut meta = [RecvMeta::default()];
        let receive = || self.state.recv((&self.io).into(), &mut [IoSliceMut::new(buffer)], &mut meta);
        self.io.async_io(Interest::READABLE, receive).await?;
        Ok(meta[0])
    }

    /// Sends the response to a datagram, unless it is `None`. A failure is only logged, since clients retry.
    async fn reply(&self, to: &RecvMeta, response: Option<Vec<u8>>) {
        let Some(contents) = &response else { return };
        let transmit =
            Transmit { destination: to.addr, src_ip: to.dst_ip, contents, ecn: None, segment_size: None };
        let send = || self.state.try_send((&self.io).into(), &transmit);
        if let Err(error) = self.io.async_io(Interest::WRITABLE, send).await {
            debug!(%error, client = %to.addr, "cannot send a DNS response");
        }
    }
}

/// Answers queries forever. One that can be answered at once is answered in this loop. Any other gets a task,
/// for which it needs a *slot*, one of the node's limited places for concurrent work.
pub(super) async fn serve(socket: Socket, sources: &Sources, responder: &Arc<Responder>) {
    let socket = Arc::new(socket);
    // Queries outside this node's DNS zone are forwarded to *recursors*, which may be slow. They must not
    // take the slots of the other queries, so their account is charged to another tenant, that of the plain
    // keys.
    let [of_zone, of_others] = [(); 2].map(|()| Connection::new(&responder.budget).begin_call());
    of_others.charge_to_plain_keys();
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let meta = match socket.receive(&mut buffer).await {
            Ok(meta) => meta,
            Err(error) => {
                debug!(%error, "cannot receive a DNS query");
                sleep(ERROR_BACKOFF).await;
                continue;
            }
        };
        let local_ip = meta.dst_ip.unwrap_or(socket.bound_ip);
        // Not even a refusal is sent, because it would go to whatever source the datagram claims.
        if !sources.admits(meta.addr.ip(), local_ip) {
            warn!(client = %meta.addr, fix = TRUST_FIX, "ignored a DNS query from a public address");
            continue;
        }
        // One read can return several coalesced datagrams, which begin every `stride` bytes.
        let datagrams = buffer.get(..meta.len).unwrap_or_default().chunks(meta.stride.max(1));
        for datagram in datagrams {
            let Some(query) = Query::parse(datagram) else { continue };
            let request = Request { query, client_ip: meta.addr.ip(), local_ip, transport: Transport::Udp };
            let account = if responder.is_about_zone(&request.query) { &of_zone } else { &of_others };
            let responder = Arc::clone(responder);
            let mut response = async move { responder.respond(&request).await }.boxed();
            if let Some(response) = response.as_mut().now_or_never() {
                socket.reply(&meta, response).await;
                continue;
            }
            // The query has to wait, and needs a slot for that. Without one it is dropped, and its client
            // retries. `false` says that this is not a stale read.
            let Some(slot) = account.try_enter(Work::Lookup, false) else { continue };
            let socket = Arc::clone(&socket);
            task::spawn(async move {
                socket.reply(&meta, response.await).await;
                drop(slot);
            });
        }
    }
}
