//! The heads of a usual call of JSON-RPC and of its answer.
//!
//! Keeps: a head is usual only if there is one way to read it. It has one length, in digits, and nothing else that says where
//! its body ends.
//!
//! Source: RFC 9112, sections 6.3 and 9.3.

use crate::access::may_be_of_page;
use crate::moment::Moment;
use core::time::Duration;
use scalaris::Page;
use scalaris::body::Kind;
use std::io::Write;
use std::time::UNIX_EPOCH;

/// Headers that ask for more of HTTP than is spoken here.
const UNUSUAL: [&str; 3] = ["transfer-encoding", "expect", "upgrade"];

/// So much of a body leaves in one write with its head.
const COPIED_BYTES_MAX: usize = 4 << 10;

/// What the head of a usual call says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) page: Page,
    pub(super) kind: Kind,
    pub(super) body_bytes: usize,
    /// The client wants the connection closed after the answer.
    pub(super) is_last: bool,
}

impl Head {
    /// None if anything of it is unusual.
    pub(super) fn of(request: &httparse::Request<'_, '_>) -> Option<Head> {
        if request.method != Some("POST") || request.version != Some(1) {
            return None;
        }
        let (mut length, mut content_type, mut is_last) = (None, None, false);
        for httparse::Header { name, value } in request.headers.iter() {
            let is = |known: &str| name.eq_ignore_ascii_case(known);
            if is("content-length") {
                if length.replace(*value).is_some() || !value.iter().all(u8::is_ascii_digit) {
                    return None;
                }
            } else if is("content-type") {
                content_type.get_or_insert(*value);
            } else if is("connection") {
                if value.eq_ignore_ascii_case(b"close") {
                    is_last = true;
                } else if !value.eq_ignore_ascii_case(b"keep-alive") {
                    return None;
                }
            } else if UNUSUAL.into_iter().any(is) || may_be_of_page(name) {
                return None;
            }
        }
        let body_bytes = core::str::from_utf8(length?).ok()?.parse().ok()?;
        Some(Head {
            page: Page::at(request.path?)?,
            kind: Kind::of_header(content_type),
            body_bytes,
            is_last,
        })
    }
}

/// Writes the heads of answers.
#[derive(Debug, Default)]
pub(super) struct Heads {
    bytes: Vec<u8>,
    /// The date, and the second in which it was written down.
    date: (String, u64),
}

impl Heads {
    /// An answer in two parts: its head with the beginning of its body, which is mostly all of it, and the rest.
    pub(super) fn answer<'a>(&'a mut self, body: &'a [u8], is_last: bool) -> [&'a [u8]; 2] {
        let body_bytes = body.len();
        let now = Moment::now();
        if self.date.1 != now.count() / 1000 {
            self.date =
                (httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(now.time())), now.count() / 1000);
        }
        self.bytes.clear();
        self.bytes.extend_from_slice(b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n");
        if is_last {
            self.bytes.extend_from_slice(b"Connection: close\r\n");
        }
        write!(self.bytes, "Content-Length: {body_bytes}\r\nDate: {}\r\n\r\n", self.date.0)
            .expect("a vector takes all");
        let (first, rest) = body.split_at(body_bytes.min(COPIED_BYTES_MAX));
        self.bytes.extend_from_slice(first);
        [&self.bytes, rest]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(line: &str, headers: &str) -> Option<Head> {
        let text = format!("{line}\r\n{headers}\r\n\r\n");
        let mut room = [httparse::EMPTY_HEADER; 8];
        let mut request = httparse::Request::new(&mut room);
        assert!(request.parse(text.as_bytes()).unwrap().is_complete());
        Head::of(&request)
    }

    const POST: &str = "POST /jsonrpc.yaws HTTP/1.1";

    #[test]
    fn names_and_words_are_read_in_any_case() {
        let read =
            head(POST, "CONTENT-length: 12\r\nconnection: Close\r\nContent-Type: application/json").unwrap();
        assert_eq!((read.body_bytes, read.is_last, read.kind), (12, true, Kind::Json));
        let read = head(POST, "Content-Length: 0\r\nConnection: Keep-Alive").unwrap();
        assert_eq!((read.body_bytes, read.is_last, read.kind), (0, false, Kind::Other));
    }

    #[test]
    fn what_could_be_read_in_two_ways_is_unusual() {
        for length in ["", "+1", "1, 1", "0x1", "99999999999999999999999"] {
            assert_eq!(head(POST, &format!("Content-Length: {length}")), None, "{length}");
        }
        for other in [
            "Content-Length: 1",
            "Transfer-Encoding: chunked",
            "Expect: 100-continue",
            "Connection: close, TE",
            "Origin: null",
            "Sec-Fetch-Site: cross-site",
        ] {
            assert_eq!(head(POST, &format!("Content-Length: 1\r\n{other}")), None, "{other}");
        }
        for line in ["POST /jsonrpc.yaws HTTP/1.0", "PUT /jsonrpc.yaws HTTP/1.1", "POST /metrics HTTP/1.1"] {
            assert_eq!(head(line, "Content-Length: 1"), None, "{line}");
        }
        assert_eq!(head(POST, "Host: x"), None);
    }
}
