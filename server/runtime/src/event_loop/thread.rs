//! Starts the event loop's thread and its listeners.

use super::{AdmissionTicket, ClientThreads, Clock, CoreHandle, EventLoop};
use crate::handle::QueuedRequest;
use crate::peer::{PeerThread, Peers, TransportHandle, serve_peers};
use crate::task;
use crate::wal::WalPort;
use core::fmt;
use dht::Core;
use messages::Event;
use platform::Alarm;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use telemetry::recent::RecentActivity;
use telemetry::traces::Tracer;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Runs on the loop's thread before the first iteration, and spawns the tasks that accept clients.
pub type ClientListener = Box<dyn FnOnce(ClientThreads) -> io::Result<()> + Send>;

/// Everything needed to start an event loop.
pub struct LoopSetup {
    /// The core, created with the time of `clock`.
    pub core: Box<dyn Core + Send>,
    /// Its clock.
    pub clock: Clock,
    /// State shared by all peer connections.
    pub peers: Arc<Peers>,
    /// Requests from other threads.
    pub calls: mpsc::Receiver<QueuedRequest>,
    /// Where the core's events go.
    pub events: mpsc::Sender<Event>,
    /// Records spans, if tracing is enabled.
    pub tracer: Option<Tracer>,
    /// Where the loop records transactions and hot keys.
    pub recent: Arc<RecentActivity>,
    /// The WAL's writer, if the core is durable.
    pub wal: Option<WalPort>,
    /// The peer listener.
    pub overlay: Option<TcpListener>,
    /// The client listener.
    pub clients: Option<ClientListener>,
    /// The number of threads that serve client connections. With 0, the loop's thread serves them, and the
    /// peers too.
    pub io_threads: usize,
}

impl LoopSetup {
    /// A loop without listeners, a WAL or tracing, whose events are dropped.
    pub fn new(
        core: Box<dyn Core + Send>,
        clock: Clock,
        peers: Arc<Peers>,
        calls: mpsc::Receiver<QueuedRequest>,
    ) -> LoopSetup {
        let (events, recent) = (mpsc::channel(1).0, Arc::default());
        let (tracer, wal, overlay, clients) = (None, None, None, None);
        LoopSetup { core, clock, peers, calls, events, tracer, recent, wal, overlay, clients, io_threads: 0 }
    }
}

impl fmt::Debug for LoopSetup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoopSetup").field("me", &self.peers.me()).finish_non_exhaustive()
    }
}

/// A running event loop thread. It stops when this is dropped, or when all node handles are dropped.
#[derive(Debug)]
pub struct LoopThread {
    ended: oneshot::Receiver<String>,
    _stop: DropGuard,
}

impl LoopThread {
    /// Waits until the thread exits on its own, and returns the reason.
    pub async fn ended(&mut self) -> String {
        (&mut self.ended).await.unwrap_or_else(|_| "the event loop thread exited".to_owned())
    }

    /// Stops the thread and waits until its resources are released.
    pub async fn stop(self) {
        drop(self._stop);
        let _ = self.ended.await;
    }
}

/// Starts the event loop's thread. Must be called in the runtime that created the peer listener.
pub fn start(mut setup: LoopSetup) -> io::Result<LoopThread> {
    // A tokio listener is tied to the runtime that created it.
    let overlay = setup.overlay.take().map(TcpListener::into_std).transpose()?;
    let (ended_sender, ended) = oneshot::channel();
    let stop = CancellationToken::new();
    let stopped = stop.clone();
    std::thread::Builder::new().name("kvnode-loop".to_owned()).spawn(move || {
        let mut io_threads = Vec::new();
        let ended = task::local_runtime().and_then(|runtime| {
            let ended = runtime.block_on(async {
                let overlay = overlay.map(TcpListener::from_std).transpose()?;
                run_with(LoopSetup { overlay, ..setup }, stopped, &mut io_threads).await
            });
            runtime.shutdown_background();
            ended
        });
        // Waiting for the IO threads ensures that their connections are closed before the node starts over.
        // If one has panicked, that has already been reported.
        io_threads.into_iter().for_each(|thread| drop(thread.join()));
        // The receiver may have been dropped.
        let _ =
            ended_sender.send(ended.map_or_else(|e| e.to_string(), |()| "the event loop ended".to_owned()));
    })?;
    Ok(LoopThread { ended, _stop: stop.drop_guard() })
}

/// Runs a node on the current local runtime until `stopped` is cancelled or all node handles are dropped.
pub async fn run(setup: LoopSetup, stopped: CancellationToken) -> io::Result<()> {
    run_with(setup, stopped, &mut Vec::new()).await
}

/// Like [`run`], and adds the threads that it starts to `handles`.
async fn run_with(
    setup: LoopSetup,
    stopped: CancellationToken,
    handles: &mut Vec<JoinHandle<()>>,
) -> io::Result<()> {
    let LoopSetup { core, clock, peers, calls, events, tracer, recent, wal, overlay, clients, io_threads } =
        setup;
    let (batches, wal_inputs) = wal.map(|WalPort { sender, inputs }| (sender, inputs)).unzip();
    let event_loop = EventLoop::new(core, clock, &peers, events, tracer, recent, batches);
    if let Some(mut inputs) = wal_inputs {
        let receiver = event_loop.clone();
        task::spawn_local(async move {
            while let Some(input) = inputs.recv().await {
                receiver.on_wal_input(input);
            }
        });
    }
    if let Some(listener) = overlay {
        let on_input = EventLoop::peer_input_handler(Rc::downgrade(&event_loop.0));
        if io_threads == 0 {
            task::spawn_local(serve_peers(listener, peers, on_input));
        } else {
            let (thread, handle) = PeerThread::start(listener, peers, on_input)?;
            event_loop.0.state.borrow_mut().transport = TransportHandle::Threaded(thread);
            handles.push(handle);
        }
    }
    if let Some(listen) = clients {
        listen(ClientThreads::start(&event_loop, io_threads, handles)?)?;
    }
    // The core learns of a memory shortage only in an iteration, and then frees history.
    let (trimming, budget) = (event_loop.clone(), Arc::clone(event_loop.0.peers.budget()));
    task::spawn_local(async move {
        loop {
            budget.trim_wanted().await;
            trimming.schedule_iteration();
        }
    });
    // The loop and the forwarding of calls are spawned, because such tasks are woken without a system call,
    // and run after the tasks that were already ready.
    let (driver, alarm) = (event_loop.clone(), Alarm::new()?);
    task::spawn_local(async move { driver.drive(alarm).await });
    let taking = task::spawn_local(forward_calls(calls, CoreHandle::direct(event_loop.clone())));
    tokio::select! {
        () = stopped.cancelled() => {}
        // The task ends when all node handles are dropped. It fails only on a panic, which has already been
        // reported.
        _ = taking => {}
    }
    event_loop.abandon_requests();
    Ok(())
}

/// Forwards requests from other threads to the core until all senders are dropped.
async fn forward_calls(mut calls: mpsc::Receiver<QueuedRequest>, core: CoreHandle) {
    // This one task submits for many clients, so it does not queue behind single connections.
    let mut ticket = AdmissionTicket::with_priority();
    while let Some(QueuedRequest { request, account, queued_at, parent, reply }) = calls.recv().await {
        core.wait_for_admission(&mut ticket).await;
        // The only error is a timeout, and `submit` gets none below.
        let answer = move |answered| {
            if let Ok(answered) = answered {
                reply.send(answered);
            }
        };
        account.add_wait(queued_at.elapsed());
        core.submit(&account, request, parent, None, Box::new(answer));
    }
}
