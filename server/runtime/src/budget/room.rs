//! Makes room for a call that lacks memory only because history or watches hold it.
//!
//! A *demand* is the bytes that a call asks for, and *history* is here the old data that the core can
//! discard. The refusal of such a demand starts a *shortage*, in which the core trims its history and
//! [stalled watches](super::stall) end. A call that can wait tries again meanwhile, and any other finds the
//! room when its client retries. A request that has waited until the stalled watches should have ended is
//! *urgent*.
//!
//! Invariants:
//! 1. Nothing gives way to a call that would not fit anyway.
//! 2. History gives way only to a request that has arrived whole, from a caller that may write. Until that
//!    request is urgent, it displaces only what it would if it were alone. Watches give way first, because
//!    they resume without loss.

use super::{Budget, Claim, Class, Demand, Freed, Holdings};
use core::sync::atomic::Ordering;
use core::time::Duration;
use tokio::time::Instant;

/// A shortage lasts this long after the last refusal, which covers a client's pause before its retry.
const SHORTAGE_TIME: Duration = Duration::from_secs(2);
/// An urgent shortage ends soon after its request has got the memory.
const URGENCY_TIME: Duration = Duration::from_millis(100);
/// The history that is discarded for a request is rounded up to a multiple of this fraction of all history.
const HISTORY_STEPS: usize = 8;

/// Whether a demand that was refused can be met later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Prospect {
    None,
    /// When history or watches have given way, or when the calls that take what history leaves have ended.
    Soon,
    /// Only history can make room for it, so its request has to arrive first.
    AfterArrival,
}

/// A demand that was refused, and has a prospect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Awaited {
    pub(super) class: Class,
    pub(super) bytes: usize,
    pub(super) is_arriving: bool,
    pub(super) prospect: Prospect,
}

/// What has to give way, and until when.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    /// The most history that may stay, and until when that holds.
    history_bytes_max: Option<(usize, Instant)>,
    /// Until then, the watches end whose clients have read nothing for a while.
    stalled_watches_until: Option<Instant>,
    /// Until then, the watches whose clients are merely slow end too.
    slow_watches_until: Option<Instant>,
}

impl Shortage {
    pub(super) fn history_bytes_max(&mut self) -> Option<usize> {
        self.history_bytes_max.take_if(|(_, until)| *until <= Instant::now());
        self.history_bytes_max.map(|(bytes, _)| bytes)
    }

    pub(super) fn ends_stalled_watches(&self) -> bool {
        self.stalled_watches_until.is_some_and(|until| Instant::now() < until)
    }

    pub(super) fn ends_slow_watches(&self) -> bool {
        self.slow_watches_until.is_some_and(|until| Instant::now() < until)
    }
}

impl Budget {
    /// Starts or extends a shortage for a demand that was refused, if that can make it fit.
    ///
    /// It frees as little as it can: stalled watches first, then history, and last the slow watches.
    #[cold]
    pub(super) fn make_room(&self, holdings: &Holdings, demand: Demand) -> Prospect {
        let is_urgent = matches!(demand.claim, Claim::Patient { is_urgent: true, .. });
        let is_arriving = matches!(demand.claim, Claim::Patient { is_arriving: true, .. });
        let may_be_write = demand.class == Class::Requests && !demand.is_read_only;
        let history_bytes = if may_be_write { self.core.lock().history_bytes } else { 0 };
        let watch_bytes = self.watch_bytes.load(Ordering::Relaxed);
        // The least history that must go, if so many bytes of watches and of other calls' messages were gone
        // too. `None` if even all of it would not do.
        let history_needed = |watch_bytes, message_bytes| {
            let fits = |history_bytes: &usize| {
                let freed = Freed { history_bytes: *history_bytes, watch_bytes, message_bytes };
                self.exceeded_share(holdings, demand, freed).is_none()
            };
            (0..=HISTORY_STEPS).map(|step| history_bytes * step / HISTORY_STEPS).find(fits)
        };
        let Some(beside_others_bytes) = history_needed(watch_bytes, 0) else { return Prospect::None };
        // At first, history is discarded only as if the other calls had ended. They may be reads, or may have
        // stalled, and each trim for their sake would admit more of them. But they must not keep a write out,
        // so an urgent request no longer expects them to end.
        let watch_response_bytes = watch_bytes.saturating_sub(self.held_by(Class::Events));
        let others_bytes = (self.held_by(Class::Requests) + self.held_by(Class::Responses))
            .saturating_sub(demand.call_bytes + watch_response_bytes);
        let mut needed_bytes = if is_urgent {
            beside_others_bytes
        } else {
            history_needed(watch_bytes, others_bytes).unwrap_or(0)
        };
        if is_arriving && needed_bytes > 0 {
            return Prospect::AfterArrival;
        }
        let (shortage, now) = (&mut *self.shortage.lock(), Instant::now());
        shortage.stalled_watches_until = Some(now + SHORTAGE_TIME);
        // An urgent request has waited for the stalled watches to end, so those that remain are merely slow.
        // They end only if history cannot make the room instead.
        if may_be_write && is_urgent {
            // If discarding history is enough with all of them kept, and the request has arrived, history
            // gives way.
            match history_needed(0, 0) {
                Some(bytes @ 1..) if !is_arriving => needed_bytes = bytes,
                _ => shortage.slow_watches_until = Some(now + URGENCY_TIME),
            }
        }
        if needed_bytes > 0 {
            let bytes_max =
                (history_bytes - needed_bytes).min(shortage.history_bytes_max().unwrap_or(usize::MAX));
            shortage.history_bytes_max = Some((bytes_max, now + SHORTAGE_TIME));
            self.trim_wanted.notify_one();
        }
        Prospect::Soon
    }

    /// Completes when the core has to learn of a shortage.
    pub(crate) async fn trim_wanted(&self) {
        self.trim_wanted.notified().await;
    }
}
