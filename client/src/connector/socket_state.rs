//! The two facts about a connection that a stream of calls needs, and that the HTTP/2 library does not tell:
//! the socket's local address, by which the node detects a proxy, and the arrival of a GOAWAY frame, by which
//! the server asks the client to leave the connection.

use http::HeaderValue;
use parking_lot::Mutex;
use std::net::SocketAddr;
use tokio::sync::watch;

/// A frame begins with its length in three bytes, its type, its flags and its stream (RFC 9113, section 4.1).
const FRAME_HEAD_BYTES: usize = 9;
const GOAWAY: u8 = 7;

/// Shared by the successive sockets of one channel.
#[derive(Debug, Default)]
pub(crate) struct SocketState {
    local_address: Mutex<Option<HeaderValue>>,
    goaways: watch::Sender<()>,
}

impl SocketState {
    /// The client's own end of the latest socket.
    pub(crate) fn local_address(&self) -> Option<HeaderValue> {
        self.local_address.lock().clone()
    }

    pub(super) fn set_local_address(&self, address: SocketAddr) {
        *self.local_address.lock() = address.to_string().parse().ok();
    }

    /// Changes with each later GOAWAY.
    pub(crate) fn goaways(&self) -> watch::Receiver<()> {
        self.goaways.subscribe()
    }
}

/// Follows the boundaries of the frames that one socket receives.
#[derive(Debug, Default)]
pub(super) struct FrameReader {
    head: [u8; FRAME_HEAD_BYTES],
    /// How much of `head` has arrived.
    head_bytes: usize,
    /// How much of the last frame is still to come.
    payload_bytes: usize,
}

impl FrameReader {
    /// Takes the next bytes, and reports each GOAWAY in them to `state`.
    pub(super) fn read(&mut self, mut data: &[u8], state: &SocketState) {
        while !data.is_empty() {
            let skipped = self.payload_bytes.min(data.len());
            self.payload_bytes -= skipped;
            let rest = &data[skipped..];
            let (part, rest) = rest.split_at(rest.len().min(FRAME_HEAD_BYTES - self.head_bytes));
            self.head[self.head_bytes..][..part.len()].copy_from_slice(part);
            (self.head_bytes, data) = (self.head_bytes + part.len(), rest);
            if self.head_bytes == FRAME_HEAD_BYTES {
                let [high, middle, low, kind, ..] = self.head;
                self.head_bytes = 0;
                self.payload_bytes = usize::from(high) << 16 | usize::from(u16::from_be_bytes([middle, low]));
                if kind == GOAWAY {
                    state.goaways.send_replace(());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_head_of_a_frame_is_a_goaway_wherever_the_bytes_are_split() {
        let others =
            [&[0, 1, 4, 0, 0, 0, 0, 0, 1][..], &[GOAWAY; 260], &[0, 0, 0, 4, 1, 0, 0, 0, 0]].concat();
        let all = [&others[..], &[0, 0, 8, GOAWAY, 0, 0, 0, 0, 0], &[0; 8]].concat();
        for read_bytes in 1..=all.len() {
            for (bytes, has_goaway) in [(&others, false), (&all, true)] {
                let (mut reader, state) = (FrameReader::default(), SocketState::default());
                let goaways = state.goaways();
                bytes.chunks(read_bytes).for_each(|data| reader.read(data, &state));
                assert_eq!(goaways.has_changed().unwrap(), has_goaway, "{read_bytes}");
            }
        }
    }
}
