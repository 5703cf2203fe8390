//! The receiving side of an established connection: reassembles and decodes frames, and passes their messages
//! to the core.
//!
//! A frame arrives in one piece, or in *fragments*, which interleave with other frames (`fragment`). A large
//! frame needs a *permit*, its share of the node's memory, and the connection is not read until it has one. A
//! large frame can take long to arrive, so the core is told of its progress and does not suspect the peer.

use super::fragment::{CHANNELS, FragmentHeader};
use super::frame_budget::FramePermit;
use super::{PeerInput, PeerInputHandler, Peers, checksum, frame};
use crate::buffer::rewind;
use crate::offload::{convert_if_large, is_large};
use bytes::{Buf, Bytes, BytesMut};
use core::time::Duration;
use messages::api::AddressReport;
use messages::link::{Lane, LinkEvent};
use proto::peer::{DecodedFrame, PeerWireError, decode_frame_with_echoes};
use ring::NodeRef;
use std::io;
use tls::MaybeTlsStream;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, warn};

const READ_BYTES_MIN: usize = 64 << 10;
/// How often activity is reported while a large message from a peer is arriving.
const ACTIVITY_INTERVAL: Duration = Duration::from_millis(100);
/// A large frame that stalls for this long is abandoned, to free its memory.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A frame of which fragments are missing.
struct PartialFrame {
    header: FragmentHeader,
    /// The fragments so far. The sender may have compressed the frame before it split it.
    packed: Vec<u8>,
    /// `None` if the frame is too small to need one.
    permit: Option<FramePermit>,
}

struct Receiver<'a> {
    sender: NodeRef,
    has_checksums: bool,
    peers: &'a Peers,
    on_input: &'a PeerInputHandler,
    /// The memory of a large frame that arrives in one piece.
    permit: Option<FramePermit>,
    /// The incomplete frame of each channel (`fragment`).
    channels: [Option<PartialFrame>; CHANNELS.len()],
    /// The messages that have arrived together.
    batch: DecodedFrame,
    batch_bytes: usize,
    /// When the core was last told of progress on this connection.
    reported_at: Instant,
}

/// Reads frames until the connection ends.
pub(super) async fn read_frames(
    mut stream: MaybeTlsStream,
    sender: NodeRef,
    peers: &Peers,
    on_input: &PeerInputHandler,
) -> io::Result<()> {
    let (channels, batch, mut buffer) = <(_, _, BytesMut)>::default();
    let mut receiver = Receiver {
        sender,
        has_checksums: checksum::is_used(&stream),
        peers,
        on_input,
        permit: None,
        channels,
        batch,
        batch_bytes: 0,
        reported_at: Instant::now(),
    };
    loop {
        let buffered_bytes = buffer.len();
        if let Err(e) = receiver.take_frames(&mut buffer).await {
            if peers.may_log(sender.addr.ip(), "unreadable") {
                warn!(peer = %sender, "peer sent a malformed frame: {e}");
            }
            return Ok(());
        }
        receiver.deliver().await;
        receiver.report_progress(&buffer);
        if buffered_bytes >= READ_BYTES_MIN {
            // More data is probably waiting. Yield, so that other connections are not starved.
            tokio::task::yield_now().await;
        }
        let size = frame::head(&buffer).map_or(0, |head| head.size_bytes);
        if receiver.permit.is_none() && is_large(size) {
            receiver.permit = Some(receiver.reserve(size).await);
        }
        rewind(&mut buffer);
        // Reserve once: a growing buffer briefly exists twice. Untouched pages use no memory.
        buffer.reserve((size + frame::HEAD_BYTES).saturating_sub(buffer.len()).max(READ_BYTES_MIN));
        let read = stream.read_buf(&mut buffer);
        let read = if receiver.holds_memory() { timeout(SILENCE_MAX, read).await? } else { read.await };
        if read? == 0 {
            return Ok(());
        }
    }
}

