//! Accepts the connections that peers open, and answers their handshakes.
//!
//! A connection passes these steps: TLS, the peer's `Hello` and this node's `Welcome`, the peer's proofs of a
//! token if both have a login (`token`), and the MTU probe (`connect`). A failure caused by the settings of a
//! ring's member is recorded, because it may mean that this node is *locked out*: it has started with
//! settings that its ring rejects (`lockout`).
//!
//! A *duplicate* is another process with this node's id. A peer *is admitted* if it needs no token, because
//! it uses TLS, or has a private or trusted address.

use super::connect::echo_mtu_probe;
use super::handshake::{HandshakeError, ONLY_PRIVATE, ONLY_TLS, preview, read_handshake, write_handshake};
use super::receiver::read_frames;
use super::token::{self, Exchange, Side};
use super::{PeerError, PeerInput, PeerInputHandler, Peers};
use crate::node_tls::RotationWatch;
use crate::{listener, task};
use core::time::Duration;
use messages::api::AddressReport;
use proto::peer::{HandshakeRejection, Hello, Identity, PROTOCOL_MAX, PROTOCOL_MIN, Welcome};
use ring::NodeRef;
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use tls::MaybeTlsStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::{debug, warn};

/// The accepting side waits for TLS, the handshake and the packet probe, and does not know the round trip.
const HANDSHAKE_STEPS: u32 = 3;

/// The response to an HTTP client that connects to the overlay port.
const HTTP_ANSWER: &[u8] =
    b"HTTP/1.1 421 Misdirected Request\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n\
This is kvnode's overlay port, for traffic between nodes. Clients use the client port, 8000 by default.\n";

/// What an accepted handshake has said.
pub(super) struct AcceptedPeer {
    sender: NodeRef,
    protocol: u32,
    /// Above 0 if the peer is starting, and connects only to say how much of its data directory it has read.
    loaded_bytes: u64,
    /// Whether it has proved a token.
    is_proved: bool,
}

/// Accepts peer connections on the current thread. Never returns.
pub async fn serve_peers(listener: TcpListener, peers: Arc<Peers>, on_input: PeerInputHandler) {
    let slots = Arc::new(Semaphore::new(peers.options.connections_max));
    loop {
        let (stream, from) = listener::accept(&listener).await;
        let permit = Arc::clone(&slots).try_acquire_owned();
        let (peers, on_input) = (Arc::clone(&peers), Rc::clone(&on_input));
        task::spawn_local(async move {
            if let Err(e) = serve_connection(stream, from, &peers, &on_input, permit.is_ok()).await {
                debug!(%from, "peer connection closed: {e}");
            }
            drop(permit);
        });
    }
}

/// Answers the handshake, and then passes on the peer's messages until the connection ends. It also ends if a
/// rotation of the secret leaves the peer's certificate untrusted, or once the peer would need a token.
async fn serve_connection(
    stream: TcpStream,
    from: SocketAddr,
    peers: &Peers,
    on_input: &PeerInputHandler,
    has_slot: bool,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(10))
        .with_interval(Duration::from_secs(5))
        .with_retries(3);
    SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    let rotations = RotationWatch::new(peers.secure());
    let answered = answer_peer(stream, from, peers, has_slot).await;
    if !matches!(answered, Ok(Some(_))) && peers.lockout().is_some() {
        on_input(PeerInput::Address(from, AddressReport::LockedOut));
    }
    let Some((stream, AcceptedPeer { sender, protocol, loaded_bytes, is_proved })) = answered? else {
        return Ok(());
    };
    if loaded_bytes > 0 {
        on_input(PeerInput::Address(sender.addr, AddressReport::Loading { node: sender.id, loaded_bytes }));
        return Ok(());
    }
    on_input(PeerInput::Protocol(sender, protocol));
    let distrusted = rotations.distrusted(&stream).unwrap_or_else(|| Box::pin(core::future::pending()));
    tokio::select! {
        biased;
        () = task::poll_when_woken(distrusted) => Err(io::Error::other("its secret was retired")),
        () = token::until_refused(peers, is_proved) => Err(io::Error::other("it has proved no token")),
        ended = read_frames(stream, sender, peers, on_input) => ended,
    }
}

