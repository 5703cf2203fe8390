//! Protects writes from an HTTP proxy, which may repeat a request without the client's knowledge. A client
//! asks whether its connection is *direct*, which means without a proxy. If it is not, the client can add a
//! ticket to a call that must run only once.
//!
//! Invariant: of the sendings with one ticket, at most one reaches its protocol, and only its response says
//! that the ticket was used.
//!
//! Source: `docs/design/commits.md`.

use errors::Diagnostic;
use http::header::CONNECTION;
use http::{HeaderMap, HeaderName, HeaderValue};
use messages::commit::CommitPoint;
use proto::error::ApiError;
use proto::tokens::decode_point;
use proto::{DIRECT_HEADER, TICKET_HEADER, TICKET_USED_HEADER};
use std::net::SocketAddr;
use tonic::metadata::MetadataMap;

static TICKET: HeaderName = HeaderName::from_static(TICKET_HEADER);
static TICKET_USED: HeaderName = HeaderName::from_static(TICKET_USED_HEADER);
static DIRECT: HeaderName = HeaderName::from_static(DIRECT_HEADER);
/// A proxy must not pass this value of `Connection` on (RFC 9110, section 7.6.1). HAProxy removes only its
/// first option.
const DIRECT_PROBE: &str = "keep-alive, x-kvnode-direct";
/// These reveal a proxy that passes it on all the same, as some configurations for WebSockets do.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

/// Whether an HTTP/1 client has asked if it reaches this node without an HTTP proxy, and does.
pub(crate) fn is_direct(request: &HeaderMap) -> bool {
    request.get(CONNECTION).is_some_and(|options| options == DIRECT_PROBE) && !names_proxy(request)
}

/// The same for a client of HTTP/2, which has no header that a proxy must remove. It names its own address
/// instead.
pub(crate) fn is_direct_from(peer: SocketAddr, request: &HeaderMap) -> bool {
    let plain = |address: SocketAddr| (address.ip().to_canonical(), address.port());
    let named = request.get(&DIRECT).and_then(|address| address.to_str().ok()?.parse().ok());
    named.map(plain) == Some(plain(peer)) && !names_proxy(request)
}

fn names_proxy(request: &HeaderMap) -> bool {
    PROXY_HEADERS.iter().any(|name| request.contains_key(*name))
}

pub(crate) fn mark_direct(response: &mut HeaderMap) {
    response.insert(&DIRECT, HeaderValue::from_static("true"));
}

pub(crate) fn has_ticket(request: &HeaderMap) -> bool {
    request.contains_key(&TICKET)
}

/// The id and the point of a request's ticket.
pub(crate) fn ticket(request: &HeaderMap) -> Result<(u128, CommitPoint), ApiError> {
    let decoded = || {
        let bytes = MetadataMap::from_headers(request.clone()).get_bin(TICKET_HEADER)?.to_bytes().ok()?;
        let (id, point) = bytes.split_first_chunk::<16>()?;
        Some((u128::from_be_bytes(*id), decode_point(point)?))
    };
    decoded().ok_or_else(|| {
        let report = Diagnostic::new(
            errors::REQUEST_MALFORMED,
            "the ticket is malformed; nothing was applied",
            format!("the header {TICKET_HEADER} does not have an id and a point"),
            "send 16 random bytes and the point of Transactions.Point, together in base64",
        );
        ApiError::from(report)
    })
}

pub(crate) fn mark_ticket_used(response: &mut HeaderMap) {
    response.insert(&TICKET_USED, HeaderValue::from_static("true"));
}
