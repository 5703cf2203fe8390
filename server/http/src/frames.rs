//! The little HTTP/2 framing that is needed before the `h2` crate sees the bytes of a connection: to tell
//! whether a client has begun a request, and to limit how many frames `h2` reads at once (`inbound`).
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

/// The type of the frame with which a request begins.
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

/// Follows the frame boundaries in what a client sends, from its preface on.
#[derive(Debug)]
pub(super) struct FrameScanner {
    /// A frame's header can arrive in pieces. The first `header_bytes` of it have been seen.
    header: [u8; HEADER_BYTES],
    header_bytes: usize,
    /// What is still to come of the current payload, or at first of the preface.
    skip_bytes: usize,
}

impl FrameScanner {
    pub(super) fn new() -> FrameScanner {
        FrameScanner { header: [0; HEADER_BYTES], header_bytes: 0, skip_bytes: PREFACE.len() }
    }

    /// Consumes `bytes` up to the first frame that `admit` refuses, and returns their number. `admit` is
    /// called at the first byte of each frame, and is told whether that frame is HEADERS. The type is a
    /// header's fourth byte, so a frame counts as another one if `bytes` ends before that byte.
    pub(super) fn advance(&mut self, bytes: &[u8], mut admit: impl FnMut(bool) -> bool) -> usize {
        let mut at = 0;
        loop {
            let skipped = self.skip_bytes.min(bytes.len() - at);
            self.skip_bytes -= skipped;
            at += skipped;
            let rest = &bytes[at..];
            if rest.is_empty() || self.header_bytes == 0 && !admit(rest.get(3) == Some(&HEADERS)) {
                return at;
            }
            let copied = rest.len().min(HEADER_BYTES - self.header_bytes);
            self.header[self.header_bytes..][..copied].copy_from_slice(&rest[..copied]);
            self.header_bytes += copied;
            at += copied;
            if let Some(header) = FrameHeader::parse(&self.header[..self.header_bytes]) {
                (self.header_bytes, self.skip_bytes) = (0, header.payload_bytes);
            }
        }
    }
}

/// Whether the first bytes of a connection include the start of a request.
pub(super) fn has_request(bytes: &[u8]) -> bool {
    FrameScanner::new().advance(bytes, |is_headers| !is_headers) < bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scanner_stops_before_a_refused_frame_wherever_the_input_is_split() {
        let frame = |length: u8| [&[0, 0, length, 0, 0, 0, 0, 0, 1][..], &vec![1; length.into()]].concat();
        let admitted = [PREFACE.to_vec(), frame(3), frame(0), frame(20)].concat();
        let input = [admitted.clone(), frame(1)].concat();
        for chunk_bytes in 1..=input.len() {
            let (mut scanner, mut frames) = (FrameScanner::new(), 0);
            let mut admit = |_| {
                frames += 1;
                frames <= 3
            };
            let consumed: usize = input.chunks(chunk_bytes).map(|c| scanner.advance(c, &mut admit)).sum();
            assert_eq!(consumed, admitted.len(), "{chunk_bytes}");
        }
    }
}