impl Receiver<'_> {
    fn holds_memory(&self) -> bool {
        self.permit.is_some() || self.channels.iter().flatten().any(|frame| frame.permit.is_some())
    }

    /// Handles the complete frames at the start of the buffer.
    async fn take_frames(&mut self, buffer: &mut BytesMut) -> Result<(), PeerWireError> {
        while let Some(head) = frame::head(buffer) {
            if head.size_bytes > self.peers.options.frame_bytes_max {
                return Err(PeerWireError::OutOfRange("frame length"));
            } else if buffer.len() < head.size_bytes + frame::HEAD_BYTES {
                break;
            }
            buffer.advance(frame::HEAD_BYTES);
            self.peers.traffic().frame_received(head.size_bytes + frame::HEAD_BYTES);
            let bytes = buffer.split_to(head.size_bytes).freeze();
            if head.is_fragment {
                self.on_fragment(bytes).await?;
            } else {
                self.decode(bytes, None).await?;
            }
            if is_large(head.size_bytes) {
                // The remainder would otherwise keep the whole large allocation alive.
                (self.permit, *buffer) = (None, BytesMut::from(&buffer[..]));
            }
        }
        Ok(())
    }

    /// Adds a fragment to the incomplete frame of its channel, and delivers that frame once it is complete.
    async fn on_fragment(&mut self, mut part: Bytes) -> Result<(), PeerWireError> {
        let header = FragmentHeader::take(&mut part, self.peers.options.frame_bytes_max)?;
        let mut frame = match self.channels[header.channel].take() {
            Some(frame) => frame,
            None => {
                let permit = if is_large(header.frame_bytes) {
                    Some(self.reserve(header.frame_bytes).await)
                } else {
                    None
                };
                PartialFrame { header, packed: Vec::with_capacity(header.packed_bytes), permit }
            }
        };
        if frame.header != header || frame.packed.len() + part.len() > header.packed_bytes {
            return Err(PeerWireError::OutOfRange("fragment header"));
        }
        frame.packed.extend_from_slice(&part);
        if frame.packed.len() < header.packed_bytes {
            self.channels[header.channel] = Some(frame);
            return Ok(());
        }
        // This thread keeps the last reference. A large block that another thread frees stays resident for
        // longer.
        let packed = Bytes::from(frame.packed);
        self.decode(packed.clone(), Some(header)).await?;
        drop(packed);
        if frame.permit.is_some() && header.lane() == Lane::Other {
            // Large replies use this lane, and more may be queued behind this one. Each can arrive too
            // quickly for `report_progress` to see it. Without this event, the core would report a read
            // that times out behind them as a lost quorum instead of overload.
            (self.on_input)(PeerInput::Link(self.sender, LinkEvent::Arriving(Lane::Other)));
        }
        // One read can hold many compressed frames, and only the core accounts for their messages.
        self.deliver().await;
        Ok(())
    }

    /// Adds the messages of a frame to the batch. `header` is that of its fragments, if it had any.
    async fn decode(&mut self, bytes: Bytes, header: Option<FragmentHeader>) -> Result<(), PeerWireError> {
        let size_bytes = header.map_or(bytes.len(), |header| header.frame_bytes);
        let decoded_bytes_max = self.peers.options.decoded_bytes_max;
        let has_checksum = self.has_checksums;
        // A large write that this node has forwarded may come back in the leader's `Accept`. The decoder then
        // shares that write's values instead of copying them.
        let forwarded = if is_large(size_bytes) { self.peers.forwarded.all() } else { Vec::new() };
        let decode = move || {
            let frame = if let Some(header) = header { header.unpack(bytes)? } else { bytes };
            let frame = if has_checksum { checksum::strip(frame)? } else { frame };
            decode_frame_with_echoes(frame, decoded_bytes_max, &forwarded)
        };
        let frame = convert_if_large(&self.peers.inbound.account, size_bytes, decode).await?;
        if frame.unknown > 0 && self.peers.may_log(self.sender.addr.ip(), "undecodable") {
            let (messages, fix) = (frame.unknown, "report this with the versions of both nodes");
            error!(peer = %self.sender, messages, fix, "dropped peer messages that cannot be decoded");
        }
        self.batch_bytes += size_bytes;
        let before = self.batch.messages.len();
        if before == 0 {
            self.batch = frame;
        } else {
            self.batch.ring = frame.ring;
            self.batch.traces.extend(frame.traces.into_iter().map(|(i, trace)| (before + i, trace)));
            self.batch.messages.extend(frame.messages);
        }
        Ok(())
    }

    /// Passes the batch on, and waits if the core is behind.
    async fn deliver(&mut self) {
        let frame_bytes = core::mem::take(&mut self.batch_bytes);
        let (DecodedFrame { messages, traces, ring, .. }, from) =
            (core::mem::take(&mut self.batch), self.sender);
        if let Some(ring) = ring.filter(|ring| self.peers.ring().is_some_and(|own| own != *ring)) {
            (self.on_input)(PeerInput::Address(from.addr, AddressReport::OtherRing { node: from.id, ring }));
        }
        if !messages.is_empty() {
            (self.on_input)(PeerInput::Messages { from, ring, messages, traces, frame_bytes });
            // Messages show that the peer is alive, so they postpone `report_progress`. They say nothing
            // about an incomplete frame, whose reports must go on.
            if self.channels.iter().all(Option::is_none) {
                self.reported_at = Instant::now();
            }
        }
        self.peers.to_core.wait_for_room().await;
    }

    /// Tells the core about the frames that are incomplete.
    fn report_progress(&mut self, buffer: &[u8]) {
        // A large frame that is not fragmented blocks the peer's pings, so the core is told that the peer is
        // alive.
        let is_blocking =
            buffer.len() > READ_BYTES_MIN && frame::head(buffer).is_some_and(|h| !h.is_fragment);
        if (is_blocking || self.channels.iter().any(Option::is_some))
            && self.reported_at.elapsed() > ACTIVITY_INTERVAL
        {
            self.reported_at = Instant::now();
            if is_blocking {
                (self.on_input)(PeerInput::Activity(self.sender));
            }
            for frame in self.channels.iter().flatten() {
                (self.on_input)(PeerInput::Link(self.sender, LinkEvent::Arriving(frame.header.lane())));
            }
        }
    }

    /// Waits for memory for a large frame. The sender is reported as active meanwhile, since it has started
    /// sending.
    async fn reserve(&mut self, size_bytes: usize) -> FramePermit {
        self.deliver().await;
        // The frame exists twice while it is decoded.
        let bytes = 2 * size_bytes;
        if self.holds_memory() {
            // Waiting could deadlock: the memory that this connection holds is freed only if it is read on.
            return self.peers.inbound.exceed(bytes);
        }
        let mut permit = core::pin::pin!(self.peers.inbound.acquire(bytes));
        loop {
            tokio::select! {
                permit = &mut permit => return permit,
                () = sleep(ACTIVITY_INTERVAL) => (self.on_input)(PeerInput::Activity(self.sender)),
            }
        }
    }
}
