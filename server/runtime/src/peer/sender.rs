//! The sending side of an established connection: moves messages from its send queue to its socket while the
//! socket has room. The queue sorts messages into classes, and decides which class goes next
//! (`messages::link`).
//!
//! While nothing waits, small messages are encoded straight into the write buffer. Large or compressed ones
//! are encoded on another thread, and the other classes keep the socket busy meanwhile.

use super::Peers;
use super::checksum;
use super::connect::PeerConnection;
use super::fragment::FragmentHeader;
use super::frame::{FrameBuffer, HEAD_BYTES};
use super::frame_budget::FramePermit;
use super::padding::Padding;
use super::unsent_limit::UnsentLimit;
use super::writer::Writer;
use crate::budget::Grant;
use crate::offload;
use bytes::{Buf, Bytes};
use core::time::Duration;
use messages::compat::Protocol;
use messages::link::queue::{MessageBatch, QueueLimits, SendQueue};
use messages::link::size::size_estimate;
use messages::link::{Class, LinkReport, PerClass};
use messages::{Message, Trace};
use ring::{NodeId, NodeRef, Time};
use std::io;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tracing::debug;

/// The core gets a report at least this often while anything is sent.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Snapshots are compressed for this long after the socket was full, because the link is then slower than
/// this node.
const COMPRESSES_FOR: Duration = Duration::from_secs(2);
/// Bytes written before other tasks get their turn.
const WRITTEN_AT_ONCE_BYTES_MAX: usize = 1 << 20;

/// What a queued message has beside its content.
#[derive(Debug)]
pub(super) struct Attachment {
    pub(super) trace: Option<Trace>,
    /// The memory of a message that is relayed for another node. This node's own messages need no grant,
    /// because they share their values with its logs.
    pub(super) _grant: Option<Grant>,
}

/// A batch that has to be encoded as a frame of its own.
#[derive(Debug)]
pub(super) struct EncodeJob {
    class: Class,
    batch: MessageBatch<Attachment>,
    peer: NodeRef,
    has_checksums: bool,
    compresses: bool,
}

/// The unwritten rest of such a frame.
#[derive(Debug)]
pub(super) struct EncodedFrame {
    class: Class,
    header: FragmentHeader,
    bytes: Bytes,
    _permit: Option<FramePermit>,
}

impl EncodeJob {
    fn is_large(&self) -> bool {
        Class::by_size(self.batch.wire_bytes) == Class::Large
    }

    /// Waits for memory, and encodes on another thread.
    pub(super) async fn run(self, peers: Arc<Peers>) -> EncodedFrame {
        let permit =
            if self.is_large() { Some(peers.outbound.acquire(self.batch.wire_bytes).await) } else { None };
        let account = peers.outbound.account.clone();
        offload::convert(&account, &Handle::current(), move || self.encode(&peers, permit)).await
    }

    fn encode(self, peers: &Peers, _permit: Option<FramePermit>) -> EncodedFrame {
        let (class, mut frames) = (self.class, FrameBuffer::new(self.batch.wire_bytes, self.has_checksums));
        for (message, attachment) in &self.batch.messages {
            peers.forwarded.record(message);
            frames.put(message, attachment.trace, peers, self.peer);
        }
        let frame = frames.into_first_frame();
        let (header, bytes) =
            FragmentHeader::pack(class, self.batch.lane, frame.slice(HEAD_BYTES..), self.compresses);
        EncodedFrame { class, header, bytes, _permit }
    }
}

/// How far a class is with the one frame of its own that it may have at a time.
#[derive(Debug, Default)]
enum ClassState {
    #[default]
    Idle,
    Encoding,
    Writing(EncodedFrame),
}

