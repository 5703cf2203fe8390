//! The threads on which client connections are served: IO threads, or the event loop's own if there are none.
//!
//! An IO thread does everything for its connections but the core's work: TLS, HTTP, decoding, permission
//! checks, encoding and sending watch events. A connection stays on its thread.
//!
//! It sends its requests to the event loop in batches, and gets batches of replies back. Its *backlog* is the
//! bytes of the replies that it has not handled yet. While that is large, its further requests wait.

use super::io_loop::{IoLoop, ReplyBatch, ReplySender, RequestBatch};
use super::waiter::ReplyHandler;
use super::{AdmissionTicket, Clock, CoreHandle, EventLoop};
use crate::in_transit::InTransit;
use crate::task;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tracing::debug;

/// Connections that an IO thread has been given and has not begun to serve. Further ones stay in the listen
/// backlog.
const ARRIVALS_MAX: usize = 16;

/// Starts to serve a connection on the current thread.
type Arrival = Box<dyn FnOnce(CoreHandle) + Send>;

struct IoThread {
    arrivals: mpsc::Sender<Arrival>,
    /// Has one more clone for each of the thread's connections.
    connections: Arc<()>,
}

/// Assigns client connections to threads. It is used on the event loop's thread, where the listeners are.
#[derive(Clone)]
pub struct ClientThreads {
    event_loop: EventLoop,
    io_threads: Rc<[IoThread]>,
}

impl ClientThreads {
    /// Starts `count` IO threads. Each is added to `handles`, and ends when the event loop abandons its
    /// requests or is dropped.
    pub(super) fn start(
        event_loop: &EventLoop,
        count: usize,
        handles: &mut Vec<JoinHandle<()>>,
    ) -> io::Result<ClientThreads> {
        let mut io_threads = Vec::new();
        for index in 0..count {
            let (arrivals, arrived) = mpsc::channel(ARRIVALS_MAX);
            let (reply_sender, replies) = mpsc::unbounded_channel();
            let (requests, batches) = mpsc::unbounded_channel();
            let (clock, backlog) = (event_loop.0.clock.source(), Arc::<InTransit>::default());
            let own_backlog = Arc::clone(&backlog);
            let prepare = move || Ok(run(clock, arrived, requests, replies, own_backlog));
            handles.push(task::spawn_thread(format!("kvnode-io-{index}"), prepare)?);
            event_loop.0.io_threads.borrow_mut().push(ReplySender::new(reply_sender, Arc::clone(&backlog)));
            task::spawn_local(forward_batches(index, batches, backlog, event_loop.clone()));
            io_threads.push(IoThread { arrivals, connections: Arc::default() });
        }
        Ok(ClientThreads { event_loop: event_loop.clone(), io_threads: io_threads.into() })
    }

    /// Runs `serve` on the thread that has the fewest connections. Waits only if that thread is behind.
    pub async fn assign<F: Future<Output = ()> + 'static>(
        &self,
        socket: TcpStream,
        serve: impl FnOnce(TcpStream, CoreHandle) -> F + Send + 'static,
    ) {
        let Some(thread) = self.io_threads.iter().min_by_key(|thread| Arc::strong_count(&thread.connections))
        else {
            task::spawn_local(serve(socket, CoreHandle::direct(self.event_loop.clone())));
            return;
        };
        // A tokio socket is tied to the runtime that created it.
        let (socket, counted) = (socket.into_std(), Arc::clone(&thread.connections));
        let arrival = move |core| match socket.and_then(TcpStream::from_std) {
            Ok(socket) => {
                let connection = Box::pin(serve(socket, core));
                task::spawn_local(async move {
                    connection.await;
                    drop(counted);
                });
            }
            Err(error) => debug!(%error, "cannot move a client connection to an IO thread"),
        };
        // This fails only while the node stops.
        let _ = thread.arrivals.send(Box::new(arrival)).await;
    }
}

/// Passes an IO thread's requests to the core, on the event loop's thread. Each iteration of the loop admits
/// only a limited number of requests. Threads that have more take turns, in which `ticket` keeps this one's
/// place.
async fn forward_batches(
    thread: usize,
    mut batches: mpsc::UnboundedReceiver<RequestBatch>,
    backlog: Arc<InTransit>,
    event_loop: EventLoop,
) {
    let (core, mut ticket) = (CoreHandle::direct(event_loop.clone()), AdmissionTicket::default());
    while let Some(RequestBatch { requests, permit }) = batches.recv().await {
        for (callback, submission) in requests {
            backlog.wait_for_room().await;
            core.wait_for_admission(&mut ticket).await;
            // `submit` uses the cached time, which this refreshes.
            core.now();
            event_loop.submit(submission, ReplyHandler::IoThread(thread, callback));
        }
        // This lets the IO thread send a further batch.
        drop(permit);
    }
}

/// The main function of an IO thread. It serves the connections that arrive, until the event loop's replies
/// end.
async fn run(
    clock: Clock,
    mut arrived: mpsc::Receiver<Arrival>,
    requests: mpsc::UnboundedSender<RequestBatch>,
    replies: mpsc::UnboundedReceiver<ReplyBatch>,
    backlog: Arc<InTransit>,
) {
    let io_loop = Rc::new(IoLoop::new(clock));
    let (sending, delivering) = (Rc::clone(&io_loop), Rc::clone(&io_loop));
    let core = CoreHandle::batched(Rc::clone(&io_loop));
    task::spawn_local(async move { sending.send_requests(requests).await });
    task::spawn_local(async move {
        while let Some(arrival) = arrived.recv().await {
            arrival(core.clone());
        }
    });
    // It fails only on a panic, which has already been reported.
    let _ = task::spawn_local(async move { delivering.deliver_replies(replies, &backlog).await }).await;
    io_loop.abandon_requests();
}
