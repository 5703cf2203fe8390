//! Runs the *transport*, which does the IO of the links to peers, on a thread of its own. That thread serves
//! no client, so no client's load delays it.
//!
//! The event loop *stages* its messages one by one, and a *flush* passes them to the thread as a batch. The
//! channels have no bounds. Instead, `Peers::from_core` and `Peers::to_core` count the bytes in each
//! direction, and a receiver is *behind* while its count is high.
//!
//! Invariants:
//! 1. Messages and changes of the ring id take effect in the order in which the core issued them. Inputs
//!    reach the core in the order in which the transport produced them.
//! 2. A flush wakes the thread at most once.
//! 3. While the thread is behind, the event loop starts no iteration. While the loop is behind, no peer
//!    socket is read.

use super::{PeerInput, PeerInputHandler, Peers, Transport, serve_peers};
use crate::task;
use messages::link::size::size_estimate;
use messages::{Message, Trace};
use ring::{NodeRef, RingId};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

/// The messages of one flush.
#[derive(Default)]
struct OutboundBatch {
    messages: Vec<(NodeRef, Message, Option<Trace>)>,
    memory_bytes: usize,
}

enum TransportCommand {
    Send(OutboundBatch),
    SetRing(Option<RingId>),
}

/// The event loop's end of the transport's thread, which ends when this is dropped.
pub(crate) struct PeerThread {
    peers: Arc<Peers>,
    staged: OutboundBatch,
    commands: mpsc::UnboundedSender<TransportCommand>,
}

impl PeerThread {
    /// Moves the listener to a new thread. `on_input` is called on the current one.
    pub(crate) fn start(
        listener: TcpListener,
        peers: Arc<Peers>,
        on_input: PeerInputHandler,
    ) -> io::Result<(PeerThread, JoinHandle<()>)> {
        let (commands, command_queue) = mpsc::unbounded_channel();
        let (inputs, input_queue) = mpsc::unbounded_channel();
        // A tokio listener is tied to the runtime that created it.
        let (listener, shared) = (listener.into_std()?, Arc::clone(&peers));
        let handle = task::spawn_thread("kvnode-peers".to_owned(), move || {
            Ok(run(TcpListener::from_std(listener)?, shared, command_queue, inputs))
        })?;
        task::spawn_local(forward_inputs(input_queue, Arc::clone(&peers), on_input));
        Ok((PeerThread { peers, staged: OutboundBatch::default(), commands }, handle))
    }

    fn stage(&mut self, to: NodeRef, message: Message, trace: Option<Trace>) {
        if self.staged.messages.is_empty() {
            // The batch counts as one waiting message, so that a node that stops waits for it too.
            self.peers.replace_waiting(0, 1);
        }
        self.staged.memory_bytes += size_of::<Message>() + size_estimate(&message);
        self.staged.messages.push((to, message, trace));
    }

    fn flush(&mut self) {
        if !self.staged.messages.is_empty() {
            let next =
                OutboundBatch { messages: Vec::with_capacity(self.staged.messages.len()), memory_bytes: 0 };
            self.peers.from_core.add(self.staged.memory_bytes);
            // This fails only while the node stops.
            _ = self.commands.send(TransportCommand::Send(core::mem::replace(&mut self.staged, next)));
        }
    }
}

/// The event loop's access to the [`Transport`], on whichever thread that runs.
pub(crate) enum TransportHandle {
    Direct(Transport),
    Threaded(PeerThread),
}

impl TransportHandle {
    #[inline]
    pub(crate) fn stage(&mut self, to: NodeRef, message: Message, trace: Option<Trace>) {
        match self {
            TransportHandle::Direct(transport) => transport.stage_traced(to, message, trace),
            TransportHandle::Threaded(thread) => thread.stage(to, message, trace),
        }
    }

    pub(crate) fn has_staged(&self) -> bool {
        match self {
            TransportHandle::Direct(transport) => transport.has_staged(),
            TransportHandle::Threaded(thread) => !thread.staged.messages.is_empty(),
        }
    }

    pub(crate) fn flush(&mut self) {
        match self {
            TransportHandle::Direct(transport) => transport.flush(),
            TransportHandle::Threaded(thread) => thread.flush(),
        }
    }

    pub(crate) fn set_ring(&mut self, ring: Option<RingId>) {
        match self {
            TransportHandle::Direct(transport) => transport.set_ring(ring),
            TransportHandle::Threaded(thread) => {
                thread.flush();
                _ = thread.commands.send(TransportCommand::SetRing(ring));
            }
        }
    }
}

fn input_bytes(input: &PeerInput) -> usize {
    if let PeerInput::Messages { messages, frame_bytes, .. } = input {
        frame_bytes + messages.capacity() * size_of::<Message>()
    } else {
        size_of::<PeerInput>()
    }
}

