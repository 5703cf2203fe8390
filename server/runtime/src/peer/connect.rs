//! Opens connections to peers and probes the path MTU.
//!
//! The most common fault in overlay networks is an MTU black hole: small packets pass, and large ones are
//! dropped silently. A connection over such a path opens, then hangs at the first full-size packet. So a
//! full-size packet is echoed before a connection is used. If the echo fails, the node reconnects with the
//! largest packet size that works, and logs which setting to change.
//!
//! Invariants:
//! 1. A connection in use has carried a full-size packet in each direction.

use super::handshake::{Answer, check_welcome, perform_handshake};
use super::{PeerError, PeerOptions, Peers};
use core::time::Duration;
use messages::api::AddressReport;
use proto::peer::{Hello, PROTOCOL_MAX, PROTOCOL_MIN};
use ring::{NodeId, NodeRef};
use socket2::SockRef;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tls::MaybeTlsStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::debug;

/// Connections use no jumbo frames. Even an idle one regularly sends a full-size packet (`padding`), and a
/// larger size would multiply that traffic.
const MTU_MAX: u16 = 1500;
/// The largest probe, which comes from a node that does use jumbo frames.
const PACKET_BYTES_MAX: usize = 9000;
/// MTUs to try if full-size packets are lost: those of common tunnels, and smaller ones.
const MTU_CANDIDATES: [u16; 10] = [1500, 1450, 1420, 1380, 1280, 1000, 900, 700, 576, 400];
/// Timeout for the probe's echo. It allows for one random packet loss.
const PACKET_WAIT: Duration = Duration::from_millis(600);
/// Each step of a handshake may also take this many round trips.
const STEP_ROUND_TRIPS: u32 = 3;
/// Data may also stay unacknowledged for this many round trips, in which TCP retransmits it twice.
const UNACKNOWLEDGED_ROUND_TRIPS: u32 = 8;
/// The kernel repeats a SYN only after a second. Another connection in between finds a healed link sooner.
const SECOND_SYN_AFTER: Duration = Duration::from_millis(500);
/// After the first successful probe, how long to wait for one with a larger size.
const LARGER_WAIT: Duration = Duration::from_millis(100);
/// How often a restricted path is checked for full-size packets again.
const MTU_RECHECK_INTERVAL: Duration = Duration::from_secs(30);

/// A connection that has completed its handshake.
#[derive(Debug)]
pub(super) struct PeerConnection {
    pub(super) stream: MaybeTlsStream,
    pub(super) peer: NodeRef,
    /// The negotiated protocol version.
    pub(super) protocol: u32,
    /// The payload of a full-size packet.
    pub(super) packet_bytes: usize,
    /// The largest packet size that passes, if the path drops full-size packets.
    pub(super) mtu_limit: Option<u16>,
    /// Whether the peer has proved in the handshake that it knows the token which authenticates nodes.
    pub(super) is_proved: bool,
}

/// IP and TCP header bytes, without options.
fn head_bytes(addr: SocketAddr) -> u16 {
    if addr.is_ipv4() { 40 } else { 60 }
}

/// Connects to the node `expected` at `addr`. `mtu_limit` is the limit previously found for that path.
/// Calls `report` as soon as the address accepts a connection, and again if its node is in another ring or
/// too old.
pub(super) async fn connect(
    addr: SocketAddr,
    peers: &Arc<Peers>,
    expected: NodeId,
    mtu_limit: Option<u16>,
    report: &dyn Fn(AddressReport),
) -> Result<PeerConnection, PeerError> {
    // The known limit is tried first, then full-size packets, and all sizes only if those are lost.
    if mtu_limit.is_some()
        && let Ok(connection) = attempt(addr, peers, expected, mtu_limit, report).await
    {
        return Ok(connection);
    }
    match attempt(addr, peers, expected, None, report).await {
        Err(PeerError::Packets { .. }) => probe_mtu(addr, peers, expected).await,
        other => other,
    }
}

/// Waits until full-size packets reach a peer whose path was restricted.
pub(super) async fn wait_for_full_mtu(addr: SocketAddr, peers: &Arc<Peers>, expected: NodeId) {
    loop {
        sleep(MTU_RECHECK_INTERVAL).await;
        if attempt(addr, peers, expected, None, &drop).await.is_ok() {
            return;
        }
    }
}

