//! The DNS port of a real node. `protocols/dns` tests the messages, and the system tests use real resolvers.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch::{self, Requests, TIMEOUT, wait};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream, UdpSocket};

/// A query for the A records of `web.service.kvnode`.
const QUERY: &[u8] = b"\0\x07\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x06kvnode\0\0\x01\0\x01";
const NXDOMAIN: u8 = 3;

fn over_udp(server: SocketAddr) -> Vec<u8> {
    let (socket, mut response) = (UdpSocket::bind((server.ip(), 0)).unwrap(), [0; 512]);
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.send_to(QUERY, server).unwrap();
    let length = socket.recv(&mut response).unwrap();
    response[..length].to_vec()
}

fn over_tcp(server: SocketAddr) -> Vec<u8> {
    let (mut stream, mut response) = (TcpStream::connect(server).unwrap(), Vec::new());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(&[&u16::try_from(QUERY.len()).unwrap().to_be_bytes(), QUERY].concat()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream.read_to_end(&mut response).unwrap();
    response.split_off(2)
}

/// The response code, and the number of answer records.
fn outcome(response: &[u8]) -> (u8, u8) {
    (response[3] & 0x0f, response[7])
}

#[test]
fn a_service_resolves_over_udp_and_tcp_while_it_is_registered() {
    let node = launch::node_with(&["--dns-listen", "{ip}:5300"]);
    let server = SocketAddr::from((node.ip(), 5300));
    for ask in [over_udp, over_tcp] {
        assert_eq!(node.run_cli(&["put", "web/10.2.1.7:80", "", "--collection", "services"]).0, Some(0));
        wait("it resolves", || outcome(&ask(server)) == (0, 1));
        assert!(ask(server).ends_with(&[10, 2, 1, 7]));
        assert_eq!(node.run_cli(&["del", "web/10.2.1.7:80", "--collection", "services"]).0, Some(0));
        wait("the name is gone", || outcome(&ask(server)) == (NXDOMAIN, 0));
    }
}
