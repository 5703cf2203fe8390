//! The DNS port of a real node: what depends on its sockets or its ring. `protocols/dns/src/tests.rs` covers
//! the messages.

use base64::prelude::{BASE64_STANDARD, Engine};
use harness::daemon::output;
use harness::network::HOST;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::{Res, Ring, cli, http};
use serde_json::json;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::process::Command;
use std::time::Duration;

pub(crate) const PORT: u16 = 5300;
pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);

/// Why these tests cannot run here, if so. `program` is the command that prints the version of the software
/// under test.
pub(crate) fn missing(program: &[&str]) -> Option<String> {
    let fails = |words: &[&str]| output(Command::new(words.first()?).args(&words[1..])).err();
    fails(&["dig", "-v"]).or_else(|| fails(program)).or_else(harness::network::missing)
}

/// The status and the sorted data of the answer records, as `dig` prints them.
pub(crate) fn dig(server: SocketAddr, query: &str) -> Res<(String, Vec<String>)> {
    let text = output(
        Command::new("dig")
            .args(["-r", &format!("@{}", server.ip()), "-p", &server.port().to_string()])
            .args(["+noall", "+comments", "+answer", "+tries=1", "+timeout=5"])
            .args(query.split(' ')),
    )?;
    let status = text.split_once("status: ").and_then(|(_, rest)| rest.split_once(','));
    let status = status.ok_or_else(|| format!("dig printed no status: {text}"))?.0.to_owned();
    let records = text.lines().filter(|line| !line.is_empty() && !line.starts_with(';'));
    let data = |record: &str| record.split_whitespace().skip(4).collect::<Vec<_>>().join(" ").to_lowercase();
    let mut records: Vec<String> = records.map(data).collect();
    records.sort();
    Ok((status, records))
}

/// Checks that a query gets this status and these records.
pub(crate) fn expect(server: SocketAddr, query: &str, status: &str, records: &[&str]) -> Res<()> {
    let got = dig(server, query)?;
    ensure(got.0 == status && got.1 == records, || {
        format!("{query} at {server}: expected {status} {records:?}, got {got:?}")
    })
}

/// Checks that a query gets this many records.
pub(crate) fn expect_count(server: SocketAddr, query: &str, count: usize) -> Res<()> {
    let (status, records) = dig(server, query)?;
    ensure(records.len() == count, || {
        format!("{query} at {server}: expected {count} records, got {status} with {}", records.len())
    })
}

/// Adds an instance, `NAME/ADDRESS:PORT`, to the registry.
pub(crate) fn register(endpoint: &str, instance: &str) -> Res<()> {
    until(&format!("{instance} is registered"), TIMEOUT, || {
        let out = cli::run(&["put", "--endpoint", endpoint, "--collection", "services", instance, ""])?;
        ensure(out.code == Some(0), || out.stderr)
    })
}

/// Starts a lone node whose DNS port listens at `ip`.
fn lone_node(ip: IpAddr) -> Res<Node> {
    let dns = SocketAddr::new(ip, PORT).to_string();
    // Through etcd's API a test can register hundreds of instances without a process for each.
    Ring::single(HOST).flags(&["--dns-listen", &dns, "--etcd-collection", "services"]).start_node()
}

/// A query for the A records of `name`.
pub(crate) fn query(id: u8, name: &str) -> Vec<u8> {
    let mut message = vec![0, id, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.').chain([""]) {
        message.push(u8::try_from(label.len()).expect("a short label"));
        message.extend(label.bytes());
    }
    message.extend([0, 1, 0, 1]);
    message
}

