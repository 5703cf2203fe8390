//! Request and response heads for the JSON-RPC fast path.
//!
//! Invariant: a request takes the fast path only if its framing is unambiguous. It has exactly one
//! `Content-Length`, all digits, and no other header that determines where the body ends.
//!
//! Source: RFC 9112, sections 6.3 and 9.3.

use crate::body::ContentKind;
use crate::call::Page;
use auth::is_browser_header;
use core::time::Duration;
use ring::Time;
use std::fmt::NumBuffer;
use std::time::UNIX_EPOCH;
use telemetry::moment::Moment;

/// Headers that need HTTP features which the fast path lacks.
const SLOW_PATH_HEADERS: [&str; 3] = ["transfer-encoding", "expect", "upgrade"];

/// The parsed head of a fast-path request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RequestHead {
    pub(super) page: Page,
    pub(super) kind: ContentKind,
    pub(super) body_bytes: usize,
    /// The client wants the connection closed after the answer.
    pub(super) is_last: bool,
}

impl RequestHead {
    /// `None` if the request needs the slow path.
    pub(super) fn of(request: &httparse::Request<'_, '_>) -> Option<RequestHead> {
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
            } else if SLOW_PATH_HEADERS.into_iter().any(is) || is_browser_header(name) {
                return None;
            }
        }
        let body_bytes = core::str::from_utf8(length?).ok()?.parse().ok()?;
        Some(RequestHead {
            page: Page::at(request.path?)?,
            kind: ContentKind::of_header(content_type),
            body_bytes,
            is_last,
        })
    }
}

/// Writes response heads.
#[derive(Debug, Default)]
pub(super) struct ResponseHeadWriter {
    /// The cached end of a head: the `Date` header and the empty line.
    end: String,
    /// When the cached date expires.
    until: Time,
}

impl ResponseHeadWriter {
    /// Overwrites `answer` with the head for a body of `body_bytes`.
    pub(super) fn begin(&mut self, answer: &mut Vec<u8>, now: Time, body_bytes: usize, is_last: bool) {
        if now >= self.until {
            let milliseconds = Moment::now().unix_ms();
            let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(milliseconds));
            self.end = format!("\r\nDate: {date}\r\n\r\n");
            self.until = now + Duration::from_millis(1000 - milliseconds % 1000);
        }
        answer.clear();
        answer.extend_from_slice(b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n");
        if is_last {
            answer.extend_from_slice(b"Connection: close\r\n");
        }
        answer.extend_from_slice(b"Content-Length: ");
        answer.extend_from_slice(body_bytes.format_into(&mut NumBuffer::new()).as_bytes());
        answer.extend_from_slice(self.end.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(line: &str, headers: &str) -> Option<RequestHead> {
        let text = format!("{line}\r\n{headers}\r\n\r\n");
        let mut header_slots = [httparse::EMPTY_HEADER; 8];
        let mut request = httparse::Request::new(&mut header_slots);
        assert!(request.parse(text.as_bytes()).unwrap().is_complete());
        RequestHead::of(&request)
    }

    const POST: &str = "POST /jsonrpc.yaws HTTP/1.1";

    #[test]
    fn headers_are_case_insensitive() {
        let read =
            head(POST, "CONTENT-length: 12\r\nconnection: Close\r\nContent-Type: application/json").unwrap();
        assert_eq!((read.body_bytes, read.is_last, read.kind), (12, true, ContentKind::Json));
        let read = head(POST, "Content-Length: 0\r\nConnection: Keep-Alive").unwrap();
        assert_eq!((read.body_bytes, read.is_last, read.kind), (0, false, ContentKind::Other));
    }

    #[test]
    fn ambiguous_requests_take_the_slow_path() {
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
