//! A watcher's position in a collection's history. Every protocol's watch is built on it.
//!
//! A cursor is either *live*, and the node's shared subscription (`hub`) delivers new revisions to its
//! listener, or *behind*, and its owner reads them with `Collections::history`. It starts behind, goes live
//! when it has caught up with the hub, and falls behind again when its listener has no space for a revision.
//!
//! Invariants:
//! 1. The position never moves back.
//! 2. A cursor goes live only if the hub is not past its position, so no revision is missed in the
//!    change-over.

use super::hub::{WatchHub, WatchListener};
use crate::watcher_count::CountedWatcher;
use std::sync::Arc;
use store::collection::KeyRange;

/// A watch may start at most this many revisions in the future.
const FUTURE_REVISIONS_MAX: u64 = 100;

/// Whether a watch from revision `from` must be taken for one that resumes from an earlier ring.
///
/// Revisions start again when a ring is recreated, and such a watch would silently skip everything up to its
/// old revision. A request does not name its ring, so only its distance from the current revision tells it
/// apart from a watch that waits for a future revision on purpose.
fn is_from_earlier_ring(from: u64, now: u64) -> bool {
    // A collection that was never written, as in a new ring, allows a watch only up to its next revision.
    let is_unwritten = now <= 1;
    from > now + if is_unwritten { 1 } else { FUTURE_REVISIONS_MAX }
}

/// The position of one watcher. Dropping it ends its subscription.
#[derive(Debug)]
pub struct WatchCursor {
    hub: Arc<WatchHub>,
    /// The ID of the hub subscription, while the cursor is live.
    subscription: Option<u64>,
    created_at: u64,
    /// Everything up to this revision was delivered, not counting what the hub has delivered since.
    delivered_up_to: u64,
    skips_to: u64,
    _counted: CountedWatcher,
}

impl WatchCursor {
    /// A cursor before revision `from`, or without one, after the current revision `now`. Returns `None` if
    /// `from` is so far in the future that it must be a revision of an earlier ring.
    pub fn new(hub: Arc<WatchHub>, now: u64, from: Option<u64>) -> Option<WatchCursor> {
        if from.is_some_and(|from| is_from_earlier_ring(from, now)) {
            return None;
        }
        let skips_to = from.map_or(now, |from| from.saturating_sub(1));
        Some(WatchCursor {
            _counted: hub.watchers.add(),
            hub,
            subscription: None,
            created_at: now,
            delivered_up_to: skips_to.min(now),
            skips_to,
        })
    }

    /// The hub of the watched collection.
    pub fn hub(&self) -> &WatchHub {
        &self.hub
    }

    /// The collection's revision when the cursor was created.
    pub fn created_at(&self) -> u64 {
        self.created_at
    }

    /// The revision before the first that the watcher asked for. It may be a future revision.
    pub fn skips_to(&self) -> u64 {
        self.skips_to
    }

    /// The revision up to which everything was delivered, not counting what the hub has delivered since.
    pub fn delivered_up_to(&self) -> u64 {
        self.delivered_up_to
    }

    /// The last revision that the watcher does not need. History is read after it.
    pub fn after(&self) -> u64 {
        self.delivered_up_to.max(self.skips_to)
    }

    /// Whether the hub delivers to the watcher.
    pub fn is_live(&self) -> bool {
        self.subscription.is_some()
    }

    /// Records that everything up to a revision was delivered.
    pub fn advance(&mut self, up_to: u64) {
        self.delivered_up_to = self.delivered_up_to.max(up_to);
    }

    /// Subscribes a cursor that is behind, if it has caught up. Returns whether it is live.
    pub fn try_subscribe(&mut self, span: &KeyRange, listener: Arc<dyn WatchListener>) -> bool {
        if !self.is_live() {
            self.subscription = self.hub.subscribe(span, self.after(), listener);
        }
        self.is_live()
    }

    /// Records what [`WatchListener::fall_behind`] reported: the hub has ended the subscription after
    /// `up_to`.
    pub fn fall_behind(&mut self, up_to: u64) {
        self.subscription = None;
        self.advance(up_to);
    }

    /// Ends the subscription, and moves the cursor to the hub's revision if it was live.
    pub fn unsubscribe(&mut self) {
        if let Some(id) = self.subscription.take() {
            self.advance(self.hub.unsubscribe(id));
        }
    }
}

impl Drop for WatchCursor {
    fn drop(&mut self) {
        self.unsubscribe();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Extensions;
    use store::collection::RevisionEvents;

    #[derive(Debug)]
    struct Discard;

    impl WatchListener for Discard {
        fn on_revision(&self, _: &Arc<RevisionEvents>, _: &mut Extensions) -> bool {
            true
        }

        fn fall_behind(&self, _: u64) {}

        fn wake(&self) {}
    }

    fn cursor(now: u64, from: Option<u64>) -> Option<WatchCursor> {
        WatchCursor::new(Arc::new(WatchHub::new(now)), now, from)
    }

    fn goes_live(cursor: &mut WatchCursor) -> bool {
        cursor.try_subscribe(&KeyRange::all(), Arc::new(Discard))
    }

    #[test]
    fn a_cursor_goes_live_only_when_it_has_caught_up_with_the_hub() {
        let mut past = cursor(10, Some(5)).unwrap();
        assert_eq!((past.after(), goes_live(&mut past)), (4, false));
        past.advance(9);
        assert!(!goes_live(&mut past), "it would miss revision 10");
        past.advance(10);
        assert!(goes_live(&mut past));
        past.fall_behind(7);
        assert_eq!((past.is_live(), past.after()), (false, 10), "the position never moves back");
    }

    #[test]
    fn a_future_start_is_skipped_to_but_not_reported_as_delivered() {
        let mut future = cursor(10, Some(20)).unwrap();
        assert_eq!((future.after(), future.delivered_up_to(), goes_live(&mut future)), (19, 10, true));
        assert!(cursor(10, Some(11 + FUTURE_REVISIONS_MAX)).is_none());
        assert!(
            cursor(1, Some(3)).is_none(),
            "an unwritten collection has no revision to wait for but the next"
        );
    }
}
