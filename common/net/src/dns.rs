//! Asks one name server one question, for the queries that a node's DNS server forwards to its recursors. The
//! caller sets the timeout.
//!
//! Invariants:
//! 1. A response counts only if it comes from that server, and repeats the query's random id and its question
//!    (RFC 5452). Only a failure may leave out the question.
//! 2. A returned response has records, or says that there are none. Anything else is an error, so another
//!    server is asked.

use hickory_proto::op::{Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

/// Some servers exceed the size that the query allows.
const DATAGRAM_BYTES_MAX: usize = 4096;

/// A query with a random id, which desires recursion.
pub fn query(name: Name, record_type: RecordType) -> Message {
    let mut message = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name, record_type));
    message
}

/// A name server.
#[derive(Clone, Copy, Debug)]
pub struct Server {
    /// Where it listens.
    pub address: SocketAddr,
}

impl Server {
    /// The encoded response to `query`. `reserve` is that of [`read_message`].
    pub async fn ask<G>(
        self,
        mut query: Message,
        reserve: impl Fn(usize) -> io::Result<G>,
    ) -> io::Result<Vec<u8>> {
        let (mut header, mut response) = self.exchange(&query, &reserve).await?;
        // RFC 6891, section 6.2.2.
        let may_lack_edns = matches!(header.response_code, ResponseCode::FormErr | ResponseCode::NotImp);
        if may_lack_edns && query.edns.take().is_some() {
            (header, response) = self.exchange(&query, &reserve).await?;
        }
        if is_failure(&header) {
            return Err(invalid(header.response_code));
        }
        let is_empty = header.response_code == ResponseCode::NoError && header.counts.answers == 0;
        if is_empty && !header.authoritative && !header.recursion_available {
            return Err(invalid("it offers no recursion"));
        }
        Ok(response)
    }

    #[allow(clippy::disallowed_methods, reason = "an address needs no lookup")]
    async fn exchange<G>(
        self,
        query: &Message,
        reserve: &impl Fn(usize) -> io::Result<G>,
    ) -> io::Result<(Header, Vec<u8>)> {
        let request = query.to_vec().map_err(invalid)?;
        let (header, response) = self.over_udp(query, &request).await?;
        if !header.truncation {
            return Ok((header, response));
        }
        let mut stream = TcpStream::connect(self.address).await?;
        stream.write_all(&framed(&request).ok_or_else(|| invalid("the query is too long"))?).await?;
        let response = read_message(&mut stream, reserve).await?;
        let header =
            header_if_answers(query, &response).ok_or_else(|| invalid("it answered another query"))?;
        Ok((header, response))
    }

    /// Each query has its own socket, and so a random port.
    async fn over_udp(self, query: &Message, request: &[u8]) -> io::Result<(Header, Vec<u8>)> {
        let any: IpAddr =
            if self.address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(self.address).await?;
        socket.send(request).await?;
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            let length = socket.recv(&mut buffer).await?;
            if let Some(header) = header_if_answers(query, &buffer[..length]) {
                buffer.truncate(length);
                return Ok((header, buffer));
            }
        }
    }
}

/// A message behind its length, as it is sent over TCP.
pub fn framed(message: &[u8]) -> Option<Vec<u8>> {
    Some([&u16::try_from(message.len()).ok()?.to_be_bytes(), message].concat())
}

/// Reads a [`framed`] message. `reserve` gets its length, and returns a guard for that much memory.
pub async fn read_message<G>(
    reader: &mut (impl AsyncRead + Unpin),
    reserve: &impl Fn(usize) -> io::Result<G>,
) -> io::Result<Vec<u8>> {
    let length = reader.read_u16().await?.into();
    let _guard = reserve(length)?;
    let mut message = vec![0; length];
    reader.read_exact(&mut message).await?;
    Ok(message)
}

/// The header of `response`, if that answers `query` (invariant 1). It reads no record, because truncation
/// may have cut one.
fn header_if_answers(query: &Message, response: &[u8]) -> Option<Header> {
    let mut decoder = BinDecoder::new(response);
    let header = Header::read(&mut decoder).ok()?;
    let is_about_query = match header.counts.queries {
        0 => is_failure(&header),
        _ => query.queries == [Query::read(&mut decoder).ok()?],
    };
    (header.id == query.id && header.message_type == MessageType::Response && is_about_query)
        .then_some(header)
}

fn is_failure(header: &Header) -> bool {
    !matches!(header.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
}

fn invalid(cause: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause.to_string())
}
