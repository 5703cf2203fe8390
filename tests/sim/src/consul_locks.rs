//! Clients that compete for locks with Consul's sessions, through the server's own code in `consul_keys`.
//!
//! Each client is a future with one call in flight. It is polled only when that call has ended, so a run
//! stays deterministic.

mod checker;
mod contender;
mod port;

use crate::rng::{RngStream, SimRng};
use crate::settings::Settings;
use checker::LockHistory;
use contender::Contender;
use core::cell::RefCell;
use core::fmt;
use core::pin::Pin;
use core::task::{Context, Waker};
use core::time::Duration;
use messages::{Reply, Request};
use port::Port;
use ring::Time;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The mean time between two calls of a client, in which others can change what it has read.
const CALL_GAP: Duration = Duration::from_millis(20);

struct ContenderTask {
    port: Rc<Port>,
    future: Pin<Box<dyn Future<Output = ()>>>,
}

impl ContenderTask {
    /// Runs the client up to its next call.
    fn resume(&mut self, now: Time) {
        self.port.now.set(now);
        assert!(self.future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
}

impl fmt::Debug for ContenderTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ContenderTask").finish_non_exhaustive()
    }
}

/// The clients of a run.
#[derive(Debug)]
pub(crate) struct LockClients {
    draw: SimRng,
    tasks: BTreeMap<usize, ContenderTask>,
    history: Rc<RefCell<LockHistory>>,
}

impl LockClients {
    pub(crate) fn new(settings: &Settings) -> LockClients {
        let history = Rc::new(RefCell::new(LockHistory::new(settings)));
        LockClients {
            draw: SimRng::new(settings.seed, RngStream::ConsulLocks),
            tasks: BTreeMap::new(),
            history,
        }
    }

    /// The next call of a client that has none in flight.
    pub(crate) fn next_request(&mut self, client: usize, now: Time) -> Request {
        let task = self.tasks.entry(client).or_insert_with(|| {
            let (port, draw) =
                (Rc::new(Port::new(client)), SimRng::new(self.draw.bits(), RngStream::ConsulLocks));
            let contender = Contender { port: Rc::clone(&port), draw, history: Rc::clone(&self.history) };
            let mut task = ContenderTask { port, future: Box::pin(contender.run()) };
            task.resume(now);
            task
        });
        task.port.request.take().expect("a client waits only for calls")
    }

    /// Ends a client's call, and returns the time until its next.
    pub(crate) fn on_reply(&mut self, client: usize, reply: Option<Reply>, now: Time) -> Duration {
        let task = self.tasks.get_mut(&client).expect("the client has made a call");
        task.port.reply.set(Some(reply));
        task.resume(now);
        task.port.pause.take() + self.draw.heavy_tailed(CALL_GAP)
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.history.borrow().check()
    }

    pub(crate) fn events(&self) -> BTreeMap<&'static str, u64> {
        self.history.borrow().events()
    }
}
