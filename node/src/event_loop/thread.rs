//! Starts the event loop's thread and its listeners.

use super::alarm::Alarm;
use super::{Clock, Core, EventLoop, Ticket};
use crate::offload;
use crate::handle::Call;
use crate::http::Clients;
use crate::peer::{Hear, Peers, serve_peers};
use crate::task;
use crate::traces::Tracer;
use core::fmt;
use dht::Event;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Everything needed to start an event loop.
pub struct Begin {
    /// The core, created with the time of `clock`.
    pub core: Box<dyn Core + Send>,
    /// Its clock.
    pub clock: Clock,
    /// State shared by all peer connections.
    pub peers: Arc<Peers>,
    /// Requests from other threads.
    pub calls: mpsc::Receiver<Call>,
    /// Where the core's events go.
    pub events: mpsc::Sender<Event>,
    /// Records spans, if tracing is enabled.
    pub tracer: Option<Tracer>,
    /// The peer listener.
    pub overlay: Option<TcpListener>,
    /// The client listener and its server.
    pub clients: Option<(TcpListener, Clients)>,
}

impl fmt::Debug for Begin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Begin").field("me", &self.peers.me()).finish_non_exhaustive()
    }
}

/// A running event loop thread. It stops when this is dropped, or when all node handles are dropped.
#[derive(Debug)]
pub struct Running {
    ended: oneshot::Receiver<String>,
    _stop: DropGuard,
}

impl Running {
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

/// Starts the event loop's thread. Must be called in the runtime that created the listeners.
pub fn start(mut begin: Begin) -> io::Result<Running> {
    // A tokio listener is tied to the runtime that created it.
    let overlay = begin.overlay.take().map(TcpListener::into_std).transpose()?;
    let clients = match begin.clients.take() {
        Some((listener, clients)) => Some((listener.into_std()?, clients)),
        None => None,
    };
    let (told, ended) = oneshot::channel();
    let stop = CancellationToken::new();
    let stopped = stop.clone();
    std::thread::Builder::new().name("kvnode-loop".to_owned()).spawn(move || {
        offload::keep_this_thread_free();
        let mut runtime = Builder::new_current_thread();
        runtime.enable_all().thread_keep_alive(offload::THREAD_KEEP_ALIVE);
        let runtime = runtime.build_local(LocalOptions::default());
        let ended = runtime.and_then(|runtime| {
            let ended = runtime.block_on(async {
                let overlay = overlay.map(TcpListener::from_std).transpose()?;
                let clients = match clients {
                    Some((listener, clients)) => Some((TcpListener::from_std(listener)?, clients)),
                    None => None,
                };
                run(Begin { overlay, clients, ..begin }, stopped).await
            });
            runtime.shutdown_background();
            ended
        });
        // The receiver may have been dropped.
        let _ = told.send(ended.map_or_else(|e| e.to_string(), |()| "the event loop ended".to_owned()));
    })?;
    Ok(Running { ended, _stop: stop.drop_guard() })
}

/// Runs a node on the current local runtime until `stopped` is cancelled or all node handles are dropped.
pub async fn run(begin: Begin, stopped: CancellationToken) -> io::Result<()> {
    let Begin { core, clock, peers, calls, events, tracer, overlay, clients } = begin;
    let event_loop = EventLoop::new(core, clock, &peers, events, tracer);
    if let Some(listener) = overlay {
        let ears = event_loop.clone();
        let hear: Hear = Rc::new(move |input| ears.hear(input));
        task::spawn_local(serve_peers(listener, peers, hear));
    }
    if let Some((listener, clients)) = clients {
        task::spawn_local(clients.serve(listener, event_loop.clone()));
    }
    // As spawned tasks they are woken without a system call, and run after the tasks that were already ready.
    let (turning, alarm) = (event_loop.clone(), Alarm::new()?);
    task::spawn_local(async move { turning.turn_for_ever(alarm).await });
    let taking = task::spawn_local(take_calls(calls, event_loop));
    tokio::select! {
        () = stopped.cancelled() => {}
        // It fails only on a panic, which has already been reported.
        _ = taking => {}
    }
    Ok(())
}

/// Forwards requests from other threads to the core until all senders are dropped.
async fn take_calls(mut calls: mpsc::Receiver<Call>, event_loop: EventLoop) {
    let mut ticket = Ticket::ahead();
    while let Some(Call { request, parent, reply }) = calls.recv().await {
        event_loop.room(&mut ticket).await;
        let answer = move |answered| {
            if let Ok(answered) = answered {
                // The caller may have stopped waiting.
                let _ = reply.send(answered);
            }
        };
        event_loop.ask(request, parent, None, Box::new(answer));
    }
}