/// Probes all candidate MTUs in parallel, and returns the connection with the largest.
async fn probe_mtu(
    addr: SocketAddr,
    peers: &Arc<Peers>,
    expected: NodeId,
) -> Result<PeerConnection, PeerError> {
    let mut tries = JoinSet::new();
    for size in core::iter::once(None).chain(MTU_CANDIDATES.map(Some)) {
        let peers = Arc::clone(peers);
        tries.spawn_local(async move { attempt(addr, &peers, expected, size, &drop).await });
    }
    let mut best: Result<PeerConnection, PeerError> = Err(PeerError::Packets { addr, passing: None });
    let mut until = Instant::now() + peers.options.connect_timeout + peers.options.handshake_timeout;
    loop {
        let tried = tokio::select! {
            Some(tried) = tries.join_next() => tried,
            () = sleep_until(until) => return best,
            else => return best,
        };
        let Ok(Ok(connection)) = tried else { continue };
        if best.is_err() {
            until = until.min(Instant::now() + LARGER_WAIT);
        }
        let size = |c: &PeerConnection| c.mtu_limit.unwrap_or(u16::MAX);
        if best.as_ref().map_or(0, size) < size(&connection) {
            best = Ok(connection);
        }
    }
}

/// Opens and configures a TCP connection. Also returns how long that took, which is at least one round trip.
async fn socket(
    addr: SocketAddr,
    peers: &Peers,
    mtu_limit: Option<u16>,
) -> Result<(TcpStream, Duration), PeerError> {
    let options = &peers.options;
    let failed = |cause: String, is_refused| PeerError::Connect { addr, cause, is_refused };
    let timed = || async {
        let began = Instant::now();
        open(addr, mtu_limit).await.map(|stream| (stream, began.elapsed()))
    };
    let second = async {
        sleep(SECOND_SYN_AFTER).await;
        timed().await
    };
    let opened = tokio::select! {
        biased;
        opened = timed() => opened,
        opened = second => opened,
        () = sleep(options.connect_timeout) => {
            return Err(failed(format!("no answer within {} ms", options.connect_timeout.as_millis()), false));
        }
    };
    let (stream, round_trip) =
        opened.map_err(|e| failed(e.to_string(), e.kind() == std::io::ErrorKind::ConnectionRefused))?;
    let unacknowledged_max = options.unacknowledged_max + round_trip * UNACKNOWLEDGED_ROUND_TRIPS;
    let prepared =
        stream.set_nodelay(true).and_then(|()| platform::set_send_timeout(&stream, unacknowledged_max));
    if let Err(e) = prepared {
        debug!(peer = %addr, "cannot set a socket option: {e}");
    }
    Ok((stream, round_trip))
}

/// Performs the TLS handshake if TLS is configured. During a migration to TLS, the peer may not support it,
/// and gets a new, plain connection if the settings allow that.
async fn connect_tls(
    (tcp, round_trip): (TcpStream, Duration),
    addr: SocketAddr,
    peers: &Peers,
    mtu_limit: Option<u16>,
) -> Result<MaybeTlsStream, PeerError> {
    let Some(secure) = peers.secure() else { return Ok(MaybeTlsStream::Plain(tcp)) };
    let limit = peers.options.handshake_timeout + round_trip * STEP_ROUND_TRIPS;
    let cause = match timeout(limit, secure.connect_as(peers.ring().is_some(), addr, tcp)).await {
        Ok(Ok(stream)) => return Ok(stream),
        Ok(Err(e)) if tls::is_plain(&e) => {
            if secure.accepts_plain() {
                return socket(addr, peers, mtu_limit).await.map(|(tcp, _)| MaybeTlsStream::Plain(tcp));
            }
            tls::Error::NoTls
        }
        Ok(Err(e)) => secure.explain(&e).unwrap_or_else(|| tls::Error::Other(e.to_string())),
        Err(_) => return Err(PeerError::Silent { addr, cause: "the TLS handshake timed out".to_owned() }),
    };
    Err(PeerError::Security { addr, cause })
}

fn hello(peers: &Peers, expected: NodeId, packet_bytes: usize) -> Hello {
    Hello {
        protocol: (PROTOCOL_MIN, PROTOCOL_MAX),
        ring: peers.ring(),
        sender: peers.me,
        expected,
        packet_bytes: u32::try_from(packet_bytes).unwrap_or(0),
    }
}

async fn handshake(
    stream: &mut MaybeTlsStream,
    hello: &Hello,
    addr: SocketAddr,
    peers: &Peers,
    round_trip: Duration,
) -> Result<Answer, PeerError> {
    let limit = peers.options.handshake_timeout + round_trip * STEP_ROUND_TRIPS;
    timeout(limit, perform_handshake(stream, hello, addr, peers)).await.map_err(|_| PeerError::Silent {
        addr,
        cause: format!("no response within {} ms", peers.options.handshake_timeout.as_millis()),
    })?
}