/// An established connection with its unwritten messages.
#[derive(Debug)]
pub(super) struct Sender {
    pub(super) peer: NodeRef,
    protocol: Protocol,
    pub(super) writer: Writer,
    queue: SendQueue<Attachment>,
    classes: PerClass<ClassState>,
    /// For the link's task, which returns each result to [`Sender::on_encoded`].
    pub(super) jobs: Vec<EncodeJob>,
    /// The write buffer.
    frames: FrameBuffer,
    /// How many unsent bytes the socket may hold. It adapts to the link's speed, and sets the fragments'
    /// size.
    unsent_limit: UnsentLimit,
    /// Whether the socket has not taken all of the last write. The rest is in `frames`, or in the TLS
    /// session.
    is_full: bool,
    /// When the socket last became full.
    full_at: Instant,
    opened_at: Instant,
    pub(super) written_at: Instant,
    /// Now and then pads a write to a full packet, to detect a path that drops such packets.
    padding: Padding,
    /// The bytes written since the last report, which tells the core the link's backlog and progress.
    unreported_bytes: usize,
    reported_at: Instant,
    pub(super) is_report_due: bool,
}

impl Sender {
    pub(super) fn new(connection: PeerConnection, limits: QueueLimits) -> Sender {
        let has_checksums = checksum::is_used(&connection.stream);
        let (writer, now) = (Writer::new(connection.stream), Instant::now());
        writer.limit_unsent(UnsentLimit::INITIAL.bytes());
        Sender {
            peer: connection.peer,
            protocol: Protocol::from_number(connection.protocol),
            writer,
            queue: SendQueue::new(limits),
            classes: PerClass::default(),
            jobs: Vec::new(),
            frames: FrameBuffer::new(0, has_checksums),
            unsent_limit: UnsentLimit::INITIAL,
            is_full: false,
            full_at: now,
            opened_at: now,
            written_at: now,
            padding: Padding::new(connection.packet_bytes, now),
            unreported_bytes: 0,
            reported_at: now,
            is_report_due: true,
        }
    }

    /// The number of unwritten messages. The write buffer counts as one.
    pub(super) fn waiting(&self) -> usize {
        self.queue.len() + usize::from(self.is_full || !self.frames.is_empty())
    }

    /// Whether [`Sender::write`] has more to do once the socket has room.
    pub(super) fn wants_write(&self) -> bool {
        self.is_full || self.next_class().is_some()
    }

    /// Whether a message for this id belongs on this connection.
    pub(super) fn reaches(&self, id: NodeId) -> bool {
        id == self.peer.id || id == NodeId::ANY
    }

    /// Encodes a message into the write buffer if it need not queue, and returns whether it did.
    #[inline]
    pub(super) fn try_bypass(&mut self, message: &Message, trace: Option<Trace>, peers: &Peers) -> bool {
        let bypasses = !self.is_full
            && self.frames.len() < self.unsent_limit.bytes()
            && self.protocol.carries(message)
            && self.queue.is_empty()
            && self.queue.may_bypass(message, size_estimate(message));
        if bypasses {
            self.frames.put(message, trace, peers, self.peer);
        }
        bypasses
    }

    /// Queues a message, or drops it if the peer's protocol does not have it.
    pub(super) fn push(&mut self, mut message: Message, wire_bytes: usize, attachment: Attachment) {
        if !message.adapt_to(self.protocol) {
            return;
        }
        self.is_report_due = true;
        if !self.queue.push(self.time(Instant::now()), message, wire_bytes, attachment) {
            debug!(peer = %self.peer, "dropped a message: the send queue is full, or has it already");
        }
    }

    pub(super) fn on_encoded(&mut self, frame: EncodedFrame) {
        let index = frame.class.index();
        self.classes[index] = ClassState::Writing(frame);
    }

