//! Lookups of numbered services over UDP.

use harness::Res;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// The port on which the benchmarks' nodes and agents serve DNS.
pub const PORT: u16 = 8600;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// A socket for queries to this server.
pub async fn connect(server: SocketAddr) -> Res<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(|e| e.to_string())?;
    socket.connect(server).await.map(|()| socket).map_err(|e| e.to_string())
}

/// Looks up a service, and returns the response code and the number of records.
pub async fn count_records(socket: &UdpSocket, id: u16, service: u16, record_type: u8) -> Res<(u8, u8)> {
    let mut query = [&id.to_be_bytes()[..], &[0, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
    for label in [&format!("s{service}"), "service", "consul", ""] {
        query.push(u8::try_from(label.len()).unwrap_or(0));
        query.extend(label.bytes());
    }
    query.extend([0, record_type, 0, 1]);
    socket.send(&query).await.map_err(|e| e.to_string())?;
    let mut response = [0; 512];
    // A response to a query that has timed out is skipped.
    while timeout(QUERY_TIMEOUT, socket.recv(&mut response))
        .await
        .map_err(|_| "no response")?
        .map_err(|e| e.to_string())?
        < 12
        || response[..2] != query[..2]
    {}
    Ok((response[3] & 0x0f, response[7]))
}