/// Performs the TLS handshake and the peer handshake. `None` if the peer is refused. `has_slot` says whether
/// this node can take another connection. If not, the peer still learns who this node is.
pub(super) async fn answer_peer(
    stream: TcpStream,
    from: SocketAddr,
    peers: &Peers,
    has_slot: bool,
) -> io::Result<Option<(MaybeTlsStream, AcceptedPeer)>> {
    let handshake = async {
        let Some(mut stream) = accept_tls(stream, from, peers).await? else { return Ok(None) };
        let accepted = accept_handshake(&mut stream, from, peers, has_slot).await?;
        Ok(accepted.map(|peer| (stream, peer)))
    };
    timeout(peers.options.handshake_timeout * HANDSHAKE_STEPS, handshake).await?
}

/// Performs the TLS handshake if TLS is configured; `None` if TLS is required and the peer does not use it.
async fn accept_tls(
    mut socket: TcpStream,
    from: SocketAddr,
    peers: &Peers,
) -> io::Result<Option<MaybeTlsStream>> {
    let speaks_tls = tls::speaks_tls(&socket).await?;
    let may_be_tls_member = speaks_tls && tls::may_be_member(&socket).await?;
    let Some(secure) = peers.secure() else {
        if may_be_tls_member {
            peers.record_tls_mismatch(from, tls::Error::OnlyTls);
        }
        return Ok(Some(MaybeTlsStream::Plain(socket)));
    };
    if speaks_tls {
        let accepted = secure.accept_node(socket).await;
        if let Some(cause) = accepted.as_ref().err().and_then(|e| secure.explain(e)) {
            if peers.may_log(from.ip(), "security") {
                warn!(%from, code = cause.code(), fix = cause.fix(), "TLS handshake with a peer failed: {cause}");
            }
            if may_be_tls_member {
                peers.record_tls_mismatch(from, cause);
            }
        }
        return accepted.map(Some);
    }
    if secure.accepts_plain() {
        return Ok(Some(MaybeTlsStream::Plain(socket)));
    }
    if peers.may_log(from.ip(), "plain") {
        let fix =
            "give that node the secret or a certificate (--cert-file), or start this one with --tls optional";
        warn!(%from, fix, "rejected a peer that does not use TLS");
    }
    socket.write_all(ONLY_TLS).await?;
    socket.shutdown().await?;
    // Closing with unread data would reset the connection and discard the response.
    let mut unread = [0u8; 1024];
    let count = socket.read(&mut unread).await.unwrap_or(0);
    // Only a ring's member can lock this node out. A `Hello` that cannot be decoded may be from one.
    let hello = read_handshake(&mut &unread[..count]).await.ok().and_then(|body| Hello::decode(body).ok());
    if hello.map_or(unread.starts_with(&Hello::MAGIC), |hello| hello.ring.is_some()) {
        peers.record_tls_mismatch(from, tls::Error::NoTls);
    }
    Ok(None)
}

fn refusal(peers: &Peers, why: HandshakeRejection) -> Welcome {
    Welcome { protocol: (PROTOCOL_MIN, PROTOCOL_MAX), ring: peers.ring(), sender: peers.me, result: Err(why) }
}

/// Reads the peer's first message. `None` if it is something else, which is then logged and answered.
async fn read_hello(
    stream: &mut MaybeTlsStream,
    from: SocketAddr,
    peers: &Peers,
) -> io::Result<Option<(Hello, Identity)>> {
    let hello = match read_handshake(stream).await {
        Ok(body) => Hello::decode(body.clone()).and_then(|hello| Ok((hello, Identity::decode(body)?))),
        Err(HandshakeError::Io(e)) => return Err(e),
        Err(HandshakeError::Malformed(e)) => Err(e),
        Err(HandshakeError::Foreign(received)) if received.first() == Some(&tls::FIRST_BYTE) => {
            if peers.may_log(from.ip(), "tls") {
                let fix = "give this node the ring's secret (--secret-file), or a certificate from the same CA (--cert-file)";
                warn!(%from, fix, "a peer uses TLS, but this node has no certificate");
            }
            return Ok(None);
        }
        Err(HandshakeError::Foreign(received)) => {
            if !received.is_empty() {
                if peers.may_log(from.ip(), "foreign") {
                    warn!(%from, "a client that is not a kvnode connected to the overlay port and sent {}", preview(&received));
                }
                let is_http = [&b"GET "[..], b"POST", b"HEAD", b"PUT ", b"PRI "]
                    .iter()
                    .any(|m| received.starts_with(m));
                if is_http {
                    stream.write_all(HTTP_ANSWER).await?;
                    stream.shutdown().await?;
                }
            }
            return Ok(None);
        }
    };
    if let Err(e) = &hello {
        if peers.may_log(from.ip(), "handshake") {
            warn!(%from, "malformed peer handshake: {e}");
        }
        write_handshake(stream, &refusal(peers, HandshakeRejection::Malformed).encode()).await?;
    }
    Ok(hello.ok())
}