/// Sends A queries in one write and half-closes. Returns each response's query index and code, in order of
/// arrival.
pub(crate) fn pipeline(server: SocketAddr, names: &[&str]) -> Res<Vec<(u8, u8)>> {
    let mut request = Vec::new();
    for (id, name) in (0..).zip(names) {
        let message = query(id, name);
        request.extend(u16::try_from(message.len()).expect("a short query").to_be_bytes());
        request.extend(message);
    }
    let exchange = || -> io::Result<Vec<u8>> {
        let mut stream = TcpStream::connect(server)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(&request)?;
        stream.shutdown(Shutdown::Write)?;
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).map(|_| bytes)
    };
    let bytes = exchange().map_err(|e| format!("pipelined queries to {server}: {e}"))?;
    let (mut rest, mut responses) = (bytes.as_slice(), Vec::new());
    while let Some((length, tail)) = rest.split_first_chunk() {
        let response;
        (response, rest) = tail.split_at(u16::from_be_bytes(*length).into());
        responses.push((response[1], response[3] & 0x0f));
    }
    Ok(responses)
}

/// Sends a response and then a query from `client` to `server`. Returns the source and id of the first
/// datagram back.
fn exchange_datagrams(client: IpAddr, server: SocketAddr) -> io::Result<(SocketAddr, u8)> {
    let socket = UdpSocket::bind((client, 0))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let mut response = query(1, "kvnode");
    response[2] |= 0x80;
    for message in [&[][..], &response, &query(2, "web.service.kvnode")] {
        socket.send_to(message, server)?;
    }
    let mut buffer = [0; 512];
    socket.recv_from(&mut buffer).map(|(_, source)| (source, buffer[1]))
}

/// The wildcard addresses are those of the test's private network.
pub(crate) fn wildcard() -> Res<()> {
    output(Command::new("ip").args("address add fd00::53/128 dev lo nodad".split(' ')))?;
    let v4 = (IpAddr::from(Ipv4Addr::LOCALHOST), "127.0.0.53", "A");
    let v6 = (IpAddr::from(Ipv6Addr::LOCALHOST), "fd00::53", "AAAA");
    for (listen, cases) in
        [(Ipv4Addr::UNSPECIFIED.into(), &[v4][..]), (Ipv6Addr::UNSPECIFIED.into(), &[v4, v6])]
    {
        let _node = lone_node(listen)?;
        for &(client, address, record_type) in cases {
            let server = SocketAddr::new(address.parse().expect("an address"), PORT);
            let got = exchange_datagrams(client, server).map_err(|e| format!("query to {server}: {e}"))?;
            ensure(got == (server, 2), || format!("listening at {listen}, a query to {server} got {got:?}"))?;
            for transport in ["+notcp", "+tcp"] {
                expect(server, &format!("ns.kvnode {record_type} {transport}"), "NOERROR", &[address])?;
            }
        }
    }
    Ok(())
}

pub(crate) fn large_service() -> Res<()> {
    let node = lone_node(HOST.into())?;
    let server = SocketAddr::from((HOST, PORT));
    for n in 0..600 {
        let key = BASE64_STANDARD.encode(format!("web/{}:80", Ipv4Addr::from(0x0a02_0000 + n)));
        let body = json!({ "key": key }).to_string();
        let (status, body) = http::post(node.client_addr(), "/v3/kv/put", &body)?;
        ensure(status == 200, || format!("a registration got {status}: {body}"))?;
    }
    register(&node.endpoint(), "web/[fd00::7]:80")?;
    until("the last instance resolves", TIMEOUT, || {
        expect(server, "web.service.kvnode AAAA", "NOERROR", &["fd00::7"])
    })?;
    // Without `+ignore`, dig retries a truncated response over TCP.
    expect_count(server, "web.service.kvnode SRV +ignore", 29)?;
    expect_count(server, "web.service.kvnode A", 500)?;
    expect_count(server, "_web._tcp.service.kvnode SRV", 500)?;

    let mut responses = pipeline(server, &["web.service.kvnode", "gone.service.kvnode"].repeat(10))?;
    responses.sort_unstable();
    let expected: Vec<(u8, u8)> = (0..20).map(|id| (id, id % 2 * 3)).collect();
    ensure(responses == expected, || format!("pipelined queries got these ids and codes: {responses:?}"))
}
