//! Emulations of Scalaris' own clients. Each encodes requests as the original does and accepts only the
//! responses that the original accepts. The cases are in `tests/e2e/data/scalaris-clients.txt`.

use harness::Res;
use harness::poll::ensure;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(40);
const CASES: &str = include_str!("../data/scalaris-clients.txt");
/// The suites send this much and expect a failure.
const TOO_LARGE: usize = 10 << 20;

/// The client to emulate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientFlavor {
    /// Percent-encodes every special byte, and sends each call to its own `/api` path.
    Python,
    /// Percent-encodes what a URL may not contain, and uses the legacy path.
    Ruby,
    /// Encodes nothing, has no version, ends its text with two line ends, and reads up to the first line
    /// feed.
    Cpp,
}

impl ClientFlavor {
    const ALL: [(&'static str, ClientFlavor); 3] =
        [("python", ClientFlavor::Python), ("ruby", ClientFlavor::Ruby), ("cpp", ClientFlavor::Cpp)];

    fn page(self, method: &str) -> &'static str {
        if self != ClientFlavor::Python {
            return "/jsonrpc.yaws";
        }
        match method {
            "delete" => "/api/rdht.yaws",
            "get_replication_factor" => "/api/rt.yaws",
            "read" | "write" | "test_and_set" | "add_on_nr" | "add_del_on_list" => "/api/tx.yaws",
            _ if method.starts_with("req_list") => "/api/tx.yaws",
            _ if method.contains("scale") || method == "check_config" => "/api/autoscale.yaws",
            _ => "/api/vm.yaws",
        }
    }

    fn request(self, method: &str, params: &str) -> Vec<u8> {
        let page = self.page(method);
        let version = if self == ClientFlavor::Cpp { "" } else { r#""jsonrpc":"2.0","# };
        let text = format!(r#"{{{version}"method":"{method}","params":{params},"id":0}}"#);
        let encoded = |unreserved: &[u8]| -> String {
            let is_unreserved = |b: u8| b.is_ascii_alphanumeric() || unreserved.contains(&b);
            let byte = |b: u8| if is_unreserved(b) { char::from(b).to_string() } else { format!("%{b:02X}") };
            text.bytes().map(byte).collect()
        };
        let (headers, body, after) = match self {
            ClientFlavor::Python => (
                "Host: localhost:8000\r\nAccept-Encoding: identity\r\nContent-type: application/json; charset=utf-8",
                encoded(b"_.-~/"),
                "",
            ),
            ClientFlavor::Ruby => (
                "Accept-Encoding: gzip;q=1.0,deflate;q=0.6,identity;q=0.3\r\nAccept: */*\r\nUser-Agent: Ruby\r\n\
                 Content-Type: application/json; charset=utf-8\r\nHost: localhost:8000",
                encoded(b"-_.!~*'();/?:@&=+$,[]"),
                "",
            ),
            ClientFlavor::Cpp => (
                "Host: localhost\r\nContent-Type: application/json-rpc\r\nConnection: keep-alive",
                text,
                "\r\n\r\n",
            ),
        };
        let length = body.len();
        format!("POST {page} HTTP/1.1\r\n{headers}\r\nContent-Length: {length}\r\n\r\n{body}{after}")
            .into_bytes()
    }
}

/// A client with its one connection.
pub(crate) struct EmulatedClient<'a> {
    flavor: ClientFlavor,
    /// The nodes that it connects to, round-robin.
    nodes: &'a [SocketAddr],
    connection: Option<TcpStream>,
    opened: usize,
    log: String,
}

impl EmulatedClient<'_> {
    pub(crate) fn new(flavor: ClientFlavor, nodes: &[SocketAddr]) -> EmulatedClient<'_> {
        EmulatedClient { flavor, nodes, connection: None, opened: 0, log: String::new() }
    }

    fn connection(&mut self) -> Res<&mut TcpStream> {
        if self.connection.is_none() {
            let at = self.nodes.get(self.opened % self.nodes.len()).ok_or("no node to connect to")?;
            self.opened += 1;
            let stream = TcpStream::connect(at).map_err(|e| format!("cannot connect to {at}: {e}"))?;
            stream.set_read_timeout(Some(TIMEOUT)).map_err(|e| e.to_string())?;
            self.connection = Some(stream);
        }
        self.connection.as_mut().ok_or_else(|| "no connection".to_owned())
    }