/// Reads and answers the peer's handshake. Returns the peer and the protocol version if it is accepted.
async fn accept_handshake(
    stream: &mut MaybeTlsStream,
    from: SocketAddr,
    peers: &Peers,
    has_slot: bool,
) -> io::Result<Option<AcceptedPeer>> {
    let Some((hello, mut identity)) = read_hello(stream, from, peers).await? else { return Ok(None) };
    let report = |problem: PeerError| {
        if peers.may_log(from.ip(), problem.kind()) {
            warn!(%from, fix = problem.fix(), "refused a peer: {problem}");
        }
        peers.record_mismatch(hello.ring, &problem);
    };
    let name_conflict = peers.identity.name_conflict(&identity);
    let exchange = Exchange::begin(peers, Side::Accepting, stream);
    let (is_admitted, public) =
        (peers.admits(stream, from.ip()), PeerError::Public { ip: from.ip().to_canonical() });
    // A peer that is not admitted has to prove a token, which it cannot if this handshake has no proofs.
    if !is_admitted && !exchange.has_proofs(&identity) {
        if name_conflict.is_none() {
            report(public);
        }
        stream.write_all(ONLY_PRIVATE).await?;
        return stream.shutdown().await.map(|()| None);
    }
    let (addr, is_duplicate) = (hello.sender.addr, peers.is_duplicate(hello.sender, &identity));
    let answer = if let Some((ours, theirs)) = name_conflict {
        if peers.may_log(from.ip(), "ring name") {
            warn!(peer = %hello.sender, ours, theirs = ?theirs, "refused a node with another ring name");
        }
        refusal(peers, HandshakeRejection::WrongNode)
    } else if is_duplicate {
        refusal(peers, HandshakeRejection::WrongNode)
    } else if has_slot {
        hello.respond(peers.me, peers.ring())
    } else {
        refusal(peers, HandshakeRejection::Busy)
    };
    // Report this before writing the answer, because the write fails if the peer has not waited for it.
    if answer.result == Err(HandshakeRejection::Version) {
        report(PeerError::Version { addr, theirs: hello.protocol, ours: answer.protocol });
    }
    let own =
        Identity { proofs: exchange.prove(&hello, peers.me.id, &identity), ..exchange.identity.clone() };
    write_handshake(stream, &own.append_to(answer.encode())).await?;
    // A duplicate is refused too, but its proofs are read first, to learn whether to believe it.
    if let Err(why) = answer.result
        && !is_duplicate
    {
        debug!(peer = %hello.sender, expected = %hello.expected, "connection refused: {why:?}");
        return Ok(None);
    }
    if exchange.has_proofs(&identity) {
        let third = read_handshake(stream).await.ok().and_then(|body| Identity::decode(body).ok());
        identity.proofs = third.ok_or_else(|| io::Error::other("the handshake is incomplete"))?.proofs;
    }
    let is_proved = exchange.verify(&hello, peers.me.id, &identity);
    if !is_proved && token::needs_proof(peers, &identity) {
        report(token::missing_proof(peers, addr));
        return Ok(None);
    } else if !is_proved && !is_admitted {
        report(public);
        return Ok(None);
    }
    // A duplicate can make this node stop, so it is recorded only after it has passed the checks above.
    peers.note_duplicate(hello.sender, hello.ring, &identity);
    let Ok(protocol) = answer.result else { return Ok(None) };
    echo_mtu_probe(stream, hello.packet_bytes).await?;
    Ok(Some(AcceptedPeer { sender: hello.sender, protocol, loaded_bytes: identity.loaded_bytes, is_proved }))
}
