//! Keeps a new ring closed to clients until a backup has been restored into it (`--await-restore`, or backups
//! in `--backup-to`), and closes a ring that is *demoted* so that its standby can take over.
//!
//! The node that creates the ring marks the ring's id. So every member knows from its first moment, and
//! nothing has to be written. Each node keeps a `RestoreWait`, and updates it from the partitions that it
//! sees. While that is `Closed`, `closure` filters its requests. A restore closes all partitions, loads them,
//! and opens them again. A standby stays closed until it is promoted. Each partition reports the number of
//! the stage that has last closed or opened it, or 0 if there was none, and that number orders the reports.
//!
//! Invariants:
//! 1. A waiting ring has no data before a restore begins, so its nodes can still switch to another ring that
//!    has data.
//! 2. A node that enters a ring with data refuses nothing, unless it finds a restore unfinished.
//! 3. A node that has seen the ring open closes it again only for a later stage, which a demotion begins. So
//!    a replica that lags behind changes nothing.

use ring::RingId;
use store::restore::RestoreState;

/// The last six hex digits of the id of a ring that was created to await a restore. Such ids are on disk, so
/// this must not change.
const MARK: u64 = 0xba_c0de;
const MARK_MASK: u64 = 0xff_ffff;

/// Whether a ring was created to await a restore. It may have been opened since.
pub fn is_marked_for_restore(ring: RingId) -> bool {
    ring.0 & MARK_MASK == MARK
}

/// The id of a new ring, which is never 0.
pub(crate) fn ring_id(random: u64, awaits_restore: bool) -> RingId {
    if awaits_restore {
        return RingId((random & !MARK_MASK) | MARK);
    }
    let id = RingId(random.max(1));
    // A random id must not have the mark by accident.
    if is_marked_for_restore(id) { RingId(id.0 ^ 1) } else { id }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    /// The ring awaits a restore, or is a standby.
    Closed,
    /// The ring was open, and has been demoted.
    Demoted,
}

/// Whether this node's ring awaits a restore, or was demoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RestoreWait {
    state: State,
    /// The last stage at which a partition was seen open. It starts at 0, except in a marked ring, where it
    /// is `None` so that a restore at stage 0 still counts (invariant 2).
    opened: Option<u64>,
    /// The last stage at which a partition was seen closed.
    closed: u64,
}

impl RestoreWait {
    pub(crate) const OPEN: RestoreWait = RestoreWait { state: State::Open, opened: Some(0), closed: 0 };

    /// The state of a node that enters this ring.
    pub(crate) fn on_entering(ring: RingId, has_data: bool) -> RestoreWait {
        match (is_marked_for_restore(ring), has_data) {
            (false, _) => RestoreWait::OPEN,
            (true, true) => RestoreWait { opened: None, ..RestoreWait::OPEN },
            (true, false) => RestoreWait { state: State::Closed, opened: None, closed: 0 },
        }
    }

    #[inline]
    pub(crate) fn is_closed(self) -> bool {
        self.state == State::Closed
    }

    #[inline]
    pub(crate) fn is_demoted(self) -> bool {
        self.state == State::Demoted
    }

    /// Updates the state from one partition's. One is enough, because a restore opens no partition before all
    /// are loaded. `is_in_use` says whether the partition has a client's key, lease or lock.
    #[inline]
    pub(crate) fn observe(&mut self, restore: RestoreState, is_in_use: impl FnOnce() -> bool) {
        let stage = restore.stage();
        // Invariant 3. `None` is less than any `Some`.
        if Some(stage) <= self.opened {
            return;
        }
        match restore {
            RestoreState::Loading(_) | RestoreState::Standby(_) => self.close(State::Closed, stage),
            RestoreState::Demoted { .. } => self.close(State::Demoted, stage),
            // This partition has not seen the demotion yet.
            RestoreState::None | RestoreState::Finished(_) if self.is_demoted() && stage < self.closed => {}
            // An empty partition that no restore has touched shows nothing. One that is in use shows that the
            // ring is open.
            RestoreState::None if !is_in_use() => {}
            RestoreState::None | RestoreState::Finished(_) => {
                *self = RestoreWait { state: State::Open, opened: Some(stage), closed: stage };
            }
        }
    }

    fn close(&mut self, state: State, stage: u64) {
        if stage >= self.closed {
            (self.state, self.closed) = (state, stage);
        }
    }
}
