//! The little HTTP/2 framing that is needed before `h2` sees the bytes of a connection.
//!
//! Source: RFC 9113, sections 3.4 and 4.1.

/// What a client sends first.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(super) const HEADER_BYTES: usize = 9;
/// The default of `SETTINGS_MAX_FRAME_SIZE`, which the node does not raise.
pub(super) const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// GOAWAY without an error, which says that no stream was processed.
pub(super) const GOAWAY_UNPROCESSED: &[u8] = &[0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
/// GOAWAY without an error, which announces the end of the connection and excludes no stream yet.
pub(super) const GOAWAY_NOTICE: &[u8] = &[0, 0, 8, 7, 0, 0, 0, 0, 0, 0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0];

const HEADERS: u8 = 1;

/// The fixed header of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameHeader {
    pub(super) payload_bytes: usize,
    pub(super) is_headers: bool,
    pub(super) flags: u8,
}

impl FrameHeader {
    /// The header at the start of `bytes`, if it is complete.
    pub(super) fn parse(bytes: &[u8]) -> Option<FrameHeader> {
        let &[a, b, c, kind, flags, ..] = bytes.first_chunk::<HEADER_BYTES>()?;
        let payload_bytes = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
        Some(FrameHeader { payload_bytes, is_headers: kind == HEADERS, flags })
    }

    pub(super) fn frame_bytes(self) -> usize {
        HEADER_BYTES + self.payload_bytes
    }
}

/// Whether the first bytes of a connection include the start of a request.
pub(super) fn has_request(bytes: &[u8]) -> bool {
    let mut at = PREFACE.len();
    while let Some(header) = bytes.get(at..).and_then(FrameHeader::parse) {
        if header.is_headers {
            return true;
        }
        at += header.frame_bytes();
    }
    false
}