/// The thread's main function. It accepts peers and sends the loop's messages, until the loop's end is
/// dropped.
async fn run(
    listener: TcpListener,
    peers: Arc<Peers>,
    mut commands: mpsc::UnboundedReceiver<TransportCommand>,
    inputs: mpsc::UnboundedSender<PeerInput>,
) {
    let shared = Arc::clone(&peers);
    let on_input: PeerInputHandler = Rc::new(move |input| {
        shared.to_core.add(input_bytes(&input));
        _ = inputs.send(input);
    });
    task::spawn_local(serve_peers(listener, Arc::clone(&peers), Rc::clone(&on_input)));
    let (mut transport, mut arrived) = (Transport::new(Arc::clone(&peers), on_input), Vec::new());
    while receive_all(&mut commands, &mut arrived).await {
        for command in arrived.drain(..) {
            match command {
                TransportCommand::Send(OutboundBatch { messages, memory_bytes }) => {
                    messages
                        .into_iter()
                        .for_each(|(to, message, trace)| transport.stage_traced(to, message, trace));
                    // The links now count these messages, so the batch no longer counts as one.
                    peers.replace_waiting(1, 0);
                    peers.from_core.release(memory_bytes);
                }
                TransportCommand::SetRing(ring) => transport.set_ring(ring),
            }
        }
        transport.flush();
    }
}

async fn forward_inputs(
    mut inputs: mpsc::UnboundedReceiver<PeerInput>,
    peers: Arc<Peers>,
    on_input: PeerInputHandler,
) {
    let mut arrived = Vec::new();
    while receive_all(&mut inputs, &mut arrived).await {
        let bytes = arrived.iter().map(input_bytes).sum();
        arrived.drain(..).for_each(&*on_input);
        peers.to_core.release(bytes);
    }
}

/// Takes all that is queued, after the thread's other tasks have had their turn. Returns false once the
/// channel is closed.
async fn receive_all<T>(queue: &mut mpsc::UnboundedReceiver<T>, arrived: &mut Vec<T>) -> bool {
    if !queue.is_empty() {
        tokio::task::yield_now().await;
    }
    queue.recv_many(arrived, usize::MAX).await > 0
}

#[cfg(test)]
mod tests {
    use super::super::PeerOptions;
    use super::*;
    use core::time::Duration;
    use futures_util::FutureExt;
    use messages::message::PartitionOp;
    use ring::{NodeId, PartitionId};
    use store::Key;
    use tokio::time::timeout;

    async fn start(id: u64, on_input: PeerInputHandler) -> (PeerThread, JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let me = NodeRef { id: NodeId(id), addr: listener.local_addr().expect("an address") };
        let patience = Duration::from_mins(1);
        let options = PeerOptions {
            unacknowledged_max: patience,
            operation_deadline: patience,
            ..PeerOptions::default()
        };
        PeerThread::start(listener, Peers::new(me, options), on_input).expect("a thread")
    }

    #[test]
    fn a_stalled_core_stops_the_reading_and_then_gets_all_messages_in_order() {
        const COUNT: u64 = 4000;
        task::local_runtime().expect("a runtime").block_on(async {
            let (sender, mut inputs) = mpsc::unbounded_channel();
            let (mut a, a_thread) = start(1, Rc::new(drop)).await;
            let (b, b_thread) = start(2, Rc::new(move |input| drop(sender.send(input)))).await;
            let key = Key::new(&[7; 10_000]);
            let message = |operation| Message::Attempt {
                partition: PartitionId(1),
                operation,
                attempt: 1,
                waits_for_locks: false,
                promise_count: 0,
                op: PartitionOp::Read(key.clone()),
            };
            (0..COUNT).for_each(|number| a.stage(b.peers.me, message(number), None));
            assert_eq!(a.peers.waiting(), 1);
            a.flush();
            let began = std::time::Instant::now();
            while b.peers.to_core.wait_for_room().now_or_never().is_some() {
                assert!(began.elapsed() < Duration::from_secs(30), "the sockets need no event loop");
                std::thread::sleep(Duration::from_millis(10));
            }
            std::thread::sleep(Duration::from_millis(500));
            assert!(a.peers.waiting() > 1000, "{} messages are unsent", a.peers.waiting());

            let mut expected = (0..COUNT).map(message).peekable();
            while expected.peek().is_some() {
                let input = timeout(Duration::from_secs(30), inputs.recv()).await.expect("an input in time");
                if let Some(PeerInput::Messages { messages, .. }) = input {
                    assert!(messages.into_iter().all(|message| Some(message) == expected.next()));
                }
            }
            assert!(a.peers.flushed(Duration::from_secs(30)).await);
            drop((a, b));
            assert!(a_thread.join().is_ok() && b_thread.join().is_ok());
        });
    }
}