/// Asks the process at `addr` who it is, and closes the connection.
pub(super) async fn ask_identity(addr: SocketAddr, peers: &Peers) -> Result<Answer, PeerError> {
    let (tcp, round_trip) = socket(addr, peers, None).await?;
    let mut stream = connect_tls((tcp, round_trip), addr, peers, None).await?;
    handshake(&mut stream, &hello(peers, NodeId::ANY, 0), addr, peers, round_trip).await
}

/// Tells the node at `addr` how much of its data directory the node `me` has read.
pub async fn report_loading(me: NodeRef, options: PeerOptions, addr: SocketAddr, loaded_bytes: u64) {
    if let Err(e) = ask_identity(addr, &Peers::loading(me, options, loaded_bytes)).await {
        debug!(peer = %addr, "cannot report the progress of the start: {e}");
    }
}

/// Opens one connection with packets of at most `mtu_limit`, and performs the handshakes and the MTU probe. A
/// caller that needs no reports passes `drop` as `report`.
async fn attempt(
    addr: SocketAddr,
    peers: &Peers,
    expected: NodeId,
    mtu_limit: Option<u16>,
    report: &dyn Fn(AddressReport),
) -> Result<PeerConnection, PeerError> {
    let (stream, round_trip) = socket(addr, peers, mtu_limit).await?;
    report(AddressReport::Occupied);
    // If the MSS is unavailable, the probe is empty and tests nothing.
    let segment = SockRef::from(&stream).tcp_mss().unwrap_or(0);
    let packet_bytes = usize::try_from(segment).unwrap_or(0).min(PACKET_BYTES_MAX);
    let mut stream = connect_tls((stream, round_trip), addr, peers, mtu_limit).await?;
    let hello = hello(peers, expected, packet_bytes);
    let answer = handshake(&mut stream, &hello, addr, peers, round_trip).await?;
    let sender = answer.welcome.sender.id;
    if let Some(ring) = answer.welcome.ring.filter(|ring| peers.ring().is_some_and(|own| own != *ring)) {
        report(AddressReport::OtherRing { node: sender, ring });
    }
    let checked = check_welcome(&hello, &answer, addr, peers);
    let is_member = hello.ring.is_some() && answer.welcome.ring == hello.ring;
    // `theirs` is the oldest and the newest protocol that the peer speaks.
    if is_member && matches!(checked, Err(PeerError::Version { theirs, .. }) if theirs.1 < PROTOCOL_MIN) {
        report(AddressReport::TooOld(sender));
    }
    let protocol = checked?;
    // Without that proof, the peer needs a node's certificate, or a private or trusted address.
    if !answer.is_proved && !peers.admits(&stream, addr.ip()) {
        let problem = PeerError::Public { ip: addr.ip() };
        peers.record_mismatch(answer.welcome.ring, &problem);
        return Err(problem);
    }
    match timeout(PACKET_WAIT + round_trip * STEP_ROUND_TRIPS, send_mtu_probe(&mut stream, packet_bytes))
        .await
    {
        Ok(Ok(())) => {}
        Ok(Err(e)) => return Err(PeerError::Closed { addr, cause: e.to_string() }),
        Err(_) => return Err(PeerError::Packets { addr, passing: None }),
    }
    let peer = NodeRef { id: sender, addr };
    Ok(PeerConnection { stream, peer, protocol, packet_bytes, mtu_limit, is_proved: answer.is_proved })
}

/// Connects, clamping the MSS in both directions.
async fn open(addr: SocketAddr, mtu_limit: Option<u16>) -> io::Result<TcpStream> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    let segment_bytes = mtu_limit.unwrap_or(MTU_MAX) - head_bytes(addr);
    let clamped = SockRef::from(&socket).set_tcp_mss(segment_bytes.into());
    // Some systems refuse to set the size before the connection is open. If the path has no black hole,
    // larger packets only cost traffic, so the error is ignored.
    if mtu_limit.is_some() {
        clamped?;
    }
    socket.connect(addr).await
}

async fn send_mtu_probe(stream: &mut MaybeTlsStream, packet_bytes: usize) -> io::Result<()> {
    let mut packet = vec![0u8; packet_bytes];
    stream.write_all(&packet).await?;
    stream.read_exact(&mut packet).await.map(|_| ())
}

/// Echoes the probe that [`send_mtu_probe`] sends.
pub(super) async fn echo_mtu_probe(stream: &mut MaybeTlsStream, packet_bytes: u32) -> io::Result<()> {
    let size = usize::try_from(packet_bytes).unwrap_or(usize::MAX);
    if size > PACKET_BYTES_MAX {
        return Err(io::Error::other("oversized MTU probe"));
    }
    let mut packet = vec![0u8; size];
    stream.read_exact(&mut packet).await?;
    stream.write_all(&packet).await
}
