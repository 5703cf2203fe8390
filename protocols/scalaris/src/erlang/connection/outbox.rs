//! Sends responses. One that the socket takes at once needs no task.

use bytes::{Buf, Bytes};
use core::cell::{Cell, RefCell};
use runtime::task;
use service::drain::DrainGuard;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{Notify, OwnedSemaphorePermit};

/// Calls in flight and unsent responses per connection. The processes of an Erlang node share one connection.
const PENDING_MAX: usize = 256;

/// The sending side of a connection. Dropping it closes that side.
pub(super) struct Outbox {
    socket: OwnedWriteHalf,
    unsent: RefCell<VecDeque<Bytes>>,
    calls: Cell<usize>,
    progressed: Notify,
    _held: (OwnedSemaphorePermit, DrainGuard),
}

/// A call in flight. It keeps the connection open.
pub(super) struct PendingCall(Rc<Outbox>);

impl Outbox {
    pub(super) fn new(socket: OwnedWriteHalf, slot: OwnedSemaphorePermit, guard: DrainGuard) -> Rc<Outbox> {
        let (unsent, calls, progressed) = Default::default();
        Rc::new(Outbox { socket, unsent, calls, progressed, _held: (slot, guard) })
    }

    /// Waits until another call may start.
    pub(super) async fn wait_for_capacity(&self) {
        while self.calls.get() + self.unsent.borrow().len() >= PENDING_MAX {
            self.progressed.notified().await;
        }
    }

    pub(super) fn begin_call(self: &Rc<Self>) -> PendingCall {
        self.calls.set(self.calls.get() + 1);
        PendingCall(Rc::clone(self))
    }

    pub(super) fn send(self: &Rc<Self>, mut frame: Bytes) {
        let mut unsent = self.unsent.borrow_mut();
        if unsent.is_empty() {
            // An error recurs in `flush`.
            frame.advance(self.socket.try_write(&frame).unwrap_or(0));
            if frame.is_empty() {
                return;
            }
            task::spawn_local(Rc::clone(self).flush());
        }
        unsent.push_back(frame);
    }

    /// Runs while there are unsent frames. The socket's user timeout ends it if the client stops reading.
    async fn flush(self: Rc<Self>) {
        while !self.unsent.borrow().is_empty() {
            let writable = self.socket.writable().await;
            let mut unsent = self.unsent.borrow_mut();
            let Some(frame) = unsent.front_mut() else { return };
            match writable.and_then(|()| self.socket.try_write(frame)) {
                Ok(written) if written < frame.len() => frame.advance(written),
                Ok(_) => _ = unsent.pop_front(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => unsent.clear(),
            }
            self.progressed.notify_one();
        }
    }
}

impl PendingCall {
    /// Sends the call's response, if it has one.
    pub(super) fn finish(self, response: Option<Bytes>) {
        let outbox = &self.0;
        if let Some(frame) = response {
            outbox.send(frame);
        }
        outbox.calls.set(outbox.calls.get() - 1);
        outbox.progressed.notify_one();
    }
}
