//! The server's side of the distribution handshake, in version 5 (JInterface 1.6) and version 6.
//!
//! Each side proves that it knows the cookie by hashing it with the other's challenge. Nothing that follows
//! is encrypted or signed. A *creation* is Erlang's number that tells the starts of a node with one name
//! apart.

use crate::erlang::name::{Dialler, NodeNames};
use crate::erlang::term::{Reader, Writer};
use core::cell::Cell;
use std::io;
use std::sync::Arc;
use subtle::ConstantTimeEq;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The flags that OTP 25 requires: extended references, pids and ports, funs, bit strings, new floats, UTF-8
/// atoms, maps, big creation and handshake version 6.
const MANDATORY_25: u64 = 0x0107_0f94;
const UNLINK_ID: u64 = 1 << 25;
const MANDATORY_25_DIGEST: u64 = 1 << 26;
const SPAWN: u64 = 1 << 32;
const NAME_ME: u64 = 1 << 33;
const V4_NC: u64 = 1 << 34;
/// Without the flags for publishing, monitors, atom caches and fragments, the node is hidden and gets only
/// simple frames.
const FLAGS: u64 = MANDATORY_25 | UNLINK_ID | MANDATORY_25_DIGEST | SPAWN | V4_NC;
/// The limit of an atom. It holds for the client's name, and for this node's name with the client's host.
const NAME_BYTES_MAX: usize = 255;
/// A message of the handshake is only a name and a few numbers.
const MESSAGE_BYTES_MAX: u16 = 1024;

/// This node as one client knows it.
#[derive(Debug)]
pub(crate) struct LocalNode {
    pub(crate) name: Arc<str>,
    creation: u32,
    last_pid: Cell<u32>,
}

impl LocalNode {
    pub(crate) fn new(name: &str, creation: u32) -> LocalNode {
        LocalNode { name: name.into(), creation, last_pid: Cell::new(0) }
    }

    /// An encoded pid for the process that a client believes to have spawned.
    pub(crate) fn next_pid(&self) -> Vec<u8> {
        // Before OTP 26, the number has 15 bits.
        self.last_pid.set((self.last_pid.get() + 1) % (1 << 15));
        let mut pid = Writer::default();
        pid.pid(&self.name, self.last_pid.get(), self.creation);
        pid.0
    }
}

/// A client's first message.
pub(crate) struct NameMessage<'a> {
    is_version_5: bool,
    flags: u64,
    name: &'a str,
}

impl NameMessage<'_> {
    pub(crate) fn parse(message: &[u8]) -> Option<NameMessage<'_>> {
        let (&tag, rest) = message.split_first()?;
        let mut reader = Reader(rest);
        // Version 5 has a version, 4 bytes of flags and the name. Version 6 has 8 bytes of flags, a creation,
        // and the name with its length.
        let (flags, name) = match tag {
            b'n' => (reader.bytes(2).and(reader.bytes(4))?, reader.0),
            b'N' => (reader.bytes(8)?, reader.bytes(4).and(reader.sized(2))?),
            _ => return None,
        };
        let flags = flags.iter().fold(0, |flags, byte| flags << 8 | u64::from(*byte));
        let name = str::from_utf8(name).ok().filter(|name| name.len() <= NAME_BYTES_MAX)?;
        Some(NameMessage { is_version_5: tag == b'n', flags, name })
    }

    /// The two messages that answer it, the status and the challenge, each preceded by its length.
    fn answer(&self, node: &LocalNode, challenge: u32) -> Vec<u8> {
        let mut status = b"sok".to_vec();
        if self.flags & NAME_ME != 0 {
            // The client has sent only its host.
            let name = format!("client{challenge}@{}", self.name);
            status = [b"snamed:", &sized(name.as_bytes())[..], &node.creation.to_be_bytes()].concat();
        }
        let (flags, challenge) = ((FLAGS | self.flags & NAME_ME).to_be_bytes(), challenge.to_be_bytes());
        let message = if self.is_version_5 {
            [b"n\0\x05", &flags[4..], &challenge, node.name.as_bytes()].concat()
        } else {
            [b"N", &flags[..], &challenge, &node.creation.to_be_bytes(), &sized(node.name.as_bytes())]
                .concat()
        };
        [sized(&status), sized(&message)].concat()
    }
}

/// Authenticates a client. Several clients may have one name, because every JVM numbers its connections from
/// 0.
pub(crate) async fn accept(
    stream: &mut TcpStream,
    names: &NodeNames,
    cookie: &str,
    creation: u32,
) -> io::Result<LocalNode> {
    let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what);
    let first = read_message(stream).await?;
    let hello = NameMessage::parse(&first)
        .ok_or_else(|| invalid("it does not speak Erlang's distribution protocol"))?;
    let (from, to) = (stream.peer_addr()?.ip().to_canonical(), stream.local_addr()?.ip().to_canonical());
    // A client does not say which name it has dialled, and hangs up on any other, so `for_client` guesses it.
    // Only an Erlang runtime, unlike a library, sets `SPAWN`.
    let client = Dialler { name: hello.name, is_runtime: hello.flags & SPAWN != 0, from, to };
    let node = LocalNode::new(&names.for_client(&client), creation);
    if node.name.len() > NAME_BYTES_MAX {
        return Err(invalid("its host name is too long"));
    }
    let challenge = getrandom::u32().map_err(|e| io::Error::other(e.to_string()))?;
    stream.write_all(&hello.answer(&node, challenge)).await?;
    let Ok(reply) = read_message(stream).await else {
        names.rejected(&client, &node.name);
        // If the offered name was only a guess, this is routine, and the client's retry gets the full name.
        let kind = if *node.name == *names.full() {
            io::ErrorKind::PermissionDenied
        } else {
            io::ErrorKind::ConnectionAborted
        };
        return Err(io::Error::new(
            kind,
            format!("it hung up, as clients do that did not dial the name {}", node.name),
        ));
    };
    let [b'r', a, b, c, d, proof @ ..] = &reply[..] else {
        return Err(invalid("it did not answer the challenge"));
    };
    if !bool::from(proof.ct_eq(&digest(cookie, challenge))) {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "its cookie is wrong"));
    }
    let own_proof = digest(cookie, u32::from_be_bytes([*a, *b, *c, *d]));
    stream.write_all(&sized(&[b"a", &own_proof[..]].concat())).await?;
    Ok(node)
}

fn digest(cookie: &str, challenge: u32) -> [u8; 16] {
    md5::compute(format!("{cookie}{challenge}")).0
}

/// Reads a message that is preceded by its length in two bytes, as in the handshake and in requests to epmd.
pub(crate) async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "its message is too long"));
    }
    let mut message = vec![0; length.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Short `bytes`, preceded by their length in two bytes.
pub(crate) fn sized(bytes: &[u8]) -> Vec<u8> {
    [&u16::try_from(bytes.len()).unwrap_or(u16::MAX).to_be_bytes(), bytes].concat()
}
