//! Sends the responses on an Erlang client's connection, and limits its open calls. A response that the
//! socket takes at once needs no task.

use bytes::{Buf, Bytes};
use core::cell::RefCell;
use runtime::budget::{Account, Class, Connection};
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
    accounts: Connection,
    /// Wakes `begin_call` when a call has ended or bytes were sent.
    progressed: Notify,
    /// Until all is sent, the connection counts towards the limit on connections, and a drain waits for it.
    _held: (OwnedSemaphorePermit, DrainGuard),
}

/// A call in flight. It keeps the connection open.
pub(super) struct PendingCall {
    outbox: Rc<Outbox>,
    pub(super) account: Account,
}

impl Outbox {
    pub(super) fn new(
        socket: OwnedWriteHalf,
        accounts: Connection,
        slot: OwnedSemaphorePermit,
        guard: DrainGuard,
    ) -> Rc<Outbox> {
        let (unsent, progressed) = Default::default();
        Rc::new(Outbox { socket, unsent, accounts, progressed, _held: (slot, guard) })
    }

    /// Waits until another call may start. A call is open until its response is sent.
    pub(super) async fn begin_call(self: &Rc<Self>) -> PendingCall {
        while self.accounts.open_calls() >= PENDING_MAX || self.accounts.admit_calls().is_err() {
            self.progressed.notified().await;
        }
        PendingCall { outbox: Rc::clone(self), account: self.accounts.begin_call() }
    }

    fn send(self: &Rc<Self>, mut frame: Bytes) {
        let mut unsent = self.unsent.borrow_mut();
        if unsent.is_empty() {
            // A failed write counts as empty here. `flush` then meets the same error, and handles it.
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
                // The connection is broken, so nothing more can be sent.
                Err(_) => unsent.clear(),
            }
            self.progressed.notify_one();
        }
    }
}

impl PendingCall {
    /// Sends a frame that is small, or for which the call holds the memory.
    pub(super) fn send(&self, frame: Vec<u8>) {
        self.outbox.send(self.account.force(Class::Responses, frame.len()).attach_to(frame.into()));
    }

    /// Sends the call's response, if it has one.
    pub(super) fn finish(self, response: Option<Vec<u8>>) {
        self.account.settle();
        response.into_iter().for_each(|frame| self.send(frame));
        self.outbox.progressed.notify_one();
    }
}
