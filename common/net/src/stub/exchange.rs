//! Asks one name server for the addresses of one name: over UDP, and over TCP if they do not fit.
//!
//! Invariant: a response counts only if it comes from that server, and repeats a query's random id and its question (RFC 5452).

use core::time::Duration;
use hickory_proto::op::{Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Instant;

/// The limit without EDNS is 512 bytes, but some servers exceed it.
const DATAGRAM_BYTES_MAX: usize = 4096;

pub(super) struct Server {
    pub(super) address: SocketAddr,
    /// The time for each round trip.
    pub(super) timeout: Duration,
    pub(super) uses_only_tcp: bool,
}

impl Server {
    /// The addresses of `name`, which are none if it does not exist. Those of one type suffice if the query for another fails.
    pub(super) fn ask(&self, name: &Name, types: &[RecordType]) -> io::Result<Vec<IpAddr>> {
        let queries = types.iter().map(|kind| query(name, *kind)).collect::<io::Result<Vec<_>>>()?;
        let mut results = match self.uses_only_tcp {
            true => queries.iter().map(|query| self.over_tcp(query)).collect(),
            false => self.over_udp(queries)?,
        };
        if results.iter().flatten().any(|ips| !ips.is_empty()) {
            results.retain(Result::is_ok);
        }
        Ok(results.into_iter().collect::<io::Result<Vec<_>>>()?.concat())
    }

    /// Sends all queries at once.
    fn over_udp(&self, mut queries: Vec<Message>) -> io::Result<Vec<io::Result<Vec<IpAddr>>>> {
        let any: IpAddr =
            if self.address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(self.address)?;
        for query in &queries {
            socket.send(&query.to_vec().map_err(invalid)?)?;
        }
        let (deadline, mut buffer) = (Instant::now() + self.timeout, [0; DATAGRAM_BYTES_MAX]);
        let (mut results, mut truncated) = (Vec::new(), Vec::new());
        while !queries.is_empty() {
            let received = read_by(deadline, |left| {
                socket.set_read_timeout(left).and_then(|()| socket.recv(&mut buffer))
            });
            let response = match received {
                Ok(length) => &buffer[..length],
                Err(error) => {
                    results.push(Err(error));
                    break;
                }
            };
            queries.retain(|query| {
                match header_of_response(query, response) {
                    None => return true,
                    Some(header) if header.metadata.truncation => truncated.push(query.clone()),
                    Some(_) => results.push(addresses(response)),
                }
                false
            });
        }
        results.extend(truncated.iter().map(|query| self.over_tcp(query)));
        Ok(results)
    }

    fn over_tcp(&self, query: &Message) -> io::Result<Vec<IpAddr>> {
        let mut stream = TcpStream::connect_timeout(&self.address, self.timeout)?;
        let request = query.to_vec().map_err(invalid)?;
        let length = u16::try_from(request.len()).map_err(invalid)?;
        stream.write_all(&[length.to_be_bytes().as_slice(), &request].concat())?;
        let deadline = Instant::now() + self.timeout;
        let mut fill = |mut rest: &mut [u8]| {
            while !rest.is_empty() {
                match read_by(deadline, |left| {
                    stream.set_read_timeout(left).and_then(|()| stream.read(rest))
                })? {
                    0 => return Err(invalid("its response is incomplete")),
                    length => rest = &mut rest[length..],
                }
            }
            Ok(())
        };
        let mut length = [0; 2];
        fill(&mut length)?;
        let mut response = vec![0; u16::from_be_bytes(length).into()];
        fill(&mut response)?;
        header_of_response(query, &response).ok_or_else(|| invalid("it answered another query"))?;
        addresses(&response)
    }
}

fn query(name: &Name, kind: RecordType) -> io::Result<Message> {
    let mut id = [0; 2];
    getrandom::fill(&mut id).map_err(invalid)?;
    let mut message = Message::new(u16::from_be_bytes(id), MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name.clone(), kind));
    Ok(message)
}

/// Calls `read` with the time that is left, and again if a signal interrupts it.
fn read_by(
    deadline: Instant,
    mut read: impl FnMut(Option<Duration>) -> io::Result<usize>,
) -> io::Result<usize> {
    while let Some(left) = deadline.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
        match read(Some(left)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// The header of `response`, if it answers `query`. It reads no record, because truncation may have cut one.
fn header_of_response(query: &Message, response: &[u8]) -> Option<Header> {
    let mut decoder = BinDecoder::new(response);
    let header = Header::read(&mut decoder).ok()?;
    let is_response =
        header.metadata.id == query.metadata.id && header.metadata.message_type == MessageType::Response;
    (is_response && query.queries == [Query::read(&mut decoder).ok()?]).then_some(header)
}

/// The server has followed any aliases, so the addresses among its answers are those of the name.
fn addresses(response: &[u8]) -> io::Result<Vec<IpAddr>> {
    let response = Message::from_vec(response).map_err(invalid)?;
    let code = response.metadata.response_code;
    if !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain) {
        return Err(invalid(code));
    }
    Ok(response.answers.iter().filter_map(|record| record.data.ip_addr()).collect())
}

fn invalid(cause: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause.to_string())
}
