//! Opens the sessions through which a gateway sends writes to partitions.
//!
//! A log entry, the *opening*, creates a client session, which is *confirmed* once the gateway has that
//! entry's result. A write that finds no session *names* one, that is, chooses its ID at random, and travels
//! right behind its opening. A transaction opens its sessions ahead of its writes, and lets the partitions
//! choose their IDs, which are shorter. If the partition may have closed a session, the gateway *doubts* it,
//! and repeats its opening before the next write. A session is *usable* if it is confirmed and not doubted.
//!
//! For example, a gateway's first write to a partition sends `OpenNamedSession` and the write together, which
//! saves a round trip. Such an attempt is *early*. If it arrives first, the partition answers `Closed`, as it
//! does for a session that has ended. So the gateway counts a write's attempts, and remembers which of them
//! were early.
//!
//! Invariants:
//! 1. A write that has overtaken the opening of its session keeps its sequence number, and is sent again
//!    after the opening.
//! 2. A commit that has an id, because its client may send it again through another node, is sent only in a
//!    confirmed session.
//!
//! The reason for 2 is that partitions forget ids. Suppose that this node is paused for minutes just before
//! it sends commit X, and the client commits X through another node. The partition closes this node's session
//! before it forgets X, and so refuses the late copy. If that copy came with its own opening, X would be
//! applied twice.

use super::sessions::Opening;
use super::{Gateway, GatewayOp, OperationResult, SessionKey, Waiter};
use crate::context::Context;
use messages::message::AttemptResult;
use rand_core::Rng;
use store::{CommandResult, SessionName, SessionSeq};

impl Gateway {
    /// Starts to open sessions, and returns whether all of them are open.
    pub(crate) fn open_sessions(&mut self, ctx: &mut Context, sessions: &[SessionKey]) -> bool {
        sessions.iter().for_each(|session| self.open_session(ctx, *session));
        sessions.iter().all(|session| self.sessions.get(*session).is_usable())
    }

    /// Starts to open a session, unless it is open or opening.
    pub(crate) fn open_session(&mut self, ctx: &mut Context, session: SessionKey) {
        if let Some(opening) = self.sessions.get(session).begin_opening(|| ctx.next_id()) {
            self.begin(ctx, Waiter::Session(session), session.partition, GatewayOp::OpenSession(opening));
        }
    }

    /// The sequence number for the next attempt of a write. It also starts to open the session if that is
    /// needed. `None` means that the write is not sent now, and waits for the opening.
    #[inline]
    pub(super) fn seq_for_attempt(
        &mut self,
        ctx: &mut Context,
        key: SessionKey,
        op_id: u64,
    ) -> Option<SessionSeq> {
        let pending = self.pending.get_mut(Gateway::slot_of(op_id))?.as_mut()?;
        let session = self.sessions.get(key);
        // Invariant 2.
        let awaits_confirmation = !session.is_usable() && pending.operation.is_commit_with_id();
        // A write gets its number once, and keeps it in later attempts.
        if pending.seq.is_none() && !awaits_confirmation {
            if session.needs_name() {
                // A name includes a *generation*. A partition refuses old generations (`NameSpent`), so that
                // a late duplicate of an opening cannot reopen a closed session. `generation_floor` is the
                // highest one that is known to be refused.
                let generation = self.generation_floor.saturating_add(1);
                session.set_name(SessionName {
                    session: ctx.rng.next_u64(),
                    nonce: ctx.next_id(),
                    generation,
                });
            }
            // This is `None` if the session is doubted, or has no ID yet because the partition is to choose
            // it.
            pending.seq = session.next_seq(op_id);
            pending.awaits_opening = false;
        }
        // Each attempt also says up to which number the writes have ended, so that the partition can drop
        // their cached results.
        let seq = pending.seq.map(|seq| SessionSeq { acked_up_to: session.acked_up_to(seq.session), ..seq });
        // The usual case: the write has a number, and its session is not waiting for its first confirmation.
        if seq.is_some_and(|seq| !session.is_unconfirmed(seq.session)) {
            return seq;
        }
        // Otherwise the session has to be opened. A write with a number is sent early, unless
        // `awaits_opening` is set, for example because an earlier attempt has overtaken the opening
        // (`retry_if_early`).
        let early_seq = if pending.awaits_opening { None } else { seq };
        if early_seq.is_some() {
            // `attempt` counts the attempts so far, so the one that is about to be sent is the last early
            // one.
            pending.early_attempts = pending.attempt + 1;
        } else {
            // The end of the opening continues the write. This timer only enforces its deadline.
            self.wakeups.insert((pending.deadline(), op_id));
            session.enqueue(op_id);
        }
        self.open_session(ctx, key);
        early_seq
    }

    /// Handles the answer `Closed` to an attempt. Returns true if the attempt was early, and so may merely
    /// have overtaken the opening. The write then waits for the opening, and is sent again (invariant 1).
    pub(super) fn retry_if_early(&mut self, ctx: &mut Context, op_id: u64, attempt: u32) -> bool {
        let Some(pending) = self.pending.get_mut(Gateway::slot_of(op_id)).and_then(Option::as_mut) else {
            return false;
        };
        let session = self.sessions.get(SessionKey::ordinary(pending.partition));
        // `is_open_as` only says that the write's session is still the gateway's current one. If it is not,
        // it has really ended.
        let is_early = attempt <= pending.early_attempts
            && pending.seq.is_some_and(|seq| session.is_open_as(seq.session));
        pending.awaits_opening |= is_early;
        // The reply to an older attempt needs no retry, because a later attempt has been sent already.
        if is_early && attempt == pending.attempt {
            self.send_attempt(ctx, op_id);
        }
        is_early
    }

    /// Handles the end of an opening, and continues the writes that have waited for it.
    pub(super) fn on_opening_done(
        &mut self,
        ctx: &mut Context,
        key: SessionKey,
        opening: Opening,
        result: &OperationResult,
    ) {
        let session = self.sessions.get(key);
        let mut opened_id = None;
        if let OperationResult::Answered(AttemptResult::Applied(answer)) = result {
            if let CommandResult::Done { version, .. } = answer {
                // The result of an opening has the session's ID in place of a version.
                opened_id = Some(*version);
            } else if let (CommandResult::NameSpent { generation_floor }, Opening::Named(name)) =
                (answer, opening)
            {
                self.generation_floor = self.generation_floor.max(*generation_floor);
                session.on_name_spent(name, *generation_floor);
            }
        }
        for waiting in session.on_opened(opening, opened_id) {
            match opened_id {
                Some(_) => self.send_attempt(ctx, waiting),
                // Its next attempt starts another opening.
                None => self.back_off(ctx, waiting),
            }
        }
    }
}