    /// Writes as much as the socket takes. Never blocks.
    pub(super) fn write(&mut self, peers: &Peers) -> io::Result<()> {
        let (now, was_full, mut written_bytes) = (Instant::now(), self.is_full, 0);
        while written_bytes < WRITTEN_AT_ONCE_BYTES_MAX {
            if !self.is_full {
                self.fill(now, peers);
                if self.frames.is_empty() {
                    break;
                }
                if let Some(packet_bytes) = self.padding.on_write(now, self.frames.len()) {
                    self.frames.pad_to_packet(packet_bytes);
                }
            }
            let bytes = self.frames.finish();
            let taken = self.writer.try_write(bytes)?;
            bytes.advance(taken);
            written_bytes += taken;
            self.is_full = !bytes.is_empty() || self.writer.has_unsent();
            if self.is_full {
                break;
            }
            self.frames.clear();
        }
        if written_bytes > 0 {
            let limit = self.unsent_limit.adapted(written_bytes, was_full.then(|| now - self.full_at));
            if core::mem::replace(&mut self.unsent_limit, limit) != limit {
                self.writer.limit_unsent(limit.bytes());
            }
            self.written_at = now;
            self.unreported_bytes += written_bytes;
            self.is_report_due |= now - self.reported_at >= REPORT_INTERVAL;
        }
        // A socket that was full and has taken nothing keeps the time at which it became full.
        if self.is_full && (written_bytes > 0 || !was_full) {
            self.full_at = now;
        }
        Ok(())
    }

    /// The report for the core, if one is due.
    pub(super) fn take_report(&mut self) -> Option<LinkReport> {
        core::mem::take(&mut self.is_report_due).then(|| {
            self.reported_at = Instant::now();
            self.queue.report(core::mem::take(&mut self.unreported_bytes))
        })
    }

    /// The time on the queue's clock, which starts with the connection.
    fn time(&self, now: Instant) -> Time {
        Time(0) + (now - self.opened_at)
    }

    fn next_class(&self) -> Option<Class> {
        self.queue.next_class(|class| !matches!(self.classes[class.index()], ClassState::Encoding))
    }

    /// Moves about one fragment from the queue into the write buffer.
    fn fill(&mut self, now: Instant, peers: &Peers) {
        let fragment_bytes = self.unsent_limit.fragment_bytes();
        while !self.queue.is_empty()
            && self.frames.len() < fragment_bytes
            && let Some(class) = self.next_class()
        {
            self.is_report_due = true;
            let ClassState::Writing(frame) = &mut self.classes[class.index()] else {
                self.begin_batch(now, class, peers);
                continue;
            };
            let part = frame.bytes.split_to(fragment_bytes.min(frame.bytes.len()));
            let (buffer, left_bytes) = (self.frames.finish(), frame.bytes.len());
            frame.header.put(buffer, part.len());
            buffer.extend_from_slice(&part);
            if left_bytes == 0 {
                self.classes[class.index()] = ClassState::Idle;
            }
            self.queue.advance(self.time(now), class, part.len(), left_bytes);
        }
    }

    /// Takes the next batch of a class from the queue. Control and small messages go straight into the write
    /// buffer, and so does an uncompressed batch of at most half the unsent limit. Any other batch becomes a
    /// frame that is written in fragments.
    fn begin_batch(&mut self, now: Instant, class: Class, peers: &Peers) {
        let batch =
            self.queue.begin(self.time(now), class).expect("an idle class has a turn only if it has a batch");
        let compresses = class == Class::Snapshot && now - self.full_at < COMPRESSES_FOR;
        if class <= Class::Small || batch.wire_bytes <= self.unsent_limit.bytes() / 2 && !compresses {
            let before = self.frames.len();
            batch
                .messages
                .iter()
                .for_each(|(message, a)| self.frames.put(message, a.trace, peers, self.peer));
            return self.queue.advance(self.time(now), class, self.frames.len() - before, 0);
        }
        let has_checksums = self.frames.has_checksums;
        let job = EncodeJob { class, batch, peer: self.peer, has_checksums, compresses };
        // Compressing or encoding a large batch here would stall the core. Other batches are encoded here,
        // because a thread switch for each snapshot chunk would leave a fast link idle.
        if compresses || job.is_large() {
            self.classes[class.index()] = ClassState::Encoding;
            self.jobs.push(job);
        } else {
            self.on_encoded(job.encode(peers, None));
        }
    }
}
