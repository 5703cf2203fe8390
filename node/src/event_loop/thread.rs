//! The thread of the event loop, with its sockets.

use super::alarm::Alarm;
use super::{Clock, Core, EventLoop, Ticket};
use crate::aside;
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

/// What a node's thread begins with.
pub struct Begin {
    /// The core, made with the time of `clock`.
    pub core: Box<dyn Core + Send>,
    /// Its clock.
    pub clock: Clock,
    /// What its connections to peers share.
    pub peers: Arc<Peers>,
    /// The requests of other threads.
    pub calls: mpsc::Receiver<Call>,
    /// Where the core's events go.
    pub events: mpsc::Sender<Event>,
    /// What tells of its operations.
    pub tracer: Option<Tracer>,
    /// Where peers connect.
    pub overlay: Option<TcpListener>,
    /// Where clients connect, and what answers them.
    pub clients: Option<(TcpListener, Clients)>,
}

impl fmt::Debug for Begin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Begin").field("me", &self.peers.me()).finish_non_exhaustive()
    }
}

/// A node's thread. It ends when this is dropped, or nobody can ask the node any more.
#[derive(Debug)]
pub struct Running {
    ended: oneshot::Receiver<String>,
    _stop: DropGuard,
}

impl Running {
    /// Waits until the thread has ended by itself, and says why.
    pub async fn ended(&mut self) -> String {
        (&mut self.ended).await.unwrap_or_else(|_| "its thread ended".to_owned())
    }

    /// Ends it, and waits until nothing of it is left.
    pub async fn stop(self) {
        drop(self._stop);
        let _ = self.ended.await;
    }
}

/// Begins a node's thread. To be called within a runtime, which the listeners were made in.
pub fn start(mut begin: Begin) -> io::Result<Running> {
    // A listener belongs to the runtime that it was made in.
    let overlay = begin.overlay.take().map(TcpListener::into_std).transpose()?;
    let clients = match begin.clients.take() {
        Some((listener, clients)) => Some((listener.into_std()?, clients)),
        None => None,
    };
    let (told, ended) = oneshot::channel();
    let stop = CancellationToken::new();
    let stopped = stop.clone();
    std::thread::Builder::new().name("kvnode-loop".to_owned()).spawn(move || {
        aside::keep_this_thread_free();
        let mut runtime = Builder::new_current_thread();
        runtime.enable_all().thread_keep_alive(aside::THREAD_KEEP_ALIVE);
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
        // Nobody may be interested.
        let _ = told.send(ended.map_or_else(|e| e.to_string(), |()| "the event loop ended".to_owned()));
    })?;
    Ok(Running { ended, _stop: stop.drop_guard() })
}

/// Runs a node within the present runtime, a local one, until it is stopped or nobody can ask it any more.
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
    // As tasks they are woken without a call to the system, and have their turn after those that were ready.
    let (turning, alarm) = (event_loop.clone(), Alarm::new()?);
    task::spawn_local(async move { turning.turn_for_ever(alarm).await });
    let taking = task::spawn_local(take_calls(calls, event_loop));
    tokio::select! {
        () = stopped.cancelled() => {}
        // It fails only if it panics, which has been told.
        _ = taking => {}
    }
    Ok(())
}

/// Gives the core what other threads ask, until none of them can ask any more.
async fn take_calls(mut calls: mpsc::Receiver<Call>, event_loop: EventLoop) {
    let mut ticket = Ticket::ahead();
    while let Some(Call { request, parent, reply }) = calls.recv().await {
        event_loop.room(&mut ticket).await;
        let answer = move |answered| {
            if let Ok(answered) = answered {
                // Whoever does not wait any more does not want to know.
                let _ = reply.send(answered);
            }
        };
        event_loop.ask(request, parent, None, Box::new(answer));
    }
}