    /// The result of a call, as text, if the client would accept the response.
    pub(crate) fn call(&mut self, method: &str, params: &str) -> Res<String> {
        let flavor = self.flavor;
        let request = flavor.request(method, params);
        let stream = self.connection()?;
        stream.write_all(&request).map_err(|e| format!("{method}{params}: {e}"))?;
        let head = read_until(stream, b"\r\n\r\n")?;
        let body = match length(&head) {
            Some(n) if flavor != ClientFlavor::Cpp => read_bytes(stream, n)?,
            _ => read_until(stream, b"\n")?,
        };
        let result = body
            .strip_prefix("{\"result\":")
            .and_then(|b| b.strip_suffix(",\"id\":0,\"jsonrpc\":\"2.0\"}\n"))
            .filter(|r| {
                head.starts_with("HTTP/1.1 200 ") && (flavor != ClientFlavor::Cpp || r.starts_with('{'))
            });
        result.map(str::to_owned).ok_or_else(|| format!("{method}{params} was answered {head}{body}"))
    }

    fn expect(&mut self, method: &str, params: &str, expected: &str) -> Res<()> {
        let got = self.call(method, &params.replace("LOG", &self.log))?;
        if let Some(rest) = got.strip_prefix("{\"tlog\":\"") {
            self.log = rest.split('"').next().unwrap_or_default().to_owned();
        }
        let expected_text = expected.replace("LOG", &self.log);
        ensure(got == expected_text, || format!("{method}{params} gave\n{got}, not\n{expected_text}"))
    }

    /// A value is written and read back.
    fn value(&mut self, text: &str) -> Res<()> {
        let (sent, expected) = text.split_once(" = ").unwrap_or((text, text));
        let typed = |v: &str| format!(r#"{{"type":"as_is","value":{v}}}"#);
        self.expect("write", &format!("[\"value\",{}]", typed(sent)), r#"{"status":"ok"}"#)?;
        self.expect("read", "[\"value\"]", &format!(r#"{{"status":"ok","value":{}}}"#, typed(expected)))
    }

    fn line(&mut self, line: &str, lines: &mut core::str::Lines<'_>) -> Res<()> {
        match line.split_once(' ') {
            None if line == "close" => self.connection = None,
            Some(("value", text)) => return self.value(text),
            Some((method, params)) => {
                let expected = lines.next().ok_or_else(|| format!("{line}: no result follows"))?;
                return self.expect(method, params, expected);
            }
            None => return Err(format!("cannot parse {line:?}")),
        }
        Ok(())
    }

    /// Sends an oversized value. It must get an error or a closed connection, and must not be stored.
    fn too_large(&mut self) -> Res<()> {
        let params = format!(r#"["large",{{"type":"as_is","value":"{}"}}]"#, "0".repeat(TOO_LARGE));
        let answer = self.call("write", &params);
        ensure(answer.is_err(), || "a body of 10 MiB was accepted".to_owned())?;
        self.connection = None;
        self.expect("read", "[\"large\"]", r#"{"status":"fail","reason":"not_found"}"#)
    }
}

fn length(head: &str) -> Option<usize> {
    head.lines().find_map(|l| l.strip_prefix("Content-Length: "))?.parse().ok()
}

fn read_bytes(stream: &mut TcpStream, n: usize) -> Res<String> {
    let mut bytes = vec![0; n];
    stream.read_exact(&mut bytes).map_err(|e| format!("no answer: {e}"))?;
    String::from_utf8(bytes).map_err(|e| format!("the response is not UTF-8: {e}"))
}

fn read_until(stream: &mut TcpStream, end: &[u8]) -> Res<String> {
    let mut bytes = Vec::new();
    while !bytes.ends_with(end) {
        let mut byte = [0];
        stream.read_exact(&mut byte).map_err(|e| format!("no answer: {e}"))?;
        bytes.extend(byte);
    }
    String::from_utf8(bytes).map_err(|e| format!("the response is not UTF-8: {e}"))
}

/// Runs every client's cases against these nodes and returns how many ran.
pub(crate) fn run_suites(nodes: &[SocketAddr]) -> Res<usize> {
    static RUNS: AtomicUsize = AtomicUsize::new(0);
    let run = RUNS.fetch_add(1, Ordering::Relaxed);
    let mut cases_run = 0;
    for (name, flavor) in ClientFlavor::ALL {
        let text = CASES.replace('~', &format!("{name}-{run}-"));
        for case in text.split("\n## ").skip(1) {
            let (title, steps) = case.split_once('\n').unwrap_or((case, ""));
            let client_name = title.split(':').next().unwrap_or_default();
            if !client_name.split(' ').any(|w| w == name) {
                continue;
            }
            let mut emulated = EmulatedClient::new(flavor, nodes);
            let mut lines = steps.lines();
            while let Some(line) = lines.next() {
                if !line.is_empty() {
                    emulated.line(line, &mut lines).map_err(|e| format!("{name}, {title}: {e}"))?;
                }
            }
            cases_run += 1;
        }
        if flavor != ClientFlavor::Cpp {
            EmulatedClient::new(flavor, nodes).too_large().map_err(|e| format!("{name}: {e}"))?;
        }
    }
    Ok(cases_run)
}
